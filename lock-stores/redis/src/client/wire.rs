//! [`Wire`]: sends a batch of requests as one pipeline, and gives each request its reply.
//!
//! Requests and commands do not correspond one to one. A request may have several commands, and the deletions of a
//! batch share one script, because starting a script costs the server more than a deletion does. So a [`ReplyPosition`]
//! records for each request where its reply will be.

use std::sync::Arc;

use contract::StoreError;
use redis::aio::MultiplexedConnection;
use redis::{Cmd, Pipeline, RedisResult, Value};
use transport::{Health, Progress, Transport};

use super::error::{Cause, ErrorReply as _, Reply, unexpected};
use super::script::Script;
use super::socket::Driver;
use super::state::{ConnectionState, ReservedWait};

static DELETE_ALL: Script = Script::new(include_str!("lua/delete_all.lua"));

/// What one caller sends.
pub(super) enum Request {
    Command(Cmd),
    /// A command about a slot that is being moved to this server.
    Asking(Cmd),
    /// Commands that stay together; their replies form an array. The last one may be a `WAIT`.
    Commands(Vec<Cmd>, Option<ReservedWait>),
    /// On a server without shards, one script does all deletions of a batch.
    Delete(Deletion),
}

/// The deletion of a key if it holds a value.
pub(super) struct Deletion {
    /// Both in one allocation, because every release creates this.
    key_and_value: Box<[u8]>,
    key_length: usize,
    /// The script for this deletion if it is not merged with others.
    script: &'static Script,
}

impl Deletion {
    pub(super) fn new(key: &str, value: &[u8], script: &'static Script) -> Self {
        Self {
            key_and_value: [key.as_bytes(), value].concat().into(),
            key_length: key.len(),
            script,
        }
    }

    fn parts(&self) -> (&[u8], &[u8]) {
        self.key_and_value.split_at(self.key_length)
    }

    fn command(&self, state: &ConnectionState) -> Cmd {
        let (key, value) = self.parts();
        let [name, script] = self.script.head(state);
        let mut command = Cmd::with_capacity(5, 64 + self.key_and_value.len());
        command.arg(name).arg(script).arg("1").arg(key).arg(value);
        command
    }
}

/// Where the reply to a request is among those of its pipeline.
enum ReplyPosition {
    Next,
    /// After the reply to `ASKING`.
    AfterNext,
    /// The next replies. The reservation is kept until they have arrived.
    Several(usize, Option<ReservedWait>),
    /// The next digit in the reply of the shared script.
    DeleteAll,
}

/// Carries batches over one connection. Error replies of the server remain values.
pub(super) struct Wire {
    pub(super) _driver: Driver,
    pub(super) multiplexed: MultiplexedConnection,
    pub(super) state: Arc<ConnectionState>,
}

impl Transport for Wire {
    type Request = Request;
    type Reply = Reply;

    /// Small enough that the server works on one batch while the client prepares the next.
    const BATCH: usize = 32;

    /// Enough for a distant server, and a few milliseconds of work for a near one.
    const IN_FLIGHT: usize = 64;

    async fn send(&self, batch: Vec<Request>, _: &Progress) -> Vec<Reply> {
        let mut multiplexed = self.multiplexed.clone();
        // A lone command skips the pipeline and its allocations. That is the path of an uncontended lock.
        let command = match &batch[..] {
            [Request::Command(command)] => command,
            [Request::Delete(deletion)] => &deletion.command(&self.state),
            _ => return Box::pin(self.send_pipeline(multiplexed, batch)).await,
        };
        let reply = self.note_outcome(multiplexed.send_packed_command(command).await);
        vec![reply.inspect(|reply| self.notice_message(reply))]
    }

    fn is_from_server(&self, reply: &Reply) -> bool {
        reply.is_ok()
    }

    /// A connection that is unusable but open still sends its queue, because a reply such as `READONLY` gives each
    /// request a known outcome.
    fn is_closed(&self) -> bool {
        self.state.is_closed()
    }

    /// Even a connection that is given up stays open until it is dropped, so that a release can follow its acquire.
    fn health_changed(&self, health: Health) {
        self.state.sockets.reset_on_close(health != Health::Healthy || !self.state.is_usable());
        if health == Health::Suspect {
            self.state.wake_waiters();
            self.state.config.suspected.notify_one();
        }
    }

    fn ended(&self) {
        self.state.wake_waiters();
    }
}

impl Wire {
    async fn send_pipeline(
        &self,
        mut multiplexed: MultiplexedConnection,
        batch: Vec<Request>,
    ) -> Vec<Reply> {
        let mut pipeline = Pipeline::with_capacity(batch.len());
        // The shared script goes first. That changes no order that matters: a release is queued only after its own
        // acquire was sent, in an earlier batch.
        let is_merged = self.delete_all(&batch).map(|all| pipeline.add_command(all)).is_some();
        let positions: Vec<_> = batch
            .into_iter()
            .map(|request| request.add_to(&mut pipeline, &self.state, is_merged))
            .collect();
        let replies = multiplexed.send_packed_commands(&pipeline, 0, pipeline.len()).await;
        let mut replies = match self.note_outcome(replies) {
            Ok(replies) => replies.into_iter(),
            Err(error) => return vec![Err(error); positions.len()],
        };
        replies.as_slice().iter().for_each(|reply| self.notice_message(reply));
        let deleted = if is_merged { self.deleted(replies.next()) } else { Ok(Vec::new()) };
        let mut deleted = deleted
            .map(|digits| digits.into_iter().map(|digit| Value::Int((digit == b'1').into())));
        let reply = |position| {
            let reply = match position {
                ReplyPosition::Next => replies.next(),
                ReplyPosition::AfterNext => replies.nth(1),
                ReplyPosition::Several(count, _wait) => {
                    Some(Value::Array(replies.by_ref().take(count).collect()))
                }
                ReplyPosition::DeleteAll => deleted.as_mut().map_err(|error| error.clone())?.next(),
            };
            reply.ok_or_else(|| unexpected(&Value::Nil))
        };
        positions.into_iter().map(reply).collect()
    }

    /// Returns one script for the deletions of a batch, if there are several and they may share it.
    ///
    /// Starting a script costs the server more than a deletion does, so this raises the throughput of a burst.
    fn delete_all(&self, batch: &[Request]) -> Option<Cmd> {
        let deletions = batch.iter().filter_map(Request::deletion);
        let count = deletions.clone().count();
        (count > 1 && self.state.is_unsharded()).then(|| {
            let mut command = Cmd::with_capacity(3 + 2 * count, 128 * count);
            command.arg(&DELETE_ALL.head(&self.state)).arg(count);
            let keys = deletions.clone().map(|(key, _)| key);
            for arg in keys.chain(deletions.map(|(_, value)| value)) {
                command.arg(arg);
            }
            command
        })
    }

    /// Reads the reply to [`delete_all`](Self::delete_all).
    fn deleted(&self, reply: Option<Value>) -> Result<Vec<u8>, StoreError> {
        let error = match reply.unwrap_or(Value::Nil).extract_error() {
            Ok(Value::BulkString(digits)) => return Ok(digits),
            Ok(other) => {
                self.state.record_misfit();
                unexpected(&other)
            }
            Err(error) => self.state.record_error(&error),
        };
        // The next batch must not fail in the same way: it sends the script in full, or does not merge.
        if error.is(&Cause::NoScript) {
            self.state.forget_scripts();
        } else if error.is_rejection() {
            self.state.set_unsharded(false);
        }
        Err(error)
    }

    /// Gives the connection up if the message of a channel has taken the place of a reply, although the trial of the
    /// handshake went well. This is not left to the caller who reads the reply, because that caller may have gone.
    fn notice_message(&self, reply: &Value) {
        if let Value::Array(parts) = reply
            && let [Value::BulkString(kind), Value::BulkString(channel), _] = &parts[..]
            && kind == b"message"
            && channel.starts_with(b"lock-runtime:")
        {
            self.state.record_misfit();
        }
    }

    /// Records a reply, or the end of the connection.
    fn note_outcome<T>(&self, reply: RedisResult<T>) -> Result<T, StoreError> {
        reply
            .inspect(|_| self.state.record_reply())
            .map_err(|error| self.state.record_error(&error))
    }
}

impl Request {
    /// The key and the value, if this compares and deletes.
    fn deletion(&self) -> Option<(&[u8], &[u8])> {
        let Self::Delete(deletion) = self else { return None };
        Some(deletion.parts())
    }

    /// Adds the commands to a pipeline, except a deletion that `is_merged` with others.
    fn add_to(
        self,
        pipeline: &mut Pipeline,
        state: &ConnectionState,
        is_merged: bool,
    ) -> ReplyPosition {
        match self {
            Self::Delete(_) if is_merged => ReplyPosition::DeleteAll,
            Self::Delete(deletion) => {
                pipeline.add_command(deletion.command(state));
                ReplyPosition::Next
            }
            Self::Command(command) => {
                pipeline.add_command(command);
                ReplyPosition::Next
            }
            Self::Asking(command) => {
                pipeline.cmd("ASKING").add_command(command);
                ReplyPosition::AfterNext
            }
            Self::Commands(commands, wait) => {
                let count = commands.len();
                commands.into_iter().fold(pipeline, Pipeline::add_command);
                ReplyPosition::Several(count, wait)
            }
        }
    }
}
