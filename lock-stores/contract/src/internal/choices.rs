//! [`Choices`]: the options that describe a deployment, and so may also stand in its URL.
//!
//! They are taken out of the URL here, before a store parses it. Errors quote no part of the URL, because after a wrong
//! delimiter, any part may be the rest of a password.

use std::str::FromStr;

use percent_encoding::percent_decode_str;

/// The only fragment that a URL may have. Elsewhere, `#` can be part of a PostgreSQL password.
const INSECURE: &str = "#insecure";

/// Each is `None` until the application or its URL has chosen a value.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Choices {
    /// The manager adds it to each key, so a store only checks that it was chosen. It may be empty.
    pub key_prefix: Option<String>,
    /// Redis: how many replicas have to acknowledge a grant or a renewal.
    pub replicas: Option<u32>,
    /// Redis: whether a server may keep locks although it may evict them.
    pub allow_eviction: Option<bool>,
    /// Redis: whether a server may keep the records of `once` although a crash would lose them.
    pub allow_no_persistence: Option<bool>,
}

impl Choices {
    pub fn allows_eviction(&self) -> bool {
        self.allow_eviction == Some(true)
    }

    /// An application that lets the server evict records has accepted their loss already, unless it says otherwise.
    pub fn allows_no_persistence(&self) -> bool {
        self.allow_no_persistence.unwrap_or(self.allows_eviction())
    }

    /// Adds the choices of a URL, and returns the trimmed URL without them. Fails if one of them is invalid,
    /// or has been made differently already.
    pub fn take_from(&mut self, url: &str) -> Result<String, String> {
        let url = trim_url(url);
        let (url, fragment) = url.strip_suffix(INSECURE).map_or((url, ""), |url| (url, INSECURE));
        let (address, query) = url.split_once('?').unwrap_or((url, ""));
        // In etcd and ZooKeeper, it would pass as a part of the path.
        if address.contains("key_prefix=") {
            return Err("the URL has no `?` before its options".to_owned());
        }
        let mut others = Vec::new();
        for option in query.split_terminator('&') {
            let (name, value) = option.split_once('=').unzip();
            match name.unwrap_or(option) {
                name @ "key_prefix" => {
                    choose(&mut self.key_prefix, name, value, "a text in UTF-8")?;
                }
                name @ "replicas" => choose(&mut self.replicas, name, value, "a whole number")?,
                name @ "allow_eviction" => {
                    choose(&mut self.allow_eviction, name, value, "`true` or `false`")?;
                }
                name @ "allow_no_persistence" => {
                    choose(&mut self.allow_no_persistence, name, value, "`true` or `false`")?;
                }
                _ => others.push(option),
            }
        }
        let separator = if others.is_empty() { "" } else { "?" };
        Ok([address, separator, &others.join("&"), fragment].concat())
    }
}

fn choose<T: FromStr + PartialEq>(
    choice: &mut Option<T>,
    name: &str,
    value: Option<&str>,
    expected: &str,
) -> Result<(), String> {
    // A mistyped delimiter or a comment would otherwise become part of the prefix, and separate the locks from those of
    // other instances.
    let is_suspect = |c: char| c.is_control() || r#" "'=?#@;$\"#.contains(c);
    if value.is_some_and(|value| value.contains(is_suspect)) {
        return Err(format!(
            "`{name}` in the URL contains white space, a quote or one of `=?#@;$\\`; separate options with `&`, or \
             percent-encode the character"
        ));
    }
    let parse = |value| percent_decode_str(value).decode_utf8().ok()?.parse::<T>().ok();
    let value = value
        .and_then(parse)
        .ok_or_else(|| format!("`{name}` in the URL needs `=` and {expected}"))?;
    if choice.as_ref().is_some_and(|chosen| *chosen != value) {
        return Err(format!(
            "`{name}` is set in the URL, and also to a different value; set it in one place"
        ));
    }
    *choice = Some(value);
    Ok(())
}

/// Removes white space around a URL, the quotes that some readers of `.env` files leave, and the byte order mark with
/// which some editors begin a file.
fn trim_url(url: &str) -> &str {
    let url = url.trim_start_matches('\u{feff}').trim();
    let inside = |quote| url.strip_prefix(quote)?.strip_suffix(quote);
    inside('"').or(inside('\'')).unwrap_or(url)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaves_the_rest_of_the_url_as_it_is() {
        for (url, rest, prefix) in [
            ("redis://a", "redis://a", None),
            ("memory://?key_prefix=", "memory://", Some("")),
            ("'redis://a/1?key_prefix=lock:'\r\n", "redis://a/1", Some("lock:")),
            ("rediss://a?key_prefix=%7Ba%7D+#insecure", "rediss://a#insecure", Some("{a}+")),
            (
                "unix:///r.sock?db=1&key_prefix=a&pass=%26",
                "unix:///r.sock?db=1&pass=%26",
                Some("a"),
            ),
            ("postgres://a?password=b#c&key_prefix=a", "postgres://a?password=b#c", Some("a")),
        ] {
            let mut choices = Choices::default();
            assert_eq!(choices.take_from(url).unwrap(), rest);
            assert_eq!(choices.key_prefix.as_deref(), prefix, "{url}");
        }
    }

    #[test]
    fn names_the_problem_without_the_value() {
        assert!(
            Choices::default().take_from("etcd://a/b&key_prefix=c").unwrap_err().contains("no `?`")
        );
        for (query, problem) in [
            ("key_prefix", "needs `=`"),
            ("key_prefix=hunter2?replicas=1", "separate options with `&`"),
            ("key_prefix=hunter2 # a comment", "white space"),
            ("key_prefix=hunter2\r&replicas=1", "white space"),
            ("key_prefix=hunter2%FF", "UTF-8"),
            ("replicas=hunter2", "a whole number"),
            ("allow_eviction=hunter2", "`true` or `false`"),
            ("allow_no_persistence=true&allow_no_persistence=false", "a different value"),
        ] {
            let error = Choices::default().take_from(&format!("redis://a?{query}")).unwrap_err();
            assert!(error.contains(problem) && !error.contains("hunter2"), "{query}: {error}");
        }
    }
}
