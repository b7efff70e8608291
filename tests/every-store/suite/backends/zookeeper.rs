//! ZooKeeper.

use zookeeper_client::{Acls, Client, CreateMode};

use super::as_app;
use crate::{Backend, Restrict};

const ROOT: &str = "/lock-runtime";

/// No short sessions, and few requests at a time.
const UNFRIENDLY: &str = "minSessionTimeout=4000\nglobalOutstandingLimit=20\n";

const NEIGHBOURS: [&str; 4] = [
    "/lock-runtime-app-data",
    "/lock-runtime/order:app-empty",
    "/lock-runtime/order:app-cart",
    "/lock-runtime/order:app-cart/item-0000000001",
];

/// One server of ZooKeeper.
#[derive(Debug)]
pub struct ZooKeeper(harness::ZooKeeper);

impl ZooKeeper {
    async fn client(&self) -> Client {
        let client = Client::connect(self.url().trim_start_matches("zookeeper://")).await.unwrap();
        client.auth("digest", b"app:pw").await.unwrap();
        client
    }
}

impl Backend for ZooKeeper {
    const SCHEME: &'static str = "zookeeper";
    const REFUSED: &'static [&'static str] = &["once"];

    async fn start() -> Self {
        Self(harness::ZooKeeper::start(1).await)
    }

    fn url(&self) -> String {
        self.0.url()
    }

    async fn stored(&self) -> Vec<String> {
        self.client().await.list_children(ROOT).await.unwrap()
    }

    fn set_paused(&self, is_paused: bool) {
        if is_paused { self.0.pause(0) } else { self.0.resume(0) }
    }
}

impl Restrict for ZooKeeper {
    async fn start_unfriendly() -> Self {
        let store = Self(harness::ZooKeeper::start_with(1, UNFRIENDLY).await);
        let (client, own) =
            (store.client().await, CreateMode::Persistent.with_acls(Acls::creator_all()));
        client.mkdir(ROOT, &own).await.unwrap();
        for path in NEIGHBOURS {
            client.create(path, b"private", &own).await.unwrap();
        }
        client.set_acl("/", &Acls::anyone_read(), None).await.unwrap();
        store
    }

    /// A digest needs no account.
    async fn restrict(&self) -> String {
        as_app(&self.url())
    }

    async fn neighbours(&self) -> Vec<String> {
        let (client, mut found) = (self.client().await, Vec::new());
        for path in NEIGHBOURS {
            found.push(format!("{path}: {:?}", client.get_data(path).await.expect(path)));
        }
        found
    }
}
