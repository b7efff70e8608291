//! A name with two addresses, as a headless service has. The first address fails, and the second leads to the server.

use std::env;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};

use harness::{Child, Etcd, Mode, Postgres, Proxy, Sentinels, Server, ZooKeeper, resolver};
use lock_runtime::LockManager;
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::sleep;

use crate::support::{LONG, PATIENCE, ms, take_turn, unprefixed};

const SERVER: &str = "ADDRESSES_TEST_SERVER";

/// The two addresses of `localhost` under the [`resolver`].
struct Name {
    first: SocketAddr,
    second: Proxy,
    url: String,
}

impl Name {
    fn of(server: SocketAddr, url: &str) -> Self {
        let second = Proxy::start(server);
        let port = second.addr().port();
        let url = url.replace("HOST", &format!("localhost:{port}"));
        Self { first: (Ipv4Addr::new(127, 0, 0, 2), port).into(), second, url }
    }

    async fn connect(&self) -> LockManager {
        let locks = unprefixed().connect(&self.url).await.unwrap();
        take_turn(locks.lock("k").wait(PATIENCE)).await;
        locks
    }
}

async fn connects_past_a_silent_address(server: SocketAddr, url: &str) {
    let name = Name::of(server, url);
    let _never_accepts = TcpListener::bind(name.first).unwrap();
    name.connect().await;
}

/// The kernel drops the packets for a listener whose backlog is full.
async fn connects_past_an_address_that_drops_packets(server: SocketAddr, url: &str) {
    let name = Name::of(server, url);
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(name.first).unwrap();
    let _listener = socket.listen(0).unwrap();
    let _fills_the_backlog = TcpStream::connect(name.first).await.unwrap();
    name.connect().await;
}

async fn keeps_a_lock_when_its_address_falls_silent(server: SocketAddr, url: &str) {
    let name = Name::of(server, url);
    let first = Proxy::start_on(TcpListener::bind(name.first).unwrap(), server);
    let locks = name.connect().await;
    let guard = locks.lock("held").ttl(ms(15_000)).wait(PATIENCE).await.unwrap();
    assert!(first.connections() > 0, "the first address is not in use");

    first.both_ways(Mode::Hold);

    guard.run(sleep(guard.remaining())).await.unwrap();
    take_turn(locks.lock("k").wait(PATIENCE)).await;
}

/// During an election, the old leader may be silent, while the other members reject connections.
async fn connects_after_an_election(server: SocketAddr, url: &str) {
    let name = Name::of(server, url);
    let _never_accepts = TcpListener::bind(name.first).unwrap();
    name.second.refuse();
    let elect = async {
        sleep(ms(1_000)).await;
        name.second.accept();
    };
    tokio::join!(name.connect(), elect);
}

/// Starts a server, and then the same test again under the [`resolver`]. That process runs the cases.
async fn run_cases<S>(url: &str, start: impl Future<Output = S>, address: fn(&S) -> SocketAddr) {
    if let Ok(server) = env::var(SERVER) {
        let server = server.parse().unwrap();
        connects_past_a_silent_address(server, url).await;
        connects_past_an_address_that_drops_packets(server, url).await;
        if url.starts_with("zookeeper:") {
            connects_after_an_election(server, url).await;
        }
        return keeps_a_lock_when_its_address_falls_silent(server, url).await;
    }
    let server = start.await;
    let address = address(&server).to_string();
    let child = Child::this_test(&[(SERVER, &address), ("LD_PRELOAD", &resolver())]);
    child.line_matching("test result: ok. 1 passed", LONG * 3).await;
}

#[tokio::test]
async fn uses_the_second_address_of_redis() {
    run_cases("redis://HOST", Server::start(), Server::addr).await;
}

#[tokio::test]
async fn uses_the_second_address_of_a_sentinel() {
    let first = |all: &Sentinels| all.sentinels()[0].addr();
    run_cases("redis-sentinel://HOST/orders", Sentinels::start("orders"), first).await;
}

#[tokio::test]
async fn uses_the_second_address_of_postgres() {
    run_cases("postgres://postgres@HOST", Postgres::start(), Postgres::addr).await;
}

#[tokio::test]
async fn uses_the_second_address_of_etcd() {
    run_cases("etcd://HOST", Etcd::start_alone(&[]), |etcd| etcd.addr(0)).await;
}

#[tokio::test]
async fn uses_the_second_address_of_zookeeper() {
    run_cases("zookeeper://HOST", ZooKeeper::start(1), |ensemble| ensemble.addr(0)).await;
}
