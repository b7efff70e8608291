//! [`Story`]: everything that a seed decides before the simulation begins.
//!
//! A story has a troubled time, with deployments and faults, and then a quiet time, in which the service has to
//! recover. What the work does is drawn later, at each call: see `service.rs`.

use std::ops::Range;
use std::time::Duration;

use fastrand::Rng;

pub(crate) const MS: Duration = Duration::from_millis(1);
pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const MINUTE: Duration = Duration::from_secs(60);
pub(crate) const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// The most by which the clock of an instance is wrong, unless it has jumped.
pub(crate) const MAX_SKEW: Duration = Duration::from_secs(2);
/// For how long a clock is wrong in a glitch. Other jumps last minutes.
pub(crate) const GLITCH: Duration = Duration::from_secs(2);
/// How long a caller pauses after a failure. Otherwise, calls that fail at once would stop the paused clock.
pub(crate) const PAUSE: Duration = Duration::from_millis(50);

/// The scales of time. A rush of hours would take too long to compute.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Kind {
    /// A job, a leader, and a call of any kind now and then.
    Hours,
    /// A job alone, with so much trouble that one run often meets several kinds of it.
    Job,
    /// A job alone, whose runs have many short steps. Its troubles are mostly deployments and short outages.
    Steps,
    /// Hundreds of calls a second for one key.
    Rush,
}

impl Kind {
    /// Whether the instances also have a leader and callers, beside their job.
    pub(crate) fn has_callers(self) -> bool {
        matches!(self, Self::Hours | Self::Rush)
    }

    pub(crate) fn length(self) -> Duration {
        match self {
            Self::Hours => MINUTE * 120,
            Self::Job => MINUTE * 41,
            Self::Steps => MINUTE * 21,
            Self::Rush => SECOND * 30,
        }
    }

    /// Returns when the quiet time begins.
    pub(crate) fn quiet(self) -> Duration {
        match self {
            Self::Hours => MINUTE * 80,
            Self::Job => MINUTE * 24,
            Self::Steps => MINUTE * 15,
            Self::Rush => SECOND * 18,
        }
    }

    /// Returns when the service has to have recovered. Slow work and dead holders last into the quiet time.
    pub(crate) fn recovered(self) -> Duration {
        match self {
            Self::Hours => MINUTE * 98,
            Self::Job => MINUTE * 35,
            Self::Steps => MINUTE * 18,
            Self::Rush => SECOND * 26,
        }
    }
}

pub(crate) struct Story {
    pub(crate) seed: u64,
    pub(crate) settings: Settings,
    /// In the order of their times.
    pub(crate) steps: Vec<(Duration, Step)>,
}

/// What all instances of a story have in common.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Settings {
    pub(crate) kind: Kind,
    /// The period of the job.
    pub(crate) period: Duration,
    /// The job's work fails once in this many tries.
    pub(crate) fails_one_in: u32,
    /// The longest time that a request or a reply is on its way.
    pub(crate) latency: Duration,
    pub(crate) repeats_failed_runs: bool,
}

/// The number of an instance. A process that restarts gets a new one.
pub(crate) type Id = usize;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Step {
    Start(Id, Options),
    /// SIGTERM: the instance takes its [`Exit`], and its process ends.
    Stop(Id),
    Crash(Id),
    /// A fault begins for one instance, or for all.
    Break(Option<Id>, Fault),
    Mend(Option<Id>, Fault),
    /// The store loses the records of the job's runs, as a Redis that is short of memory does.
    Evict,
}

/// How a program stops its job.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Exit {
    ShutdownWithin(Duration),
    /// It drops the job's future, as `abort`, `select!` and `timeout` do, and shuts down after this time.
    DropJob(Duration),
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Fault {
    /// The store refuses connections.
    Down,
    /// Requests vanish, and time out.
    Silent,
    /// The store refuses writes, as one that is full or read-only does.
    ReadOnly,
    /// Some requests are executed, and their replies are lost.
    LostReplies,
    Slow,
    /// The wall clock is wrong by this many seconds, for a [`GLITCH`] or for minutes.
    Clock {
        ahead: i64,
        is_glitch: bool,
    },
}

/// What differs between instances, as it does between the versions of a service.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Options {
    pub(crate) skew_millis: i64,
    pub(crate) ttl: Duration,
    pub(crate) once: Duration,
    pub(crate) catch_up: Duration,
    pub(crate) max_hold: Option<Duration>,
    /// Whether the job uses `at` with the times from its start on, and not `every`.
    pub(crate) uses_at: bool,
    pub(crate) exit: Exit,
    pub(crate) is_hot: bool,
    pub(crate) wait: Duration,
    pub(crate) load: Load,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Load {
    /// This many callers, each of which calls again when its call has ended.
    Callers(u32),
    /// A new call after about this time, whether or not the earlier ones have ended.
    Arrivals(Duration),
}

pub(crate) fn between(rng: &mut Rng, range: Range<Duration>) -> Duration {
    let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap();
    Duration::from_millis(rng.u64(millis(range.start)..=millis(range.end)))
}

pub(crate) fn one_of<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.usize(..choices.len())]
}

impl Story {
    pub(crate) fn draw(kind: Kind, seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let periods: &[_] = match kind {
            Kind::Job => &[5, 20, 60, 300, 300],
            Kind::Steps => &[60],
            Kind::Hours | Kind::Rush => &[60, 300, 600],
        };
        let settings = Settings {
            kind,
            period: SECOND * one_of(&mut rng, periods),
            fails_one_in: one_of(&mut rng, &[2, 12, 12]),
            latency: MS * one_of(&mut rng, &[0, 1, 3]),
            // A repetition would hide that the library has made a run fail.
            repeats_failed_runs: rng.u8(..10) > 2 && kind != Kind::Steps,
        };
        let mut author = Author { rng, settings, steps: Vec::new(), up: Vec::new(), started: 0 };
        let (instances, pause) = match kind {
            Kind::Hours => (1..5, MINUTE * 8),
            Kind::Job => (1..4, MINUTE * 2),
            Kind::Steps => (1..4, MINUTE),
            Kind::Rush => (3..6, SECOND * 8),
        };
        for _ in 0..author.rng.usize(instances) {
            author.start(Duration::ZERO);
        }
        let mut at = between(&mut author.rng, MS..pause);
        while at < kind.quiet() {
            at = author.add_trouble(at, pause) + between(&mut author.rng, MS..pause);
        }
        let mut steps = author.steps;
        for (at, _) in &mut steps {
            *at = kind.quiet().min(*at);
        }
        steps.sort_by_key(|(at, _)| *at);
        Self { seed, settings, steps }
    }
}

/// A story while it is drawn.
struct Author {
    rng: Rng,
    settings: Settings,
    steps: Vec<(Duration, Step)>,
    /// The instances that are up after the steps so far. There is always one.
    up: Vec<Id>,
    started: usize,
}

impl Author {
    /// Adds one deployment, crash or fault, and returns when the next may begin. A fault lasts into the next trouble.
    fn add_trouble(&mut self, mut at: Duration, pause: Duration) -> Duration {
        let victim = one_of(&mut self.rng, &self.up);
        let choices = if self.settings.kind == Kind::Job { 17 } else { 12 };
        let choice = match self.settings.kind {
            Kind::Steps => one_of(&mut self.rng, &[0, 0, 0, 5, 14, 20, 20, 21, 21, 21, 21, 21, 21]),
            _ => self.rng.u8(..choices),
        };
        match choice {
            // A rolling deployment.
            0 | 1 => {
                for old in self.up.clone() {
                    self.start(at);
                    at += between(&mut self.rng, MS..pause / 30);
                    self.end(at, old, Step::Stop);
                }
            }
            2 if self.up.len() < 5 => self.start(at),
            3 if self.up.len() > 1 => self.end(at, victim, Step::Stop),
            4 if self.up.len() > 1 => self.end(at, victim, Step::Crash),
            2..=5 => {
                self.end(at, victim, Step::Crash);
                at += between(&mut self.rng, MS..pause / 10);
                self.start(at);
            }
            6 => {
                let ahead = one_of(&mut self.rng, &[-86_400, -3_600, 3_600, 86_400]);
                let is_glitch = self.rng.bool();
                let length =
                    if is_glitch { GLITCH } else { between(&mut self.rng, pause / 8..pause) };
                self.add_fault(at, length, Some(victim), Fault::Clock { ahead, is_glitch });
            }
            12 => self.steps.push((at, Step::Evict)),
            // All instances restart again and again, more often than a run may crash.
            13 => {
                let (end, uptime): (fn(Id) -> Step, _) = if self.rng.bool() {
                    (Step::Crash, SECOND * 35)
                } else {
                    (Step::Stop, SECOND * 12)
                };
                for _ in 0..7 {
                    at += uptime;
                    for old in self.up.clone() {
                        self.end(at, old, end);
                        self.start(at);
                    }
                }
            }
            // An outage begins during a run and outlasts its locks, so that a repetition races with a late record.
            14..20 => {
                let period = self.settings.period;
                at = Duration::from_secs((at.as_secs() + 1).next_multiple_of(period.as_secs()))
                    + period / 10;
                let fault = one_of(&mut self.rng, &[Fault::Down, Fault::Silent, Fault::ReadOnly]);
                let length = between(&mut self.rng, SECOND * 30..SECOND * 45);
                self.add_fault(at, length, None, fault);
            }
            // A deployment that stops an instance before it starts the next.
            20 => {
                self.end(at, victim, Step::Stop);
                at += between(&mut self.rng, MS..pause / 4);
                self.start(at);
            }
            // A short outage, such as a restart of the store.
            21 => {
                let faults = [Fault::Down, Fault::Down, Fault::Silent, Fault::LostReplies];
                let fault = one_of(&mut self.rng, &faults);
                let length = between(&mut self.rng, MS..SECOND * 8);
                let target = self.rng.bool().then_some(victim);
                self.add_fault(at, length, target, fault);
            }
            _ => {
                let faults =
                    [Fault::Down, Fault::Silent, Fault::ReadOnly, Fault::LostReplies, Fault::Slow];
                let fault = one_of(&mut self.rng, &faults);
                let longest = one_of(&mut self.rng, &[pause / 30, pause / 4, pause]);
                let length = between(&mut self.rng, MS..longest);
                let target = self.rng.bool().then_some(victim);
                self.add_fault(at, length, target, fault);
            }
        }
        at
    }

    fn add_fault(&mut self, at: Duration, length: Duration, target: Option<Id>, fault: Fault) {
        self.steps
            .extend([(at, Step::Break(target, fault)), (at + length, Step::Mend(target, fault))]);
    }

    fn start(&mut self, at: Duration) {
        let (rng, Settings { kind, period, .. }) = (&mut self.rng, self.settings);
        let skew = i64::try_from(MAX_SKEW.as_millis()).unwrap();
        let rush =
            [Load::Callers(4), Load::Callers(8), Load::Arrivals(MS * 40), Load::Arrivals(MS * 15)];
        // Half of `once` has to cover the differences between the clocks.
        let once = one_of(rng, &[DAY * 2, DAY * 2, (period / 3).max(SECOND * 20)]);
        let exits = [
            Exit::ShutdownWithin(SECOND * 9),
            Exit::ShutdownWithin(SECOND),
            Exit::ShutdownWithin(SECOND * 11),
            Exit::DropJob(Duration::ZERO),
            Exit::DropJob(SECOND),
        ];
        let options = Options {
            skew_millis: rng.i64(-skew..=skew),
            ttl: SECOND * if kind == Kind::Rush { 3 } else { one_of(rng, &[15, 30, 30]) },
            once,
            catch_up: (period / 2 * one_of(rng, &[0, 0, 0, 1, 4])).min(once / 2),
            max_hold: rng.bool().then_some(period),
            uses_at: rng.bool(),
            exit: one_of(rng, &exits),
            is_hot: rng.u8(..6) > 0,
            wait: MS * one_of(rng, &[500, 1_000, 2_000]),
            load: if kind == Kind::Rush { one_of(rng, &rush) } else { Load::Arrivals(MINUTE) },
        };
        self.steps.push((at, Step::Start(self.started, options)));
        self.up.push(self.started);
        self.started += 1;
    }

    fn end(&mut self, at: Duration, id: Id, step: fn(Id) -> Step) {
        self.steps.push((at, step(id)));
        self.up.retain(|other| *other != id);
    }
}
