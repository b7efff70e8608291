//! The password file of libpq, whose lines are `host:port:database:user:password`.

use std::path::PathBuf;
use std::{env, fs, mem};

use contract::internal::events;

/// The default folders of the socket in common builds of libpq, which `localhost` matches.
const DEFAULT_SOCKETS: [&str; 3] = ["/var/run/postgresql", "/run/postgresql", "/tmp"];

/// Returns this path, or else that of `~/.pgpass`, if there is such a file.
pub(super) fn locate(path: Option<&str>) -> Option<PathBuf> {
    let path = path.map(PathBuf::from).or_else(|| Some(env::home_dir()?.join(".pgpass")))?;
    path.is_file().then_some(path)
}

/// Returns the text of the file that [`locate`] finds, unless other users have access to it.
pub(super) fn read(path: Option<&str>) -> Option<String> {
    let path = locate(path)?;
    #[cfg(unix)]
    if std::os::unix::fs::MetadataExt::mode(&path.metadata().ok()?) & 0o077 != 0 {
        tracing::warn!(name: events::SETUP, ?path, "the password file is ignored until its permissions are 0600");
        return None;
    }
    Some(String::from_utf8_lossy(&fs::read(path).ok()?).into_owned())
}

/// Returns the password of the first line that matches host, port, database and user. A comment matches no host.
pub(super) fn find(text: &str, wanted: [&str; 4]) -> Option<String> {
    let matches = |fields: &Vec<String>| {
        let is_local = fields[0] == "localhost" && DEFAULT_SOCKETS.contains(&wanted[0]);
        let mut pairs = fields.iter().zip(wanted).skip(is_local.into());
        pairs.all(|(field, wanted)| field == "*" || field == wanted)
    };
    text.lines().map(fields).filter(matches).find_map(|fields| fields.into_iter().nth(wanted.len()))
}

/// Splits a line at its colons. A backslash escapes the next character.
fn fields(line: &str) -> Vec<String> {
    let mut fields = Vec::new();
    let mut field = String::new();
    let mut chars = line.chars();
    while let Some(c) = chars.next() {
        match c {
            ':' => fields.push(mem::take(&mut field)),
            '\\' => field.push(chars.next().unwrap_or(c)),
            _ => field.push(c),
        }
    }
    fields.push(field);
    fields
}
