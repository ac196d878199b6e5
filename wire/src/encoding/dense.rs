//! The dense encodings of results, segments and other stored files: fields in a fixed order,
//! without numbers.
//!
//! They never change. Everything else is a record (`tagged.rs`).

use super::error::DecodeError;
use super::writer::{Reader, Writer};

/// A type with one encoding in message bodies.
pub trait Encoding<'a>: Sized {
    fn put(&self, to: &mut Writer);
    fn take(from: &mut Reader<'a>) -> Result<Self, DecodeError>;

    /// Appends a list: the number of items, then the items.
    fn put_list(items: &[Self], to: &mut Writer) {
        to.varint(items.len() as u64);
        for item in items {
            item.put(to);
        }
    }

    fn take_list(from: &mut Reader<'a>) -> Result<Vec<Self>, DecodeError> {
        // Each item takes at least one byte, so a wrong count fails at the end of the body.
        (0..from.varint()?).map(|_| Self::take(from)).collect()
    }
}

/// Implements `Encoding` from two expressions for each type: one appends a value, one reads it.
macro_rules! encodings {
    ($($type:ty: |$value:ident, $to:ident| $put:expr, |$from:ident| $take:expr;)*) => { $(
        impl<'a> Encoding<'a> for $type {
            fn put(&self, $to: &mut Writer) {
                let $value = self;
                $put;
            }

            fn take($from: &mut Reader<'a>) -> Result<Self, DecodeError> {
                $take
            }
        }
    )* };
}

encodings! {
    u32: |number, to| to.varint((*number).into()), |from| from.varint32();
    u64: |number, to| to.varint(*number), |from| from.varint();
    Option<u32>: |option, to| to.varint(option.map_or(0, |number| u64::from(number) + 1)), |from| {
        let number = from.varint()?.checked_sub(1).map(u32::try_from).transpose();
        number.map_err(|_| DecodeError::Body { what: "a number is larger than 32 bits" })
    };
}

impl Encoding<'_> for u8 {
    fn put(&self, to: &mut Writer) {
        to.raw(&[*self]);
    }

    fn take(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(from.raw(1)?[0])
    }

    // Lists of bytes are copied as a whole.
    fn put_list(bytes: &[Self], to: &mut Writer) {
        to.string(bytes);
    }

    fn take_list(from: &mut Reader<'_>) -> Result<Vec<Self>, DecodeError> {
        Ok(from.string()?.to_vec())
    }
}

impl<'a, T: Encoding<'a>> Encoding<'a> for Vec<T> {
    fn put(&self, to: &mut Writer) {
        T::put_list(self, to);
    }

    fn take(from: &mut Reader<'a>) -> Result<Self, DecodeError> {
        T::take_list(from)
    }
}

impl<'a, A: Encoding<'a>, B: Encoding<'a>> Encoding<'a> for (A, B) {
    fn put(&self, to: &mut Writer) {
        self.0.put(to);
        self.1.put(to);
    }

    fn take(from: &mut Reader<'a>) -> Result<Self, DecodeError> {
        Ok((A::take(from)?, B::take(from)?))
    }
}

/// Implements `Encoding` for structs, given the fields of each struct in the order in which they
/// are sent. Fields that are not sent come from the struct after `..`.
macro_rules! encode_fields {
    ($($type:ident: $($field:ident),* $(, ..$rest:expr)?;)*) => { $(
        impl Encoding<'_> for $type {
            fn put(&self, to: &mut Writer) {
                $(self.$field.put(to);)*
            }

            fn take(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
                Ok(Self { $($field: Encoding::take(from)?),* $(, ..$rest)? })
            }
        }
    )* };
}

pub(crate) use {encode_fields, encodings};
