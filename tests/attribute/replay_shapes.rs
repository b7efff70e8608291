//! `replay` with generated values of many serde shapes. A duplicate gets the first value or none, and it gets the value
//! whenever plain JSON would have kept it.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fmt::Debug;

use fastrand::Rng;
use lock_runtime::{LockError, LockManager, redis_lock};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

// With `once`, a key without a placeholder has to be a constant.
const SHAPE: &str = "shape";

trait Value: Serialize + DeserializeOwned + Clone + PartialEq + Debug {}
impl<T: Serialize + DeserializeOwned + Clone + PartialEq + Debug> Value for T {}

/// Derives all that a [`Value`] needs.
macro_rules! values {
    ($($item:item)*) => { $(#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)] $item)* };
}

#[redis_lock(key = SHAPE, ttl = "30s", once = "1d", replay, manager = locks, on_cancel = "stop")]
async fn call<T: Value>(locks: &LockManager, value: T) -> Result<T, LockError> {
    Ok(value)
}

/// The same where the attribute cannot use `PartialEq`.
#[redis_lock(key = SHAPE, ttl = "30s", once = "1d", replay, manager = locks, on_cancel = "stop")]
async fn call_without_equality<T: Serialize + DeserializeOwned>(
    locks: &LockManager,
    value: T,
) -> Result<T, LockError> {
    Ok(value)
}

/// Returns whether the value is replayed, and asserts that this is the case exactly if JSON keeps it.
async fn is_replayed<T: Value>(locks: &LockManager, value: T) -> bool {
    locks.forget("shape").await.unwrap();
    assert_eq!(call(locks, value.clone()).await.unwrap(), value);
    let read = serde_json::to_vec(&value).and_then(|json| serde_json::from_slice::<T>(&json));
    let survives = read.is_ok_and(|read| read == value);
    match call(locks, value.clone()).await {
        Ok(replayed) => assert_eq!(replayed, value),
        Err(error) => assert!(error.is_done() && !survives, "{value:?}: {error}"),
    }
    // Without a value in the record, it was the first call that found out, and not the duplicate.
    assert_eq!(locks.record_value("shape").await.unwrap().is_some(), survives, "{value:?}");

    locks.forget("shape").await.unwrap();
    call_without_equality(locks, value.clone()).await.unwrap();
    assert_eq!(locks.record_value("shape").await.unwrap().is_some(), survives, "{value:?}");
    survives
}

const ROUNDS: usize = 100;

/// Tries generated values, alone and inside collections. Returns in how many rounds the value alone was replayed.
async fn replayed<T: Value>(generate: impl Fn(&mut Rng) -> T) -> usize {
    let (locks, mut random) = (LockManager::in_memory(), Rng::with_seed(1));
    let mut count = 0;
    for _ in 0..ROUNDS {
        count += usize::from(is_replayed(&locks, generate(&mut random)).await);
        let map: HashMap<_, _> = some(&mut random, |it| (it.u8(..), some(it, &generate)));
        is_replayed::<(u8, HashMap<u8, Vec<T>>)>(&locks, (7, map)).await;
    }
    count
}

/// Asserts that the generated values include both kinds, so that neither "always" nor "never" passes.
async fn assert_some_replayed<T: Value>(generate: impl Fn(&mut Rng) -> T) {
    let count = replayed(generate).await;
    assert!(0 < count && count < ROUNDS, "{count} of {}", std::any::type_name::<T>());
}

/// Generates a collection of up to three items.
fn some<T, C: FromIterator<T>>(random: &mut Rng, item: impl Fn(&mut Rng) -> T) -> C {
    (0..random.usize(..4)).map(|_| item(random)).collect()
}

fn text(random: &mut Rng) -> String {
    some(random, |it| it.char(..))
}

#[tokio::test(start_paused = true)]
async fn replays_all_values_of_types_that_json_keeps() {
    values! {
        struct Unit;
        struct Id(u128);
        struct Pair(i8, char);
        enum External { Unit, Newtype(Id), Tuple(f32, f64), Struct { pair: Pair, unit: Unit } }
        #[serde(tag = "type")]
        enum Internal { Empty, Full { text: String } }
        #[serde(tag = "type", content = "data")]
        enum Adjacent { Number(i64), Set(HashSet<u16>) }
        #[serde(rename_all = "camelCase")]
        struct Order {
            external: External,
            internal: Internal,
            adjacent: Adjacent,
            #[serde(default, skip_serializing_if = "Option::is_none")]
            short_note: Option<String>,
            #[serde(flatten)]
            rest: HashMap<String, HashSet<String>>,
        }
    }
    let order = |it: &mut Rng| Order {
        external: match it.u8(..4) {
            0 => External::Unit,
            1 => External::Newtype(Id(it.u128(..))),
            2 => External::Tuple(it.f32(), it.f64()),
            _ => External::Struct { pair: Pair(it.i8(..), it.char(..)), unit: Unit },
        },
        internal: if it.bool() { Internal::Empty } else { Internal::Full { text: text(it) } },
        adjacent: if it.bool() {
            Adjacent::Number(it.i64(..))
        } else {
            Adjacent::Set(some(it, |it| it.u16(..)))
        },
        short_note: it.bool().then(|| text(it)),
        rest: some(it, |it| (text(it), some(it, text))),
    };
    assert_eq!(replayed(order).await, ROUNDS);
    let json =
        |it: &mut Rng| serde_json::json!({ text(it): [it.i64(..), it.f64(), null, text(it)] });
    assert_eq!(replayed(json).await, ROUNDS);
}

#[tokio::test(start_paused = true)]
async fn replays_a_hash_map_that_is_written_as_a_list() {
    values! {
        #[serde(into = "Vec<((u8, u8), u8)>", from = "Vec<((u8, u8), u8)>")]
        struct Grid(HashMap<(u8, u8), u8>);
    }
    impl From<Grid> for Vec<((u8, u8), u8)> {
        fn from(grid: Grid) -> Self {
            grid.0.into_iter().collect()
        }
    }
    impl From<Vec<((u8, u8), u8)>> for Grid {
        fn from(cells: Vec<((u8, u8), u8)>) -> Self {
            Self(cells.into_iter().collect())
        }
    }
    let grid = |it: &mut Rng| Grid(some(it, |it| ((it.u8(..), it.u8(..)), it.u8(..))));
    assert_eq!(replayed(grid).await, ROUNDS);
}

#[tokio::test(start_paused = true)]
async fn replays_equal_values_whose_json_differs() {
    values! {
        /// Written as one text, in the order of the set.
        #[serde(into = "String", from = "String")]
        struct Scopes(HashSet<String>);
        /// Written with a fresh nonce each time.
        #[serde(into = "(u64, u64)", from = "(u64, u64)")]
        struct Secret(u64);
    }
    impl From<Scopes> for String {
        fn from(scopes: Scopes) -> Self {
            Vec::from_iter(scopes.0).join(" ")
        }
    }
    impl From<String> for Scopes {
        fn from(text: String) -> Self {
            Self(text.split(' ').map(str::to_owned).collect())
        }
    }
    impl From<Secret> for (u64, u64) {
        fn from(secret: Secret) -> Self {
            let nonce = fastrand::u64(..);
            (nonce, secret.0 ^ nonce)
        }
    }
    impl From<(u64, u64)> for Secret {
        fn from((nonce, encrypted): (u64, u64)) -> Self {
            Self(encrypted ^ nonce)
        }
    }
    for _ in 0..ROUNDS {
        let locks = LockManager::in_memory();
        let first = (Scopes::from("read write admin".to_owned()), Secret(7));
        call(&locks, first.clone()).await.unwrap();
        assert_eq!(call(&locks, (first.0.clone(), Secret(8))).await.unwrap(), first);

        let locks = LockManager::in_memory();
        call(&locks, first.0.clone()).await.unwrap();
        assert_eq!(call(&locks, Scopes(HashSet::new())).await.unwrap(), first.0);
    }
}

#[tokio::test(start_paused = true)]
async fn replays_a_result_without_its_skipped_field() {
    values! {
        struct Receipt { number: u8, #[serde(skip)] card: u8 }
    }
    let locks = LockManager::in_memory();
    call(&locks, Receipt { number: 1, card: 7 }).await.unwrap();
    let replayed = call(&locks, Receipt { number: 2, card: 8 }).await.unwrap();
    assert_eq!(replayed, Receipt { number: 1, card: 0 });
}

#[tokio::test(start_paused = true)]
async fn replays_no_other_variant_of_an_untagged_enum() {
    values! {
        #[serde(untagged)]
        enum Payment {
            Pending { id: u8 },
            Paid { id: u8, #[serde(skip_serializing_if = "Option::is_none")] receipt: Option<u8> },
        }
        struct User(u8);
        struct Shop(u8);
        #[serde(untagged)]
        enum Owner { User(User), Shop(Shop) }
        #[serde(untagged)]
        enum Number { Small(u8), Signed(i64), Large(u64), Float(f64) }
        #[serde(untagged)]
        enum Items { Set(BTreeSet<u8>), List(Vec<u8>) }
    }
    assert_some_replayed(|it| match it.u8(..3) {
        0 => Payment::Pending { id: it.u8(..) },
        kind => Payment::Paid { id: it.u8(..), receipt: (kind == 1).then_some(7) },
    })
    .await;
    assert_some_replayed(|it| if it.bool() { Owner::User(User(1)) } else { Owner::Shop(Shop(1)) })
        .await;
    assert_some_replayed(|it| match it.u8(..4) {
        0 => Number::Small(it.u8(..)),
        1 => Number::Signed(it.i64(-500..500)),
        2 => Number::Large(it.u64(..)),
        _ => Number::Float(it.f64()),
    })
    .await;
    let byte = |it: &mut Rng| it.u8(..);
    assert_some_replayed(|it| {
        if it.bool() { Items::Set(some(it, byte)) } else { Items::List(some(it, byte)) }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn tells_variants_with_equal_fields_apart_at_the_top() {
    values! {
        #[serde(untagged)]
        enum Payment { Pending { id: u8 }, Paid { id: u8 } }
    }
    let locks = LockManager::in_memory();
    assert!(is_replayed(&locks, Payment::Pending { id: 1 }).await);
    assert!(!is_replayed(&locks, Payment::Paid { id: 1 }).await);
}

#[tokio::test(start_paused = true)]
async fn replays_no_field_that_is_read_in_another_way() {
    values! {
        struct Renamed { #[serde(rename(serialize = "receiptNo"))] receipt: Option<u8> }
        struct Unread { #[serde(skip_deserializing)] total: u8 }
        struct Sorted { #[serde(deserialize_with = "sorted")] items: Vec<u8> }
        struct Swapped {
            #[serde(rename(serialize = "to"))] from: bool,
            #[serde(rename(serialize = "from"))] to: bool,
        }
    }
    fn sorted<'de, D: serde::Deserializer<'de>>(json: D) -> Result<Vec<u8>, D::Error> {
        BTreeSet::deserialize(json).map(Vec::from_iter)
    }
    assert_some_replayed(|it| Sorted { items: some(it, |it| it.u8(..)) }).await;
    assert_some_replayed(|it| Renamed { receipt: it.bool().then_some(7) }).await;
    assert_some_replayed(|it| Unread { total: it.u8(..3) }).await;
    assert_some_replayed(|it| Swapped { from: it.bool(), to: it.bool() }).await;
    assert_some_replayed(|it| it.bool().then(|| it.bool().then_some(7))).await;
}

#[tokio::test(start_paused = true)]
async fn records_no_value_that_its_type_cannot_read() {
    values! {
        struct NoDefault { #[serde(skip_serializing_if = "Vec::is_empty")] items: Vec<u8> }
        #[serde(tag = "type")]
        enum Tagged { Empty, Keys { map: BTreeMap<u8, u8> }, Wide { number: u128 } }
        struct Flat { #[serde(flatten)] map: BTreeMap<u8, u8> }
        struct Nested(Vec<Nested>);
    }
    let entry = |it: &mut Rng| (it.u8(..), it.u8(..));
    assert_some_replayed(|it| NoDefault { items: some(it, |it| it.u8(..)) }).await;
    assert_some_replayed(|it| match it.u8(..3) {
        0 => Tagged::Empty,
        1 => Tagged::Keys { map: some(it, entry) },
        _ => Tagged::Wide { number: it.u128(..) },
    })
    .await;
    assert_some_replayed(|it| Flat { map: some(it, entry) }).await;
    let nested = |depth| (0..depth).fold(Nested(Vec::new()), |inner, _| Nested(vec![inner]));
    assert_some_replayed(|it| nested(it.u8(120..135))).await;
}
