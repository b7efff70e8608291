//! The queue, and the turns of clients that do not queue.

use super::{FenceArgs, Inbox, Message, Sent, Server, Token, Word};

/// How many waiters poll at the end of a lease; 8 in the scripts.
pub(crate) const PROMPT: u64 = 2;
/// How long a queue lives without polls.
const KEEP_QUEUE: u64 = 60_000;
/// After how long a request renews that time.
const KEEP_AGAIN: u64 = 10_000;
/// By how much each place extends the poll interval, and up to which length.
const SLOWER: u64 = 60;
const SLOWEST: u64 = 5_000;
/// How long the lock is left free for clients that do not queue.
const TURN: u64 = 100;
/// The poll interval in that time.
pub(super) const TURN_POLL: u64 = 10;
/// How long the lock is handed over continuously before such a turn, while there are such clients, and
/// otherwise.
const CONTINUOUS: [u64; 2] = [1_000, 5_000];
/// How long such a client is remembered.
const REMEMBERED: u64 = 10_000;

/// What is known of a waiter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Entry {
    pub(crate) alive_until: u64,
    pub(crate) ttl: u64,
    pub(crate) fenced: bool,
    pub(crate) inbox: Option<Inbox>,
}

/// What is known of clients that do not queue.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(crate) struct Turns {
    /// Since when the lock has been handed over continuously.
    pub(crate) since: Option<u64>,
    /// When their turn ends.
    pub(crate) turn: Option<u64>,
    /// Until when they are remembered.
    pub(crate) others: Option<u64>,
}

impl Server {
    /// Whether the hash is absent, or known to belong to the lock.
    pub(super) fn may_join(&self, token: Token) -> bool {
        let is_absent = self.entries.is_empty() && self.turns == Turns::default();
        let last = self.queue.last().map(|&(last, _)| last);
        is_absent
            || self.is_fresh()
            || self.is_own_hash(token)
            || last.is_some_and(|last| self.is_own_hash(last))
    }

    /// Whether the hash has the entry of the token, or the notes that outlast the entries.
    fn is_own_hash(&self, token: Token) -> bool {
        let Some(expiry) = self.hash_expiry else { return false };
        let is_note = |time| self.hash_expires_like_a_queue() || expiry <= time + 2 * KEEP_QUEUE;
        self.entries.contains_key(&token)
            || self.turns.since.or(self.turns.others).is_some_and(is_note)
    }

    /// Whether a waiter has set the expiry of both keys lately.
    fn is_fresh(&self) -> bool {
        let is_recent = self.hash_expiry >= Some(self.now() + KEEP_QUEUE - KEEP_AGAIN);
        !self.queue.is_empty() && is_recent && self.hash_expires_like_a_queue()
    }

    fn hash_expires_like_a_queue(&self) -> bool {
        self.hash_expiry.is_some_and(|expiry| expiry <= self.now() + KEEP_QUEUE)
    }

    /// Takes or keeps a place in the queue. Returns the turns before its own, its number, and the poll interval.
    pub(super) fn join(
        &mut self,
        token: Token,
        entry: Entry,
        poll_in: u64,
        is_foreign: bool,
    ) -> (u64, u64, u64) {
        let is_due = !self.is_fresh();
        let joins = self.queue.iter().all(|&(other, _)| other != token);
        if joins {
            let last = self.queue.last().map_or(0, |&(_, place)| place);
            self.queue.push((token, self.now_us.max(last + 1)));
        }
        let (rank, place) = (0..)
            .zip(&self.queue)
            .find_map(|(rank, &(other, place))| (other == token).then_some((rank, place)))
            .expect("the token is in the queue");
        let turns = self.turns_ahead(rank, entry.inbox);
        let poll_in = (poll_in + SLOWER * turns).min(SLOWEST);
        let entry = Entry { alive_until: self.now() + 3 * poll_in, ..entry };
        self.entries.insert(token, entry);
        if is_foreign {
            self.turns.others = Some(self.now() + REMEMBERED);
        }
        if is_due {
            self.keep_queue();
        }
        (turns, place, poll_in)
    }

    /// Returns the rank, or fewer turns if the live waiters just ahead expect theirs sooner.
    fn turns_ahead(&self, rank: u64, own_inbox: Option<Inbox>) -> u64 {
        if rank < PROMPT {
            return rank;
        }
        let sample = if own_inbox.is_some() { 1 } else { PROMPT };
        let neighbours =
            (0..).zip(&self.queue).filter(|(at, _)| (rank - sample..rank).contains(at));
        let longest = neighbours
            .filter_map(|(_, (token, _))| self.entries.get(token))
            .filter(|entry| entry.inbox == own_inbox || self.is_alive(entry))
            .map(|entry| entry.alive_until.saturating_sub(self.now()))
            .max();
        rank.min(longest.unwrap_or(0) / (SLOWER * 3 / 2))
    }

    /// Removes the dead waiters at the head of the queue, and returns the first live one. `caller` is alive,
    /// and so is the connection of `own_inbox`.
    pub(super) fn first_waiter(
        &mut self,
        caller: Option<Token>,
        own_inbox: Option<Inbox>,
    ) -> Option<Token> {
        loop {
            let &(token, _) = self.queue.first()?;
            let is_local =
                |entry: &Entry| entry.inbox == own_inbox && entry.alive_until > self.now();
            if caller == Some(token)
                || self.has_live_waiter(token)
                || self.entries.get(&token).is_some_and(is_local)
            {
                return Some(token);
            }
            self.leave(token);
        }
    }

    /// Hands the lock over to the first waiter. `contended`: the caller will wait.
    pub(super) fn hand_over(&mut self, contended: bool, fence_args: FenceArgs) {
        let (token, place) = self.queue[0];
        let entry = self.entries[&token];
        self.leave(token);
        let fence = self.fence_of_grant(entry.fenced, fence_args).map_or(0, |(fence, _)| fence);
        let marked = contended || !self.queue.is_empty();
        self.write(Word { token, kept: false, marked }, entry.ttl);
        self.notify(token, &entry, Message::Held { place, fence });
    }

    /// Whether a waiter has polled recently and, if it has an inbox, listens on it.
    fn is_alive(&self, entry: &Entry) -> bool {
        let is_reachable = entry.inbox.is_none_or(|inbox| self.connected.contains(&inbox));
        is_reachable && entry.alive_until > self.now()
    }

    /// Whether the token waits in the queue, and is alive.
    pub(crate) fn has_live_waiter(&self, token: Token) -> bool {
        self.entries.get(&token).is_some_and(|entry| self.is_alive(entry))
    }

    fn notify(&mut self, token: Token, entry: &Entry, message: Message) {
        let sent = entry.inbox.map(|inbox| Sent { inbox, token, message });
        self.sent.extend(sent);
    }

    /// Notifies the first waiter that the lock is free in `ms`.
    pub(super) fn announce(&mut self, ms: u64) {
        let (token, _) = self.queue[0];
        let entry = self.entries[&token];
        self.notify(token, &entry, Message::Free(ms));
    }

    /// Removes a token from the queue, and returns whether it was there.
    pub(super) fn leave(&mut self, token: Token) -> bool {
        let has_place = self.queue.iter().any(|&(other, _)| other == token);
        self.queue.retain(|&(other, _)| other != token);
        self.entries.remove(&token);
        self.tidy();
        has_place
    }

    pub(crate) fn keep_queue(&mut self) {
        let expiry = Some(self.now() + KEEP_QUEUE);
        (self.queue_expiry, self.hash_expiry) = (expiry, expiry);
        self.tidy();
    }

    /// Removes the expiry of a key without content.
    pub(super) fn tidy(&mut self) {
        if self.queue.is_empty() {
            self.queue_expiry = None;
        }
        if self.entries.is_empty() && self.turns == Turns::default() {
            self.hash_expiry = None;
        }
    }

    /// For how long the lock, if it has no key, is left free for clients that do not queue.
    pub(super) fn turn_left(&self) -> u64 {
        let left = self.turns.turn.and_then(|turn| turn.checked_sub(self.now()));
        let is_turn = self.content.is_none() && !self.queue.is_empty();
        left.filter(|&left| is_turn && left <= TURN).unwrap_or(0)
    }

    /// Whether the lock is left free for clients that do not queue.
    pub(crate) fn has_turn(&self) -> bool {
        self.turn_left() > 0
    }

    /// Whether the lock has been handed over continuously for so long that other clients have a turn.
    pub(super) fn is_turn_due(&self) -> bool {
        let has_others = self.turns.others.is_some_and(|until| until > self.now());
        let limit = CONTINUOUS[usize::from(!has_others)];
        let is_long = self.turns.since.is_some_and(|since| self.now() >= since + limit);
        is_long && !self.queue.is_empty()
    }

    pub(super) fn begin_turn(&mut self) {
        let end = Some(self.now() + TURN);
        self.turns = Turns { since: end, turn: end, ..self.turns };
        self.announce(TURN_POLL);
    }

    /// Removes the notes when the token releases a lock that no client waits for.
    pub(super) fn forget_turns(&mut self, token: Token) {
        if self.is_own_hash(token) {
            self.turns = Turns::default();
            self.tidy();
        }
    }

    /// Records a hand-over by a release.
    pub(super) fn note_hand_over(&mut self) {
        if self.turns.since.is_none_or(|since| since > self.now()) {
            self.turns.since = Some(self.now());
            self.keep_queue();
        }
    }
}
