//! The further scenes of the page: an instance dies while it holds a lock, and a payment is sent three times.
//!
//! The response to a scene is a stream with one line of text for each event.

mod events;
mod payment;
pub(crate) mod takeover;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use axum::body::Body;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use futures_util::stream::unfold;
use serde::{Deserialize, Serialize};
use tokio::sync::{Semaphore, mpsc};

use self::events::Events;

/// How many scenes may run at a time. Each has connections of its own, and may start a process.
const MAX_SCENES: usize = 4;

#[derive(Debug, Clone)]
struct Stage {
    /// `None`: locks are in memory only.
    redis_url: Option<String>,
    places: Arc<Semaphore>,
}

#[derive(Debug, Deserialize)]
struct Choice {
    #[serde(default)]
    redis: bool,
}

type Reply = Result<Body, (StatusCode, &'static str)>;

/// The routes of the scenes, and of the code that the page shows.
pub(crate) fn routes(redis_url: &str) -> Router {
    let redis_url = (!redis_url.starts_with("memory:")).then(|| redis_url.to_owned());
    Router::new()
        .route("/scenes/code", get(code))
        .route("/scenes/takeover", post(async |stage, choice| play(stage, &choice, takeover::play)))
        .route("/scenes/payment", post(async |stage, choice| play(stage, &choice, payment::play)))
        .with_state(Stage { redis_url, places: Arc::new(Semaphore::new(MAX_SCENES)) })
}

/// Starts a scene with the URL of Redis, a number for its key, and the sender of its events.
fn play<F>(
    State(stage): State<Stage>,
    choice: &Query<Choice>,
    scene: fn(Option<String>, u128, Events) -> F,
) -> Reply
where
    F: Future<Output = anyhow::Result<()>> + Send + 'static,
{
    let place = stage.places.try_acquire_owned();
    let place =
        place.map_err(|_| (StatusCode::TOO_MANY_REQUESTS, "too many scenes are running"))?;
    // With the key of an earlier scene, this one would find its lock or its record.
    let id = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros();
    let (sender, lines) = mpsc::channel(64);
    let events = Events::new(sender);
    let scene = scene(stage.redis_url.filter(|_| choice.redis), id, events.clone());
    tokio::spawn(async move {
        if let Err(error) = scene.await {
            events.send("!", &format!("The scene has failed: {error}"));
        }
        drop(place);
    });
    Ok(Body::from_stream(unfold(lines, async |mut lines| {
        Some((Ok::<_, Infallible>(lines.recv().await?), lines))
    })))
}

#[derive(Debug, Serialize)]
struct Code {
    race: &'static str,
    takeover: &'static str,
    payment: &'static str,
}

/// Returns the locked functions from their source files, so that the page shows what really runs.
async fn code() -> Json<Code> {
    Json(Code {
        race: locked_function(include_str!("race.rs")),
        takeover: locked_function(include_str!("scenes/takeover.rs")),
        payment: locked_function(include_str!("scenes/payment.rs")),
    })
}

fn locked_function(source: &str) -> &str {
    let from_attribute = source.find("\n#[redis_lock").map_or("", |start| &source[start + 1..]);
    from_attribute.find("\n}").map_or("", |end| &from_attribute[..end + 2])
}
