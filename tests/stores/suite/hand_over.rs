//! The speed of a hand-over. The built-in stores notify their waiters; a custom store may poll.

use std::thread;
use std::time::Duration;

use lock_runtime::LockManager;
use tokio::runtime::Builder;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, advance, pause, resume, sleep};

use crate::{SOON, Store, ms};

/// On the waiter's clock. Polls are 50 ms to 20 s apart, and Redlock delays a notified waiter by up to 2 ms.
const LIMIT: Duration = ms(10);
/// How long a millisecond of the waiter's clock lasts during a hand-over. That leaves a busy machine two seconds.
const SLOW_MILLISECOND: Duration = ms(200);

/// A waiter that only polls would be late most of the time.
pub async fn hands_over_without_polling(store: &dyn Store) {
    let (locks, others) = (store.connect().await, store.connect().await);
    let mut delays = spawn_blocking(move || {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        [(); 9].map(|()| runtime.block_on(time_a_hand_over(&locks, &others)))
    })
    .await
    .unwrap();
    delays.sort_unstable();
    assert!(delays[4] < LIMIT, "{delays:?}");
}

/// Slows down the timers of the runtime, so that a notification comes before the next poll on any machine.
async fn time_a_hand_over(locks: &LockManager, others: &LockManager) -> Duration {
    let guard = locks.lock("hand-over").wait(SOON).await.unwrap();
    let waiter = tokio::spawn(others.lock("hand-over").wait(SOON * 3).into_future());
    sleep(ms(60)).await; // the call usually waits by then
    let (tick, mut ticks) = mpsc::channel(1);
    // A blocking task also keeps Tokio from advancing the paused clock by itself.
    spawn_blocking(move || {
        while tick.blocking_send(()).is_ok() {
            thread::sleep(SLOW_MILLISECOND);
        }
    });
    pause();
    let released = Instant::now();
    let hand_over = async {
        guard.release().await.unwrap();
        (waiter.await.unwrap().unwrap(), released.elapsed())
    };
    let mut hand_over = Box::pin(hand_over);
    let mut early = None;
    while early.is_none() && released.elapsed() < LIMIT {
        tokio::select! {
            ended = &mut hand_over => early = Some(ended),
            _ = ticks.recv() => advance(ms(1)).await,
        }
    }
    resume();
    let (next, delay) = if let Some(ended) = early { ended } else { hand_over.await };
    next.release().await.unwrap();
    delay
}
