//! What a client and the server send to each other.

use crate::reference::{Inbox, Message, Release, Renewed, Reply, Request, Token};

/// A command on its way to the server.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Outgoing {
    pub(crate) command: Command,
    /// Whether the network has made this copy, whose reply reaches no client.
    pub(crate) is_copy: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Command {
    /// `SET NX PX`.
    TakeFree {
        token: Token,
        ttl: u64,
    },
    Acquire(Request),
    /// Compare-and-delete, followed by the script if the key holds something else.
    Unlock(Token),
    Release(Release),
    Renew {
        token: Token,
        ttl: u64,
        sent: u64,
    },
}

impl Command {
    pub(crate) fn token(&self) -> Token {
        match *self {
            Self::Acquire(Request { token, .. })
            | Self::Release(Release { token, .. })
            | Self::TakeFree { token, .. }
            | Self::Unlock(token)
            | Self::Renew { token, .. } => token,
        }
    }
}

/// The result of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Outcome {
    /// Whether the lock was free.
    TakenFree(bool),
    Acquired(Reply),
    /// Whether the token held the lock, and no client waited.
    Unlocked(bool),
    Released,
    /// The renewal was sent at this tick.
    Renewed {
        sent: u64,
        renewed: Renewed,
    },
}

/// What a client has not read yet.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Incoming {
    pub(crate) token: Token,
    pub(crate) what: What,
    /// How often the server had lost its data when it sent this.
    pub(crate) flushes: u8,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum What {
    Reply(Outcome),
    Message(Inbox, Message),
}
