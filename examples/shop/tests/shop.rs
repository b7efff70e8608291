//! The shop as two processes that share a database and a Redis server.

#[path = "../../tests/support.rs"]
mod support;

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use harness::{Child, Server, Signal, eventually};
use lock_runtime::LockManager;
use reqwest::{Client, StatusCode};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::task::JoinSet;

use crate::support::{COMPETITORS, LIMIT, end, post, served, start};

/// A running shop.
struct Shop {
    process: Child,
    url: String,
}

impl Shop {
    async fn open(folder: &Path, redis_url: &str, options: &[&str]) -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_shop-demo"));
        command
            .args(["--port", "0", "--redis-url", redis_url, "--database"])
            .arg(folder.join("shop.db"))
            .args(options);
        let (process, url) = start(&command).await;
        Self { process, url }
    }

    async fn stats(&self) -> Value {
        self.get("/stats").await
    }

    async fn get(&self, path: &str) -> Value {
        let response = reqwest::get(format!("{}{path}", self.url)).await.unwrap();
        response.json().await.unwrap()
    }
}

#[tokio::test]
async fn reads_the_url_from_either_variable() {
    let (redis, folder) = (Server::start().await, TempDir::new().unwrap());
    for variable in ["LOCK_URL", "REDIS_URL"] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_shop-demo"));
        command.args(["--port", "0", "--database"]).arg(folder.path().join("shop.db"));
        command.env_remove("LOCK_URL").env_remove("REDIS_URL").env(variable, redis.url());

        let (process, url) = start(&command).await;

        assert_eq!(Shop { process, url }.get("/race").await["has_redis"], true, "{variable}");
    }
}

#[tokio::test]
async fn starts_together_with_another_instance_on_a_new_database() {
    // Only some of the pairs reach the new file at the same moment.
    for _ in 0..50 {
        let folder = TempDir::new().unwrap();
        let open = || Shop::open(folder.path(), "memory://", &[]);

        let (first, second) = tokio::join!(open(), open());

        assert_eq!(first.stats().await["coupons"]["remaining"], 100);
        assert_eq!(second.stats().await["coupons"]["remaining"], 100);
    }
}

/// Sends `count` requests that compete, spread over the shops, and returns the status of each.
async fn rush(shops: &[Shop], path: &str, count: usize) -> Vec<StatusCode> {
    let urls: Vec<&str> = shops.iter().map(|shop| &*shop.url).collect();
    post(&urls, path, count, COMPETITORS).await
}

/// Sends `count` requests with a body, all at once.
async fn send(shops: &[Shop], path: &str, body: Value, count: usize) -> Vec<StatusCode> {
    let client = Client::new();
    let requests = shops.iter().cycle().take(count).map(|shop| {
        let request = client.post(format!("{}{path}", shop.url)).json(&body).send();
        async { request.await.unwrap().status() }
    });
    requests.collect::<JoinSet<_>>().join_all().await
}

#[tokio::test]
async fn sells_no_more_than_the_stock_with_two_instances() {
    let redis = Server::start().await;
    let folder = TempDir::new().unwrap();
    let shops = [
        Shop::open(folder.path(), &redis.url(), &[]).await,
        Shop::open(folder.path(), &redis.url(), &[]).await,
    ];

    let grabs = rush(&shops, "/coupons/1/grab", 150).await;
    let payments = rush(&shops, "/orders/1/pay", 20).await;
    let deductions = rush(&shops, "/items/1/deduct?count=2", 40).await;

    assert_eq!(served(&grabs), 100);
    assert_eq!(served(&payments), 1);
    assert_eq!(served(&deductions), 25);
    for (statuses, refusals) in [
        (grabs, [StatusCode::GONE, StatusCode::CONFLICT]),
        (payments, [StatusCode::CONFLICT, StatusCode::CONFLICT]),
        (deductions, [StatusCode::GONE, StatusCode::CONFLICT]),
    ] {
        let mut refused = statuses.iter().filter(|status| !status.is_success());
        assert!(refused.all(|status| refusals.contains(status)), "{statuses:?}");
    }
    let stats = json!({
        "coupons": { "issued": 100, "remaining": 0, "grabbed": 100, "overdrawn": 0 },
        "orders": { "paid": 1, "charges": 1, "overcharged": 0 },
        "items": { "stocked": 50, "remaining": 0, "deducted": 50, "overdrawn": 0 },
    });
    assert_eq!(shops[0].stats().await, stats);
    assert_eq!(shops[1].stats().await, stats);
}

#[tokio::test]
async fn sells_more_than_the_stock_without_locks() {
    let folder = TempDir::new().unwrap();
    // Long enough for requests to overlap on a busy machine.
    let options = ["--no-lock", "--latency", "4000"];
    let shops = [
        Shop::open(folder.path(), "memory://", &options).await,
        Shop::open(folder.path(), "memory://", &options).await,
    ];

    let urls = shops.each_ref().map(|shop| &*shop.url);
    let (grabs, payments, deductions) = tokio::join!(
        post(&urls, "/coupons/1/grab", 150, 150),
        post(&urls, "/orders/1/pay", 20, 20),
        post(&urls, "/items/1/deduct?count=2", 40, 40),
    );

    assert!(served(&grabs) > 100, "{} grabs", served(&grabs));
    assert!(served(&payments) > 1, "{} payments", served(&payments));
    assert!(served(&deductions) > 25, "{} deductions", served(&deductions));
    let stats = shops[0].stats().await;
    assert_eq!(stats["coupons"]["overdrawn"], served(&grabs) - 100);
    assert_eq!(stats["orders"]["overcharged"], served(&payments) - 1);
    assert_eq!(stats["items"]["overdrawn"], served(&deductions) * 2 - 50);
}

#[tokio::test]
async fn sells_no_more_than_the_stock_without_redis() {
    let folder = TempDir::new().unwrap();
    let shops = [Shop::open(folder.path(), "memory://", &[]).await];
    let output = shops[0].process.lines().join("\n");
    assert!(output.contains("locks are in memory"), "{output}");

    let grabs = rush(&shops, "/coupons/1/grab", 150).await;

    assert_eq!(served(&grabs), 100);
    let missing = rush(&shops, "/coupons/2/grab", 1).await;
    assert_eq!(missing, [StatusCode::NOT_FOUND]);
}

#[tokio::test]
async fn shuts_down_cleanly_on_signals() {
    let folder = TempDir::new().unwrap();
    for signal in [Signal::INT, Signal::TERM] {
        let shop = Shop::open(folder.path(), "memory://", &[]).await;
        shop.stats().await;
        end(&shop.process, signal).await;
        assert!(shop.process.lines().contains(&"shop: closed".to_owned()));
    }
}

#[tokio::test]
async fn closes_although_a_client_never_ends_its_request() {
    let folder = TempDir::new().unwrap();
    let shop = Shop::open(folder.path(), "memory://", &[]).await;
    let mut client = TcpStream::connect(shop.url.trim_start_matches("http://")).unwrap();
    let head = "POST /cart/checkout HTTP/1.1\r\nhost: shop\r\ncontent-type: application/json\r\n\
                content-length: 9\r\nexpect: 100-continue\r\n\r\n";
    client.write_all(head.as_bytes()).unwrap();
    client.read_exact(&mut [0]).unwrap(); // the handler waits for the body

    end(&shop.process, Signal::TERM).await;
}

#[tokio::test]
async fn sells_whole_carts_until_a_product_is_sold_out() {
    let redis = Server::start().await;
    let folder = TempDir::new().unwrap();
    let shops = [
        Shop::open(folder.path(), &redis.url(), &[]).await,
        Shop::open(folder.path(), &redis.url(), &[]).await,
    ];
    let check_out = |cart, count| send(&shops, "/cart/checkout", cart, count);

    let (cups, pots) = tokio::join!(
        check_out(json!({ "tea": 2, "cup": 1 }), 15),
        check_out(json!({ "pot": 1, "tea": 2 }), 15),
    );

    assert_eq!(served(&cups) + served(&pots), 10);
    assert_eq!(check_out(json!({ "cup": 1, "tea": 1 }), 1).await, [StatusCode::GONE]);
    assert_eq!(check_out(json!({ "cup": 1, "jam": 1 }), 1).await, [StatusCode::NOT_FOUND]);
    assert_eq!(check_out(json!({}), 1).await, [StatusCode::BAD_REQUEST]);
    let stock = json!({ "cup": 20 - served(&cups), "pot": 20 - served(&pots), "tea": 0 });
    assert_eq!(shops[0].get("/products").await, stock);
}

#[tokio::test]
async fn books_a_webhook_once_after_a_failed_delivery() {
    let redis = Server::start().await;
    let folder = TempDir::new().unwrap();
    let shops = [
        Shop::open(folder.path(), &redis.url(), &[]).await,
        Shop::open(folder.path(), &redis.url(), &[]).await,
    ];
    let deliver = |sku, count| {
        send(&shops, "/webhooks/supplier", json!({ "id": "e1", "sku": sku, "count": 5 }), count)
    };

    assert_eq!(deliver("jam", 1).await, [StatusCode::NOT_FOUND]);
    assert_eq!(deliver("tea", 30).await, [StatusCode::OK; 30]);
    assert_eq!(deliver("tea", 2).await, [StatusCode::OK; 2]);

    assert_eq!(shops[0].get("/products").await["tea"], 25);
}

#[tokio::test]
async fn adds_products_to_a_database_without_them() {
    let folder = TempDir::new().unwrap();
    let shops = [Shop::open(folder.path(), "memory://", &[]).await];
    rush(&shops, "/orders/1/pay", 1).await;
    end(&shops[0].process, Signal::TERM).await;
    let database = rusqlite::Connection::open(folder.path().join("shop.db")).unwrap();
    database.execute_batch("DROP TABLE products").unwrap();

    let shop = Shop::open(folder.path(), "memory://", &[]).await;

    assert_eq!(shop.stats().await["orders"]["paid"], 1);
    assert_eq!(shop.get("/products").await["tea"], 20);
}

#[tokio::test]
async fn finishes_an_abandoned_payment_before_it_closes() {
    let redis = Server::start().await;
    let locks = LockManager::builder()
        .key_prefix("")
        .allow_no_persistence(true)
        .connect(redis.url())
        .await
        .unwrap();
    let folder = TempDir::new().unwrap();
    let shops = [Shop::open(folder.path(), &redis.url(), &["--latency", "3000"]).await];
    let has_begun = async || locks.holder("order:1").await.unwrap().is_some();

    tokio::select! {
        status = rush(&shops, "/orders/1/pay", 1) => panic!("not abandoned: {status:?}"),
        () = eventually("the payment has begun", LIMIT, has_begun) => {}
    }
    end(&shops[0].process, Signal::TERM).await;

    let shop = Shop::open(folder.path(), &redis.url(), &[]).await;
    assert_eq!(shop.stats().await["orders"]["paid"], 1);
}
