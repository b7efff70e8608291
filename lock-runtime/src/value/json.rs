//! Converts between a [`RecordValue`] and the application's types.
//!
//! The errors here are for logs. Those of serde quote the data, as in `invalid type: string "4111…"`, so they are never
//! passed on.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{RecordValue, lossless};

/// The size of the largest value. Values share their connection with locks, and every duplicate transfers one.
const MAX_BYTES: usize = 256 * 1024;

impl RecordValue {
    /// Converts a value to JSON, or returns why it cannot be stored.
    pub(crate) fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Self, String> {
        lossless::check(value)?;
        let json = serde_json::to_vec(value).map_err(
            |_| "JSON cannot express it; the keys of a map have to be strings or numbers",
        )?;
        if json.len() > MAX_BYTES {
            return Err(format!("its JSON has {} bytes, and the limit is {MAX_BYTES}", json.len()));
        }
        Ok(json.into())
    }

    /// Converts the JSON to a `T`, or returns why that is not possible.
    pub(crate) fn decode<T: DeserializeOwned>(&self) -> Result<T, String> {
        serde_json::from_slice(self.as_bytes()).map_err(|error| {
            let name = std::any::type_name::<T>();
            format!("its JSON does not fit the type `{name}`, at column {}", error.column())
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::fmt::Debug;

    use super::*;

    fn assert_survives<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: &T) {
        assert_eq!(&RecordValue::encode(value).unwrap().decode::<T>().unwrap(), value);
    }

    #[test]
    fn returns_each_value_as_it_was() {
        assert_survives(&());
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
        assert!(RecordValue::encode(&Some(f64::NAN)).is_err());
        assert!(RecordValue::encode(&[(1, Ok::<_, ()>(Some(f32::INFINITY)))]).is_err());
        assert!(RecordValue::encode(&BTreeMap::from([("a", Some(None::<u8>))])).is_err());
        assert!(RecordValue::encode(&Some(())).is_err());
        assert!(RecordValue::encode(&BTreeMap::from([((1, 2), 3)])).is_err());
    }

    #[test]
    fn refuses_a_value_above_the_limit() {
        assert_survives(&"x".repeat(MAX_BYTES - 2));
        assert!(RecordValue::encode(&"x".repeat(MAX_BYTES - 1)).unwrap_err().contains("262145"));
    }

    #[test]
    fn shows_no_data_in_an_error() {
        let value = RecordValue::encode("4111 1111").unwrap();
        let text = format!("{value:?} {}", value.decode::<u64>().unwrap_err());
        assert!(text.contains("u64") && !text.contains("4111"), "{text}");
    }
}
