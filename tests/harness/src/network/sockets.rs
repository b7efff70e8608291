//! The TCP sockets in the test's own namespace.

use std::process::Command;

/// A TCP socket, which its process may already have closed.
pub(super) struct Socket {
    pub(super) is_established: bool,
    /// Whether it has bytes that the peer has not acknowledged.
    pub(super) is_sending: bool,
}

/// Lists the sockets whose peer is in `destination`, which is an address or a subnet.
pub(super) fn sockets_to(destination: &str) -> Vec<Socket> {
    let ss = Command::new("ss").args(["-Htn", "dst", destination]).output();
    let ss = ss.expect("`ss` is installed");
    assert!(ss.status.success(), "{ss:?}");
    // The columns are the state, the bytes to read and the bytes to send.
    let parse = |line: &str| Socket {
        is_established: line.starts_with("ESTAB"),
        is_sending: line.split_whitespace().nth(2) != Some("0"),
    };
    String::from_utf8_lossy(&ss.stdout).lines().map(parse).collect()
}
