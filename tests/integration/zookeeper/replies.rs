//! Replies that belong to another request or session, as a faulty proxy may deliver them.

use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::timeout;

use super::relay::Reply;
use super::{client, setup_with_relay};
use crate::support::{PATIENCE, ms, take_turn, wait_until};

type Forgery = fn(&mut [u8]);

/// Changes the next reply, and returns whether the client then closes that connection.
async fn is_rejected(mut replies: UnboundedReceiver<Reply>, forge: Forgery) -> bool {
    let mut reply = timeout(PATIENCE, replies.recv()).await.unwrap().unwrap();
    drop(replies);
    forge(&mut reply.frame);
    let mut connection = reply.connection.clone();
    reply.deliver();
    timeout(ms(5_000), connection.changed()).await.is_ok()
}

/// Changes the byte after the last occurrence of a text.
fn change_after(frame: &mut [u8], text: &str) {
    let at = frame.windows(text.len()).rposition(|bytes| bytes == text.as_bytes()).unwrap();
    frame[at + text.len()] ^= 1;
}

fn other_lock(frame: &mut [u8]) {
    change_after(frame, "/lock-runtime/");
}

fn other_token(frame: &mut [u8]) {
    change_after(frame, "/_c_");
}

/// Changes `ephemeralOwner` in a reply that ends with a node's metadata. Sixteen bytes follow that field.
fn other_owner(frame: &mut [u8]) {
    frame[frame.len() - 17] ^= 1;
}

#[tokio::test]
async fn rejects_the_creation_of_another_node() {
    let (zookeeper, _proxy, relay, locks) = setup_with_relay().await;
    let client = client(&zookeeper).await;
    let cases: [(&str, &str, usize, Forgery); 5] = [
        ("lock", "create2", 1, other_lock),
        ("token", "create2", 1, other_token),
        ("owner", "create2", 1, other_owner),
        ("locks", "multi", 8, other_lock),
        ("tokens", "multi", 8, other_token),
    ];
    let mut believed = Vec::new();
    for (name, operation, count, forge) in cases {
        let keys: Vec<_> = (0..count).map(|number| format!("{name}-{number}")).collect();
        let replies = relay.intercept(operation, &format!("/{name}-"));
        let call = locks.lock_all(keys.clone()).wait(PATIENCE).into_future();
        let (is_rejected, guard) = tokio::join!(is_rejected(replies, forge), call);
        believed.extend((!is_rejected).then_some(name));
        guard.unwrap().release().await.unwrap();
        for key in keys {
            let directory = format!("/lock-runtime/{key}");
            let nodes = async || client.list_children(&directory).await.unwrap_or_default();
            wait_until("no node is left", async || nodes().await.is_empty()).await;
        }
    }
    assert!(believed.is_empty(), "{believed:?}");
}

#[tokio::test]
async fn rejects_the_refresh_of_another_session() {
    let (_zookeeper, _proxy, relay, locks) = setup_with_relay().await;
    let guard = locks.lock("k").ttl(ms(10_000)).await.unwrap();
    let owner = is_rejected(relay.intercept("setData", ".session-"), other_owner).await;
    let other_heartbeat = |frame: &mut [u8]| change_after(frame, ".session-");
    let nodes = is_rejected(relay.intercept("getEphemerals", ""), other_heartbeat).await;
    assert_eq!((owner, nodes), (true, true));
    guard.release().await.unwrap();
}

#[tokio::test]
async fn rejects_the_handshake_of_another_session() {
    let (_zookeeper, proxy, relay, locks) = setup_with_relay().await;
    let guard = locks.lock("k").await.unwrap();
    // The id of the session follows the version and the length. Any other reply begins with its `xid`.
    let cases: [(&str, Forgery); 2] =
        [("connect", |frame| frame[15] ^= 1), ("ping", |frame| frame[3] ^= 4)];
    let mut believed = Vec::new();
    for (operation, forge) in cases {
        let replies = relay.intercept(operation, "");
        proxy.cut();
        believed.extend((!is_rejected(replies, forge).await).then_some(operation));
        take_turn(locks.lock("other").wait(PATIENCE)).await;
    }
    assert!(believed.is_empty(), "{believed:?}");
    guard.release().await.unwrap();
}
