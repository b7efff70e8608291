//! What the reference knows, as the scripts and `histories.lua` write it.

use crate::reference::{
    Content, Epoch, FenceArgs, Inbox, Message, Release, Reply, Request, Sent, Server, Token, Turns,
    Word,
};

/// The keys of the lock.
pub(super) const KEYS: [&str; 4] = ["{k}", "{k}:queue", "{k}:waiting", "fence"];

/// What clients that do not queue write: also tokens without the prefix, and what is almost a word.
pub(super) const FOREIGN: [&str; 9] = [
    "a value that is longer than the sixty-four bytes of it that a reply names",
    "",
    "0123456789ab-00000000000000000000000000000001",
    "0123456789ab-00000000000000000000000000000001!",
    "w10123456789ab-0000000000000000000000000000001",
    "w10123456789a-b00000000000000000000000000000001",
    "w20123456789ab-00000000000000000000000000000001!",
    "w10123456789ab-00000000000000000000000000000001!~",
    "w1a-7!",
];

/// The content of a lock that the token holds.
pub(super) fn word(token: Token) -> String {
    format!("w1{}", bare(token))
}

fn bare(token: Token) -> String {
    format!("0123456789ab-{token:032x}")
}

pub(super) fn content(content: Content) -> String {
    match content {
        Content::Word(Word { token, kept, marked }) => {
            let (kept, mark) = (if kept { "~" } else { "" }, if marked { "!" } else { "" });
            format!("{}{kept}{mark}", word(token))
        }
        Content::Foreign(text) => FOREIGN[usize::from(text)].to_owned(),
        Content::NotALock => "not a lock".to_owned(),
    }
}

pub(super) fn inbox(inbox: Option<Inbox>) -> String {
    inbox.map_or_else(String::new, |inbox| format!("<{inbox}>"))
}

fn or_empty(ms: Option<u64>) -> String {
    ms.map_or_else(String::new, |ms| ms.to_string())
}

fn fence_args(FenceArgs { epoch, floor }: FenceArgs) -> [String; 2] {
    let epoch = match epoch {
        Epoch::Fixed(epoch) => epoch.to_string(),
        Epoch::Reported(None) => String::new(),
        Epoch::Reported(Some((epoch, at))) => format!("{epoch} {at}"),
    };
    [epoch, floor.to_string()]
}

pub(super) fn acquire_args(request: Request) -> Vec<String> {
    let Request { token, ttl, poll_in, inbox, fenced, fence_args } = request;
    let fenced = u8::from(fenced).to_string();
    let args = [word(token), ttl.to_string(), or_empty(poll_in), self::inbox(inbox), fenced];
    args.into_iter().chain(self::fence_args(fence_args)).collect()
}

pub(super) fn release_args(release: Release) -> Vec<String> {
    let Release { token, keep, leaves, revoked, inbox, fence_args } = release;
    let standing = match (leaves, revoked) {
        (true, _) => "abandoned",
        (_, true) => "revoked",
        _ => "",
    };
    let args = [word(token), or_empty(keep), standing.to_owned(), self::inbox(Some(inbox))];
    args.into_iter().chain(self::fence_args(fence_args)).collect()
}

pub(super) fn reply(reply: Reply) -> String {
    let time = |free_in: Option<u64>| free_in.map_or_else(|| "-1".to_owned(), |ms| ms.to_string());
    match reply {
        Reply::Granted { fence, contended, report: None } => {
            format!("[0 {fence} {}]", u8::from(contended))
        }
        Reply::Granted { fence, contended, report: Some((epoch, at)) } => {
            format!("[0 {fence} {} {epoch} {at}]", u8::from(contended))
        }
        Reply::Queued { poll_in, free_in, place } => {
            format!("[1 {poll_in} {} {place}]", time(free_in))
        }
        Reply::Busy { holder, free_in } => {
            let mut holder = match holder {
                None => "nil".to_owned(),
                Some(Content::Word(word)) => bare(word.token),
                Some(other) => content(other),
            };
            holder.truncate(64);
            format!("[2 {holder} {}]", time(free_in))
        }
        Reply::NotALock => "[3 hash]".to_owned(),
        Reply::NoFence => "FENCE".to_owned(),
    }
}

/// The reply to a call, its messages, and the content of the keys.
pub(super) fn state(reply: &str, server: &Server) -> String {
    let expiry = |exists: bool, expiry: Option<u64>| match expiry {
        Some(expiry) => expiry.to_string(),
        None if exists => "-1".to_owned(),
        None => "-2".to_owned(),
    };
    let messages = server.sent.iter().map(|&Sent { inbox, token, message }| {
        let message = match message {
            Message::Held { place, fence } => format!("held {place} {fence}"),
            Message::Free(ms) => format!("free {ms}"),
        };
        format!("{}{} {message}", self::inbox(Some(inbox)), word(token))
    });
    let queue = server.queue.iter().flat_map(|&(token, place)| [word(token), place.to_string()]);
    let entries = server.entries.iter().map(|(&token, entry)| {
        let fenced = u8::from(entry.fenced);
        let inbox = inbox(entry.inbox);
        format!("{}={} {} {fenced} {inbox}", word(token), entry.alive_until, entry.ttl)
    });
    let Turns { since, turn, others } = server.turns;
    let turns = [("others", others), ("since", since), ("turn", turn)];
    let turns = turns.iter().filter_map(|(name, time)| time.map(|time| format!("{name}={time}")));
    // In the order of their names.
    let mut hash: Vec<_> = entries.chain(turns).collect();
    hash.sort();
    let hash_expiry = expiry(!hash.is_empty(), server.hash_expiry);
    list([
        reply.to_owned(),
        list(messages),
        server.content.map_or_else(|| "nil".to_owned(), content),
        expiry(server.content.is_some(), server.expiry),
        list(queue),
        expiry(!server.queue.is_empty(), server.queue_expiry),
        list(hash),
        hash_expiry,
        server.fence.map_or_else(|| "nil".to_owned(), |fence| fence.to_string()),
    ])
}

fn list(parts: impl IntoIterator<Item = String>) -> String {
    format!("[{}]", parts.into_iter().collect::<Vec<_>>().join(" "))
}
