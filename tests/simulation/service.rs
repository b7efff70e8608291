//! The application that each instance runs. It uses the public API alone, and its code misbehaves now and then.

use std::future::pending;
use std::panic::resume_unwind;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{fmt, iter, thread};

use lock_runtime::tasks::{Failure, Run, Term};
use lock_runtime::{LockError, LockManager, LockRequest};
use tokio::select;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::fleet::{INSTANCE, Instance};
use crate::history::{Body, COUPON, Event, JOB, LEADER, Outcome, STEPS};
use crate::link::Link;
use crate::story::{
    DAY, Exit, Kind, Load, MINUTE, MS, Options, PAUSE, SECOND, Settings, between, one_of,
};

/// Runs until `terminated`, and then shuts down. All tasks end with this future, as they do with a process.
pub(crate) async fn main(instance: Instance, terminated: oneshot::Receiver<()>) {
    let locks = LockManager::builder().store(Link(instance.clone()));
    let service = Service { instance: instance.clone(), locks: locks.clone() };
    let mut tasks = JoinSet::new();
    let job = tasks
        .spawn(service.clone().watch(JOB, INSTANCE.scope(instance.clone(), service.clone().job())));
    if instance.world.settings.kind.has_callers() {
        tasks.spawn(service.clone().watch(LEADER, service.clone().lead()));
        tasks.spawn(service.serve());
    }
    let _ = terminated.await;
    match instance.options.exit {
        Exit::ShutdownWithin(limit) => locks.shutdown_within(limit).await,
        Exit::DropJob(delay) => {
            job.abort();
            sleep(delay).await;
            locks.shutdown_within(SECOND * 9).await;
        }
    }
    instance.world.cut_off(instance.id);
}

#[derive(Clone)]
struct Service {
    instance: Instance,
    locks: LockManager,
}

impl Service {
    /// Runs a loop in a task of its own, and logs if it ends before the shutdown.
    async fn watch(
        self,
        key: &'static str,
        work: impl Future<Output = Result<(), LockError>> + Send + 'static,
    ) {
        let mut task = JoinSet::new();
        task.spawn(work);
        let how = select! {
            biased;
            () = self.locks.stopping() => pending().await,
            Some(ended) = task.join_next() => ended.map_or("a panic".into(), |it| format!("{it:?}")),
        };
        self.instance.log(Event::LoopEnded(key, how));
    }

    async fn job(self) -> Result<(), LockError> {
        let Options { ttl, once, catch_up, max_hold, uses_at, .. } = self.instance.options;
        let Settings { kind, period, fails_one_in, repeats_failed_runs, .. } =
            self.instance.world.settings;
        let service = self.clone();
        let mut job = self.locks.job(JOB).ttl(ttl).once(once).catch_up(catch_up).on_failure(
            move |due, why| {
                // The simulation drops the job of a process that crashes, but a real one runs no destructors.
                if service.instance.has_crashed() {
                    return;
                }
                service.instance.log(Event::Reported {
                    due: unix_seconds(due),
                    why: why.to_string(),
                    is_given_up: matches!(why, Failure::GivenUp),
                });
                if service.misbehaves(50) {
                    panic_quietly();
                }
            },
        );
        if repeats_failed_runs {
            job = job.repeat_failed_runs();
        }
        if let Some(limit) = max_hold {
            job = job.max_hold(limit);
        }
        let passed = unix_seconds(self.instance.wall_clock() - catch_up) / period.as_secs();
        let work = async move |run: Run| {
            let body = Body { keys: &[JOB], permits: 1, once: Some(unix_seconds(run.due())) };
            if kind == Kind::Steps {
                return self.take_steps(body).await;
            }
            self.work(body, period / 2, period * 3 / 2, [12, fails_one_in]).await
        };
        if !uses_at {
            return job.every(period, work).await;
        }
        let first = UNIX_EPOCH + Duration::from_secs((passed + 1) * period.as_secs());
        job.at(iter::successors(Some(first), |time| Some(*time + period)), work).await
    }

    /// The work of a run with steps. It retries nothing, and fails at the first error of a lock.
    async fn take_steps(&self, run: Body) -> Result<(), WorkError> {
        let mut running = Running::begin(self, run);
        for position in 0..STEPS {
            if self.take_step(Body::step(run.once.unwrap(), position)).await.is_err() {
                running.outcome = Outcome::Failed;
                return Err(WorkError { panics_when_shown: false });
            }
        }
        running.outcome = Outcome::Succeeded;
        Ok(())
    }

    /// Does what the attribute does with `once`. Some steps first take a lock that the step before them has just released.
    async fn take_step(&self, step: Body) -> Result<(), LockError> {
        let world = &self.instance.world;
        let wait = world.draw(|rng| one_of(rng, &[Duration::ZERO, Duration::ZERO, SECOND * 20]));
        let outer = if world.draw(fastrand::Rng::bool) {
            Some(self.locks.lock("ledger").wait(wait).await?)
        } else {
            None
        };
        let guard = match self.locks.lock(step.record().unwrap()).once(DAY).wait(wait).await {
            Err(error) if error.is_done() => return Ok(()),
            granted => granted?,
        };
        let work = async {
            let mut running = Running::begin(self, step);
            sleep(world.draw(|rng| between(rng, MS * 100..MS * 400))).await;
            running.outcome = Outcome::Succeeded;
            guard.mark_done();
        };
        guard.run(work).await?;
        for guard in iter::once(guard).chain(outer) {
            guard
                .release()
                .await
                .or_else(|error| if error.is_lost() { Err(error) } else { Ok(()) })?;
        }
        Ok(())
    }

    async fn lead(self) -> Result<(), LockError> {
        let (locks, ttl) = (self.locks.clone(), self.instance.options.ttl);
        let work = async move |term: Term| {
            let body = Body { keys: &[LEADER], permits: 1, once: None };
            let mut running = Running::begin(&self, body);
            while timeout(MINUTE, term.stopping()).await.is_err() {
                if self.misbehaves(20) {
                    return running.fail();
                }
            }
            running.outcome = Outcome::Succeeded;
            Ok(())
        };
        locks.lead(LEADER, work).ttl(ttl).await
    }

    /// Makes calls until a shutdown begins. Each has a task of its own, which its panic ends.
    async fn serve(self) {
        let mut calls = JoinSet::new();
        let make_calls = async {
            loop {
                match self.instance.options.load {
                    Load::Callers(count) if calls.len() < count as usize => {}
                    Load::Callers(_) => drop(calls.join_next().await),
                    Load::Arrivals(gap) => {
                        sleep(self.instance.world.draw(|rng| between(rng, MS..gap * 2))).await;
                        while calls.try_join_next().is_some() {}
                    }
                }
                calls.spawn(self.clone().call());
            }
        };
        select! {
            biased;
            () = self.locks.stopping() => pending().await,
            () = make_calls => {}
        }
    }

    async fn call(self) {
        let (request, body) = self.draw_request();
        let (usual, slow, one_in) = match self.instance.world.settings.kind {
            Kind::Hours | Kind::Job | Kind::Steps => (SECOND * 5, MINUTE, 30),
            Kind::Rush => (MS * 10, SECOND * 3, 1_500),
        };
        let call = async {
            let guard = request.await.map_err(|error| match error {
                LockError::Busy { .. } => "busy",
                LockError::Done { .. } => "done",
                _ => "failed",
            })?;
            let outcome = guard.run(self.work(body, usual, slow, [one_in; 2])).await;
            if matches!(outcome, Ok(Ok(()))) && body.once.is_some() {
                guard.mark_done();
            }
            let _ = guard.release().await;
            Ok(())
        };
        let gives_up = self.misbehaves(20);
        let patience = self.instance.world.draw(|rng| between(rng, MS..usual * 20));
        let result =
            if gives_up { timeout(patience, call).await.unwrap_or(Ok(())) } else { call.await };
        if let Err(why) = result {
            self.instance.log(Event::NotServed(body.keys[0], why));
            sleep(PAUSE).await;
        }
    }

    fn draw_request(&self) -> (LockRequest, Body) {
        let Instance { world, options, .. } = &self.instance;
        let plain = |keys| Body { keys, permits: 1, once: None };
        let choice =
            if world.settings.kind == Kind::Rush { 0 } else { world.draw(|rng| rng.u8(..5)) };
        let (request, body) = match choice {
            0 if options.is_hot => (self.locks.lock(COUPON).hot(), plain(&[COUPON])),
            0 | 1 => (self.locks.lock(COUPON), plain(&[COUPON])),
            2 => {
                let choices: [&[_]; 3] =
                    [&[COUPON, "pool"], &["pool", "stock"], &["stock", COUPON]];
                let keys = world.draw(|rng| one_of(rng, &choices));
                (self.locks.lock_all(keys.iter().copied()), plain(keys))
            }
            3 => {
                let permits = world.draw(|rng| rng.u32(2..4));
                (self.locks.lock("pool").permits(permits), Body { permits, ..plain(&["pool"]) })
            }
            _ => {
                // Each event is delivered for five minutes. Different events exclude each other nowhere.
                let event = world.now().as_secs() / 300;
                let request = self.locks.lock(format!("event:{event}")).once(MINUTE * 600);
                (request, Body { keys: &["event"], permits: u32::MAX, once: Some(event) })
            }
        };
        let request = request.ttl(options.ttl).wait(options.wait);
        // `hot` and `permits` exclude some of the limits.
        let has_limit = world.settings.kind != Kind::Rush && !matches!(choice, 0 | 3);
        (if has_limit { self.draw_limit(request) } else { request }, body)
    }

    /// Gives some requests a limit, which ends or replaces their renewals.
    fn draw_limit(&self, request: LockRequest) -> LockRequest {
        let world = &self.instance.world;
        let time = world.draw(|rng| between(rng, SECOND..SECOND * 8));
        // `min_hold` keeps a key beyond the shutdown, so at the end of the story, that key would look like a leak.
        let is_near_the_end = world.now() + MINUTE > world.settings.kind.length();
        match world.draw(|rng| rng.u8(..8)) {
            0 if !is_near_the_end => request.min_hold(time),
            1 => request.max_hold(time),
            2 => request.renew(false),
            _ => request,
        }
    }

    /// Works for up to `usual`. Now and then, it fails, and it is `slow` or hangs until the quiet time.
    async fn work(
        &self,
        body: Body,
        usual: Duration,
        slow: Duration,
        [slow_one_in, fails_one_in]: [u32; 2],
    ) -> Result<(), WorkError> {
        let world = &self.instance.world;
        let mut running = Running::begin(self, body);
        let time = if !self.misbehaves(slow_one_in) {
            world.draw(|rng| between(rng, MS..usual))
        } else if self.misbehaves(10) {
            world.settings.kind.quiet().saturating_sub(world.now())
        } else {
            world.draw(|rng| between(rng, usual..slow))
        };
        sleep(time).await;
        if self.misbehaves(fails_one_in) {
            return running.fail();
        }
        running.outcome = Outcome::Succeeded;
        Ok(())
    }

    /// Returns `true` once in `one_in` calls, but never in the quiet time.
    fn misbehaves(&self, one_in: u32) -> bool {
        let world = &self.instance.world;
        world.now() < world.settings.kind.quiet() && world.draw(|rng| rng.u32(..one_in) == 0)
    }
}

/// Logs the beginning of a body, and its end when it is dropped.
struct Running<'a> {
    service: &'a Service,
    body: Body,
    outcome: Outcome,
}

impl<'a> Running<'a> {
    fn begin(service: &'a Service, body: Body) -> Self {
        service.instance.log(Event::Began(body));
        Self { service, body, outcome: Outcome::Stopped }
    }

    fn fail(&mut self) -> Result<(), WorkError> {
        self.outcome = Outcome::Failed;
        if self.service.misbehaves(3) {
            panic_quietly();
        }
        Err(WorkError { panics_when_shown: self.service.misbehaves(10) })
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.service.instance.log(Event::Ended(self.body, self.outcome));
        // A destructor is the application's code too.
        if self.outcome == Outcome::Stopped && !thread::panicking() && self.service.misbehaves(20) {
            panic_quietly();
        }
    }
}

struct WorkError {
    panics_when_shown: bool,
}

impl fmt::Display for WorkError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.panics_when_shown {
            panic_quietly();
        }
        f.write_str("the work has failed")
    }
}

/// Panics without the message that `panic!` would print.
fn panic_quietly() {
    resume_unwind(Box::new("a bug in the application"));
}

fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap().as_secs()
}
