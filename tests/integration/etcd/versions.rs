//! Old versions of etcd. These tests adapt to the version on the `PATH`, and `.ci/nightly` runs them with older ones.

use harness::{Etcd, program};
use tracing::Level;

use crate::support::{Capture, patient, take_turn};

#[tokio::test]
async fn warns_about_or_refuses_an_old_version() {
    if !harness::in_own_process().await {
        return;
    }
    let output = program("etcd", "etcd-server").arg("--version").output().unwrap().stdout;
    let version = str::from_utf8(&output).unwrap().split_whitespace().nth(2).unwrap();
    let numbers: Vec<u32> = version.split('.').map(|part| part.parse().unwrap()).collect();
    let (etcd, capture) = (Etcd::start_alone(&[]).await, Capture::install());
    let builder = patient();

    if numbers[..2] < [3, 3][..] {
        let locks = builder.clone().connect_lazy(etcd.url()).unwrap();
        let (first, second) = (locks.lock("k").await, locks.lock("k").await);
        assert!(first.is_err() || second.is_err(), "two hold the lock");
        for error in [first.unwrap_err(), builder.connect(etcd.url()).await.unwrap_err()] {
            assert!(error.to_string().contains(&format!("etcd {version} is too old")), "{error}");
        }
        return;
    }
    let locks = builder.connect(etcd.url()).await.unwrap();
    let warnings = capture.containing("upgrade etcd");
    let is_safe = matches!((numbers[1], numbers[2]), (4, 31..) | (5, 13..) | (6.., _));
    assert_eq!(warnings.len(), usize::from(!is_safe), "{capture:?}");
    assert!(warnings.iter().all(|it| it.level == Level::WARN && it.fields["version"] == version));
    // The manager's own thread connects too, to release a dropped guard.
    drop(locks.lock("k").await.unwrap());
    take_turn(locks.lock("k").wait_forever()).await;
    assert_eq!(capture.containing("upgrade etcd").len(), warnings.len());
}
