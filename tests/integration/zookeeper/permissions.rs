//! Several logins on one root.

use std::convert::Infallible;
use std::future::ready;

use harness::ZooKeeper;
use lock_runtime::LockManager;
use tokio::sync::watch;
use zookeeper_client::{Acl, Acls, AuthId, CreateMode, Error, Permission};

use super::{DIRECTORY, client};
use crate::support::{patient, take_turn};

#[tokio::test]
async fn shares_locks_among_the_logins_of_the_root() {
    let zookeeper = ZooKeeper::start(1).await;
    let administrator = client(&zookeeper).await;
    for login in ["app:old", "app:new", "jobs:pw"] {
        administrator.auth("digest", login.as_bytes()).await.unwrap();
    }
    let for_all_three = CreateMode::Persistent.with_acls(Acls::creator_all());
    administrator.create("/lock-runtime", b"", &for_all_three).await.unwrap();
    administrator.set_acl("/", &Acls::anyone_read(), None).await.unwrap();
    let connect = async |login: &str| {
        patient().connect(zookeeper.url().replace("://", &format!("://{login}@"))).await
    };

    let guard = connect("app:old").await.unwrap().lock("k").await.unwrap();
    assert!(connect("app:new").await.unwrap().lock("k").await.unwrap_err().is_busy());
    assert_eq!(client(&zookeeper).await.list_children(DIRECTORY).await, Err(Error::NoAuth));
    guard.release().await.unwrap();
    connect("jobs:pw").await.unwrap().lock("k").await.unwrap().release().await.unwrap();
    let error = connect("app:s3cret").await.unwrap_err().to_string();
    assert!(error.contains("add it to the ACL") && !error.contains("s3cret"), "{error}");
}

#[tokio::test]
async fn keeps_its_session_over_a_change_of_the_password() {
    let zookeeper = ZooKeeper::start(1).await;
    let (password, current) = watch::channel("old");
    let login = move || ready(Ok::<_, Infallible>(("app".into(), (*current.borrow()).into())));
    let locks = patient().credentials(login).connect(zookeeper.url()).await.unwrap();
    let held = locks.lock("held").await.unwrap();
    for logins in [&["app:old", "app:new"][..], &["app:new"]] {
        let administrator = client(&zookeeper).await;
        for login in logins {
            administrator.auth("digest", login.as_bytes()).await.unwrap();
        }
        administrator.set_acl("/lock-runtime", &Acls::creator_all(), None).await.unwrap();
    }
    password.send_replace("new");
    take_turn(locks.lock("k")).await;
    held.release().await.unwrap();
}

#[tokio::test]
async fn protects_its_nodes_below_a_root_that_is_open_to_all() {
    let zookeeper = ZooKeeper::start(1).await;
    let stranger = client(&zookeeper).await;
    for (root, rights) in [("/open", Permission::ALL), ("/unreadable", Permission::CREATE)] {
        let acl = [Acl::new(rights, AuthId::anyone())];
        stranger
            .create(root, b"", &CreateMode::Persistent.with_acls(Acls::new(&acl)))
            .await
            .unwrap();
        let url = zookeeper.url().replace("://", "://app:pw@") + root;
        let _guard = LockManager::connect(url).await.unwrap().lock("k").await.unwrap();
        assert_eq!(stranger.list_children(&format!("{root}/k")).await, Err(Error::NoAuth));
    }
}
