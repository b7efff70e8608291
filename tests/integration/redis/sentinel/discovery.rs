//! Discovery of the master.

use harness::{Sentinels, run};

use crate::support::{assert_fails, connect, ms, take_turn, unprefixed};

/// The other two sentinels do not monitor the service.
#[tokio::test]
async fn works_with_one_sentinel_that_knows_the_service() {
    let sentinels = Sentinels::start("orders").await;
    for sentinel in &sentinels.sentinels()[..2] {
        run(&mut sentinel.connection().await, "SENTINEL REMOVE orders").await;
    }
    for _ in 0..10 {
        connect(sentinels.url()).await;
    }
}

#[tokio::test]
async fn works_with_one_sentinel_of_three() {
    let sentinels = Sentinels::start("orders").await;
    sentinels.sentinels()[0].kill();
    sentinels.sentinels()[2].pause();
    let locks = unprefixed().connect(sentinels.url()).await.unwrap();
    take_turn(locks.lock("k")).await;
    sentinels.sentinels()[1].kill();
    assert_fails(
        unprefixed().timeout(ms(300)).connect(sentinels.url()).await,
        "no sentinel replies",
    );
}
