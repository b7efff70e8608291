//! A link with a latency. The proxy of `harness` is too coarse for one of a millisecond, which is the
//! resolution of tokio's timers.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::bench::Bench;
use crate::machine::{self, SERVER_CORE};

/// The latency that the link adds, all of it to replies: clients cannot tell in which direction
/// bytes are delayed.
pub(super) const ROUND_TRIP: Duration = Duration::from_millis(1);

/// Starts a relay to the Redis server until this process ends, and returns its URL. It counts as a server.
pub(super) fn start(bench: &Bench) -> Result<String> {
    let (server, setup) = (bench.addr(), bench.setup());
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = listener.local_addr()?;
    thread::spawn(move || -> Result<()> {
        if setup.is_pinned() {
            machine::pin_self(SERVER_CORE)?;
        }
        loop {
            relay(listener.accept()?.0, TcpStream::connect(server)?)?;
        }
    });
    Ok(format!("redis://{address}"))
}

fn relay(client: TcpStream, server: TcpStream) -> io::Result<()> {
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (mut requests, mut to_server) = (client.try_clone()?, server.try_clone()?);
    thread::spawn(move || {
        let _ = io::copy(&mut requests, &mut to_server);
        to_server.shutdown(Shutdown::Both)
    });
    thread::spawn(move || delay(server, client));
    Ok(())
}

/// Relays bytes until one side closes its connection.
fn delay(mut from: TcpStream, mut to: TcpStream) {
    let (queue, replies) = mpsc::channel::<(Instant, Vec<u8>)>();
    thread::spawn(move || {
        for (arrived, bytes) in replies {
            thread::sleep(ROUND_TRIP.saturating_sub(arrived.elapsed()));
            to.write_all(&bytes)?;
        }
        to.shutdown(Shutdown::Both)
    });
    let mut buffer = [0; 16 * 1024];
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        if queue.send((Instant::now(), buffer[..length].to_vec())).is_err() {
            break;
        }
    }
}
