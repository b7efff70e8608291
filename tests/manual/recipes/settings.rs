//! The recipe for host, user and password as separate settings, in `docs/reference/recipes.md`.

use std::convert::Infallible;
use std::future::ready;

use harness::{Server, run};
use lock_runtime::{LockError, LockManager};

async fn connect(settings: Settings) -> Result<LockManager, LockError> {
    let Settings { host, port, user, password } = settings;
    let login = move || ready(Ok::<_, Infallible>((user.clone(), password.clone())));
    let builder = LockManager::builder().key_prefix("lock:").credentials(login);
    builder.connect(format!("redis://{host}:{port}")).await
}

struct Settings {
    host: String,
    port: u16,
    user: String,
    password: String,
}

#[tokio::test]
async fn logs_in_with_characters_that_would_break_a_url() {
    let server = Server::builder().password("secret").start().await;
    run(&mut server.connection().await, "ACL SETUSER app on >p#s/s?%41@ ~* &* +@all").await;
    let settings = |user: &str, password: &str| Settings {
        host: server.addr().ip().to_string(),
        port: server.port(),
        user: user.to_owned(),
        password: password.to_owned(),
    };

    let app = connect(settings("app", "p#s/s?%41@")).await.unwrap();
    let default = connect(settings("default", "secret")).await.unwrap();

    let _held = app.lock("order:7").await.unwrap();
    assert!(default.lock("order:7").await.unwrap_err().is_busy());
    assert!(connect(settings("app", "secret")).await.unwrap_err().is_unavailable());
}
