//! Compares the scripts on a real server with the reference, in random histories.

mod text;

use std::collections::BTreeMap;
use std::sync::LazyLock;

use harness::Server as Redis;
use lock_runtime::internals::scripts;
use redis::aio::MultiplexedConnection;
use redis::{Pipeline, Script};

use crate::random::Random;
use crate::reference::{Content, GRACE, Message, PROMPT, Renewed, Reply, Sent, Server};
use crate::steps::Step;
use text::{FOREIGN, KEYS};

/// How many histories are compared by default; `HISTORIES` sets another number.
const HISTORIES: u64 = 8_000;
/// Histories that are sent together.
const BATCH: u64 = 100;
/// The first instant of the year 2100, in microseconds.
const START: u64 = 4_102_444_800_000_000;
/// The number of kinds of replies, none of which may be rare.
const KINDS: usize = 33;

static HISTORY: LazyLock<Script> = LazyLock::new(|| {
    // With lower limits, a few waiters and a short time are enough to reach them.
    let limited = |script: &str| {
        let limited = script
            .replace("PAGE = 200", "PAGE = 2")
            .replace("PROMPT = 8", &format!("PROMPT = {PROMPT}"))
            .replace("GRACE = 1000", &format!("GRACE = {GRACE}"));
        assert_ne!(limited, script, "the script has other limits");
        limited
    };
    let code = include_str!("histories.lua")
        .replace(" ACQUIRE\n", &limited(scripts::ACQUIRE))
        .replace(" RELEASE\n", &limited(scripts::RELEASE))
        .replace(" UNLOCK\n", scripts::UNLOCK)
        .replace(" RENEW\n", &limited(scripts::RENEW));
    Script::new(&code)
});

type Counts = BTreeMap<&'static str, u64>;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn scripts_do_what_the_reference_does() {
    let redis = Redis::start().await;
    let mut connection = redis.connection().await;
    let _: String = HISTORY.prepare_invoke().load_async(&mut connection).await.unwrap();
    let mut counts = Counts::new();
    let mut previous = tokio::spawn(async {});
    let histories = std::env::var("HISTORIES").map_or(HISTORIES, |all| all.parse().unwrap());
    for batch in 0..histories / BATCH {
        let seeds = batch * BATCH..(batch + 1) * BATCH;
        let histories = seeds.map(|seed| History::random(seed, &mut counts)).collect();
        // The server runs this batch while the next one is generated.
        let batch = tokio::spawn(compare(histories, connection.clone()));
        std::mem::replace(&mut previous, batch).await.unwrap();
    }
    previous.await.unwrap();
    println!("{histories} histories: {counts:#?}");
    let rare: Vec<_> = counts.iter().filter(|(_, count)| **count < histories / 1_000).collect();
    assert!(counts.len() == KINDS && rare.is_empty(), "{} kinds, rare: {rare:?}", counts.len());
}

async fn compare(histories: Vec<History>, mut redis: MultiplexedConnection) {
    let mut pipeline = Pipeline::new();
    for history in &histories {
        pipeline.invoke_script(HISTORY.key(&KEYS[..]).arg(&history.calls));
    }
    let replies: Vec<Vec<String>> = pipeline.query_async(&mut redis).await.unwrap();
    for (history, reply) in histories.iter().zip(replies) {
        let differs =
            history.expected.iter().zip(&reply).find(|((_, expected), seen)| expected != *seen);
        if let Some(((number, expected), seen)) = differs {
            let steps = history.steps[..=*number].iter().map(|step| format!("{step:?}\n"));
            let (steps, seed) = (steps.collect::<String>(), history.seed);
            panic!("seed {seed}:\n{steps}the scripts: {seen}\nreference:   {expected}");
        }
    }
}

struct History {
    seed: u64,
    steps: Vec<Step>,
    /// The arguments of `histories.lua`.
    calls: Vec<String>,
    /// The expected state after the steps with these numbers.
    expected: Vec<(usize, String)>,
}

impl History {
    fn random(seed: u64, counts: &mut Counts) -> Self {
        let mut random = Random::new(seed);
        let mut server = Server { now_us: START, connected: [0, 1].into(), ..Server::default() };
        let mut history = Self { seed, steps: Vec::new(), calls: Vec::new(), expected: Vec::new() };
        let foreign = u8::try_from(FOREIGN.len()).expect("few texts");
        for number in 0..random.one_of(&[5, 8, 10, 12, 15, 20]) {
            let step = Step::random(&mut random, &server, foreign);
            history.steps.push(step);
            if let Some((script, args, reply)) = call(step, &mut server, counts) {
                let inboxes = server.connected.iter().map(|&inbox| text::inbox(Some(inbox)));
                history.calls.extend([
                    server.now_us.to_string(),
                    inboxes.collect(),
                    server.epoch.to_string(),
                    script.to_owned(),
                    args.len().to_string(),
                ]);
                history.calls.extend(args);
                history.expected.push((number, text::state(&reply, &server)));
            }
        }
        history
    }
}

/// The name of a script, its arguments, and the expected reply.
type Call = (&'static str, Vec<String>, String);

/// Applies the step to the reference. Returns the call that applies it to the server.
fn call(step: Step, server: &mut Server, counts: &mut Counts) -> Option<Call> {
    let [lock, waiters, hash, fence] = KEYS;
    let mut count = |kind| *counts.entry(kind).or_default() += 1;
    let native = |reply: &str, words: &[&str]| {
        let words = words.iter().map(|&word| word.to_owned()).collect();
        Some(("native", words, reply.to_owned()))
    };
    match step {
        Step::Advance(us) => server.now_us += us,
        Step::Rewind(us) => server.now_us -= us,
        Step::FailOver => server.epoch += 1,
        Step::Connect(inbox) => drop(server.connected.insert(inbox)),
        Step::Disconnect(inbox) => drop(server.connected.remove(&inbox)),
        Step::TakeFree(token, ttl) => {
            let is_taken = server.take_free(token, ttl);
            count(if is_taken { "taken natively" } else { "not free" });
            let reply = if is_taken { "OK" } else { "nil" };
            let word = text::word(token);
            return native(reply, &["SET", lock, &word, "NX", "PX", &ttl.to_string()]);
        }
        Step::Acquire(request) => {
            let before = server.clone();
            let reply = server.acquire(request);
            count(kind_of_reply(reply, server, before.word().map(|word| word.token)));
            check_rules(&before, server);
            return Some(("acquire", text::acquire_args(request), text::reply(reply)));
        }
        Step::Unlock(token) => {
            let is_deleted = server.unlock(token);
            count(if is_deleted { "unlocked" } else { "not unlocked" });
            let reply = i32::from(is_deleted).to_string();
            return Some(("unlock", vec![text::word(token)], reply));
        }
        Step::Release(release) => {
            let before = server.clone();
            let held = server.release(release);
            count(kind_of_release(held, server, &before));
            check_rules(&before, server);
            return Some(("release", text::release_args(release), i32::from(held).to_string()));
        }
        Step::Renew(token, ttl) => {
            let (kind, reply) = match server.renew(token, ttl) {
                Renewed::No => ("not renewed", 0),
                Renewed::Yes => ("renewed", 1),
                Renewed::Contended => ("renewed while clients wait", 2),
            };
            count(kind);
            let args = [text::word(token), ttl.to_string()];
            let args = [args.clone(), args].concat();
            return Some(("renew", args, format!("[{reply} 0]")));
        }
        Step::Write(content, ttl) => {
            server.begin();
            let existed = server.content.is_some();
            server.content = content;
            server.expiry = ttl.map(|ttl| server.now_us / 1_000 + ttl);
            let text = content.map(text::content);
            return match (text, ttl) {
                (None, _) => native(if existed { "1" } else { "0" }, &["DEL", lock]),
                (Some(_), _) if content == Some(Content::NotALock) => {
                    native("1", &["HSET", lock, "field", "value"])
                }
                (Some(text), None) => native("OK", &["SET", lock, &text]),
                (Some(text), Some(ttl)) => {
                    native("OK", &["SET", lock, &text, "PX", &ttl.to_string()])
                }
            };
        }
        Step::EvictQueue => {
            let existed = server.evict_queue();
            return native(if existed { "1" } else { "0" }, &["DEL", waiters]);
        }
        Step::EvictHash => {
            let existed = server.evict_hash();
            return native(if existed { "1" } else { "0" }, &["DEL", hash]);
        }
        Step::Flush => {
            server.flush();
            return native("OK", &["FLUSHDB"]);
        }
        Step::HandedOverFor(ms) => {
            server.begin();
            let since = server.now_us / 1_000 - ms;
            let is_new = server.turns.since.replace(since).is_none();
            let is_new = u8::from(is_new).to_string();
            return native(&is_new, &["HSET", hash, "since", &since.to_string()]);
        }
        Step::Count(last) => {
            server.begin();
            server.fence = Some(last);
            return native("OK", &["SET", fence, &last.to_string()]);
        }
    }
    None
}

/// Checks what no script may ever do: change a foreign value, or leave a helper key without an expiry.
fn check_rules(before: &Server, after: &Server) {
    let mut before = before.clone();
    before.begin();
    if let Some(Content::Foreign(_)) = before.content {
        assert_eq!((before.content, before.expiry), (after.content, after.expiry));
    }
    assert_eq!(after.queue.is_empty(), after.queue_expiry.is_none(), "{before:?}\n{after:?}");
    assert!(after.entries.is_empty() || after.hash_expiry.is_some(), "{before:?}\n{after:?}");
}

fn kind_of_reply(reply: Reply, server: &Server, holder: Option<u8>) -> &'static str {
    let is_held = server.sent.iter().any(|sent| matches!(sent.message, Message::Held { .. }));
    let token = server.word().map(|word| word.token);
    match reply {
        Reply::Granted { contended: false, .. } if token == holder => "granted again",
        Reply::Granted { contended: true, .. } if token == holder => "granted again, clients wait",
        Reply::Granted { contended: false, .. } => "granted",
        Reply::Granted { contended: true, .. } => "granted, clients wait",
        Reply::Queued { place: 0, .. } => "polls without a place",
        Reply::Queued { .. } if server.content.is_none() => "queued in a turn",
        Reply::Queued { .. } if is_held => "queued after a hand-over",
        Reply::Queued { .. } if token.is_none() => "queued behind a foreign client",
        Reply::Queued { free_in: None, .. } => "queued far behind",
        Reply::Queued { .. } => "queued",
        Reply::Busy { holder: None, .. } => "busy in a turn",
        Reply::Busy { .. } if is_held => "busy after a hand-over",
        Reply::Busy { .. } => "busy",
        Reply::NotALock => "not a lock",
        Reply::NoFence => "no fence",
    }
}

fn kind_of_release(held: bool, server: &Server, before: &Server) -> &'static str {
    let is_kept = server.word().is_some_and(|word| word.kept);
    match (held, server.sent.first()) {
        (false, None) => "not held",
        (false, Some(Sent { message: Message::Free(_), .. })) => {
            "not held, the next waiter is notified"
        }
        (false, Some(Sent { message: Message::Held { .. }, .. })) => "not held, handed over",
        (true, None) if is_kept && before.content == server.content => "released before",
        (true, None) if is_kept => "kept",
        (true, Some(_)) if is_kept => "kept, the first waiter is notified",
        (true, _) if server.turns.turn > before.turns.turn => "released for a turn",
        (true, Some(_)) => "handed over",
        (true, None) if server.content.is_some() => "handed over without a message",
        (true, None) if before.queue.is_empty() => "released",
        (true, None) => "released, no waiter is alive",
    }
}
