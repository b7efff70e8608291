//! [`Token`]: the unique value that identifies a holder. [`names`] leads from it to the holder's process.

pub(crate) mod names;

use std::fmt;
use std::process;
use std::sync::OnceLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use uuid::Uuid;

use crate::error::StoreError;

/// Bytes of the process name in a [`Token`].
const PROCESS: usize = 6;
/// Bytes of the UUID in a [`Token`].
const UUID: usize = 16;
/// The length of a [`Token`] in bytes.
pub const LEN: usize = 2 * PROCESS + 1 + 2 * UUID;
/// Where the digit with the version of the UUID stands in a [`Token`].
const VERSION: usize = 2 * PROCESS + 1 + 12;
/// The bit of a version 7 UUID, right after the version, that is set if the process has
/// [named connections](names::named_connection_of).
const NAMED: u128 = 1 << 75;

/// Identifies one grant of a lock: `<process>-<uuid>`, 12 and 32 hexadecimal digits.
///
/// The first part is the same for all tokens of a process and part of the name of its connections,
/// so that `CLIENT LIST` shows which process holds a lock. In the token of a holder or a waiter, the second part is a
/// version 7 UUID: it has [the time of the request](Self::time_of) for operators, and 73 random bits. No lock depends
/// on that time.
///
/// Each attempt to take a lock has a new token, so a client never renews or releases the
/// lock of another holder. The bits come from the operating system each time, because a generator
/// inside the process would repeat itself in a forked child or a restored snapshot.
///
/// ```
/// # use lock_runtime::{LockError, LockManager};
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), LockError> {
/// # let locks = LockManager::in_memory();
/// let (order, mail) = (locks.lock("order:7").await?, locks.lock("mail:7").await?);
/// let [first, second] = [&order, &mail].map(|guard| guard.lease().token().unwrap().to_string());
/// assert_ne!(first, second);
/// assert_eq!(first[..12], second[..12]); // the same process
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token([u8; LEN]);

impl Token {
    /// Makes a new token with a version 4 UUID, which is all random and has no time.
    ///
    /// ```
    /// # use lock_runtime::Token;
    /// // The test of a store needs a token for each client.
    /// let (holder, stranger) = (Token::random()?, Token::random()?);
    /// assert_ne!(holder, stranger);
    /// # Ok::<_, lock_runtime::store::StoreError>(())
    /// ```
    ///
    /// # Errors
    ///
    /// [`StoreError::Refused`] when the operating system cannot provide random bits.
    pub fn random() -> Result<Self, StoreError> {
        // `Uuid::new_v4` would panic where this returns an error.
        let uuid = uuid::Builder::from_random_bytes(random_bytes()?).into_uuid();
        Ok(Self::from_bits(process_part(process::id()), uuid.into_bytes()))
    }

    /// Returns when the holder or waiter with this token asked for its lock, by the clock of its own machine. That
    /// clock may be wrong, so the time may lie in the future.
    ///
    /// The time includes the wait for the lock. A call that has tried again, as after an outage or in each round of
    /// Redlock, has the time of its last attempt. Returns `None` for a token without a version 7 UUID, such as
    /// that of a group or of another program.
    ///
    /// ```
    /// # use lock_runtime::{LockError, LockManager, Token};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), LockError> {
    /// # let manager = LockManager::in_memory();
    /// for (key, holder) in manager.list("").await? {
    ///     if let Some(age) = Token::time_of(&holder.token).and_then(|time| time.elapsed().ok()) {
    ///         println!("{key} was requested {age:?} ago");
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn time_of(token: &str) -> Option<SystemTime> {
        let (seconds, nanos) = uuid_of_attempt(token)?.get_timestamp()?.to_unix();
        UNIX_EPOCH.checked_add(Duration::new(seconds, nanos))
    }

    fn from_bits(process: [u8; PROCESS], bits: [u8; UUID]) -> Self {
        let mut text = [b'-'; LEN];
        let (head, tail) = text.split_at_mut(2 * PROCESS);
        write_hex(head, &process);
        write_hex(&mut tail[1..], &bits);
        Self(text)
    }

    fn uuid(&self) -> Uuid {
        Uuid::try_parse_ascii(&self.0[2 * PROCESS + 1..]).unwrap_or_default()
    }

    /// The token as the store keeps it.
    ///
    /// ```
    /// # use lock_runtime::Token;
    /// # let token = Token::random()?;
    /// let stored = token.to_string(); // as a store has written it
    /// assert_eq!(stored.as_bytes(), token.as_bytes());
    /// # Ok::<_, lock_runtime::store::StoreError>(())
    /// ```
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

/// The methods of [`Token`] that only our own crates use.
#[doc(hidden)]
pub trait TokenExt: Sized {
    /// Makes the token of an attempt that begins now. The caller passes the process id, which saves a system call, and
    /// whether its store has [named connections](names::named_connection_of).
    fn for_attempt(pid: u32, is_named: bool) -> Result<Self, StoreError>;

    /// Parses a token; `None` if the text is not one.
    fn parse(text: &str) -> Option<Self>;

    /// The token of the group that this member leads. Its UUID has version 8, so it is the token of no claim.
    fn of_group(self) -> Self;

    /// Whether this token stands for a group of holders. Redis and PostgreSQL create such a token in the server, with
    /// zeros for the process; the other stores use [`of_group`](Self::of_group).
    fn is_group(&self) -> bool;

    /// Returns 64 random bits, as a seed for jitter. They leave out the time, which clients that collide share.
    fn seed(&self) -> u64;
}

impl TokenExt for Token {
    fn for_attempt(pid: u32, is_named: bool) -> Result<Self, StoreError> {
        let time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let millis = time.as_millis().try_into().unwrap_or(u64::MAX);
        let uuid = uuid::Builder::from_unix_timestamp_millis(millis, &random_bytes()?).into_uuid();
        let bits = if is_named { uuid.as_u128() | NAMED } else { uuid.as_u128() & !NAMED };
        Ok(Self::from_bits(process_part(pid), bits.to_be_bytes()))
    }

    fn parse(text: &str) -> Option<Self> {
        let text: [u8; LEN] = text.as_bytes().try_into().ok()?;
        let is_token = |(place, byte): (usize, &u8)| {
            if place == 2 * PROCESS { *byte == b'-' } else { byte.is_ascii_hexdigit() }
        };
        text.iter().enumerate().all(is_token).then_some(Self(text))
    }

    fn of_group(mut self) -> Self {
        self.0[VERSION] = b'8';
        self
    }

    fn is_group(&self) -> bool {
        self.0[VERSION] == b'8' || self.0[..2 * PROCESS] == [b'0'; 2 * PROCESS]
    }

    fn seed(&self) -> u64 {
        let (high, low) = self.uuid().as_u64_pair();
        // `low` begins with two constant bits, which the eleven random bits at the end of `high` cover.
        low ^ (high << 53)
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

/// Returns the UUID of a token that [`Token::for_attempt`] has made.
fn uuid_of_attempt(token: &str) -> Option<Uuid> {
    // Redis makes the token of a group from a hash, which has a 7 in the place of the version now and then.
    let uuid = Token::parse(token).filter(|token| !token.is_group())?.uuid();
    (uuid.get_version_num() == 7).then_some(uuid)
}

/// The name of this process: random, because many containers have the same process ids, and combined with
/// the process id, because a forked child has the same random part. It is neither secret nor unique, so
/// zeros suffice without randomness: each token has its own bits.
fn process_part(pid: u32) -> [u8; PROCESS] {
    static RANDOM_PART: OnceLock<[u8; PROCESS]> = OnceLock::new();
    let mut name = *RANDOM_PART.get_or_init(|| {
        let mut bits = [0; PROCESS];
        let _ = getrandom::fill(&mut bits);
        bits
    });
    name.iter_mut().zip(pid.to_be_bytes()).for_each(|(byte, id)| *byte ^= id);
    name
}

fn random_bytes<const N: usize>() -> Result<[u8; N], StoreError> {
    let mut bytes = [0; N];
    #[cfg(feature = "internals")]
    if let Some(bits) = crate::internal::simulated::random_bits() {
        bytes.iter_mut().rev().zip(bits.to_le_bytes()).for_each(|(byte, bits)| *byte = bits);
        return Ok(bytes);
    }
    getrandom::fill(&mut bytes).map_err(|error| StoreError::Refused(error.into()))?;
    Ok(bytes)
}

fn write_hex(digits: &mut [u8], bytes: &[u8]) {
    let digit = |bits: u8| b"0123456789abcdef"[usize::from(bits & 0xf)];
    for (pair, byte) in digits.chunks_exact_mut(2).zip(bytes) {
        pair.copy_from_slice(&[digit(byte >> 4), digit(*byte)]);
    }
}

#[cfg(test)]
mod tests {
    use super::names::{connection_name, connection_name_of, named_connection_of};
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

    /// The example of RFC 9562, appendix A.6.
    const EXAMPLE: &str = "ff0001020304-017f22e279b07cc398c4dc0c0c07398f";

    #[test]
    fn reads_the_time_of_version_7_only() {
        let time = UNIX_EPOCH + Duration::from_secs(1_645_557_742);
        assert_eq!(Token::time_of(EXAMPLE), Some(time));
        for other in [
            &Token::random().unwrap().to_string(),
            &Token::parse(EXAMPLE).unwrap().of_group().to_string(),
            &EXAMPLE.replace("ff0001020304", "000000000000"),
            &EXAMPLE.replace("07cc3", "01cc3"), // version 1 has a time too
            &EXAMPLE[13..],
        ] {
            assert_eq!(Token::time_of(other), None, "{other}");
            assert_eq!(named_connection_of(other), None, "{other}");
        }
    }

    #[test]
    fn says_whether_the_connections_have_names() {
        for is_named in [true, false].repeat(32) {
            let token = Token::for_attempt(process::id(), is_named).unwrap().to_string();
            assert_eq!(named_connection_of(&token), is_named.then(connection_name));
        }
    }

    #[test]
    fn seeds_with_all_bits_and_without_the_time() {
        let seed = |text: &str| Token::parse(text).unwrap().seed();
        assert_eq!(seed(EXAMPLE), seed(&EXAMPLE.replace("017f22e279b0", "fe80dd1d864f")));
        let seeds = (0..200).map(|_| Token::for_attempt(1, true).unwrap().seed());
        let (any, all) = seeds.fold((0, u64::MAX), |(any, all), seed| (any | seed, all & seed));
        assert_eq!((any, all), (u64::MAX, 0), "a bit is constant");
    }

    #[test]
    fn differs_each_time() {
        assert_ne!(Token::random().unwrap(), Token::random().unwrap());
    }
}
