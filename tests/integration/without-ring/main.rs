//! Takes a lock at the URL in its first argument: first without a crypto provider, and then with one. An optional
//! second argument names the file of the CA.
//!
//! `.ci/run` builds this package alone, because the other tests would add ring to its features. The tests in
//! `integration/connecting/trust.rs` then run it.

use std::error::Error;
use std::time::Duration;
use std::{env, fs};

use lock_runtime::LockManager;

const LIMIT: Duration = Duration::from_secs(30);

#[tokio::main(flavor = "current_thread")]
async fn main() {
    println!("without a provider: {:?}", take_a_lock().await);
    rustls_graviola::default_provider().install_default().expect("the lock installs no provider");
    println!("with a provider: {:?}", take_a_lock().await);
}

async fn take_a_lock() -> Result<(), Box<dyn Error>> {
    let mut builder = LockManager::builder().key_prefix("").replicas(0).timeout(LIMIT);
    if let Some(file) = env::args().nth(2) {
        builder = builder.root_certificates(fs::read(file)?);
    }
    let locks = builder.connect(env::args().nth(1).ok_or("no URL")?).await?;
    Ok(locks.lock("k").wait(LIMIT).await?.release().await?)
}
