#![doc = include_str!("../README.md")]
#![allow(clippy::missing_panics_doc, reason = "a test that fails panics")]

// `cases` has the tests and their lists, `steps` what they share, and `fixture` how they reach a store.
//
// These modules are public for the macros, and for the tests of the built-in stores. They are not a stable interface.
#[doc(hidden)]
pub mod cases;
#[doc(hidden)]
pub mod fixture;
#[doc(hidden)]
pub mod steps;

/// Defines the tests of a store, as `#[test]` functions in the current module.
///
/// ```text
/// lock_store_tests::suite! {
///     store: MyStore::connect("localhost:8000").await.unwrap(),
///     queue: false,
///     records: true,
///     groups: false,
/// }
/// ```
///
/// - `store` is an expression that creates the store, and may use `.await`. A test evaluates it several times, always
///   on the test's own thread and inside a Tokio runtime. Each store has to be a new client of the same locks, as
///   another process would be.
/// - `queue`, `records` and `groups` are `true` or `false`, as the store's `has_queue`, `has_records` and `has_groups`
///   return. They select the tests.
/// - A store with `has_values` adds `values: true` at the end.
///
/// To leave out a test that does not apply, such as `takes_or_refuses_odd_keys` for a store that cannot keep keys of
/// 2,600 bytes, run `cargo test -- --skip takes_or_refuses_odd_keys`.
#[macro_export]
macro_rules! suite {
    (store: $store:expr, queue: $queue:tt, records: $records:tt, groups: $groups:tt $(, values: $values:tt)? $(,)?) => {
        async fn create_store_for_suite() -> impl $crate::fixture::Store {
            $store
        }

        #[test]
        fn offers_what_is_declared() {
            let test = $crate::cases::offers_what_is_declared;
            $crate::fixture::block_on(test(create_store_for_suite, $queue, $records, $groups, false $(|| $values)?));
        }

        #[test]
        fn frees_the_lock_of_a_dead_client() {
            let test = $crate::cases::frees_the_lock_of_a_dead_client;
            $crate::fixture::block_on(test(create_store_for_suite));
        }

        $crate::suite!(@if true && true => plain);
        $crate::suite!(@if true && $queue => queue);
        $crate::suite!(@if $records && true => records);
        $crate::suite!(@if $records && $queue => records_with_queue);
        $($crate::suite!(@if $values && true => values);)?
        $crate::suite!(@if $groups && true => groups);
        $crate::suite!(@if $groups && $queue => groups_with_queue);
    };
    // Only the words `true` and `false` match. A catch-all would silently leave out the tests for a constant.
    (@if true && true => $list:ident) => { $crate::list_cases!($list => $crate::suite { @define }); };
    (@if true && false => $list:ident) => {};
    (@if false && $other:tt => $list:ident) => {};
    (@define $($test:ident)*) => {$(
        #[test]
        fn $test() {
            $crate::fixture::run(create_store_for_suite, $crate::cases::$test);
        }
    )*};
}
