//! Connects to a cluster in which any member will do, as in etcd and ZooKeeper.

use std::future::ready;
use std::time::Duration;

use contract::StoreError;
use contract::internal::StoreErrorExt as _;
use futures_util::stream::{FuturesUnordered, StreamExt as _};

use super::reply_timer::timeout;

/// Returns the numbers of `count` members in the order in which to try them: beginning with `first`, but with the
/// silent ones last. Each member has a head start over the next, which a silent one would use up.
pub fn in_order(first: usize, count: usize, is_silent: impl Fn(usize) -> bool) -> Vec<usize> {
    let all = (first..first + count).map(|member| member % count);
    let (silent, others): (Vec<_>, Vec<_>) = all.partition(|member| is_silent(*member));
    [others, silent].concat()
}

/// Runs an attempt for each member side by side, and returns the first connection.
///
/// A refusal by a minority may be a fault of those members, such as an expired certificate, so it must not end a call
/// that could outlast the outage of the others. Once half of the members have refused, the others get only `grace` to
/// connect. Otherwise, one member that is down would make a wrong password look like an outage.
pub async fn first_to_connect<C>(
    attempts: impl Iterator<Item = impl Future<Output = Result<C, StoreError>>>,
    grace: Duration,
) -> Result<C, StoreError> {
    let mut attempts: FuturesUnordered<_> = attempts.collect();
    let half = attempts.len().div_ceil(2);
    let mut refusals = 0;
    let mut failure = StoreError::no_connection();
    while let Some(outcome) = attempts.next().await {
        match outcome {
            Ok(connection) => return Ok(connection),
            Err(error) if !error.is_refused() => failure = error,
            Err(_) if refusals + 1 < half => refusals += 1,
            Err(refusal) => {
                let mut others = attempts.filter_map(|outcome| ready(outcome.ok()));
                return timeout(grace, others.next()).await.ok().flatten().ok_or(refusal);
            }
        }
    }
    Err(failure)
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Each member refuses (`r`), is down (`d`) or connects (`c`), after a number of seconds.
    async fn connect(members: [(char, u32); 3]) -> Result<(), StoreError> {
        let attempts = members.into_iter().map(|(outcome, seconds)| async move {
            sleep(SECOND * seconds).await;
            match outcome {
                'r' => Err(StoreError::refused("wrong password")),
                'd' => Err(StoreError::not_executed("down")),
                _ => Ok(()),
            }
        });
        first_to_connect(attempts, SECOND * 5).await
    }

    #[test]
    fn tries_silent_members_last() {
        assert_eq!(in_order(7, 3, |_| false), [1, 2, 0]);
        assert_eq!(in_order(7, 3, |member| member == 1), [2, 0, 1]);
        assert_eq!(in_order(7, 3, |_| true), [1, 2, 0]);
    }

    #[tokio::test(start_paused = true)]
    async fn reports_a_refusal_only_from_half_of_the_members() {
        assert!(connect([('r', 0), ('r', 0), ('d', 1)]).await.unwrap_err().is_refused());
        assert!(connect([('r', 0), ('r', 0), ('c', 60)]).await.unwrap_err().is_refused());
        assert!(!connect([('d', 0), ('d', 0), ('r', 1)]).await.unwrap_err().is_refused());
        connect([('r', 0), ('r', 0), ('c', 1)]).await.unwrap();
        connect([('r', 0), ('d', 0), ('c', 60)]).await.unwrap();
    }
}
