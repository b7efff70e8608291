//! The TCP sockets in the test's own network namespace.

use crate::program;

/// A TCP socket. The kernel may still list it after its process has closed it.
pub(crate) struct Socket {
    pub(crate) is_established: bool,
    /// Whether it has bytes that the peer has not acknowledged.
    pub(crate) is_sending: bool,
}

/// Lists the sockets whose peer is in `destination`, which is an address or a subnet.
pub(crate) fn sockets_to(destination: &str) -> Vec<Socket> {
    list(&format!("dst {destination}"))
}

/// Counts the established connections of the server that listens on `port`.
pub(crate) fn count_connections(port: u16) -> usize {
    list(&format!("sport = :{port}")).iter().filter(|socket| socket.is_established).count()
}

/// Lists the sockets that match `filter`, which is an expression in the syntax of `ss`.
fn list(filter: &str) -> Vec<Socket> {
    let ss = program("ss", "iproute2").args(["-Htn", filter]).output().expect("`ss` can be run");
    assert!(ss.status.success(), "{ss:?}");
    // The columns are the state, the bytes to read and the bytes to send.
    let parse = |line: &str| Socket {
        is_established: line.starts_with("ESTAB"),
        is_sending: line.split_whitespace().nth(2) != Some("0"),
    };
    String::from_utf8_lossy(&ss.stdout).lines().map(parse).collect()
}
