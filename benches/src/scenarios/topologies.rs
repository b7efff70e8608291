//! A free lock with Sentinel, in a cluster, and on independent servers.

use std::time::Duration;

use anyhow::Result;
use futures_util::future::join_all;
use harness::{Cluster, Sentinels, Server, redlock_url};
use tokio::time::sleep;

use super::uncontended::{self, METRICS};
use crate::bench::{Bench, lower_priority};
use crate::contenders::{BY_HAND, Contender, OURS, Settings};
use crate::rounds::Section;

/// Number of Redlock servers.
pub(super) const REDLOCK_SERVERS: usize = 5;

/// Ttl of Redlock locks; servers with a shorter uptime are not eligible.
const REDLOCK_TTL: Duration = Duration::from_secs(2);

/// The name of a row, its contender, and the URL of the servers.
type Subject<'a> = (&'static str, (Contender, &'a str));

pub(super) async fn sentinel(bench: &Bench) -> Result<Section> {
    let sentinels = Sentinels::start("locks").await;
    // The first server starts as the master.
    let (master, replicas) = sentinels.servers().split_at(1);
    lower_priority(replicas.iter().chain(sentinels.sentinels())).await?;
    let (master, url) = (master[0].url(), sentinels.url());
    let description = "A lone call with three sentinels, a master and two replicas. In \
                       production, the replicas would have machines of their own, so here they \
                       are stopped during the measurement. The sentinels are queried only once, \
                       to connect. The lock by hand connects directly to the master.";
    let section = Section::new("Sentinel", description, METRICS, &[BY_HAND]);
    let subjects: [Subject; 3] = [
        (BY_HAND, (Contender::Raw, &master)),
        ("redis_lock, directly to the master", (Contender::Attribute, &master)),
        (OURS, (Contender::Attribute, &url)),
    ];
    measure(section, bench, Settings::default(), &subjects, replicas).await
}

pub(super) async fn cluster(bench: &Bench) -> Result<Section> {
    let cluster = Cluster::start().await;
    // The first half of the nodes start as the masters.
    let replicas = &cluster.nodes()[cluster.nodes().len() / 2..];
    lower_priority(replicas).await?;
    let url = cluster.url();
    let description = "A lone call with three masters on the servers' core. Each has a replica, which \
                       is stopped during the measurement. The keys are spread over all slots. \
                       The lock by hand has a connection to each master, and knows the owner of \
                       each key.";
    let section = Section::new("Cluster", description, METRICS, &[BY_HAND]);
    let subjects: [Subject; 2] =
        [(BY_HAND, (Contender::Raw, &url)), (OURS, (Contender::Attribute, &url))];
    measure(section, bench, Settings::default(), &subjects, replicas).await
}

pub(super) async fn redlock(bench: &Bench) -> Result<Section> {
    let servers = join_all((0..REDLOCK_SERVERS).map(|_| Server::start())).await;
    let url = redlock_url(servers.iter().map(Server::addr));
    let description = format!(
        "A lone call with {REDLOCK_SERVERS} independent servers, all on the servers' core. The \
         lock by hand sends its two commands to all of them at once, and awaits the slowest."
    );
    let section = Section::new("Redlock", description, METRICS, &[BY_HAND]);
    let subjects: [Subject; 2] =
        [(BY_HAND, (Contender::Raw, &url)), (OURS, (Contender::Attribute, &url))];
    measure(section, bench, redlock_settings().await, &subjects, &[]).await
}

async fn measure(
    section: Section,
    bench: &Bench,
    settings: Settings,
    subjects: &[Subject<'_>],
    replicas: &[Server],
) -> Result<Section> {
    section
        .measure(bench, subjects, async |(contender, url), ping| {
            let workers = bench
                .start_workers_at(url, contender, settings, uncontended::workload(bench))
                .await?;
            replicas.iter().for_each(Server::pause);
            let sample = uncontended::sample(workers, ping).await;
            replicas.iter().for_each(Server::resume);
            sample
        })
        .await
}

/// Waits until all servers that are running are eligible, and returns the settings for Redlock.
pub(super) async fn redlock_settings() -> Settings {
    // Servers report their uptime in whole seconds.
    sleep(REDLOCK_TTL + Duration::from_secs(2)).await;
    Settings { ttl: REDLOCK_TTL, ..Settings::default() }
}
