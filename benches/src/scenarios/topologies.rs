//! A free lock with Sentinel, in a cluster, and on independent servers.

use std::time::Duration;

use anyhow::Result;
use harness::{Deployment, Layout, Server};
use tokio::time::sleep;

use super::uncontended::{self, METRICS};
use crate::bench::{Bench, lower_priority};
use crate::contenders::{BY_HAND, Contender, OURS, Settings};
use crate::rounds::Section;

/// Number of Redlock servers.
const REDLOCK_SERVERS: usize = 5;

/// Ttl of Redlock locks; servers with a shorter uptime are not eligible.
const REDLOCK_TTL: Duration = Duration::from_secs(2);

/// The name of a row, its contender, and the URL of the servers.
type Subject<'a> = (&'static str, (Contender, &'a str));

pub(super) async fn run(bench: &Bench) -> Result<Vec<Section>> {
    Ok(vec![sentinel(bench).await?, cluster(bench).await?, redlock(bench).await?])
}

async fn sentinel(bench: &Bench) -> Result<Section> {
    let servers = Deployment::quick(Layout::Sentinel).start().await;
    let replicas = &servers.redis()[servers.replicas()];
    lower_priority(replicas.iter().chain(servers.sentinel_group().sentinels())).await?;
    let (master, url) = (servers.redis()[0].url(), servers.url());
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

async fn cluster(bench: &Bench) -> Result<Section> {
    let servers = Deployment::quick(Layout::Cluster).start().await;
    let replicas = &servers.redis()[servers.replicas()];
    lower_priority(replicas).await?;
    let url = servers.url();
    let description = "A lone call with three masters on the servers' core. Each has a replica, which \
                       is stopped during the measurement. The keys are spread over all slots. \
                       The lock by hand has a connection to each master, and knows the owner of \
                       each key.";
    let section = Section::new("Cluster", description, METRICS, &[BY_HAND]);
    let subjects: [Subject; 2] =
        [(BY_HAND, (Contender::Raw, &url)), (OURS, (Contender::Attribute, &url))];
    measure(section, bench, Settings::default(), &subjects, replicas).await
}

async fn redlock(bench: &Bench) -> Result<Section> {
    let servers = Deployment::quick(Layout::Redlock).size(REDLOCK_SERVERS).start().await;
    // Until they may vote. They report their uptime in whole seconds.
    sleep(REDLOCK_TTL + Duration::from_secs(2)).await;
    let url = servers.url();
    let description = format!(
        "A lone call with {REDLOCK_SERVERS} independent servers, all on the servers' core. The \
         lock by hand sends its two commands to all of them at once, and awaits the slowest."
    );
    let section = Section::new("Redlock", description, METRICS, &[BY_HAND]);
    let subjects: [Subject; 2] =
        [(BY_HAND, (Contender::Raw, &url)), (OURS, (Contender::Attribute, &url))];
    measure(section, bench, Settings { ttl: REDLOCK_TTL, ..Settings::default() }, &subjects, &[])
        .await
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
