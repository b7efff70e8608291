//! Free ports.

use std::env;
use std::fs::File;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::io::{Seek as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::Range;

use rustix::process::geteuid;

/// Below the ephemeral ports of outgoing connections.
///
/// An ephemeral port could be taken while its server restarts, even by a client that connects to
/// that very port and so, in TCP, to itself. The bus of a cluster, 10,000 above, stays below them
/// too.
const PORTS: Range<u16> = 10_000..20_000;

/// Returns a loopback address with a free port, which no other test gets for a long time.
///
/// # Panics
///
/// If no port is free.
#[must_use]
pub fn free() -> SocketAddr {
    listen().local_addr().expect("a listener has an address")
}

/// Binds a listener to a free port of the loopback address.
pub(crate) fn listen() -> TcpListener {
    (0..100)
        .find_map(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, any())).ok())
        .expect("one of 100 ports is free")
}

/// Returns a port, free or not.
///
/// A server may need seconds until it listens, and another test must not take its port meanwhile.
/// So all test processes of a user take the ports in turn, and thousands of calls pass before one
/// is returned again. Their counter is the length of a file, because appending is atomic.
pub(crate) fn any() -> u16 {
    let path = env::temp_dir().join(format!("lock-runtime-test-ports-{}", geteuid().as_raw()));
    let count = File::options().create(true).append(true).open(&path).and_then(|mut counter| {
        counter.write_all(b".")?;
        counter.stream_position()
    });
    let count = count.unwrap_or_else(|error| panic!("cannot write {}: {error}", path.display()));
    let offset = count % u64::from(PORTS.end - PORTS.start);
    PORTS.start + u16::try_from(offset).expect("the offset is within the range")
}

pub(crate) fn random(range: Range<u16>) -> u16 {
    let [low, high, ..] = RandomState::new().build_hasher().finish().to_ne_bytes();
    range.start + u16::from_ne_bytes([low, high]) % (range.end - range.start)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use tempfile::TempDir;

    use super::*;
    use crate::Child;

    #[tokio::test]
    async fn gives_each_process_other_ports() {
        const EACH: usize = 3_000;
        if env::var_os("TEST_TAKES_PORTS").is_some() {
            return (0..EACH).for_each(|_| println!("\nport {}", any()));
        }
        // A counter of their own, so that they do not use up the ports of the other tests.
        let folder = TempDir::new().unwrap();
        let vars = [("TEST_TAKES_PORTS", "1"), ("TMPDIR", folder.path().to_str().unwrap())];
        let mut ports = BTreeSet::new();
        for child in [(); 3].map(|()| Child::this_test(&vars)) {
            assert!(child.exited(Duration::from_secs(60)).await.success());
            ports.extend(child.lines().into_iter().filter(|line| line.starts_with("port ")));
        }
        assert_eq!(ports.len(), 3 * EACH);
    }
}
