//! ZooKeeper.

use harness::{Deployment, Layout};
use zookeeper_client::{Acls, Client, CreateMode};

use super::as_app;
use crate::{Backend, Restrict};

const ROOT: &str = "/lock-runtime";

/// No short sessions, and few requests at a time.
const UNFRIENDLY: &[&str] = &["minSessionTimeout=4000", "globalOutstandingLimit=20"];

const NEIGHBOURS: [&str; 4] = [
    "/lock-runtime-app-data",
    "/lock-runtime/order:app-empty",
    "/lock-runtime/order:app-cart",
    "/lock-runtime/order:app-cart/item-0000000001",
];

/// One server of ZooKeeper.
#[derive(Debug)]
pub struct ZooKeeper(Deployment);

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
        Self(Deployment::quick(Layout::ZooKeeper).size(1).start().await)
    }

    fn servers(&self) -> &Deployment {
        &self.0
    }

    async fn stored(&self) -> Vec<String> {
        self.client().await.list_children(ROOT).await.unwrap()
    }
}

impl Restrict for ZooKeeper {
    async fn start_unfriendly() -> Self {
        let store =
            Self(Deployment::quick(Layout::ZooKeeper).size(1).config(UNFRIENDLY).start().await);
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
