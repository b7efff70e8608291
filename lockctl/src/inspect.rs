//! `lockctl inspect`: everything that is known about one key. It exits with 0 if the lock is held
//! and with 1 if it is free, so that a script can use it as a test.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Error;
use humantime::format_duration;
use lock_runtime::{Holder, Inspection, Key, LockError, LockManager};
use serde_json::{Value, json};

use crate::client::Client;
use crate::log::report;
use crate::note;
use crate::output::{
    TITLE, count_text, cut, ends_in, escape_controls, holder_json, json_line, print, printable,
};
use crate::search::{hint_for_key, refuse_masked};

/// The most processes that are looked up. Each look-up lists all connections of the server, which
/// would be a heavy load for a lock with thousands of readers.
const MAX_PROCESSES: usize = 32;

/// Prints the holders of a lock, its waiters, and its record.
pub(crate) async fn inspect(
    locks: &LockManager,
    key_prefix: &str,
    key: String,
    json: bool,
    long: bool,
    with_value: bool,
) -> Result<u8, Error> {
    let key = Key::from(key);
    let mut lines = Vec::new();
    let mut fields = json!({"key": key.as_str(), "holder": null});
    let held = locks.inspect(&key).await?;
    let record = locks.record(&key).await;
    if let Some(held) = &held {
        let processes = Processes::look_up(locks, &key, held).await;
        let details = if long { Some(Details::look_up(locks, &key, held).await?) } else { None };
        lines = lines_of(held, &processes, details.as_ref());
        fields = fields_of(&key, held, &processes);
        if let Some(details) = details {
            details.add_to(&mut fields, held);
        }
    } else {
        if !matches!(record, Ok(Some(_))) {
            refuse_masked(&key, key_prefix, "list")?;
        }
        report(&format!("the lock {key:?} is free"));
    }
    match record {
        Ok(left) => {
            fields["done_for_ms"] = json!(left.map(|left| left.as_millis()));
            if let Some(left) = left {
                let left = format_duration(Duration::from_secs(left.as_secs()));
                let done = vec![("done", format!("for another {left}"))];
                lines.extend(note::lines_of(locks, &key).await.unwrap_or(done));
            }
        }
        // Reading a record needs permissions that a user of plain locks may lack. The holder is
        // still worth showing.
        Err(error) => report(&format!("whether `once` has left a record is unknown: {error}")),
    }
    // These lines may quote what another program has stored. The recorded value is added later, to stay whole.
    for (_, text) in &mut lines {
        *text = printable(&cut(text));
    }
    if with_value {
        match locks.record_value(&key).await {
            Ok(value) => {
                // It stays text, also in JSON. Parsing it would reorder its fields, and round large numbers.
                let text =
                    value.map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned());
                fields["value"] = json!(text);
                match text {
                    Some(text) => lines.push(("value", escape_controls(&text))),
                    None => report(&format!("`replay` has recorded no value for {key:?}")),
                }
            }
            Err(error) => report(&format!("the recorded value is unknown: {error}")),
        }
    }
    if lines.is_empty() {
        hint_for_key(locks, &key, key_prefix, "list").await;
    } else if json {
        print(&json_line(&fields))?;
    } else {
        // Scripts may rely on the narrower column, but `connected` does not fit into it.
        let width = if long { 10 } else { 8 };
        for (title, value) in lines {
            print(&format!("{TITLE}{title:width$}{TITLE:#}{value}"))?;
        }
    }
    Ok(u8::from(held.is_none()))
}

/// Returns the lines for a terminal, each as a title and a value.
fn lines_of(
    held: &Inspection,
    processes: &Processes,
    details: Option<&Details>,
) -> Vec<(&'static str, String)> {
    let Inspection { holder, address, members, waiters, .. } = held;
    let mut lines = vec![("holder", holder.token.to_string()), ("ends in", ends_in(holder))];
    lines.extend(holder.kept_by.as_deref().map(|keeper| ("kept by", keeper.into())));
    // The token of a group stands for no process. Its members have lines of their own.
    if let Some(details) = details.filter(|_| members.as_ref().is_none_or(Vec::is_empty)) {
        let client = &details.clients[&holder.token];
        lines.extend([("age", client.age_text()), ("connected", client.connected_text().into())]);
    }
    lines.extend(address.as_deref().map(|address| ("address", address.into())));
    lines.extend(processes.of(holder).map(|process| ("process", process.into())));
    lines.extend(holder.fence.map(|fence| ("fence", fence.to_string())));
    lines.extend(members.is_none().then(|| ("members", "unknown (no permission)".into())));
    let about = |token: &str| details.map(|details| details.suffix(token)).unwrap_or_default();
    for member in members.iter().flatten() {
        let limit = member.limit.permits().map_or("shared".into(), |n| format!("permits={n}"));
        let process = processes.of(member).unwrap_or_default();
        let line = format!("{} {} {limit} {process}", member.token, ends_in(member));
        lines.push(("member", line.trim_end().to_owned() + &about(&member.token)));
    }
    lines.extend(details.map(|details| ("waiters", count_text(details.waiter_count))));
    lines.extend(waiters.iter().map(|token| ("waiter", format!("{token}{}", about(token)))));
    lines
}

/// Returns the object for `--json`.
fn fields_of(key: &Key, held: &Inspection, processes: &Processes) -> Value {
    let member = |member: &Holder| {
        json!({
            "holder": cut(&member.token),
            "ends_in_ms": member.expires_in.map(|left| left.as_millis()),
            "permits": member.limit.permits(),
            "process": processes.of(member),
        })
    };
    let mut fields = holder_json(key, &held.holder);
    fields["address"] = json!(held.address);
    fields["process"] = json!(processes.of(&held.holder));
    fields["members"] =
        held.members.as_ref().map_or(Value::Null, |all| all.iter().map(member).collect());
    fields["waiters"] = json!(held.waiters);
    fields
}

/// What `--long` adds.
struct Details {
    /// The holder, each member and each waiter, by their tokens.
    clients: BTreeMap<Box<str>, Client>,
    waiter_count: Option<usize>,
}

impl Details {
    async fn look_up(locks: &LockManager, key: &Key, held: &Inspection) -> Result<Self, LockError> {
        let holders =
            held.members.iter().flatten().chain([&held.holder]).map(|holder| &holder.token);
        let tokens: Vec<&str> = holders.chain(&held.waiters).map(AsRef::as_ref).collect();
        let clients = Client::look_up(locks, &tokens).await;
        // An inspection has no waiters if the store does not know them, and that must not be shown as zero.
        let is_known = !held.waiters.is_empty() || locks.waiters(key).await?.is_some();
        Ok(Self {
            clients: tokens.into_iter().map(Box::from).zip(clients).collect(),
            waiter_count: is_known.then_some(held.waiters.len()),
        })
    }

    /// Returns the end of the line of a member or a waiter.
    fn suffix(&self, token: &str) -> String {
        let client = &self.clients[token];
        format!(" age={} connected={}", client.age_text(), client.connected_text())
    }

    /// Adds fields to the object for `--json`. `waiters` stays a list of tokens, so their details stand in `queue`.
    fn add_to(&self, fields: &mut Value, held: &Inspection) {
        self.clients[&held.holder.token].add_to(fields);
        for (index, member) in held.members.iter().flatten().enumerate() {
            self.clients[&member.token].add_to(&mut fields["members"][index]);
        }
        let waiter = |token: &str| {
            let mut fields = json!({"waiter": token});
            self.clients[token].add_to(&mut fields);
            fields
        };
        fields["queue"] = held.waiters.iter().map(|token| waiter(token)).collect();
        fields["waiter_count"] = json!(self.waiter_count);
    }
}

/// The `pid@host` of holders, by their tokens. If several holders share the lock, only these
/// members have a process. The token of the lock itself then stands for all of them.
struct Processes(BTreeMap<Box<str>, Box<str>>);

impl Processes {
    async fn look_up(locks: &LockManager, key: &Key, held: &Inspection) -> Self {
        let mut by_prefix = BTreeMap::new();
        let mut by_token = BTreeMap::new();
        let members = held.members.as_deref().unwrap_or_default();
        let alone = members.is_empty().then_some(&held.holder);
        for Holder { token, .. } in members.iter().chain(alone) {
            let prefix = token.split('-').next(); // the same for all tokens of a process
            if by_prefix.len() < MAX_PROCESSES && !by_prefix.contains_key(&prefix) {
                by_prefix.insert(prefix, locks.process_of(key, token).await);
            }
            if let Some(Some(process)) = by_prefix.get(&prefix) {
                by_token.insert(token.clone(), process.clone());
            }
        }
        Self(by_token)
    }

    fn of(&self, holder: &Holder) -> Option<&str> {
        self.0.get(&holder.token).map(AsRef::as_ref)
    }
}
