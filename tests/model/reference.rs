//! What the commands and scripts do to the keys of one lock, in plain Rust: the specification of the
//! protocol for one server.
//!
//! The order of writes matters only where a server may fail in between, so it is left to the scripts.
//! Times and durations are in milliseconds unless their names end in `us`.

mod fence;
mod key;
mod queue;

use std::collections::{BTreeMap, BTreeSet};

pub(crate) use fence::{Epoch, FenceArgs, LAST_FENCE, Report};
pub(crate) use queue::{Entry, PROMPT, Turns};

/// How much longer than its lease a marked word lives; 1,000 in the scripts.
pub(crate) const GRACE: u64 = 100;
/// The poll interval of a waiter that will not be notified.
const POLL_WITHOUT_MESSAGES: u64 = 100;

/// Identifies one attempt of one client.
pub(crate) type Token = u8;
/// The channel on which a client listens.
pub(crate) type Inbox = u8;

/// What the key of the lock holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Content {
    Word(Word),
    /// A text of a client that does not queue. The number tells several texts apart.
    Foreign(u8),
    /// Something other than a string.
    NotALock,
}

/// The content that this version writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Word {
    pub(crate) token: Token,
    /// Whether the token has released the lock, and the key is kept for `min_hold`.
    pub(crate) kept: bool,
    /// Whether clients wait.
    pub(crate) marked: bool,
}

/// The keys of one lock, and what else the scripts can see.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Server {
    pub(crate) now_us: u64,
    /// The number of failovers before this server became the master.
    pub(crate) epoch: u64,
    pub(crate) content: Option<Content>,
    /// When the key of the lock expires; `None`: never.
    pub(crate) expiry: Option<u64>,
    /// The waiters, with the numbers of their places.
    pub(crate) queue: Vec<(Token, u64)>,
    pub(crate) queue_expiry: Option<u64>,
    pub(crate) entries: BTreeMap<Token, Entry>,
    pub(crate) turns: Turns,
    /// When the hash with the entries and the turns expires.
    pub(crate) hash_expiry: Option<u64>,
    /// The fence counter.
    pub(crate) fence: Option<u64>,
    /// The inboxes with a subscriber on this server.
    pub(crate) connected: BTreeSet<Inbox>,
    /// The messages of the last call.
    pub(crate) sent: Vec<Sent>,
}

/// A message that was published.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Sent {
    pub(crate) inbox: Inbox,
    pub(crate) token: Token,
    pub(crate) message: Message,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Message {
    Held { place: u64, fence: u64 },
    Free(u64),
}

/// A request to take the lock, or a place in its queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Request {
    pub(crate) token: Token,
    pub(crate) ttl: u64,
    /// The poll interval of the first waiter; `None`: leave the queue.
    pub(crate) poll_in: Option<u64>,
    pub(crate) inbox: Option<Inbox>,
    pub(crate) fenced: bool,
    pub(crate) fence_args: FenceArgs,
}

/// A request to release the lock, or to leave its queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Release {
    pub(crate) token: Token,
    /// For how long the key is kept for `min_hold`.
    pub(crate) keep: Option<u64>,
    /// Whether the token may be in the queue.
    pub(crate) leaves: bool,
    /// Whether the lock is released by force.
    pub(crate) revoked: bool,
    /// The inbox of the caller's connection.
    pub(crate) inbox: Inbox,
    pub(crate) fence_args: FenceArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Reply {
    Granted {
        fence: u64,
        contended: bool,
        report: Option<Report>,
    },
    Queued {
        poll_in: u64,
        free_in: Option<u64>,
        place: u64,
    },
    Busy {
        holder: Option<Content>,
        free_in: Option<u64>,
    },
    NotALock,
    /// The fence counter has reached its end.
    NoFence,
}

/// The reply to a renewal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Renewed {
    No,
    Yes,
    Contended,
}

/// The commands and the scripts.
impl Server {
    /// `SET NX PX`: takes the lock if there is no key. Returns whether it did.
    pub(crate) fn take_free(&mut self, token: Token, ttl: u64) -> bool {
        self.begin();
        let is_free = self.content.is_none();
        if is_free {
            self.write(Word { token, kept: false, marked: false }, ttl);
        }
        is_free
    }

    /// Takes the lock, or a place in its queue.
    pub(crate) fn acquire(&mut self, request: Request) -> Reply {
        self.begin();
        let Request { token, ttl, poll_in, inbox, fenced, fence_args } = request;
        if self.content == Some(Content::NotALock) {
            return Reply::NotALock;
        }
        if let Some(word) = self.word_of(token).filter(|word| !word.kept) {
            self.leave(token);
            let Some((fence, report)) = self.fence_of_grant(fenced, fence_args) else {
                return Reply::NoFence;
            };
            self.write(word, ttl);
            return Reply::Granted { fence, contended: word.marked, report };
        }
        let is_free = self.content.is_none() || self.is_over();
        let first = if is_free { self.first_waiter(Some(token), inbox) } else { None };
        let turn = self.turn_left();
        if is_free && turn == 0 {
            if first.is_none_or(|first| first == token) {
                self.leave(token);
                let Some((fence, report)) = self.fence_of_grant(fenced, fence_args) else {
                    return Reply::NoFence;
                };
                let contended = !self.queue.is_empty();
                self.write(Word { token, kept: false, marked: contended }, ttl);
                return Reply::Granted { fence, contended, report };
            }
            self.hand_over(poll_in.is_some(), fence_args);
        }
        let free_in = match self.content {
            Some(_) => self.lease_left(),
            None => Some(turn.min(queue::TURN_POLL)),
        };
        let Some(poll_in) = poll_in else {
            if self.leave(token)
                && self.content.is_none()
                && self.first_waiter(None, inbox).is_some()
            {
                self.announce(turn.min(queue::TURN_POLL));
            }
            return Reply::Busy { holder: self.content, free_in };
        };
        if !self.may_join(token) {
            return Reply::Queued { poll_in: POLL_WITHOUT_MESSAGES, free_in, place: 0 };
        }
        let is_foreign = matches!(self.content, Some(Content::Foreign(_)));
        let is_notified = inbox.is_some() && !is_foreign;
        let poll_in = if is_notified { poll_in } else { POLL_WITHOUT_MESSAGES };
        let entry = Entry { alive_until: 0, ttl, fenced, inbox };
        let (turns, place, poll_in) = self.join(token, entry, poll_in, is_foreign);
        self.mark();
        Reply::Queued { poll_in, free_in: free_in.filter(|_| turns < PROMPT), place }
    }

    /// Compare-and-delete: releases the lock if the token holds it, and no client waits. Returns
    /// whether it did.
    pub(crate) fn unlock(&mut self, token: Token) -> bool {
        self.begin();
        let held = Some(Content::Word(Word { token, kept: false, marked: false }));
        let is_held = self.content == held;
        if is_held {
            self.free();
        }
        is_held
    }

    /// Releases the lock, and returns whether the token held it.
    pub(crate) fn release(&mut self, release: Release) -> bool {
        self.begin();
        let Release { token, keep, leaves, revoked, inbox, fence_args } = release;
        let has_left = leaves && self.leave(token);
        let Some(word) = self.word_of(token) else {
            if has_left && (self.content.is_none() || self.is_over()) {
                match (self.first_waiter(None, Some(inbox)), self.turn_left()) {
                    (None, _) => self.free(),
                    (Some(_), 0) => self.hand_over(false, fence_args),
                    (Some(_), turn) => self.announce(turn.min(queue::TURN_POLL)),
                }
            }
            return false;
        };
        if word.kept && !revoked {
            return true;
        }
        // Without a mark, no waiter has had a reply, and a release need not look for any.
        let has_waiter = (word.marked || leaves) && self.first_waiter(None, Some(inbox)).is_some();
        if let Some(keep) = keep {
            self.write(Word { kept: true, ..word }, keep);
            if has_waiter {
                self.announce(keep);
            }
        } else if !has_waiter {
            self.free();
            self.forget_turns(token);
        } else if self.is_turn_due() && !revoked {
            self.free();
            self.begin_turn();
        } else {
            self.hand_over(false, fence_args);
            self.note_hand_over();
        }
        true
    }

    /// Extends the lease of the token, if it holds the lock.
    pub(crate) fn renew(&mut self, token: Token, ttl: u64) -> Renewed {
        self.begin();
        match self.word_of(token) {
            // A lease that is over stays over.
            Some(word) if !word.kept && !self.is_over() => {
                self.write(word, ttl);
                if word.marked { Renewed::Contended } else { Renewed::Yes }
            }
            _ => Renewed::No,
        }
    }
}
