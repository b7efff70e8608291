//! Random events in the history of a lock.

use crate::random::Random;
use crate::reference::{
    Content, Epoch, FenceArgs, Inbox, LAST_FENCE, Release, Request, Server, Token, Word,
};

#[derive(Debug, Clone, Copy)]
pub(crate) enum Step {
    /// The clock goes on, in microseconds.
    Advance(u64),
    /// The clock is put back, in microseconds.
    Rewind(u64),
    /// A replica with the same data becomes the master.
    FailOver,
    Connect(Inbox),
    Disconnect(Inbox),
    /// `SET NX PX`.
    TakeFree(Token, u64),
    Acquire(Request),
    /// Compare-and-delete.
    Unlock(Token),
    Release(Release),
    Renew(Token, u64),
    /// Another client writes the key of the lock, with this ttl, or deletes it.
    Write(Option<Content>, Option<u64>),
    /// The server evicts the queue.
    EvictQueue,
    /// The server evicts the hash with the entries of the waiters.
    EvictHash,
    Flush,
    /// The fence counter is set to another number.
    Count(u64),
    /// The lock has been handed over continuously for this time.
    HandedOverFor(u64),
}

impl Step {
    pub(crate) fn random(random: &mut Random, server: &Server, foreign: u8) -> Self {
        let token = random.one_of(&[0, 1, 2, 3]);
        let inbox = random.one_of(&[0, 1]);
        let ttl = random.one_of(&[1, 100, 300, 3_000, 30_000]);
        let holder = server.word().map(|word| word.token).filter(|_| !random.one_in(4));
        let holder = holder.unwrap_or(token);
        if server.content.is_none() && !server.queue.is_empty() && random.one_in(3) {
            // A waiter gives up while the lock is free, which is rare.
            let (token, fence_args) = (server.queue[0].0, fence_args(random, server));
            return Self::Release(Release {
                token,
                keep: None,
                leaves: true,
                revoked: false,
                inbox,
                fence_args,
            });
        }
        if server.queue.len() > 1 && server.turns.since.is_none() && random.one_in(4) {
            // So is a turn of other clients while several wait.
            return Self::HandedOverFor(5_000);
        }
        match random.below(76) {
            0..5 => Self::TakeFree(token, ttl),
            5..30 => Self::Acquire(Request {
                token,
                ttl,
                poll_in: (!random.one_in(6)).then(|| random.one_of(&[1, 33, 100, 5_000])),
                inbox: (!random.one_in(4)).then_some(inbox),
                fenced: random.one_in(2),
                fence_args: fence_args(random, server),
            }),
            30..33 => Self::Unlock(holder),
            33..48 => {
                let leaves = random.one_in(3);
                Self::Release(Release {
                    token: holder,
                    keep: random.one_in(4).then(|| random.one_of(&[1, 50, 2_000])),
                    leaves,
                    revoked: !leaves && random.one_in(6),
                    inbox,
                    fence_args: fence_args(random, server),
                })
            }
            48..51 => Self::Renew(holder, ttl),
            51 => Self::Rewind(random.one_of(&[1_000, 90_000, 500_000])),
            52..60 => Self::Advance(random.one_of(&[
                1, 999, 1_000, 2_500, 5_000, 6_000, 50_000, 99_000, 101_000, 300_000, 950_000,
                1_000_000, 9_900_000, 60_000_000,
            ])),
            // To the end of the lease, or just before.
            60..65 => {
                let left = server.lease_left().unwrap_or(1) * 1_000;
                Self::Advance(random.one_of(&[left, left + 1_000, left.saturating_sub(1_000)]))
            }
            65 | 66 => Self::HandedOverFor(random.one_of(&[999, 1_000, 4_999, 5_000, 6_000])),
            67 if random.one_in(4) => Self::FailOver,
            67 => Self::Disconnect(inbox),
            68 | 69 => Self::Connect(inbox),
            70 => {
                let text = u8::try_from(random.below(u64::from(foreign))).expect("few texts");
                Self::Write(Some(Content::Foreign(text)), random.one_in(2).then_some(ttl))
            }
            71 => {
                let word = Word { token, kept: random.one_in(3), marked: random.one_in(2) };
                Self::Write(Some(Content::Word(word)), (!random.one_in(4)).then_some(ttl))
            }
            72 if server.content.is_none() => Self::Write(Some(Content::NotALock), None),
            72 => Self::Write(None, None),
            73 if random.one_in(2) => Self::EvictQueue,
            73 => Self::EvictHash,
            74 if random.one_in(2) => Self::Flush,
            _ => {
                let ahead = server.now_us + 5_000_000;
                Self::Count(random.one_of(&[7, ahead, LAST_FENCE - 1, LAST_FENCE]))
            }
        }
    }
}

fn fence_args(random: &mut Random, server: &Server) -> FenceArgs {
    let now = server.now_us;
    FenceArgs {
        epoch: match random.below(12) {
            0 => Epoch::Reported(None),
            1 => Epoch::Reported(Some((
                server.epoch,
                random.one_of(&[now, now + 1, now - 99_999, now - 100_000]),
            ))),
            _ => Epoch::Fixed(server.epoch),
        },
        floor: random.one_of(&[0, 0, 0, 7, now + 90_000_000]),
    }
}
