//! Converts between a [`RecordValue`] and the application's types.
//!
//! The errors here are for logs. Those of serde quote the data, as in `invalid type: string "4111…"`, so they are never
//! passed on.

mod fingerprint;

use std::any::type_name;
use std::borrow::Cow;
use std::io;
use std::mem::discriminant;

use contract::RecordValue;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::error::Category;

/// The size of the largest value. Values share their connection with locks, and every duplicate transfers one.
const MAX_BYTES: usize = 256 * 1024;

/// Converts a value to JSON, or returns why it cannot be stored.
pub(crate) fn encode<T: Serialize + ?Sized>(value: &T) -> Result<RecordValue, String> {
    // First, because it stops at the limit, and the fingerprint would walk through all of a huge value.
    let json = write(value)?;
    // Fails for a value that JSON would change, such as NaN or `Some(None)`.
    fingerprint::of(value)?;
    Ok(json)
}

/// Converts a value as [`encode`] does, and also fails unless its type reads the JSON back as the
/// same value.
pub(crate) fn encode_checked<T: Serialize + DeserializeOwned>(
    value: &T,
) -> Result<RecordValue, String> {
    let json = write(value)?;
    let written = fingerprint::of(value)?;
    let read = decode::<T>(&json)?;
    if !is_same_variant(value, &read) || fingerprint::of(&read) != Ok(written) {
        let name = type_name::<T>();
        return Err(format!(
            "the type `{name}` seems to read its JSON back as another value; look for an `untagged` enum, or a \
                 field that is written and read in different ways. If equal values can have different JSON, implement \
                 `PartialEq` for the type, or without the attribute, call `mark_done_with`"
        ));
    }
    Ok(json)
}

/// Like [`encode_checked`], but also accepts a value that comes back equal by `PartialEq`, even if its fingerprint
/// differs. Equal values may have different JSON, as a set that is joined into one text does, or a field that is
/// encrypted with a fresh nonce.
///
/// An unequal value is not refused for that alone. A field with `#[serde(skip)]`, or a time that is written in
/// whole seconds, makes every value unequal, and the duplicates of such a function would never get a result.
pub(crate) fn encode_compared<T: Serialize + DeserializeOwned + PartialEq>(
    value: &T,
) -> Result<RecordValue, String> {
    let json = write(value)?;
    if decode::<T>(&json).is_ok_and(|read| read == *value) {
        Ok(json)
    } else {
        encode_checked(value)
    }
}

fn write<T: Serialize + ?Sized>(value: &T) -> Result<RecordValue, String> {
    let mut json = Limited(Vec::with_capacity(128));
    serde_json::to_writer(&mut json, value).map_err(|error| match error.classify() {
        Category::Io => format!("its JSON is longer than the limit of {MAX_BYTES} bytes"),
        Category::Data => fingerprint::SERIALIZE_FAILED.to_owned(),
        Category::Syntax | Category::Eof => {
            "JSON cannot express it; the keys of a map have to be strings or numbers".to_owned()
        }
    })?;
    Ok(json.0.into())
}

/// A buffer that fails at [`MAX_BYTES`]. Serializing a huge result to its end would block the executor for seconds.
struct Limited(Vec<u8>);

impl io::Write for Limited {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() + bytes.len() > MAX_BYTES {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Converts the JSON to a `T`, or returns why that is not possible.
pub(crate) fn decode<T: DeserializeOwned>(json: &RecordValue) -> Result<T, String> {
    serde_json::from_slice(json.as_bytes()).map_err(|error| {
        let name = type_name::<T>();
        format!("its JSON does not fit the type `{name}`, at column {}", error.column())
    })
}

/// Compares the variants if `T` is an enum. Two variants of an `untagged` enum with the same fields look alike to
/// serde, and so have the same fingerprint. Rust offers this only for the outermost type.
fn is_same_variant<T>(written: &T, read: &T) -> bool {
    let without_generics = |name: &'static str| name.split('<').next();
    // A borrowed `Cow` comes back as an owned one, which is the same value.
    discriminant(written) == discriminant(read)
        || without_generics(type_name::<T>()) == without_generics(type_name::<Cow<'_, str>>())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::fmt::Debug;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    fn assert_survives<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: &T) {
        let json = encode(value).unwrap();
        assert_eq!(&decode::<T>(&json).unwrap(), value);
        assert_eq!(encode_checked(value), Ok(json));
    }

    #[test]
    fn returns_each_value_as_it_was() {
        assert_survives(&());
        assert_survives(&Cow::Borrowed("text"));
        assert_survives(&(u128::MAX, i128::MIN, "a\0b 中".to_owned()));
        assert_survives(&vec![None, Some(Some(1)), Some(Some(0))]);
        assert_survives(&BTreeMap::from([(7_u64, Some(vec![(), ()]))]));
        assert_survives(&Some(Ok::<(), u8>(())));
        let mut random = fastrand::Rng::with_seed(1);
        let floats = (0..2_000).map(|_| f64::from_bits(random.u64(..))).filter(|it| it.is_finite());
        assert_survives(&floats.collect::<Vec<_>>());
    }

    #[test]
    fn refuses_a_value_that_would_come_back_changed() {
        assert!(encode(&Some(f64::NAN)).is_err());
        assert!(encode(&[(1, Ok::<_, ()>(Some(f32::INFINITY)))]).is_err());
        assert!(encode(&BTreeMap::from([("a", Some(None::<u8>))])).is_err());
        assert!(encode(&Some(())).is_err());
        assert!(encode(&BTreeMap::from([((1, 2), 3)])).is_err());
    }

    #[test]
    fn refuses_a_value_above_the_limit() {
        assert_survives(&"x".repeat(MAX_BYTES - 2));
        assert!(encode(&"x".repeat(MAX_BYTES - 1)).unwrap_err().contains("limit of 262144"));
    }

    #[test]
    fn stops_serializing_at_the_limit() {
        static WRITTEN: AtomicUsize = AtomicUsize::new(0);
        #[derive(Clone, PartialEq, serde::Deserialize)]
        struct Item;
        impl Serialize for Item {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                WRITTEN.fetch_add(1, Ordering::Relaxed);
                serializer.serialize_str(&"x".repeat(1_024))
            }
        }
        let huge = vec![Item; 27_000];
        for encode in [encode, encode_checked, encode_compared] {
            assert!(encode(&huge).unwrap_err().contains("limit"));
            assert_eq!(WRITTEN.swap(0, Ordering::Relaxed), 256);
        }
    }

    #[test]
    fn shows_no_data_in_an_error() {
        let value = encode("4111 1111").unwrap();
        let text = format!("{value:?} {}", decode::<u64>(&value).unwrap_err());
        assert!(text.contains("u64") && !text.contains("4111"), "{text}");
    }
}
