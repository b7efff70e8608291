//! The macro `key!`.

/// Builds a [`Key`](crate::Key) from a template, with the same syntax and escaping as [`redis_lock`](crate::redis_lock).
/// Placeholders name variables and their fields.
///
/// ```
/// let tenant = "urn:acme";
/// assert_eq!(lock_runtime::key!("tenant:<tenant>").as_str(), "tenant:urn%3Aacme");
/// ```
///
/// If a value is empty or longer than 512 bytes, a request for the key fails with
/// [`LockError::InvalidKey`](crate::LockError::InvalidKey).
///
/// # `format!` names another lock
///
/// `format!("tenant:{tenant}")` does not escape the value. In the example, it gives a key that does not exclude a
/// function with `key = "tenant:<tenant>"`.
#[cfg(feature = "macros")]
#[macro_export]
macro_rules! key {
    ($($template:tt)*) => {
        $crate::__private::key_template!($crate $($template)*)
    };
}
