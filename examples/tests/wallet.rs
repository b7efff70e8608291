//! The gRPC service, with many clients at a time.

use std::process::Command;

use examples::wallet::{WalletClient, Withdrawal};
use harness::Signal;
use tokio::task::JoinSet;
use tonic::Code;

use crate::support::{LIMIT, end, start};

#[tokio::test]
async fn pays_out_no_more_than_the_balance() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_wallet"));
    command.args(["--port", "0"]);
    let (process, url) = start(&command).await;
    let client = WalletClient::connect(url).await.unwrap();

    let mut withdrawals = JoinSet::new();
    for _ in 0..30 {
        let mut client = client.clone();
        withdrawals.spawn(async move {
            let withdrawal = Withdrawal { account: "ada".to_owned(), amount: 10 };
            client.withdraw(withdrawal).await.map(|balance| balance.into_inner().amount)
        });
    }
    let results = withdrawals.join_all().await;

    let mut balances: Vec<u64> =
        results.iter().filter_map(|result| result.as_ref().ok()).copied().collect();
    balances.sort_unstable();
    assert_eq!(balances, [0, 10, 20, 30, 40, 50, 60, 70, 80, 90]);
    let mut refusals = results.iter().filter_map(|result| result.as_ref().err());
    assert!(refusals.all(|status| status.code() == Code::FailedPrecondition), "{results:?}");
    end(&process, Signal::TERM).await;
}

#[tokio::test]
async fn logs_in_the_span_of_the_withdrawal() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_wallet"));
    command.args(["--port", "0"]).env("NO_COLOR", "1").env("RUST_LOG", "info");
    let (process, url) = start(&command).await;
    let mut client = WalletClient::connect(url).await.unwrap();

    client.withdraw(Withdrawal { account: "ada".to_owned(), amount: 10 }).await.unwrap();
    let paid = process.line_matching("paid", LIMIT).await;
    assert!(paid.contains(r#"withdraw{account="ada"}"#), "{paid}");

    client.withdraw(Withdrawal { account: String::new(), amount: 10 }).await.unwrap_err();
    let refused = process.line_matching("the account is missing", LIMIT).await;
    assert!(refused.contains(r#"withdraw{account=""}"#), "{refused}");
    end(&process, Signal::TERM).await;
}
