//! Locks in ZooKeeper by hand, and those of its client.

use std::time::Duration;

use anyhow::Result;
use tokio::time::sleep;
use zookeeper_client::{Acls, Client, CreateMode, LockOptions, LockPrefix};

use super::lock::{Body, Call, Lock, Settings};

pub(super) async fn connect(url: &str, settings: Settings) -> Result<Client> {
    let hosts = url.trim_start_matches("zookeeper://");
    Ok(Client::connector().with_session_timeout(settings.ttl).connect(hosts).await?)
}

pub(super) struct Raw(pub(super) Client);

impl Lock for Raw {
    fn run<'a>(&'a self, key: &'a str, body: Body) -> Call<'a> {
        Box::pin(async move {
            let path = format!("/by-hand-{key}");
            let ephemeral = CreateMode::Ephemeral.with_acls(Acls::anyone_all());
            self.0.create(&path, b"", &ephemeral).await?;
            body.await;
            Ok(self.0.delete(&path, None).await?)
        })
    }
}

pub(super) struct Recipe(pub(super) Client);

impl Lock for Recipe {
    fn run<'a>(&'a self, key: &'a str, body: Body) -> Call<'a> {
        Box::pin(async move {
            let directory = format!("/recipe-{key}");
            let prefix = LockPrefix::new_curator(&directory, "lock-")?;
            let directories = CreateMode::Container.with_acls(Acls::anyone_all());
            let options =
                LockOptions::new(Acls::anyone_all()).with_ancestor_options(directories)?;
            let lock = self.0.lock(prefix, b"", options).await?;
            body.await;
            drop(lock); // deletes the node in the background, before the next lock can be taken
            Ok(())
        })
    }

    fn finish(&self) -> Call<'_> {
        Box::pin(async {
            // If a node is never deleted, the worker's timeout (`worker::LIMIT`) ends this loop.
            // `harness::eventually` does not fit, because its future is not `Send`.
            while !self.0.list_ephemerals("/").await?.is_empty() {
                sleep(Duration::from_millis(1)).await;
            }
            Ok(())
        })
    }
}
