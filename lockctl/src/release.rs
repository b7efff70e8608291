//! `lockctl release` and `lockctl forget`: an operator removes a lock, or the record of `once`.
//! Both exit with 1 if there was nothing to remove.

use std::io::{self, IsTerminal as _};

use anyhow::Error;
use lock_runtime::{Holder, Key, LockManager};

use crate::log::report;
use crate::output::holder_name;
use crate::search::{hint_for_key, refuse_masked};

/// Takes a lock away from the holder with this token, or from the current holder without one.
pub(crate) async fn release(
    locks: &LockManager,
    key_prefix: &str,
    key: String,
    token: Option<String>,
) -> Result<u8, Error> {
    let key = Key::from(key);
    // Even `--force` releases by token. The lock may pass to another holder while the operator
    // reads the question, and that holder must keep it.
    let token = match token {
        Some(token) => token,
        None => match locks.holder(&key).await? {
            Some(holder) if is_confirmed(&key, &holder)? => holder.token.into(),
            Some(_) => return Ok(1),
            None => {
                refuse_masked(&key, key_prefix, "list")?;
                report(&format!("the lock {key:?} is free"));
                hint_for_key(locks, &key, key_prefix, "list").await;
                return Ok(1);
            }
        },
    };
    let is_released = locks.force_release(&key, &token).await?;
    if !is_released {
        refuse_masked(&key, key_prefix, "list")?;
        report(&format!("the lock {key:?} is not held by {token}"));
        hint_for_key(locks, &key, key_prefix, "list").await;
    } else if locks.are_connected(&[&token]).await == [Some(true)] {
        report(&"warning: the holder is still connected, and may work until its next renewal");
    }
    Ok(u8::from(!is_released))
}

/// Deletes the record of `once`.
pub(crate) async fn forget(
    locks: &LockManager,
    key_prefix: &str,
    key: String,
) -> Result<u8, Error> {
    let key = Key::from(key);
    let was_done = locks.forget(&key).await?;
    if !was_done {
        refuse_masked(&key, key_prefix, "records")?;
        report(&format!("the lock {key:?} has no record"));
        hint_for_key(locks, &key, key_prefix, "records").await;
    }
    Ok(u8::from(!was_done))
}

/// Asks for a confirmation on a terminal. A script cannot answer, so there `--force` is enough.
fn is_confirmed(key: &Key, holder: &Holder) -> io::Result<bool> {
    if !io::stdin().is_terminal() {
        return Ok(true);
    }
    eprint!(
        "Take the lock {key:?} away from {}? Its work goes on for a while. [y/N] ",
        holder_name(holder)
    );
    let mut reply = String::new();
    io::stdin().read_line(&mut reply)?;
    Ok(matches!(reply.trim(), "y" | "Y" | "yes"))
}
