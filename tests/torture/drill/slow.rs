//! The drills in which the servers are slow, but reply to every request. That may make calls slow, and nothing else.
//!
//! - This file has the steps, which are the same for each store.
//! - `servers.rs` starts the servers, each behind a proxy and on a disk that can be slowed down.
//! - `slow/service.rs` has the managers.
//! - `checker/slow.rs` has the rules.
//!
//! The other drills excuse whatever happens while their probe finds the store slow. These have no probe, and no excuse.

mod service;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use harness::Deployment;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::time::sleep;

use super::servers::{Counters, Scope, Store, delay_flushes, delay_replies};
use crate::checker::slow::{MARGIN, MEASURING, RECOVERY};
use crate::history::{Event, Log};
use crate::inject::stall;
use crate::{millis, plans};
use Scope::{All, One};
use Slowness::{Flushes, Replies, Stalls};
use service::Service;

/// The number of managers with the full plan.
const FEW: usize = plans::CLIENTS;
/// The number of managers in the last steps, whose logins alone can overload a server.
const MANY: usize = 50;
/// How long a stall lasts, and the time between two. It is longer than the default timeout.
const STALL: Duration = millis(1_500);

/// Each step outlasts the nine seconds that a renewal has, so a manager that only waits for the recovery loses locks.
const STEPS: [Step; 9] = [
    Step { slowness: Replies(millis(1_200)), scope: All, seconds: 15, managers: FEW },
    Step { slowness: Replies(millis(3_000)), scope: All, seconds: 24, managers: FEW },
    Step { slowness: Flushes(millis(600)), scope: All, seconds: 15, managers: FEW },
    // A write may have to wait for other flushes before its own, so replies are several times as late.
    Step { slowness: Flushes(millis(900)), scope: All, seconds: 15, managers: FEW },
    Step { slowness: Flushes(millis(900)), scope: One, seconds: 15, managers: FEW },
    Step { slowness: Stalls, scope: One, seconds: 12, managers: FEW },
    // Where each manager chooses a server at random, a few managers might all miss the slow one.
    Step { slowness: Replies(millis(3_000)), scope: One, seconds: 24, managers: MANY },
    Step { slowness: Stalls, scope: All, seconds: 12, managers: MANY },
    Step { slowness: Replies(millis(1_200)), scope: All, seconds: 15, managers: MANY },
];

/// The options of these drills.
#[derive(Debug, Clone, clap::Args)]
#[group(skip)]
pub(crate) struct Options {
    /// In a drill with slow servers, take only the steps with these numbers, as in `2,8`
    #[arg(long, requires = "drill", value_delimiter = ',')]
    steps: Vec<usize>,
    /// In a drill with slow servers, leave the servers quick. If that fails, the machine may be too busy
    #[arg(long, requires = "drill")]
    control: bool,
}

#[derive(Debug, Clone, Copy)]
struct Step {
    slowness: Slowness,
    scope: Scope,
    seconds: u64,
    managers: usize,
}

#[derive(Debug, Clone, Copy)]
enum Slowness {
    /// Each reply is this late, also in a handshake.
    Replies(Duration),
    /// Each flush to the disk takes this long.
    Flushes(Duration),
    /// The processes are stopped again and again.
    Stalls,
}

/// Runs the servers, the service and the steps, and leaves the history in `dir`.
pub(super) async fn run(store: Store, options: Options, dir: PathBuf) {
    // This process has all managers and proxies, which need more than the usual 1,024 files.
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })
        .expect("a limit can be raised to its maximum");
    let log = Arc::new(Log::create(&dir, "drill"));
    let servers = store.start().await;
    let mut service = Service::start(servers.url(), store.topology(), Arc::clone(&log)).await;
    for (number, step) in (1..).zip(STEPS) {
        let is_selected = options.steps.is_empty() || options.steps.contains(&number);
        if !is_selected || (step.scope == One && servers.all().len() == 1) {
            continue;
        }
        eprintln!("step {number}: {step}");
        let length = Duration::from_secs(step.seconds);
        service.grow_to(step.managers).await;
        let slow = step.scope.select(&servers).await;
        service.queue_waiters(length / 3).await;
        let before = Counters::read(&servers).await;

        log.record(Event::Faulty { fault: number, what: step.to_string(), of_server: true });
        service.connect_once();
        if options.control {
            sleep(length).await;
        } else {
            step.slowness.apply(&servers, &slow, length).await;
        }
        log.record(Event::Healed { fault: number });

        // With the margin, the last call that is timed does not meet the next step.
        sleep(RECOVERY + MEASURING + MARGIN).await;
        let (connections, logins) = Counters::read(&servers).await.since(&before);
        log.record(Event::Counted { managers: service.managers(), connections, logins });
    }
    service.stop().await;
}

impl Slowness {
    /// Makes the servers with the numbers `slow` slow, and returns when they are quick again.
    async fn apply(self, servers: &Deployment, slow: &[usize], length: Duration) {
        match self {
            Replies(delay) => {
                delay_replies(servers, slow, delay);
                sleep(length).await;
                delay_replies(servers, slow, Duration::ZERO);
            }
            Flushes(delay) => {
                delay_flushes(servers, slow, delay);
                sleep(length).await;
                delay_flushes(servers, slow, Duration::ZERO);
            }
            Stalls => {
                for _ in 0..length.as_millis() / (STALL * 2).as_millis() {
                    sleep(STALL).await;
                    stall(servers, slow, STALL).await;
                }
            }
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.slowness {
            Replies(delay) => write!(f, "replies {} s late", delay.as_secs_f64())?,
            Flushes(delay) => write!(f, "flushes of {} s", delay.as_secs_f64())?,
            Stalls => f.write_str("stalls")?,
        }
        let scope = if self.scope == All { "all servers" } else { "one server" };
        write!(f, ", {scope}, {} managers", self.managers)
    }
}
