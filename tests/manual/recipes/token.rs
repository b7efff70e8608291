//! The recipe for a token refresh, in `docs/guide/recipes.md`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use harness::{PATIENCE, eventually};
use lock_runtime::redis_lock;
use tokio::sync::{Notify, RwLock};

use crate::support::{IN_A_ROW, setup};

#[redis_lock(
    key = "token:<id>",
    ttl = "30s",
    wait = "10s",
    max_hold = "1m",
    on_loss = "finish",
    on_cancel = "finish"
)]
async fn refresh(shop: Shop, id: u64) -> Result<Token, Error> {
    let token = shop.load_token(id).await?;
    if !token.expires_soon() {
        return Ok(token); // another call has just refreshed it
    }
    let token = shop.exchange(token).await?; // the provider accepts each token only once
    shop.save_token(id, &token).await?;
    Ok(token)
}

type Error = anyhow::Error;
type Shop = Arc<Account>;

/// The number of exchanges that have led to this token.
#[derive(Debug, PartialEq)]
struct Token(u32);

impl Token {
    fn expires_soon(&self) -> bool {
        self.0 == 0
    }
}

#[derive(Default)]
struct Account {
    valid: AtomicU32,
    saved: RwLock<u32>,
    /// Lets the reply of the provider arrive.
    reply: Notify,
}

impl Account {
    async fn load_token(&self, _id: u64) -> Result<Token, Error> {
        Ok(Token(*self.saved.read().await))
    }

    async fn exchange(&self, old: Token) -> Result<Token, Error> {
        anyhow::ensure!(self.valid.fetch_add(1, Ordering::SeqCst) == old.0, "invalid_grant");
        self.reply.notified().await;
        Ok(Token(old.0 + 1))
    }

    async fn save_token(&self, _id: u64, token: &Token) -> Result<(), Error> {
        *self.saved.write().await = token.0;
        Ok(())
    }
}

#[tokio::test]
async fn saves_the_new_token_although_redis_restarts_empty() {
    let ((mut server, locks), shop) = (setup().await, Shop::default());
    let call = tokio::spawn(locks.scope(refresh(shop.clone(), 7)));
    eventually("the token is exchanged", PATIENCE, async || shop.valid.load(Ordering::SeqCst) == 1)
        .await;

    server.kill();
    server.restart().await;
    eventually("the loss is noticed", PATIENCE, async || locks.stats().lost == 1).await;
    shop.reply.notify_one();

    assert_eq!(call.await.unwrap().unwrap(), Token(1));
    assert_eq!(locks.scope(refresh(shop, 7)).await.unwrap(), Token(1));
}

#[tokio::test]
async fn saves_the_new_token_although_the_client_hangs_up() {
    let ((_server, locks), shop) = (setup().await, Shop::default());
    let handler = tokio::spawn(locks.scope(refresh(shop.clone(), 7)));
    eventually("the token is exchanged", PATIENCE, async || shop.valid.load(Ordering::SeqCst) == 1)
        .await;

    handler.abort();
    handler.await.unwrap_err();
    shop.reply.notify_one();

    assert_eq!(locks.scope(refresh(shop, 7)).await.unwrap(), Token(1));
}

#[tokio::test]
async fn exchanges_the_token_once_for_calls_in_a_row() {
    let ((_server, locks), shop) = (setup().await, Shop::default());
    shop.reply.notify_one();

    for _ in 0..IN_A_ROW {
        assert_eq!(locks.scope(refresh(shop.clone(), 7)).await.unwrap(), Token(1));
    }
}
