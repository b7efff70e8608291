//! Mistakes that the model has to find.

use crate::client::{Command, Outcome};
use crate::reference::{
    Content, Epoch, GRACE, Message, Release, Renewed, Reply, Request, Sent, Server, Token, Word,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Bug {
    // Of the clients.
    /// The lease counts from the reply.
    LeaseFromReply,
    /// A message counts, whatever place it names.
    PlaceIgnored,
    /// A client drops a request without a clean-up.
    RequestDropped,
    /// The clean-up is a compare-and-delete only.
    NativeCleanUp,
    /// A renewal without a reply counts as done.
    UnknownCountsAsRenewed,

    // Of the mark and its grace.
    /// A repeated grant removes the mark.
    GrantWipesMark,
    GrantWithoutGrace,
    RenewalWithoutGrace,
    MarkWithoutGrace,
    /// The mark is written without an expiry.
    MarkWithoutExpiry,
    /// A renewal does not recognize a marked word.
    RenewalMissesMark,
    /// The script that releases does not recognize a marked word.
    ReleaseMissesMark,
    /// A compare-and-delete deletes a marked word.
    UnlockIgnoresMark,
    /// A waiter that keeps its place does not mark the word.
    KeptPlaceDoesNotMark,
    /// A hand-over writes a word without a mark while others wait.
    HandOverWithoutMark,
    /// A lease counts as over too early.
    OverTooEarly,
    /// A lock expires with the lease of a dead holder.
    NoGraceAfterDeath,
    /// A lock expires at the end of `min_hold`.
    NoGraceAfterMinHold,

    // Of the other commands and scripts.
    /// A release deletes the key without a comparison.
    DeleteWithoutCompare,
    /// A repeated release frees a key that is kept for `min_hold`.
    KeptKeyReleased,
    /// A waiter marks the value of a client that does not queue.
    ForeignValueMarked,
    /// A request does not recognize its own token in the key.
    OwnWordMissed,
    /// The number of subscribers that a message reaches decides whether a waiter is alive.
    PublishBeforeSet,
    /// The lock is handed over to the first waiter, dead or alive.
    HandedToTheDead,
    /// A client that gives up keeps its place.
    PlaceKept,
    /// A request that finds the lock free gets it.
    NewcomerFirst,
    /// A waiter that gives up while the lock is free notifies no other one.
    LeftSilently,
    /// The fence of a hand-over is not stored.
    FenceForgotten,
    /// Fences begin anew when the counter is lost.
    LossUnseen,
    /// Fences do not depend on the epoch of the master.
    EpochIgnored,
}

/// Executes a command.
fn run(server: &mut Server, command: &Command) -> Outcome {
    match *command {
        Command::TakeFree { token, ttl } => Outcome::TakenFree(server.take_free(token, ttl)),
        Command::Acquire(request) => Outcome::Acquired(server.acquire(request)),
        Command::Unlock(token) => Outcome::Unlocked(server.unlock(token)),
        Command::Release(release) => {
            server.release(release);
            Outcome::Released
        }
        Command::Renew { token, ttl, sent } => {
            Outcome::Renewed { sent, renewed: server.renew(token, ttl) }
        }
    }
}

/// Executes a command as a server with the mistake would.
pub(crate) fn execute(server: &mut Server, command: &Command, bug: Option<Bug>) -> Outcome {
    let Some(bug) = bug else { return run(server, command) };
    let before = server.clone();
    if let Some(outcome) = replace(server, command, bug) {
        return outcome;
    }
    let mut command = command.clone();
    prepare(server, &mut command, bug);
    let mut outcome = run(server, &command);
    if bug == Bug::LossUnseen
        && before.fence.is_none()
        && let Outcome::Acquired(Reply::Granted { fence, .. }) = &mut outcome
    {
        (*fence, server.fence) = (1, Some(1));
    }
    distort(server, &before, &command, outcome, bug);
    outcome
}

/// Executes a command that the mistake replaces as a whole.
fn replace(server: &mut Server, command: &Command, bug: Bug) -> Option<Outcome> {
    let own = server.word().filter(|word| word.token == command.token());
    let is_marked = own.is_some_and(|word| word.marked);
    let is_kept = own.is_some_and(|word| word.kept);
    match (bug, command) {
        (Bug::RenewalMissesMark, &Command::Renew { sent, .. }) if is_marked => {
            Some(Outcome::Renewed { sent, renewed: Renewed::No })
        }
        (Bug::ReleaseMissesMark, Command::Release(_)) if is_marked => Some(Outcome::Released),
        (Bug::UnlockIgnoresMark, Command::Unlock(_)) if is_marked && !is_kept => {
            (server.content, server.expiry) = (None, None);
            Some(Outcome::Unlocked(true))
        }
        (Bug::DeleteWithoutCompare, Command::Unlock(_)) => {
            (server.content, server.expiry) = (None, None);
            Some(Outcome::Unlocked(true))
        }
        (Bug::KeptKeyReleased, Command::Release(_)) if is_kept => {
            (server.content, server.expiry) = (None, None);
            Some(Outcome::Released)
        }
        _ => None,
    }
}

/// A token that no client has.
const NO_TOKEN: Token = Token::MAX;

/// Changes the command, and what it finds.
fn prepare(server: &mut Server, command: &mut Command, bug: Bug) {
    let word = server.word();
    let is_kept = word.is_some_and(|word| word.kept);
    let is_marked = word.is_some_and(|word| word.marked);
    let is_over = server.is_over();
    match (bug, &mut *command) {
        (Bug::OverTooEarly, Command::Acquire(_)) if is_marked => {
            server.expiry = server.expiry.map(|expiry| expiry - 100);
        }
        (Bug::NoGraceAfterDeath, Command::TakeFree { .. }) if is_over && !is_kept => {
            server.content = None;
        }
        (Bug::NoGraceAfterMinHold, Command::TakeFree { .. }) if is_over && is_kept => {
            server.content = None;
        }
        (Bug::OwnWordMissed, Command::Acquire(request)) => {
            rename(server, request.token, NO_TOKEN);
        }
        (Bug::HandedToTheDead, _) => server.connected = (0..u8::MAX).collect(),
        (Bug::NewcomerFirst, Command::Acquire(_)) if server.content.is_none() => {
            server.queue.clear();
        }
        (
            Bug::EpochIgnored,
            Command::Acquire(Request { fence_args, .. })
            | Command::Release(Release { fence_args, .. }),
        ) => fence_args.epoch = Epoch::Fixed(0),
        _ => {}
    }
}

/// Changes what the command leaves.
fn distort(server: &mut Server, before: &Server, command: &Command, outcome: Outcome, bug: Bug) {
    let token = command.token();
    let (old, new) = (before.word(), server.word());
    let [was_marked, is_marked] = [old, new].map(|word| word.is_some_and(|word| word.marked));
    let is_new = new.map(|word| word.token) != old.map(|word| word.token);
    let is_handed_over = is_new && new.is_some_and(|word| word.token != token);
    let is_granted = matches!(outcome, Outcome::Acquired(Reply::Granted { .. }));
    let is_queued = matches!(outcome, Outcome::Acquired(Reply::Queued { .. }));
    let is_renewed = matches!(outcome, Outcome::Renewed { renewed: Renewed::Contended, .. });
    let marks = is_queued && is_marked && !was_marked && !is_new;
    let had_place = before.queue.iter().any(|(other, _)| *other == token);
    match bug {
        Bug::GrantWipesMark if is_granted && was_marked && !is_new => unmark(server),
        Bug::GrantWithoutGrace if is_granted && is_marked => shorten(server),
        Bug::RenewalWithoutGrace if is_renewed => shorten(server),
        Bug::MarkWithoutGrace if marks => shorten(server),
        Bug::MarkWithoutExpiry if marks => server.expiry = None,
        Bug::KeptPlaceDoesNotMark if marks && had_place => unmark(server),
        Bug::HandOverWithoutMark if is_handed_over && is_marked => unmark(server),
        Bug::OverTooEarly if !is_new => server.expiry = before.expiry,
        Bug::OwnWordMissed => rename(server, NO_TOKEN, token),
        Bug::ForeignValueMarked if server.content == Some(Content::Foreign(0)) && is_queued => {
            server.content = Some(Content::Foreign(1));
        }
        Bug::PublishBeforeSet if is_handed_over => notify_dropped(server, before),
        Bug::HandedToTheDead => server.connected.clone_from(&before.connected),
        Bug::PlaceKept if had_place && matches!(command, Command::Release(_)) => {
            server.queue.clone_from(&before.queue);
            server.entries.clone_from(&before.entries);
        }
        Bug::NewcomerFirst if is_granted => server.queue.clone_from(&before.queue),
        Bug::LeftSilently if before.content.is_none() => server.sent.clear(),
        Bug::FenceForgotten if is_handed_over => server.fence = before.fence,
        _ => {}
    }
}

/// Notifies the waiters that the command has taken for dead, as if they had been handed the lock.
fn notify_dropped(server: &mut Server, before: &Server) {
    let fence = server.fence.unwrap_or(0);
    let holder = server.word().map(|word| word.token);
    for &(token, place) in &before.queue {
        let is_waiting = server.queue.iter().any(|(other, _)| *other == token);
        if let Some(inbox) = before.entries.get(&token).and_then(|entry| entry.inbox)
            && !is_waiting
            && holder != Some(token)
        {
            server.sent.push(Sent { inbox, token, message: Message::Held { place, fence } });
        }
    }
}

/// Replaces the token in the key.
fn rename(server: &mut Server, from: Token, to: Token) {
    if let Some(Content::Word(word)) = &mut server.content
        && word.token == from
    {
        word.token = to;
    }
}

/// Removes the mark, and the grace that belongs to it.
fn unmark(server: &mut Server) {
    if let Some(Content::Word(Word { marked, .. })) = &mut server.content {
        *marked = false;
        shorten(server);
    }
}

/// Removes the grace.
fn shorten(server: &mut Server) {
    server.expiry = server.expiry.map(|expiry| expiry - GRACE);
}
