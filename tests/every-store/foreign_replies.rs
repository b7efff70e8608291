//! A pooler or a proxy that answers a request with the reply to another one.
//!
//! The tests get such replies from real servers: a proxy changes the key or the token of a request on its way there.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use every_store::builder;
use lock_runtime::{LockError, LockManager};
use lock_store_tests::steps::{DAY, token};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy};
use tokio::net::{TcpListener, TcpStream};

/// Replaces texts in what clients send by others of the same length.
#[derive(Default)]
struct Swap {
    texts: Mutex<Vec<(String, String)>>,
    connections: AtomicUsize,
}

impl Swap {
    /// Returns a manager whose requests pass a new proxy.
    async fn connect(url: &str) -> (LockManager, Arc<Self>) {
        let server: SocketAddr = url.split(['/', '@']).find_map(|it| it.parse().ok()).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = url.replace(&server.to_string(), &listener.local_addr().unwrap().to_string());
        let swap = Arc::new(Self::default());
        let shared = Arc::clone(&swap);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(Arc::clone(&shared).relay(client, server));
            }
        });
        (builder().connect(url).await.unwrap(), swap)
    }

    async fn relay(self: Arc<Self>, mut client: TcpStream, server: SocketAddr) {
        self.connections.fetch_add(1, Ordering::Relaxed);
        let mut server = TcpStream::connect(server).await.unwrap();
        let (mut from_client, mut to_client) = client.split();
        let (mut from_server, mut to_server) = server.split();
        let requests = async {
            let mut buffer = vec![0; 1 << 16];
            while let Ok(length @ 1..) = from_client.read(&mut buffer).await {
                self.replace_in(&mut buffer[..length]);
                let _ = to_server.write_all(&buffer[..length]).await;
            }
        };
        tokio::select! {
            () = requests => {}
            _ = copy(&mut from_server, &mut to_client) => {}
        }
    }

    fn replace_in(&self, bytes: &mut [u8]) {
        for (own, other) in &*self.texts.lock().unwrap() {
            while let Some(at) = bytes.windows(own.len()).position(|it| it == own.as_bytes()) {
                bytes[at..at + own.len()].copy_from_slice(other.as_bytes());
            }
        }
    }

    /// Checks that a call fails while the texts are swapped, and that the manager connects anew afterwards.
    async fn fails<T: std::fmt::Debug>(
        &self,
        locks: &LockManager,
        texts: &[(&str, &str)],
        call: impl IntoFuture<Output = Result<T, LockError>>,
    ) {
        let before = self.connections.load(Ordering::Relaxed);
        *self.texts.lock().unwrap() = texts.iter().map(|&(a, b)| (a.into(), b.into())).collect();
        let error = call.await.expect_err("the call believes a foreign reply");
        self.texts.lock().unwrap().clear();
        assert!(error.is_unavailable(), "{error}");
        assert!(error.to_string().contains("belongs to another request"), "{error}");
        assert_eq!(locks.holder("free").await.unwrap(), None);
        assert!(self.connections.load(Ordering::Relaxed) > before);
    }
}

/// A record or a holder of another key must not count as that of the caller's.
async fn rejects_the_reply_about_another_key(url: &str) {
    let (locks, swap) = Swap::connect(url).await;
    let done = locks.lock("order:2").once(DAY).replay().await.unwrap();
    done.mark_done_with("the receipt of another customer");
    done.release().await.unwrap();
    let _held = locks.lock("order:2").await.unwrap();
    let keys = &[("order:1", "order:2")];

    swap.fails(&locks, keys, locks.lock("order:1").once(DAY)).await;
    swap.fails(&locks, keys, locks.lock("order:1").once(DAY).replay()).await;
    swap.fails(&locks, keys, locks.holder("order:1")).await;
    swap.fails(&locks, keys, locks.list("order:1")).await;
    swap.fails(&locks, keys, locks.records("order:1")).await;
}

#[tokio::test]
async fn postgres_rejects_the_reply_about_another_key() {
    rejects_the_reply_about_another_key(&harness::Postgres::start().await.url()).await;
}

#[tokio::test]
async fn etcd_rejects_the_reply_about_another_key() {
    rejects_the_reply_about_another_key(&harness::Etcd::start_alone(&[]).await.url()).await;
}

#[tokio::test]
async fn postgres_rejects_the_row_of_another_token() {
    let server = harness::Postgres::start().await;
    let (locks, swap) = Swap::connect(&server.url()).await;
    let held = locks.lock("order:1").await.unwrap();
    // All tokens of this process begin alike.
    let texts = &[("order:1", "order:2"), (&token(&held)[..13], "0123456789ab-")];

    swap.fails(&locks, texts, locks.lock("order:1")).await;
    swap.fails(&locks, texts, held.release()).await;
}
