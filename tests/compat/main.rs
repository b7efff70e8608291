//! Processes of the last release beside current ones, with no more permissions than that release documents.
//!
//! `.ci/compat` builds the release, and runs these tests with it. Those of `cases` need only current processes.

mod cases;
mod jobs;
mod process;
mod promises;
mod shapes;

use every_store::backends::{self, Postgres};
use every_store::{Backend as _, Restrict as _};

use process::Version::{Current, Released, ReleasedShapes, Shapes};
use promises::check_all;
use shapes::{check_shapes, exclude_on_each_key, share_shapes};

macro_rules! stores {
    ($($test:ident: $backend:ident,)*) => {$(
        #[tokio::test]
        #[ignore = "needs a release: run `.ci/compat`"]
        async fn $test() {
            let store = process::start_store::<backends::$backend>().await;
            let url = store.restrict().await;
            check_all::<backends::$backend>(&url).await;
            // Groups, records and values may have keys that the permissions for plain locks do not cover.
            let new_url = url.replacen("://app", &format!("://{}", backends::$backend::EXTENDED_USER), 1);
            check_shapes::<backends::$backend>(&url, &new_url).await;
        }
    )*};
}

stores! {
    shares_one_redis: Redis,
    shares_sentinels: Sentinel,
    shares_a_cluster: Cluster,
    shares_redlock: Redlock,
    shares_etcd: Etcd,
    shares_zookeeper: ZooKeeper,
    shares_a_new_database: Postgres,
}

#[tokio::test]
#[ignore = "needs a release: run `.ci/compat`"]
async fn shares_a_database_that_it_may_not_migrate() {
    let (database, url) = released_database().await;
    let before = version(&database).await;
    check_all::<Postgres>(&url).await;
    let mut new = Shapes.connect(&url).await;
    exclude_on_each_key(&mut Released.connect(&url).await, &mut new).await;
    share_shapes::<Postgres>(&mut ReleasedShapes.connect(&url).await, &mut new).await;
    assert_eq!(version(&database).await, before);
}

#[tokio::test]
#[ignore = "needs a release: run `.ci/compat`"]
async fn migrates_a_database_while_locks_are_held() {
    let (database, url) = released_database().await;
    let mut holder = Released.connect(&url).await;
    let mut waiters = [Current.connect(&url).await, Released.connect(&url).await];
    holder.check("wait-fenced held", "granted").await;
    let mut fences = vec![holder.fence("held").await];
    for (place, waiter) in waiters.iter_mut().enumerate() {
        waiter.send("wait-fenced held").await;
        holder.until_queued("held", place + 1).await;
    }

    let mut owner = Current.connect(&database.url()).await;
    let migrated = version(&database).await;
    assert_eq!(migrated, current_version().await);

    owner.check("try held", "busy").await;
    holder.check("outlast-ttl held", "held").await;
    holder.check("release held", "released").await;
    for waiter in &mut waiters {
        waiter.expect("granted").await;
        fences.push(waiter.fence("held").await);
        waiter.check("release held", "released").await;
    }
    assert!(fences.is_sorted_by(|a, b| a < b), "{fences:?}");
    Released.connect(&database.url()).await;
    assert_eq!(version(&database).await, migrated);
    check_all::<Postgres>(&url).await;
    check_shapes::<Postgres>(&url, &url).await;
}

/// Returns a database that the release has set up, and the URL of a user that does not own it.
async fn released_database() -> (Postgres, String) {
    let database = Postgres::start().await;
    Released.connect(&database.url()).await;
    let url = database.add_user().await;
    (database, url)
}

/// Returns the version of the schema in a database that a current process has set up.
async fn current_version() -> u32 {
    let database = Postgres::start().await;
    Current.connect(&database.url()).await;
    version(&database).await
}

async fn version(database: &Postgres) -> u32 {
    database.query("SELECT lock_runtime.version()").await[0].parse().unwrap()
}
