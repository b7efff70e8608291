//! [`RecordValue`]: the result of a call with `replay`, as a record keeps it.
//!
//! Stores see only bytes. With the feature `serde`, the runtime converts between those and the application's types.

use std::fmt;
use std::sync::Arc;

/// The result that a record keeps for duplicates: JSON of at most 256 KiB.
///
/// It is the application's data, such as a receipt, so `Debug` shows only its size. Cheap to clone.
///
/// ```
/// use lock_runtime::store::RecordValue;
///
/// // A store writes the bytes into a column, and makes a value of them again.
/// let value = RecordValue::from(b"4711".to_vec());
/// assert_eq!(value.as_bytes(), b"4711");
/// assert_eq!(format!("{value:?}"), "RecordValue(4 bytes)");
/// ```
#[derive(Clone, PartialEq, Eq)]
pub struct RecordValue(Arc<[u8]>);

impl RecordValue {
    /// Returns the bytes that the store keeps.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl From<Vec<u8>> for RecordValue {
    fn from(bytes: Vec<u8>) -> Self {
        Self(bytes.into())
    }
}

impl fmt::Debug for RecordValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RecordValue({} bytes)", self.0.len())
    }
}
