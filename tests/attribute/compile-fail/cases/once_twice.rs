//! Two functions with `once` and one template.

use lock_runtime::{LockError, redis_lock};

#[redis_lock(key = "order:<id>", ttl = "30s", once = "7d", done = Ok(()), on_cancel = "stop")]
async fn charge(id: u64) -> Result<(), LockError> {
    Ok(())
}

mod shipping {
    use lock_runtime::{LockError, redis_lock};

    pub struct Parcel {
        order: u64,
    }

    impl Parcel {
        #[redis_lock(key = "order:<self.order>", ttl = "30s", once = "7d", done = Ok(()), on_cancel = "stop")]
        pub async fn ship(&self) -> Result<(), LockError> {
            Ok(())
        }
    }
}

macro_rules! step {
    ($name:ident) => {
        #[redis_lock(key = "step:<id>", ttl = "30s", once = "7d", done = Ok(()), on_cancel = "stop")]
        async fn $name(id: u64) -> Result<(), LockError> {
            Ok(())
        }
    };
}

step!(pack);
step!(label);

#[redis_lock(key = "order:<id>", ttl = "30s")]
async fn compiles_without_once(id: u64) -> Result<(), LockError> {
    Ok(())
}

fn main() {}
