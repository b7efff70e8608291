//! [`Driver`]: runs the background task of a `zookeeper_client::Client`, for one connection only.
//!
//! Left to itself, that task reconnects with a backoff that doubles without a limit, so it may sleep long after the
//! servers are back. It also does not report the session timeout that the next server grants, which may be too short
//! for our locks. The library has no option for either. So we intercept the task when the client spawns it, and stop
//! polling it at the first disconnect. [`super::reconnect`] then resumes the session with a new client.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Mutex;

use spawns_core::{Spawn, Task};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use zookeeper_client::{Client, Connector, Error};

use crate::sync::lock;

/// Controls the task of a client. Unless it was stopped, it closes the session after the client is dropped.
#[derive(Debug)]
pub(super) struct Driver {
    /// Cancelled when the connection is lost. Cancelling it stops the task, and leaves the session open.
    pub(super) stop: CancellationToken,
    _in_use: oneshot::Sender<()>,
}

/// Connects to a server, and runs the task of the client on the current runtime.
pub(super) async fn connect(connector: Connector, host: &str) -> Result<(Client, Driver), Error> {
    let (spawned, mut connecting) = (Spawned::default(), pin!(connector.connect(host)));
    let connecting = poll_fn(|cx| {
        // While this scope exists, the library spawns its task into `spawned` instead of a runtime. The scope belongs
        // to the thread, so it is entered anew for each poll.
        let _scope = spawns_core::enter(&spawned);
        connecting.as_mut().poll(cx)
    });
    let client = connecting.await?;
    let task = lock(&spawned.0).take();
    let task = task.ok_or_else(|| Error::UnexpectedError("the client has no task".to_owned()))?;
    let (mut task, mut states) = (Box::into_pin(task.future), client.state_watcher());
    let (stop, (in_use, dropped)) = (CancellationToken::new(), oneshot::channel());
    let driver = Driver { stop: stop.clone(), _in_use: in_use };
    tokio::spawn(async move {
        tokio::select! {
            biased;
            () = stop.cancelled() => {}
            // The client is connected now, so any change of its state means that the connection is lost.
            _ = states.changed() => {}
            () = &mut task => {}
        }
        stop.cancel();
        let _ = dropped.await; // the client's watchers panic if its task is dropped before them
    });
    Ok((client, driver))
}

/// Catches the task that the client spawns.
#[derive(Default)]
struct Spawned(Mutex<Option<Task>>);

impl Spawn for Spawned {
    fn spawn(&self, task: Task) {
        *lock(&self.0) = Some(task);
    }
}
