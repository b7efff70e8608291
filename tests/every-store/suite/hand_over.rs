//! The speed of a hand-over. The built-in stores notify their waiters; a custom store may poll.

use std::thread;
use std::time::Duration;

use lock_runtime::LockManager;
use tokio::runtime::Builder;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, advance, pause, resume, sleep};

use crate::{SOON, Store, ms};

/// On the waiter's clock. Its polls are at least 100 ms apart.
const LIMIT: Duration = ms(10);
/// How long a millisecond of the waiter's clock lasts during a hand-over. That leaves a busy machine two seconds.
const SLOW_MILLISECOND: Duration = ms(200);

/// A waiter that only polls would be late most of the time.
pub async fn hands_over_without_polling(store: &dyn Store) {
    let (locks, others) = (store.connect().await, store.connect().await);
    let rounds = move || {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let (mut prompt, mut late) = (0, 0);
        while prompt < 5 {
            // A server may close the idle connection for notifications during a late round. The waiter then needs time
            // to open it again, or all further rounds would be late too.
            let lead = if late == 0 { ms(60) } else { ms(730) };
            let delay = runtime.block_on(time_a_hand_over(&locks, &others, lead));
            if delay < LIMIT {
                prompt += 1;
            } else {
                late += 1;
            }
            assert!(late < 9, "{late} hand-overs were late, and {prompt} prompt");
        }
    };
    spawn_blocking(rounds).await.unwrap();
}

/// Slows down the timers of the runtime, so that a notification comes before the next poll on any machine.
async fn time_a_hand_over(locks: &LockManager, others: &LockManager, lead: Duration) -> Duration {
    let guard = locks.lock("hand-over").wait(SOON).await.unwrap();
    let waiter = tokio::spawn(others.lock("hand-over").wait(SOON * 3).into_future());
    sleep(lead).await; // the call usually waits by then
    pause();
    let (release, mut delay) = (tokio::spawn(guard.release()), Duration::ZERO);
    while !waiter.is_finished() && delay < LIMIT {
        // During a blocking task, Tokio does not advance the paused clock by itself.
        spawn_blocking(|| thread::sleep(SLOW_MILLISECOND)).await.unwrap();
        advance(ms(1)).await;
        delay += ms(1);
    }
    // Catch up with the machine's clock, from which some stores compute their timers.
    advance(Instant::now().into_std().elapsed()).await;
    resume();
    release.await.unwrap().unwrap();
    waiter.await.unwrap().unwrap().release().await.unwrap();
    delay
}
