//! `LockManager::check`.

use lock_runtime::LockManager;

use super::{LEASES, client, count, set_read_only, setup};
use crate::support::wait_until;

#[tokio::test]
async fn leaves_no_row_and_fails_while_the_database_is_read_only() {
    let (server, locks) = setup().await;
    let owner = client(&server.url()).await;
    locks.check().await.unwrap();
    assert_eq!(count(&owner, LEASES).await, 0);
    assert_eq!(count(&owner, "SELECT count(*) FROM lock_runtime.fence").await, 0);
    let standby = server.start_standby().await;
    let on_standby = LockManager::builder().connect_lazy(standby.url()).unwrap();
    assert!(on_standby.check().await.unwrap_err().is_unavailable());

    set_read_only(&owner, true).await;
    wait_until("the check fails", async || {
        locks.check().await.is_err_and(|error| error.to_string().contains("read-only"))
    })
    .await;
}
