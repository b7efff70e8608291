//! Permanent mistakes: each is refused in every kind of call, and the error names its cause.

use std::net::SocketAddr;

use harness::{Certificates, Etcd, Server, ZooKeeper};
use lock_runtime::store::StoreError;
use lock_runtime::{Builder, LockError};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use zookeeper_client::{Acls, Client, CreateMode};

use crate::support::{LONG_TTL, connect, is_refused, patient, take_turn, wait_until};

fn assert_refusal(error: &LockError, cause: &str) {
    let text = error.to_string();
    assert!(is_refused(error) && text.contains(cause) && !text.contains("s3cret"), "{text}");
}

/// Connects, takes a lock with and without a wait, and looks one up.
async fn assert_refused(builder: Builder, url: &str, cause: &str) {
    let (connected, locks) = (builder.clone().connect(url), builder.connect_lazy(url).unwrap());
    let errors = tokio::join!(
        async { connected.await.unwrap_err() },
        async { locks.lock("k").await.unwrap_err() },
        async { locks.lock("k").wait_forever().await.unwrap_err() },
        async { locks.holder("k").await.unwrap_err() },
    );
    for error in <[_; 4]>::from(errors) {
        assert_refusal(&error, cause);
    }
}

#[tokio::test]
async fn etcd_refuses_a_wrong_login() {
    let etcd = Etcd::start_alone(&[]).await;
    etcd.ctl(&["user", "add", "certified", "--no-password"]);
    let url = etcd.enable_logins();
    for (url, cause) in [
        (etcd.url(), "the URL needs a user and a password"),
        (url.replace(":pw@", ":s3cret@"), "check the user and the password"),
        (url.replace("app:pw@", "certified:s3cret@"), "check the user and the password"),
        (format!("{url}/private"), "give the user a role with this prefix"),
    ] {
        assert_refused(patient(), &url, cause).await;
    }
}

#[tokio::test]
async fn etcd_refuses_a_wrong_login_while_a_member_is_silent() {
    let etcd = Etcd::start_alone(&[]).await;
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("{},{}", etcd.enable_logins(), silent.local_addr().unwrap());
    assert_refused(patient(), &url.replace(":pw@", ":s3cret@"), "check the user").await;
}

#[tokio::test]
async fn etcd_refuses_a_user_that_may_only_read() {
    let etcd = Etcd::start_alone(&[]).await;
    let locks = connect(etcd.enable_logins()).await;
    let held = locks.lock("held").await.unwrap();
    let demote = "--user=root:secret role grant-permission app --prefix=true read lock-runtime/";
    etcd.ctl(&demote.split(' ').collect::<Vec<_>>());
    assert_refusal(&locks.lock("k").wait_forever().await.unwrap_err(), "give the user a role");
    assert_refusal(&locks.lock("k").await.unwrap_err(), "give the user a role");
    assert_refusal(&held.release().await.unwrap_err(), "give the user a role");
}

#[tokio::test]
async fn etcd_refuses_locks_when_it_is_full() {
    let etcd =
        Etcd::start_alone(&["--quota-backend-bytes=200000", "--backend-batch-limit=1"]).await;
    let locks = connect(etcd.url()).await;
    let key = "k".repeat(1_000);
    let first = loop {
        match locks.lock(&key).await {
            Ok(guard) => drop(guard.release().await),
            Err(error) if error.is_busy() => {}
            Err(error) => break error,
        }
    };
    assert_refusal(&first, "etcdctl alarm list");
    // The second ttl needs a new lease.
    for request in [locks.lock("k"), locks.lock("k").ttl(LONG_TTL)] {
        assert_refusal(&request.wait_forever().await.unwrap_err(), "etcdctl alarm list");
    }
}

#[tokio::test]
async fn etcd_refuses_mistakes_with_tls() {
    let (certificates, foreign) = (Certificates::generate(), Certificates::generate());
    let etcd = Etcd::start_with_client_certificates(&certificates).await;
    let trusting = patient().root_certificates(certificates.root());
    let (certificate, key) = foreign.client();
    let stranger = trusting.clone().client_certificate(certificate, key);
    assert_refused(patient().root_certificates(foreign.root()), &etcd.url(), "certificate").await;
    assert_refused(trusting.clone(), &etcd.url(), "client certificate").await;
    assert_refused(stranger, &etcd.url(), "client certificate").await;
    assert_refused(patient(), &etcd.url().replace("etcds", "etcd"), "etcds://").await;
    let plain = Etcd::start_alone(&[]).await;
    assert_refused(trusting, &plain.url().replace("etcd", "etcds"), "etcd://").await;
}

#[tokio::test]
async fn refuses_another_kind_of_server() {
    let redis = Server::start().await;
    assert_refused(patient(), &format!("etcd://{}", redis.addr()), "is not etcd").await;
    assert_refused(patient(), &format!("zookeeper://{}", redis.addr()), "is not ZooKeeper").await;
    let etcd = Etcd::start_alone(&[]).await;
    assert_refused(patient(), &format!("zookeeper://{}", etcd.addr(0)), "is not ZooKeeper").await;
}

/// One server for all of them, because it is slow to start.
#[tokio::test]
async fn zookeeper_refuses_mistakes() {
    let zookeeper = ZooKeeper::start(1).await;
    let owner = Client::connect(&zookeeper.addr(0).to_string()).await.unwrap();
    owner.auth("digest", b"app:pw").await.unwrap();
    let private = CreateMode::Persistent.with_acls(Acls::creator_all());
    owner.create("/private", b"", &private).await.unwrap();
    let wrong = zookeeper.url().replace("://", "://app:s3cret@");
    for url in [format!("{wrong}/private"), format!("{}/private/missing", zookeeper.url())] {
        assert_refused(patient(), &url, "the user may not use this path").await;
    }
    let locks = connect(zookeeper.url().replace("://", "://app:pw@") + "/private/locks").await;
    take_turn(locks.lock("k")).await;
    assert!(!format!("{locks:?}").contains("pw"));
    let old = without_get_ephemerals(zookeeper.addr(0)).await;
    let url = format!("zookeeper://{old}");
    assert_refused(patient(), &url, "ZooKeeper 3.6").await;
}

/// Starts a relay that makes a server act like version 3.5, by giving `getEphemerals` a number that it does not know.
async fn without_get_ephemerals(server: SocketAddr) -> SocketAddr {
    const GET_EPHEMERALS: [u8; 4] = 103_i32.to_be_bytes();
    async fn relay(client: TcpStream, server: SocketAddr) -> std::io::Result<()> {
        let (mut requests, mut to_client) = client.into_split();
        let (mut replies, mut to_server) = TcpStream::connect(server).await?.into_split();
        tokio::spawn(async move { tokio::io::copy(&mut replies, &mut to_client).await });
        loop {
            let length = requests.read_u32().await?;
            let mut request = vec![0; length as usize];
            requests.read_exact(&mut request).await?;
            if request[4..8] == GET_EPHEMERALS {
                request[7] = 99;
            }
            to_server.write_all(&[&length.to_be_bytes()[..], &request].concat()).await?;
        }
    }
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(relay(client, server));
        }
    });
    address
}

#[tokio::test]
async fn zookeeper_refuses_a_missing_login_while_a_server_is_silent() {
    let settings = "enforce.auth.enabled=true\nenforce.auth.schemes=digest";
    let zookeeper = ZooKeeper::start_with(1, settings).await;
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("{},{}", zookeeper.url(), silent.local_addr().unwrap());
    assert_refused(patient(), &url, "check the user and the password").await;
}

/// These two are outages, which a call with a `wait` may outlast.
#[tokio::test]
#[ignore = "nightly: starts two servers"]
async fn nightly_zookeeper_says_why_a_server_takes_no_session() {
    let zookeeper = ZooKeeper::start(2).await;
    let locks = patient().connect_lazy(zookeeper.url_of([0])).unwrap();
    let fails_with = async |cause: &str| match locks.lock("k").await.unwrap_err() {
        LockError::Unavailable { source: StoreError::NotExecuted(why), .. } => {
            why.to_string().contains(cause)
        }
        other => panic!("{other:?}"),
    };
    zookeeper.kill(1);
    wait_until("it has no majority", async || fails_with("majority").await).await;
    zookeeper.kill(0);
    wait_until("it is down", async || fails_with("refused").await).await;
}
