//! Polling of a condition.

use std::time::Duration;

use tokio::time::{sleep, timeout};

/// Most conditions connect to a server, which costs time on a busy machine, above all with TLS.
const LONGEST_DELAY: Duration = Duration::from_millis(32);

/// How long servers may take to start, to stop or to agree. It only guards against a hang.
pub(crate) const SERVER_LIMIT: Duration = Duration::from_secs(120);

/// Polls `condition` until it is true, at first every few milliseconds.
///
/// ```ignore
/// eventually("the key is gone", Duration::from_secs(1), async || {
///     !redis.exists::<_, bool>("k").await.unwrap()
/// })
/// .await;
/// ```
///
/// # Panics
///
/// When `limit` has passed; the message contains `what`.
pub async fn eventually(what: &str, limit: Duration, mut condition: impl AsyncFnMut() -> bool) {
    let wait = async {
        let mut delay = Duration::from_millis(2);
        while !condition().await {
            sleep(delay).await;
            delay = LONGEST_DELAY.min(delay * 2);
        }
    };
    assert!(timeout(limit, wait).await.is_ok(), "not within {limit:?}: {what}");
}

/// Polls servers that need seconds to reach a state. Each poll opens connections to all of them, so it is rare.
pub(crate) async fn settle(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let wait = async {
        while !condition().await {
            sleep(Duration::from_millis(150)).await;
        }
    };
    assert!(timeout(SERVER_LIMIT, wait).await.is_ok(), "not within {SERVER_LIMIT:?}: {what}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn returns_when_the_condition_holds() {
        let mut asked = 0;
        eventually("third time", Duration::from_secs(5), async || {
            asked += 1;
            asked == 3
        })
        .await;
        assert_eq!(asked, 3);
    }

    #[tokio::test]
    #[should_panic(expected = "not within 20ms: the impossible")]
    async fn names_the_condition_when_the_limit_passes() {
        eventually("the impossible", Duration::from_millis(20), async || false).await;
    }
}
