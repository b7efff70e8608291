//! Finds the values that JSON changes without an error.
//!
//! `serde_json` writes `null` for NaN, for an infinity, and for `Some` of anything that is `null` itself. Read back as
//! an `Option`, each of them is `None`. A duplicate would then get another result than the first call, and nothing
//! would show it. So [`check`] walks the value first, as a serializer that writes nothing.

use std::fmt::Display;

use serde::ser::{self, Serialize, Serializer};

/// Returns why `value` would not come back from JSON as it is.
pub(super) fn check<T: Serialize + ?Sized>(value: &T) -> Result<(), &'static str> {
    value.serialize(Walker).map(drop).map_err(|Lossy(reason)| reason)
}

struct Walker;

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
        Self("its `Serialize` has returned an error")
    }
}

/// Defines methods that accept their arguments without looking at them.
macro_rules! accept {
    ($output:ty = $result:expr => $($method:ident($($argument:ty),*))*) => {$(
        fn $method(self, $(_: $argument),*) -> Result<$output, Lossy> {
            Ok($result)
        }
    )*};
}

type Name = &'static str;

impl Serializer for Walker {
    type Ok = Json;
    type Error = Lossy;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    accept! { Json = Json::Null => serialize_none() serialize_unit() serialize_unit_struct(Name) }
    accept! { Json = Json::Other =>
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) serialize_i128(i128)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64) serialize_u128(u128)
        serialize_bool(bool) serialize_char(char) serialize_str(&str) serialize_bytes(&[u8])
        serialize_unit_variant(Name, u32, Name)
    }
    accept! { Self = Self =>
        serialize_seq(Option<usize>) serialize_map(Option<usize>) serialize_tuple(usize)
        serialize_struct(Name, usize) serialize_tuple_struct(Name, usize)
        serialize_struct_variant(Name, u32, Name, usize) serialize_tuple_variant(Name, u32, Name, usize)
    }

    fn serialize_f32(self, value: f32) -> Result<Json, Lossy> {
        self.serialize_f64(value.into())
    }

    fn serialize_f64(self, value: f64) -> Result<Json, Lossy> {
        if value.is_finite() { Ok(Json::Other) } else { Err(Lossy("JSON has no NaN or infinity")) }
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<Json, Lossy> {
        if value.serialize(self)? == Json::Null {
            return Err(Lossy("JSON cannot tell `Some(None)` or `Some(())` from `None`"));
        }
        Ok(Json::Other)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: Name,
        value: &T,
    ) -> Result<Json, Lossy> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: Name,
        _: u32,
        _: Name,
        value: &T,
    ) -> Result<Json, Lossy> {
        value.serialize(self).map(|_| Json::Other)
    }
}

/// Implements the traits for lists, maps and structs: each method walks one part.
macro_rules! walk_parts {
    ($($kind:ident { $($method:ident($($name:ty)?))* })*) => {$(
        impl ser::$kind for Walker {
            type Ok = Json;
            type Error = Lossy;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $(_: $name,)? part: &T) -> Result<(), Lossy> {
                part.serialize(Self).map(drop)
            })*

            accept! { Json = Json::Other => end() }
        }
    )*};
}

walk_parts! {
    SerializeSeq { serialize_element() }
    SerializeTuple { serialize_element() }
    SerializeTupleStruct { serialize_field() }
    SerializeTupleVariant { serialize_field() }
    SerializeMap { serialize_key() serialize_value() }
    SerializeStruct { serialize_field(Name) }
    SerializeStructVariant { serialize_field(Name) }
}
