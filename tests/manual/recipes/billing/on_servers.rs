//! The recipe on Redis and PostgreSQL. With a real clock, each accident takes up to a minute.

use std::env;
use std::future::pending;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use harness::{Child, Postgres, Server, eventually};
use lock_runtime::LockManager;
use tokio::join;
use tokio::time::sleep;

use super::bill_all;
use super::shop::{CUSTOMERS, SECOND, Shop};

const LIMIT: Duration = Duration::from_secs(150);

fn soon() -> SystemTime {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    UNIX_EPOCH + Duration::from_secs(now.as_secs() + 5)
}

async fn until_billed(shop: &Shop, count: usize) {
    eventually("the invoices are sent", LIMIT, async || shop.seen().billed.len() >= count).await;
}

#[tokio::test]
async fn bills_each_customer_once_over_two_runs() {
    let (redis, postgres) = join!(Server::start(), Postgres::start());
    for url in [redis.url(), postgres.url()] {
        let locks = LockManager::builder()
            .key_prefix("")
            .allow_no_persistence(true)
            .timeout(LIMIT)
            .connect(url)
            .await
            .unwrap();
        let (shop, due) = (Shop::default(), soon());

        let failing = Shop { fails: Some(3), ..shop.clone() };
        let error = locks.scope(bill_all(&failing, due)).await.unwrap_err();
        assert_eq!(error.to_string(), "not billed: customer 3: no address");
        locks.scope(bill_all(&shop, due)).await.unwrap();

        shop.seen().assert_billed(CUSTOMERS);
    }
}

#[tokio::test]
async fn cuts_no_invoice_off_in_a_shutdown() {
    let run = async |url: String| {
        let connect = async || {
            LockManager::builder()
                .key_prefix("")
                .allow_no_persistence(true)
                .timeout(LIMIT)
                .connect(&*url)
                .await
                .unwrap()
        };
        let (locks, shop, due) = (connect().await, Shop::slow(), soon());
        shop.start(&locks, due);
        let is_sending = async || shop.seen().begun.len() > shop.seen().billed.len();
        eventually("an invoice is being sent", LIMIT, is_sending).await;

        locks.shutdown_within(SECOND * 9).await;
        let seen = shop.seen();
        assert!(seen.begun == seen.billed && seen.billed.len() < 16, "{seen:?}");
        Shop { time_per_invoice: Duration::ZERO, ..shop.clone() }.start(&connect().await, due);

        until_billed(&shop, 16).await;
        assert_eq!(shop.seen().begun, CUSTOMERS.collect::<Vec<_>>());
    };
    let (redis, postgres) = join!(Server::start(), Postgres::start());
    join!(run(redis.url()), run(postgres.url()));
}

#[tokio::test]
#[ignore = "waits for the locks of the killed process to expire"]
async fn nightly_bills_all_after_a_kill() {
    if let (Ok(url), Ok(due)) = (env::var("BILLING_URL"), env::var("BILLING_DUE")) {
        let shop = Shop { hangs: Some(15), ..Shop::slow() };
        let due = UNIX_EPOCH + Duration::from_secs(due.parse().unwrap());
        shop.start(
            &LockManager::builder()
                .key_prefix("")
                .allow_no_persistence(true)
                .connect(url)
                .await
                .unwrap(),
            due,
        );
        return pending().await;
    }
    let run = async |url: String| {
        let (shop, due) = (Shop::slow(), soon());
        let seconds = due.duration_since(UNIX_EPOCH).unwrap().as_secs().to_string();
        let first = Child::this_test(&[("BILLING_URL", &url), ("BILLING_DUE", &seconds)]);
        first.line_matching("billing customer 15.", LIMIT).await;
        shop.start(
            &LockManager::builder()
                .key_prefix("")
                .allow_no_persistence(true)
                .connect(url)
                .await
                .unwrap(),
            due,
        );

        first.kill();

        until_billed(&shop, 2).await;
        shop.seen().assert_billed([15, 16]);
    };
    let (redis, postgres) = join!(Server::start(), Postgres::start());
    join!(run(redis.url()), run(postgres.url()));
}

#[tokio::test]
#[ignore = "takes as long as the outages"]
async fn nightly_bills_all_after_an_outage() {
    let run = async |seconds| {
        let (mut redis, mut postgres) =
            join!(Server::builder().durable().start(), Postgres::start());
        let (shops, due) = ([Shop::slow(), Shop::slow()], soon());
        for (shop, url) in shops.iter().zip([redis.url(), postgres.url()]) {
            shop.start(
                &LockManager::builder()
                    .key_prefix("")
                    .allow_no_persistence(true)
                    .connect(url)
                    .await
                    .unwrap(),
                due,
            );
        }
        join!(until_billed(&shops[0], 3), until_billed(&shops[1], 3));

        redis.kill();
        postgres.kill();
        sleep(SECOND * seconds).await;
        join!(redis.restart(), postgres.restart());

        for shop in &shops {
            until_billed(shop, 16).await;
            shop.seen().assert_billed(CUSTOMERS);
        }
    };
    join!(run(10), run(36));
}
