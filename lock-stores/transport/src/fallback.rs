//! Connects to the first of several addresses that works.
//!
//! One name may stand for several servers, as that of a headless service does. A server that hangs still accepts TCP
//! connections, so only a whole handshake shows that an address works. Each address therefore gets a head start for its
//! handshake, and then the next one is tried alongside it.

use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::net::{ToSocketAddrs, lookup_host};
use tokio::time::sleep;

/// Returns the addresses of a host, at least one.
pub async fn resolve(host: impl ToSocketAddrs) -> io::Result<Vec<SocketAddr>> {
    let addresses: Vec<_> = lookup_host(host).await?.collect();
    if addresses.is_empty() {
        return Err(io::Error::other("the host has no address"));
    }
    Ok(addresses)
}

/// Returns the first connection that succeeds. Each attempt comes with its head start: the time after which the next
/// one starts alongside it. The next one also starts when an attempt fails. There has to be at least one attempt.
///
/// This fails only when every attempt has failed, so the timeout is the caller's job. It then returns the first error
/// that `is_from_server`, and otherwise the last: a wrong password says more than the fact that another address is
/// down.
pub async fn first_to_succeed<C, E>(
    attempts: Vec<(impl Future<Output = Result<C, E>>, Duration)>,
    is_from_server: impl Fn(&E) -> bool,
) -> Result<C, E> {
    let mut left = attempts.into_iter();
    let mut running = FuturesUnordered::new();
    let mut failure = None;
    loop {
        let (attempt, head_start) = left.next().unzip();
        running.extend(attempt);
        tokio::select! {
            biased;
            Some(outcome) = running.next() => {
                let Err(error) = outcome else { return outcome };
                let error = failure.take().filter(&is_from_server).unwrap_or(error);
                if running.is_empty() && left.len() == 0 {
                    return Err(error);
                }
                failure = Some(error);
            }
            () = sleep(head_start.unwrap_or_default()), if left.len() > 0 => {}
            // Only without any attempt, where `select!` would panic.
            else => pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Each address has a head start of ten seconds, and ends in some way after some seconds. Returns when that is
    /// over.
    async fn connect(
        addresses: &[(Result<u8, &'static str>, u32)],
    ) -> (Result<u8, &'static str>, u64) {
        let began = Instant::now();
        let attempt = async |(outcome, seconds)| {
            sleep(SECOND * seconds).await;
            outcome
        };
        let attempts = addresses.iter().map(|address| (attempt(*address), SECOND * 10)).collect();
        let outcome = first_to_succeed(attempts, |error| *error == "wrong password").await;
        (outcome, began.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn tries_the_next_address_after_a_failure_or_a_head_start() {
        assert_eq!(connect(&[(Ok(1), 9), (Ok(2), 0)]).await, (Ok(1), 9));
        assert_eq!(connect(&[(Err("down"), 1), (Ok(2), 1)]).await, (Ok(2), 2));
        assert_eq!(connect(&[(Ok(1), 99), (Ok(2), 1)]).await, (Ok(2), 11));
        assert_eq!(connect(&[(Ok(1), 12), (Ok(2), 12)]).await, (Ok(1), 12));
    }

    #[tokio::test(start_paused = true)]
    async fn prefers_the_error_of_a_server() {
        let errors = [(Err("down"), 1), (Err("wrong password"), 1), (Err("unreachable"), 1)];
        assert_eq!(connect(&errors).await, (Err("wrong password"), 3));
    }
}
