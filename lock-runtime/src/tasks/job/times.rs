//! [`Times`]: the scheduled times of a job, as the wall clock passes them.

use std::any::Any;
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::task::coop::consume_budget;

/// Of the times that pass at once, how many are returned. Each but the last is reported as missed, and a clock that is
/// set for the first time jumps by decades.
const MAX_AT_ONCE: usize = 100;
/// How many times of an iterator are kept for a clock that returns from a jump: more than a day of seconds.
const MAX_KEPT: usize = 100_000;

pub(super) enum Times<I> {
    /// The multiples of `period` seconds since the Unix epoch, from `next` on.
    Every {
        period: u64,
        next: u64,
    },
    At(Listed<I>),
}

/// The times of an iterator.
pub(super) struct Listed<I> {
    /// `None` once the iterator has ended or panicked.
    rest: Option<I>,
    panic: Option<Box<dyn Any + Send>>,
    /// The last time that `rest` has yielded.
    last: Option<SystemTime>,
    /// The times that were read from `rest`, and have not been taken.
    ahead: VecDeque<SystemTime>,
    /// The times that have passed only because the clock has jumped.
    jumped_over: VecDeque<SystemTime>,
}

impl<I: Iterator<Item = SystemTime>> Times<I> {
    pub(super) fn at(times: I) -> Self {
        let (ahead, jumped_over) = Default::default();
        Self::At(Listed { rest: Some(times), panic: None, last: None, ahead, jumped_over })
    }

    /// Takes the times up to `now`, and returns the latest of them in order. `steady` is what the clock would show if
    /// it had never jumped.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub(super) async fn take(&mut self, now: SystemTime, steady: SystemTime) -> Vec<SystemTime> {
        match self {
            Self::Every { period, next } => {
                let latest = unix_seconds(now) / *period * *period;
                let earlier = (0..MAX_AT_ONCE as u64)
                    .map_while(|n| latest.checked_sub(n.checked_mul(*period)?));
                let mut times: Vec<_> =
                    earlier.take_while(|time| time >= next).filter_map(unix_time).collect();
                times.reverse();
                *next = latest.saturating_add(*period).max(*next);
                times
            }
            Self::At(listed) => listed.take(now, steady).await,
        }
    }

    /// Returns the first time that has not been taken.
    pub(super) fn upcoming(&self) -> Option<SystemTime> {
        match self {
            Self::Every { next, .. } => unix_time(*next),
            Self::At(listed) => listed.ahead.front().copied(),
        }
    }

    /// Returns the panic with which the iterator has ended, if it has.
    pub(super) fn take_panic(&mut self) -> Option<Box<dyn Any + Send>> {
        let Self::At(listed) = self else { return None };
        listed.panic.take()
    }

    /// Puts back the times after `time`.
    pub(super) fn rewind(&mut self, time: SystemTime) {
        match self {
            Self::Every { period, next } => {
                *next = (unix_seconds(time) / *period + 1).saturating_mul(*period).min(*next);
            }
            Self::At(Listed { ahead, jumped_over, .. }) => {
                let first = jumped_over.partition_point(|passed| *passed <= time);
                jumped_over.drain(first..).rev().for_each(|time| ahead.push_front(time));
            }
        }
    }
}

impl<I: Iterator<Item = SystemTime>> Listed<I> {
    async fn take(&mut self, now: SystemTime, steady: SystemTime) -> Vec<SystemTime> {
        while self.ahead.back().is_none_or(|time| *time <= now) {
            // The iterator may have any number of past times, and must not block the thread with them.
            consume_budget().await;
            let Some(time) = self.next() else { break };
            // A key has whole seconds, so a second time within one second would be the same run.
            if self.last.is_none_or(|last| unix_seconds(last) < unix_seconds(time)) {
                self.last = Some(time);
                self.ahead.push_back(time);
            }
            if self.ahead.len() > MAX_AT_ONCE + 1 {
                self.pop(now, steady);
            }
        }
        let mut times: Vec<_> = std::iter::from_fn(|| self.pop(now, steady)).collect();
        times.split_off(times.len().saturating_sub(MAX_AT_ONCE))
    }

    fn next(&mut self) -> Option<SystemTime> {
        let mut rest = self.rest.take()?;
        let next = catch_unwind(AssertUnwindSafe(|| rest.next()));
        let time = next.map_err(|panic| self.panic = Some(panic)).ok()??;
        self.rest = Some(rest);
        Some(time)
    }

    fn pop(&mut self, now: SystemTime, steady: SystemTime) -> Option<SystemTime> {
        let time = self.ahead.front().copied().filter(|time| *time <= now)?;
        self.ahead.pop_front();
        if self.jumped_over.len() < MAX_KEPT {
            self.jumped_over.push_back(time);
        }
        self.jumped_over.drain(..self.jumped_over.partition_point(|passed| *passed <= steady));
        Some(time)
    }
}

pub(super) fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

fn unix_time(seconds: u64) -> Option<SystemTime> {
    UNIX_EPOCH.checked_add(Duration::from_secs(seconds))
}
