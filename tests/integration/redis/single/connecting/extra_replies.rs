//! Servers that send more replies than they get requests. Each later reply then seems to belong to the request behind
//! its own, so the `OK` for a free lock could be taken for the grant of a busy one.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use futures_util::future::join_all;
use harness::{Mode, Proxy, Server, eventually, redlock_url, run};
use lock_runtime::store::StoreError;
use lock_runtime::{LockError, LockRequest};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use crate::support::{LONG, RENEWED_TTL, SHORTLY, ms, rewriting, unprefixed, warm_up};

/// Sends the messages of channels as arrays, as Kvrocks does with RESP3.
fn messages_as_arrays(replies: &str) -> String {
    replies.replace(">3\r\n$7\r\nmessage", "*3\r\n$7\r\nmessage")
}

/// Hands a lock over a few times, while other calls on the same connection ask for free locks and for a held one.
async fn assert_replies_fit(url: String) {
    let locks = unprefixed().timeout(SHORTLY).connect(url).await.unwrap();
    let (_held, is_over) = (locks.lock("held").await.unwrap(), AtomicBool::new(false));
    let take_turns = async |_| {
        for _ in 0..2 {
            let guard = locks.lock("hot").wait(SHORTLY * 6).await.unwrap();
            guard.run(tokio::time::sleep(ms(50))).await.unwrap();
            guard.release().await.unwrap();
        }
    };
    let try_others = async |task| {
        for round in (0..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
            let key = format!("free:{task}:{round}");
            locks.lock(key).await.unwrap().release().await.unwrap();
            let error = locks.lock("held").await.expect_err("the lock has two holders");
            assert!(error.is_busy(), "{error}");
        }
    };
    let hand_overs = async {
        join_all((0..3).map(take_turns)).await;
        is_over.store(true, Ordering::Relaxed);
    };
    tokio::join!(hand_overs, join_all((0..20).map(try_others)));
}

/// The nightly checks run this with Kvrocks.
#[tokio::test]
async fn gives_each_request_its_own_reply() {
    let server = Server::start().await;
    assert_replies_fit(server.url()).await;
}

#[tokio::test]
async fn works_when_messages_arrive_as_arrays() {
    let server = Server::start().await;
    assert_replies_fit(format!("redis://{}", rewriting(&server, messages_as_arrays).await)).await;
}

#[tokio::test]
async fn works_with_redlock_when_messages_arrive_as_arrays() {
    let servers = join_all((0..3).map(|_| Server::builder().durable().start())).await;
    let relays = join_all(servers.iter().map(|server| rewriting(server, messages_as_arrays))).await;
    assert_replies_fit(redlock_url(relays)).await;
}

#[tokio::test]
async fn believes_no_reply_after_one_that_does_not_fit() {
    const MESSAGE: &str = "*3\r\n$7\r\nmessage\r\n$14\r\nlock-runtime:1\r\n$0\r\n\r\n";
    let server = Server::start().await;
    let other = unprefixed().connect(server.url()).await.unwrap();
    let _held = other.lock("held").await.unwrap();
    for (extra, free) in [(":7\r\n", "free:1"), (MESSAGE, "free:2")] {
        let is_armed = Arc::new(AtomicBool::new(false));
        let armed = Arc::clone(&is_armed);
        let insert = move |replies: &str| {
            // The handshake of the connection for renewals begins with `OK` too, and may come at any time.
            let is_grant = ["+OK\r\n", "+OK\r\n_\r\n"].contains(&replies);
            let inserts = is_grant && armed.swap(false, Ordering::Relaxed);
            if inserts { format!("{extra}{replies}") } else { replies.to_owned() }
        };
        let proxy = Proxy::start(rewriting(&server, insert).await);
        let locks = unprefixed().timeout(SHORTLY).connect(proxy.url()).await.unwrap();

        // Both requests have to be in flight when the replies arrive.
        is_armed.store(true, Ordering::Relaxed);
        proxy.to_client(Mode::Hold);
        let sent = proxy.until_sent("held");
        let pass = async {
            sent.await;
            proxy.to_client(Mode::Pass);
        };
        let (_, held, ()) = tokio::join!(biased; locks.lock(free), locks.lock("held"), pass);

        let error = held.expect_err("the lock has two holders");
        assert!(error.is_busy(), "a new connection gets the right reply: {error}");
    }
}

/// Starts a relay that can send an earlier reply in place of the next one, as a proxy might that mixes up its clients.
async fn replaying(server: &Server) -> (SocketAddr, Arc<Mutex<Tape>>) {
    let tape = Arc::new(Mutex::new(Tape::Off));
    let shared = Arc::clone(&tape);
    let replay = move |reply: &str| {
        let mut tape = shared.lock().unwrap();
        // The replies of scripts are arrays. Those of a handshake, which may come at any time, begin otherwise.
        match &*tape {
            Tape::Record if reply.starts_with('*') => *tape = Tape::Recorded(reply.to_owned()),
            Tape::Play(recorded) if reply.starts_with('*') => {
                let recorded = recorded.clone();
                *tape = Tape::Off;
                return recorded;
            }
            _ => {}
        }
        reply.to_owned()
    };
    (rewriting(server, replay).await, tape)
}

enum Tape {
    Off,
    Record,
    Recorded(String),
    Play(String),
}

/// Records the next reply during `first`, and plays it in place of the next one after that.
async fn replay_reply_of<T>(tape: &Mutex<Tape>, first: impl Future<Output = T>) -> T {
    *tape.lock().unwrap() = Tape::Record;
    let output = first.await;
    let mut tape = tape.lock().unwrap();
    let Tape::Recorded(reply) = &*tape else { panic!("there was no reply") };
    *tape = Tape::Play(reply.clone());
    output
}

#[tokio::test]
async fn rejects_the_grant_of_another_request() {
    let server = Server::start().await;
    let (relay, tape) = replaying(&server).await;
    let proxy = Proxy::start(relay);
    let locks = unprefixed().timeout(SHORTLY).connect(proxy.url()).await.unwrap();
    warm_up(&locks).await;
    let kinds: [fn(LockRequest) -> LockRequest; 2] = [LockRequest::fenced, |it| it.permits(2)];
    let _held = locks.lock("held").await.unwrap();
    for (number, kind) in kinds.into_iter().enumerate() {
        let free = kind(locks.lock(format!("free:{number}"))).into_future();
        let _free = replay_reply_of(&tape, free).await.unwrap();
        let before = proxy.connections();

        let error = kind(locks.lock("held")).await.expect_err("the lock has two holders");
        assert!(error.to_string().contains("does not name the request"), "{error}");
        assert!(kind(locks.lock("held")).await.unwrap_err().is_busy());
        assert!(proxy.connections() > before, "the connection is still used");
    }
}

#[tokio::test]
async fn rejects_the_grant_of_another_token_for_the_same_key() {
    let server = Server::start().await;
    let (relay, tape) = replaying(&server).await;
    let locks = unprefixed().connect(format!("redis://{relay}")).await.unwrap();
    warm_up(&locks).await;
    let _held = replay_reply_of(&tape, locks.lock("k").fenced().into_future()).await.unwrap();
    let error = locks.lock("k").fenced().await.expect_err("the lock has two holders");
    assert!(error.is_unavailable(), "{error}");
}

#[tokio::test]
async fn rejects_the_record_of_another_key() {
    let server = Server::start().await;
    let (relay, tape) = replaying(&server).await;
    let direct = unprefixed().connect(server.url()).await.unwrap();
    let paid = direct.lock("paid").once(SHORTLY * 12).replay().await.unwrap();
    paid.mark_done_with("receipt");
    paid.release().await.unwrap();
    let locks = unprefixed().connect(format!("redis://{relay}")).await.unwrap();
    let call = |key| locks.lock(key).once(SHORTLY * 12).replay().into_future();

    assert!(replay_reply_of(&tape, call("paid")).await.unwrap_err().is_done());
    let error = call("unpaid").await.unwrap_err();
    assert!(error.is_unavailable(), "{error}");
}

/// The reply to the first renewal comes again when the key is gone.
#[tokio::test]
async fn rejects_the_renewal_of_another_lease() {
    let server = Server::start().await;
    let (relay, tape) = replaying(&server).await;
    let locks = unprefixed().connect(format!("redis://{relay}")).await.unwrap();
    let first = locks.lock("first").ttl(RENEWED_TTL).await.unwrap();
    let is_recorded = async || matches!(*tape.lock().unwrap(), Tape::Recorded(_));
    replay_reply_of(&tape, eventually("the lease is renewed", SHORTLY, is_recorded)).await;
    first.release().await.unwrap();

    let second = locks.lock("second").ttl(RENEWED_TTL).await.unwrap();
    run(&mut server.connection().await, "DEL second").await;
    let mut left = second.remaining();
    eventually("the loss is noticed", LONG, async || {
        let before = std::mem::replace(&mut left, second.remaining());
        assert!(left <= before, "a lease without a key was extended");
        second.is_lost()
    })
    .await;
}

/// Redis 8.8 replies in this way while its memory is full.
#[tokio::test]
async fn connects_although_the_trial_is_refused_for_lack_of_memory() {
    let refuse_subscribe = |replies: &str| {
        let Some((before, rest)) = replies.split_once(">3\r\n$9\r\nsubscribe") else {
            return replies.to_owned();
        };
        format!("{before}-OOM command not allowed\r\n{}", rest.split_once("\r\n:1\r\n").unwrap().1)
    };
    let server = Server::start().await;
    let url = format!("redis://{}", rewriting(&server, refuse_subscribe).await);
    let locks = unprefixed().timeout(SHORTLY).connect(url).await.unwrap();
    locks.lock("k").await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn takes_half_a_reply_for_an_outage() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("redis://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let _ = client.read(&mut [0; 1024]).await;
            let _ = client.write_all(b"%7\r\n$6\r\nserv").await;
        }
    });
    let error = unprefixed().connect(url).await.unwrap_err();
    assert!(
        matches!(error, LockError::Unavailable { source: StoreError::NotExecuted(_), .. }),
        "{error}"
    );
}
