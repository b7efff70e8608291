//! A hash of all that a value shows to serde, by which two values are compared that need not implement `PartialEq`.
//!
//! Comparing their JSON would not do. It leaves out the names of types and the widths of numbers, which may be all
//! that tells two variants of an `untagged` enum apart. And two equal `HashSet`s write their items in different orders.
//!
//! The walk also refuses the values that JSON changes in any type. `serde_json` writes `null` for NaN, for an infinity,
//! and for `Some` of anything that is `null` itself. Read back as an `Option`, each of them is `None`.

use std::any::type_name;
use std::fmt::Display;
use std::hash::{DefaultHasher, Hash, Hasher as _};

use serde::ser::{self, Serialize, Serializer};

pub(super) const SERIALIZE_FAILED: &str = "its `Serialize` has returned an error";

/// Returns the fingerprint of `value`, or why JSON cannot keep it. A fingerprint means nothing to another process.
pub(super) fn of<T: Serialize + ?Sized>(value: &T) -> Result<u64, &'static str> {
    let mut walker = Walker::default();
    walker.walk(value).map_err(|Lossy(reason)| reason)?;
    Ok(walker.hasher.finish())
}

/// A serializer that hashes each call, and writes nothing.
#[derive(Default)]
struct Walker {
    hasher: DefaultHasher,
    /// The type of the part that is being walked.
    part: Name,
}

/// What JSON makes of a value.
#[derive(PartialEq)]
enum Json {
    Null,
    Other,
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Lossy(&'static str);

impl ser::Error for Lossy {
    fn custom<T: Display>(_may_quote_the_data: T) -> Self {
        Self(SERIALIZE_FAILED)
    }
}

impl Walker {
    fn walk<T: Serialize + ?Sized>(&mut self, part: &T) -> Result<Json, Lossy> {
        self.part = type_name::<T>();
        part.serialize(self)
    }

    /// Whether the order of a collection with this type belongs to the value. That is so for a `Vec` or a slice in the
    /// value itself, but not for one that its `Serialize` builds: programs often write a `HashMap` as a `Vec` of pairs.
    fn is_ordered(&self, collection: Name) -> bool {
        const LISTS: [&str; 3] = ["alloc::vec::", "alloc::collections::vec_deque::", "["];
        let collection = collection.trim_start_matches('&');
        LISTS.iter().any(|list| collection.starts_with(list)) && self.part.contains(collection)
    }

    /// Hashes a call. The name of the method keeps `1_u64` apart from `1_i64`.
    fn add(&mut self, method: Name, arguments: impl Hash) -> &mut Self {
        (method, arguments).hash(&mut self.hasher);
        self
    }

    fn add_float(&mut self, method: Name, value: f64) -> Result<Json, Lossy> {
        self.add(method, value.to_bits());
        if value.is_finite() { Ok(Json::Other) } else { Err(Lossy("JSON has no NaN or infinity")) }
    }
}

/// Defines methods that hash their arguments, and return what `$result` makes of the walker.
macro_rules! hash_calls {
    ($output:ty = $result:expr => $($method:ident($($name:ident: $type:ty),*))*) => {$(
        fn $method(self, $($name: $type),*) -> Result<$output, Lossy> {
            Ok($result(self.add(stringify!($method), ($($name,)*))))
        }
    )*};
}

type Name = &'static str;

impl<'a> Serializer for &'a mut Walker {
    type Ok = Json;
    type Error = Lossy;
    type SerializeSeq = Items<'a>;
    type SerializeMap = Items<'a>;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    hash_calls! { Json = |_| Json::Null => serialize_none() serialize_unit() serialize_unit_struct(name: Name) }
    hash_calls! { Json = |_| Json::Other =>
        serialize_i8(n: i8) serialize_i16(n: i16) serialize_i32(n: i32) serialize_i64(n: i64) serialize_i128(n: i128)
        serialize_u8(n: u8) serialize_u16(n: u16) serialize_u32(n: u32) serialize_u64(n: u64) serialize_u128(n: u128)
        serialize_bool(value: bool) serialize_char(value: char) serialize_str(text: &str) serialize_bytes(bytes: &[u8])
        serialize_unit_variant(name: Name, index: u32, variant: Name)
    }
    hash_calls! { Self = std::convert::identity =>
        serialize_tuple(len: usize) serialize_tuple_struct(name: Name, len: usize)
        serialize_struct(name: Name, len: usize)
        serialize_tuple_variant(name: Name, index: u32, variant: Name, len: usize)
        serialize_struct_variant(name: Name, index: u32, variant: Name, len: usize)
    }

    fn serialize_f32(self, value: f32) -> Result<Json, Lossy> {
        self.add_float("f32", value.into())
    }

    fn serialize_f64(self, value: f64) -> Result<Json, Lossy> {
        self.add_float("f64", value)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<Json, Lossy> {
        if self.add("some", ()).walk(value)? == Json::Null {
            return Err(Lossy("JSON cannot tell `Some(None)` or `Some(())` from `None`"));
        }
        Ok(Json::Other)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: Name,
        value: &T,
    ) -> Result<Json, Lossy> {
        self.add("newtype", name).walk(value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: Name,
        index: u32,
        variant: Name,
        value: &T,
    ) -> Result<Json, Lossy> {
        self.add("variant", (name, index, variant)).walk(value).map(|_| Json::Other)
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Items<'a>, Lossy> {
        Ok(Items::new(self.add("seq", ())))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Items<'a>, Lossy> {
        Ok(Items::new(self.add("map", ())))
    }

    /// Adds the type of the collection. Without it, a `Vec` that comes back as a set would pass, in another order.
    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Result<Json, Lossy> {
        let is_ordered = self.is_ordered(type_name::<I>());
        let mut list = Items::new(self.add("seq", type_name::<I>()));
        for (index, item) in items.into_iter().enumerate() {
            if is_ordered {
                index.hash(&mut list.item.hasher);
            }
            list.end_item(&item)?;
        }
        ser::SerializeSeq::end(list)
    }
}

/// Implements the traits for tuples and structs, whose parts have a fixed order.
macro_rules! walk_parts {
    ($($kind:ident::$method:ident($($name:ident)?))*) => {$(
        impl ser::$kind for &mut Walker {
            type Ok = Json;
            type Error = Lossy;

            fn $method<T: Serialize + ?Sized>(&mut self, $($name: Name,)? part: &T) -> Result<(), Lossy> {
                $($name.hash(&mut self.hasher);)?
                self.walk(part).map(drop)
            }

            // A field that `skip_serializing_if` leaves out may be all that tells two variants apart.
            $(fn skip_field(&mut self, $name: Name) -> Result<(), Lossy> {
                self.add("skip", $name);
                Ok(())
            })?

            hash_calls! { Json = |_| Json::Other => end() }
        }
    )*};
}

walk_parts! {
    SerializeTuple::serialize_element()
    SerializeTupleStruct::serialize_field()
    SerializeTupleVariant::serialize_field()
    SerializeStruct::serialize_field(field)
    SerializeStructVariant::serialize_field(field)
}

/// A list or a map. Its items are hashed separately and added up, so that their order does not count, unless
/// `collect_seq` adds their positions. Serde shows a set as a list too.
struct Items<'a> {
    parent: &'a mut Walker,
    /// The current item; in a map, its key and its value.
    item: Walker,
    sum: u64,
}

impl<'a> Items<'a> {
    fn new(parent: &'a mut Walker) -> Self {
        Self { parent, item: Walker::default(), sum: 0 }
    }

    fn end_item<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Lossy> {
        self.item.walk(value)?;
        self.sum = self.sum.wrapping_add(std::mem::take(&mut self.item).hasher.finish());
        Ok(())
    }
}

impl ser::SerializeSeq for Items<'_> {
    type Ok = Json;
    type Error = Lossy;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Lossy> {
        self.end_item(value)
    }

    fn end(self) -> Result<Json, Lossy> {
        self.parent.add("end", self.sum);
        Ok(Json::Other)
    }
}

impl ser::SerializeMap for Items<'_> {
    type Ok = Json;
    type Error = Lossy;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Lossy> {
        self.item.walk(key).map(drop)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Lossy> {
        self.end_item(value)
    }

    fn end(self) -> Result<Json, Lossy> {
        ser::SerializeSeq::end(self)
    }
}
