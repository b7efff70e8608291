//! The plan of each kind of drill. They make much the same calls, and differ in pace and contention.
//!
//! | plan | pace | contention |
//! | --- | --- | --- |
//! | [`outage`] | hundreds of calls a second, so that each restart catches some in flight | a few fixed keys |
//! | [`slow`] | a few calls a second, which do not wait for each other | hardly any |
//! | [`comparison`] | each kind of call once a second, at the same instant in all workers | a new key each second |

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use crate::history::{Call, Key};
use crate::millis;
use crate::plan::Keys::{self, Among, Own, PerTick};
use crate::plan::Pace::{self, After, AfterUpTo, EachTick, NextTick};
use crate::plan::{Caller, Plan, Ticks};
use crate::topology::Topology;

/// The number of managers with the full plan, in the drills with outages and with slow servers.
pub(crate) const CLIENTS: usize = 3;
pub(crate) const OUTAGE_TTL: Duration = Duration::from_secs(10);
/// The keys that stay held through an outage.
pub(crate) const LONG_HELD: Range<Key> = 100..148;
/// The interval of renewals in a slow drill.
pub(crate) const SLOW_RENEWALS: Duration = Duration::from_secs(19);
pub(crate) const BODY: Duration = millis(10);

const SECOND: Duration = Duration::from_secs(1);
const SLOW_TTL: Duration = Duration::from_secs(30);
/// The usual `wait`. It covers five replies that are each 3 s late, or the queue that builds up during a pause.
const WAIT: Duration = Duration::from_secs(15);
/// The `wait` on slow servers for a call that needs several requests, or that queues behind other calls.
const LONG_WAIT: Duration = Duration::from_secs(45);

/// Returns the plan for restarted, dead and silent servers.
pub(crate) fn outage(topology: Topology, client: usize) -> Plan {
    let (plain, permits, readers, hot) = (0..6, 6..7, 7..8, 8..9);
    let (often, now_and_then) = (AfterUpTo(millis(200)), AfterUpTo(millis(800)));
    let messages = NextTick(every(millis(50)));
    let mut callers = vec![
        caller(Call::Free, Own, After(millis(50))).fenced(),
        caller(Call::NoWait, Among(plain.clone()), often).fenced(),
        caller(Call::Wait, Among(plain.clone()), often).fenced(),
        caller(Call::SeveralKeys, Among(plain), often).fenced(),
        // A writer between the readers.
        caller(Call::Wait, Among(readers.clone()), now_and_then).fenced(),
        caller(Call::Once, PerTick(series(0)), messages),
        // This is the key that `Once` used 50 ticks ago. A planned failover is over by then. If it has lost the record,
        // the body runs again, and the checker sees that.
        caller(Call::Duplicate, PerTick(series(0) - 50), messages),
        caller(Call::Check, Own, often),
        caller(Call::Holder, Among(LONG_HELD), often),
    ];
    for _ in 0..2 {
        callers.extend([
            caller(Call::Permits, Among(permits.clone()), often),
            caller(Call::Shared, Among(readers.clone()), often),
            // At the same instant, so that one call passes the lock to the other.
            caller(Call::Hot, Among(hot.clone()), NextTick(every(millis(400)))),
        ]);
    }
    // These locks are taken over six seconds, which is about the interval of their renewals, so some are due whenever a
    // pause begins. All clients request a key at the same instant, so that the votes of Redlock are split.
    for (key, position) in LONG_HELD.zip(0..) {
        let ticks = Ticks { period: SECOND * 6, offset: millis(125) * position };
        let holder = caller(Call::LongHeld, only(key), NextTick(ticks)).fenced();
        callers.push(Caller { wait: None, ..holder });
    }
    Plan { client, ttl: OUTAGE_TTL, body: BODY, callers }.supported_by(topology)
}

/// Returns the plan for slow servers. With them, a hand-over takes seconds, so a lasting queue would outgrow any
/// `wait`.
pub(crate) fn slow(topology: Topology, client: usize) -> Plan {
    let rarely = || at_a_random_offset(SECOND * 5);
    let hot = caller(Call::Hot, PerTick(series(client)), rarely()).waiting(LONG_WAIT);
    let mut callers = vec![
        caller(Call::Free, Own, at_a_random_offset(millis(500))),
        caller(Call::NoWait, Own, rarely()),
        caller(Call::Permits, Own, rarely()),
        caller(Call::Shared, Own, rarely()),
        caller(Call::Job, Own, rarely()),
        caller(Call::SeveralKeys, Own, rarely()).waiting(LONG_WAIT),
        caller(Call::Once, Own, rarely()).waiting(LONG_WAIT),
        caller(Call::Leader, only(0), After(SECOND)),
        hot.clone(),
        hot,
    ];
    callers.extend(holders_over(SLOW_RENEWALS));
    Plan { client, ttl: SLOW_TTL, body: BODY, callers }.supported_by(topology)
}

/// Returns the plan of a further manager on slow servers. It holds one lock, and takes a free one in each `interval`.
pub(crate) fn slow_and_light(client: usize, interval: Duration) -> Plan {
    let callers = vec![
        caller(Call::Free, Own, at_a_random_offset(interval)),
        caller(Call::LongHeld, Own, After(millis(100))),
    ];
    Plan { client, ttl: SLOW_TTL, body: BODY, callers }
}

/// Returns the options of the calls that a slow drill queues before each step. The drill chooses their key and their
/// time, so `keys` and `pace` are unused.
pub(crate) fn slow_waiter() -> Caller {
    caller(Call::Wait, Own, After(Duration::ZERO)).fenced().waiting(LONG_WAIT)
}

/// Returns the plan of a worker of the old (0) or the new (1) version. All workers begin a kind of call at the same
/// instant, so a fault hits the same calls of both versions.
pub(crate) fn comparison(topology: Topology, client: usize, version: usize) -> Plan {
    let at = |offset| EachTick(Ticks { period: SECOND, offset: millis(offset) });
    let mut callers = vec![
        caller(Call::Wait, PerTick(series(0)), at(0)).fenced(),
        caller(Call::Free, Own, at(100)),
        caller(Call::NoWait, Own, at(200)),
        caller(Call::Hot, PerTick(series(1)), at(300)),
        caller(Call::SeveralKeys, Own, at(400)),
        caller(Call::Permits, PerTick(series(2)), at(500)),
        caller(Call::Shared, Own, at(600)),
        // Both versions share these keys, so that each has to respect the other's records.
        caller(Call::PlainOnce, PerTick(series(3)), at(700)),
        // Only one worker handles a message, runs a job or leads. Each version has its own keys for those, so that a
        // fault hits both versions.
        caller(Call::Once, PerTick(series(4 + version)), at(800)),
        caller(Call::PeriodicJob, only(version), After(millis(100))),
        caller(Call::Leader, only(2 + version), After(millis(100))),
    ];
    callers.extend(holders_over(SECOND * 5));
    let plan = Plan {
        client,
        // The lengths of the situations in `drill/compare.rs` depend on this.
        ttl: SECOND * 15,
        // Long enough for two holders of a contended key to meet, if the lock lets them.
        body: millis(50),
        callers: callers.into_iter().map(|caller| caller.waiting(SECOND * 30)).collect(),
    };
    plan.supported_by(topology)
}

/// Returns ten callers that each hold a lock to the end. They begin one after the other in the course of this time, so
/// that some renewal is due during each fault.
fn holders_over(time: Duration) -> impl Iterator<Item = Caller> {
    (0..10)
        .map(move |position| caller(Call::LongHeld, Own, After(millis(100) + time * position / 10)))
}

fn caller(call: Call, keys: Keys, pace: Pace) -> Caller {
    Caller { call, keys, pace, wait: Some(WAIT), is_fenced: false }
}

fn only(key: Key) -> Keys {
    Among(key..key + 1)
}

/// Returns the first key of a series for [`PerTick`]. Each series is far from the others, and from all other keys.
fn series(number: usize) -> Key {
    (number + 1) << 50
}

fn every(period: Duration) -> Ticks {
    Ticks { period, offset: Duration::ZERO }
}

/// Returns a pace with which the callers do not all begin at the same instant.
fn at_a_random_offset(period: Duration) -> Pace {
    EachTick(Ticks { period, offset: period.mul_f64(fastrand::f64()) })
}

impl Caller {
    fn fenced(self) -> Self {
        Self { is_fenced: true, ..self }
    }

    fn waiting(self, wait: Duration) -> Self {
        Self { wait: Some(wait), ..self }
    }
}

impl Plan {
    /// Leaves out the kinds of call that the store lacks.
    fn supported_by(mut self, topology: Topology) -> Self {
        self.callers.retain(|caller| match caller.call {
            Call::Permits | Call::Shared => topology.has_groups(),
            Call::Once | Call::PlainOnce | Call::Duplicate | Call::Job | Call::PeriodicJob => {
                topology.has_records()
            }
            _ => true,
        });
        self
    }

    /// Returns the kinds of call that it has.
    pub(crate) fn calls(&self) -> Vec<Call> {
        Vec::from_iter(self.callers.iter().map(|caller| caller.call).collect::<BTreeSet<_>>())
    }
}
