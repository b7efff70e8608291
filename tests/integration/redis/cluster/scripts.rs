//! A cluster that runs `CLUSTER INFO` for its clients, but not for scripts.

use harness::{Server, eventually, run};

use crate::support::{Capture, SHORTLY, rewriting_both, unprefixed};

#[tokio::test]
async fn names_cluster_info_if_scripts_may_not_run_it() {
    let Some(capture) = Capture::in_own_process().await else { return };
    let bus = format!("cluster-port {}", harness::free_address().port());
    let node = Server::builder().config("cluster-enabled yes").config(&bus).start().await;
    // No script may run `CLIENT LIST`. The two texts have the same length, as the protocol needs.
    let forbid = |requests: &str| requests.replace("'CLUSTER', 'INFO'", "'CLIENT',  'LIST'");
    let relay = rewriting_both(&node, forbid, str::to_owned).await;
    let mut redis = node.connection().await;
    run(&mut redis, &format!("CONFIG SET cluster-announce-port {}", relay.port())).await;
    run(&mut redis, "CLUSTER ADDSLOTSRANGE 0 16383").await;
    eventually("the cluster is up", SHORTLY * 2, async || {
        let info = redis::cmd("CLUSTER").arg("INFO").query_async::<String>(&mut redis).await;
        info.unwrap().contains("cluster_state:ok")
    })
    .await;

    let builder = unprefixed().timeout(SHORTLY);
    let locks = builder.connect(format!("redis-cluster://{relay}")).await.unwrap();

    let warnings = capture.containing("scripts may not run");
    let commands: Vec<_> = warnings.iter().map(|event| &*event.fields["commands"]).collect();
    assert_eq!(commands, ["CLUSTER INFO"]);
    locks.lock("k").await.unwrap().release().await.unwrap();
    let error = locks.lock("k").fenced().await.unwrap_err();
    assert!(error.to_string().contains("scripts may not run CLUSTER INFO"), "{error}");
}
