//! The speed of a hand-over. The built-in stores notify their waiters; a custom store may poll.

use std::time::{Duration, Instant};

use tokio::time::sleep;

use crate::{SOON, Store, ms};

/// A waiter that only polls would be late most of the time. A free lock shows how busy the machine is.
pub async fn hands_over_without_polling(store: &dyn Store) {
    let (locks, others) = (store.connect().await, store.connect().await);
    let (mut delays, mut floors) = (Vec::<Duration>::new(), Vec::<Duration>::new());
    for _ in 0..9 {
        let began = Instant::now();
        locks.lock("free").await.unwrap().release().await.unwrap();
        floors.push(began.elapsed());
        let guard = locks.lock("hand-over").await.unwrap();
        let waiting = tokio::spawn(others.lock("hand-over").wait(SOON).into_future());
        sleep(ms(60)).await;
        let released = Instant::now();
        guard.release().await.unwrap();
        let next = waiting.await.unwrap().unwrap();
        delays.push(released.elapsed());
        next.release().await.unwrap();
    }
    delays.sort_unstable();
    floors.sort_unstable();
    assert!(delays[4] < ms(50).max(floors[4] * 5), "{delays:?}, a free lock {floors:?}");
}
