//! The names of the log events that `lockctl` treats specially.
//!
//! `lockctl` recognises them by name, so that a message can be reworded without changing what the tool does. They are
//! names and not fields, because a subscriber would add a field to each line of the log.

/// A warning about how the store is set up. It comes again at each start of a process.
pub const SETUP: &str = "setup";
/// Like [`SETUP`], for a set-up in which waiters get no notifications, and have to poll.
pub const ALWAYS_POLLING: &str = "always polling";
/// Like [`SETUP`], for a user that lacks a permission which only some calls need.
pub const PARTLY_FORBIDDEN: &str = "partly forbidden";
/// A warning that waiters poll until their notifications are back.
pub const POLLING_FOR_NOW: &str = "polling for now";
/// A warning about an error that the caller gets too.
pub const RETURNED: &str = "returned";
/// A warning that calls with `once` will be refused, because the server shows no append-only file.
pub const NO_PERSISTENCE: &str = "no persistence";
/// A debug event: the server shows no append-only file, whether or not the application accepts that.
pub const NO_APPEND_ONLY_FILE: &str = "no append-only file";
/// A debug event: the server has replicas that a grant does not wait for.
pub const UNAWAITED_REPLICAS: &str = "unawaited replicas";
