//! [`Token`]: the random value that identifies a holder.

use std::fmt;
use std::process;
use std::sync::OnceLock;

use crate::error::store::StoreError;

/// Bytes of the process name in a [`Token`].
const PROCESS: usize = 6;
/// Bytes of the UUID in a [`Token`].
const RANDOM: usize = 16;
/// The length of a [`Token`] in bytes.
pub(crate) const LEN: usize = 2 * PROCESS + 1 + 2 * RANDOM;
/// Where the digit with the version of the UUID stands in a [`Token`].
const VERSION: usize = 2 * PROCESS + 1 + 12;

/// Identifies one grant of a lock: `<process>-<random>`, 12 and 32 hexadecimal digits.
///
/// The first part is the same for all tokens of a process and part of the name of its connections,
/// so that `CLIENT LIST` shows which process holds a lock. The second part is a version 4 UUID.
///
/// Each attempt to take a lock has a token of its own, so a client never renews or releases the
/// lock of another holder. The bits come from the operating system each time, because a generator
/// inside the process would repeat itself in a forked child or a restored snapshot.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token([u8; LEN]);

impl Token {
    /// Makes a new token.
    ///
    /// # Errors
    ///
    /// [`StoreError::Refused`] when the operating system cannot provide random bits.
    pub fn random() -> Result<Self, StoreError> {
        Self::random_in(process::id())
    }

    /// The same for a caller that knows the process id, which saves a system call.
    pub(crate) fn random_in(pid: u32) -> Result<Self, StoreError> {
        let mut bits = [0; RANDOM];
        getrandom::fill(&mut bits).map_err(|error| StoreError::Refused(error.into()))?;
        // `Uuid::new_v4` would panic where this returns an error.
        let uuid = uuid::Builder::from_random_bytes(bits).into_uuid();
        Ok(Self::from_bits(process(pid), uuid.into_bytes()))
    }

    fn from_bits(process: [u8; PROCESS], bits: [u8; RANDOM]) -> Self {
        let mut text = [b'-'; LEN];
        let (head, tail) = text.split_at_mut(2 * PROCESS);
        write_hex(head, &process);
        write_hex(&mut tail[1..], &bits);
        Self(text)
    }

    /// Parses a token; `None` if the text is not one.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let text: [u8; LEN] = text.as_bytes().try_into().ok()?;
        let is_token = |(place, byte): (usize, &u8)| {
            if place == 2 * PROCESS { *byte == b'-' } else { byte.is_ascii_hexdigit() }
        };
        text.iter().enumerate().all(is_token).then_some(Self(text))
    }

    /// The token of the group that this member leads. Its UUID has version 8, so it is the token of no claim.
    pub(crate) fn of_group(mut self) -> Self {
        self.0[VERSION] = b'8';
        self
    }

    /// Whether this token stands for a group of holders. Redis and PostgreSQL create such a token in the server, with
    /// zeros for the process; the other stores use [`of_group`](Self::of_group).
    pub(crate) fn is_group(&self) -> bool {
        self.0[VERSION] == b'8' || self.0[..2 * PROCESS] == [b'0'; 2 * PROCESS]
    }

    /// A number that differs from token to token, as a seed for jitter.
    pub(crate) fn seed(&self) -> u64 {
        let (_, words) = self.0.as_rchunks();
        words.iter().fold(0, |seed, &word| seed.rotate_left(5) ^ u64::from_le_bytes(word))
    }

    /// The token as the store keeps it.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl AsRef<[u8]> for Token {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from_utf8_lossy(&self.0))
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Token({self})")
    }
}

/// The name of the connections of the process that made a token, or `None` if the text is not a token.
pub(crate) fn connection_name_of(token: &str) -> Option<String> {
    Token::parse(token)?;
    Some(format!("lock-runtime:{}", &token[..2 * PROCESS]))
}

/// The name of this process's connections: `lock-runtime:<process>`.
pub(crate) fn connection_name() -> String {
    let mut digits = [0; 2 * PROCESS];
    write_hex(&mut digits, &process(process::id()));
    format!("lock-runtime:{}", String::from_utf8_lossy(&digits))
}

/// This process as operators know it: `<pid>@<host>`. Its characters are safe in `CLIENT LIST` and in an SQL comment.
///
/// It is no part of the name of a connection, because other versions look for that name as a whole.
pub(crate) fn process_label() -> String {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname")
        .or_else(|_| std::env::var("HOSTNAME"))
        .or_else(|_| std::env::var("COMPUTERNAME"))
        .unwrap_or_else(|_| "unknown".to_owned());
    let host = host.chars().filter(|&c| c.is_ascii_alphanumeric() || "-._".contains(c));
    format!("{}@{}", process::id(), host.take(64).collect::<String>())
}

/// The name of this process: random, because many containers have the same process ids, and combined with
/// the process id, because a forked child has the same random part. It is neither secret nor unique, so
/// zeros suffice without randomness: each token has its own bits.
fn process(pid: u32) -> [u8; PROCESS] {
    static RANDOM_PART: OnceLock<[u8; PROCESS]> = OnceLock::new();
    let mut name = *RANDOM_PART.get_or_init(|| {
        let mut bits = [0; PROCESS];
        let _ = getrandom::fill(&mut bits);
        bits
    });
    name.iter_mut().zip(pid.to_be_bytes()).for_each(|(byte, id)| *byte ^= id);
    name
}

fn write_hex(digits: &mut [u8], bytes: &[u8]) {
    let digit = |bits: u8| b"0123456789abcdef"[usize::from(bits & 0xf)];
    for (pair, byte) in digits.chunks_exact_mut(2).zip(bytes) {
        pair.copy_from_slice(&[digit(byte >> 4), digit(*byte)]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_and_reads_hexadecimal() {
        let bits = 0x0123_4567_89ab_cdef_fedc_ba98_7654_3210_u128.to_be_bytes();
        let token = Token::from_bits([0xff, 0, 1, 2, 3, 4], bits);
        assert_eq!(token.to_string(), "ff0001020304-0123456789abcdeffedcba9876543210");
        assert_eq!(Token::parse(&token.to_string()), Some(token));
        for other in ["", "0123456789abcdeffedcba9876543210", &token.to_string()[1..]] {
            assert_eq!(Token::parse(other), None, "{other}");
        }
    }

    #[test]
    fn begins_with_the_name_of_the_process() {
        let token = Token::random().unwrap().to_string();
        assert_eq!(Some(connection_name()), connection_name_of(&token));
        assert_eq!(connection_name_of("another program"), None);
    }

    #[test]
    fn differs_each_time() {
        assert_ne!(Token::random().unwrap(), Token::random().unwrap());
    }
}
