//! etcd.

use harness::{Deployment, Layout};

use super::as_app;
use crate::{Backend, Restrict};

const UNFRIENDLY: &[&str] =
    &["--auth-token-ttl=2", "--auto-compaction-retention=2s", "--max-concurrent-streams=100"];

const NEIGHBOURS: [&str; 5] = [
    "lock-runtime",
    "lock-runtime0",
    "lock-runtime-app-data/order:mail/1",
    "lock-runtime/order:app-cart",
    "lock-runtime/order:mail0",
];

/// Three members of etcd; one in the second profile.
#[derive(Debug)]
pub struct Etcd(Deployment);

impl Etcd {
    /// Runs a command as root; a cluster without users ignores the login.
    fn ctl(&self, command: &str) -> String {
        self.0.etcd().ctl(&command.split(' ').chain(["--user=root:secret"]).collect::<Vec<_>>())
    }
}

impl Backend for Etcd {
    const SCHEME: &'static str = "etcd";

    async fn start() -> Self {
        Self(Deployment::quick(Layout::Etcd).start().await)
    }

    fn servers(&self) -> &Deployment {
        &self.0
    }

    async fn stored(&self) -> Vec<String> {
        self.ctl("get lock-runtime --prefix --keys-only").lines().map(str::to_owned).collect()
    }
}

impl Restrict for Etcd {
    const EXTENDED_USER: &'static str = "extended";

    async fn start_unfriendly() -> Self {
        let store = Self(Deployment::quick(Layout::Etcd).size(1).config(UNFRIENDLY).start().await);
        for key in NEIGHBOURS {
            store.ctl(&format!("put {key} private"));
        }
        store
    }

    async fn restrict(&self) -> String {
        for command in [
            "user add root:secret",
            "user grant-role root root",
            "role add app",
            "role grant-permission app --prefix=true readwrite lock-runtime/",
            "user add app:pw",
            "user grant-role app app",
            "role add values",
            "role grant-permission values --prefix=true readwrite lock-runtime.values/",
            "user add extended:pw",
            "user grant-role extended app",
            "user grant-role extended values",
            "auth enable",
        ] {
            self.ctl(command);
        }
        as_app(&self.url())
    }

    async fn neighbours(&self) -> Vec<String> {
        let all = self.ctl("get lock-runtime --prefix --write-out=fields");
        // The key, two revisions, the version, the value and the lease.
        let entries =
            all.split("\"Key\" : ").map(|entry| entry.lines().take(6).collect::<String>());
        entries.filter(|entry| entry.contains("private")).collect()
    }
}
