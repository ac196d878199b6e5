//! Records: values whose fields are numbered, so that fields can be added without making older
//! bytes unreadable.
//!
//! A record is a type that derives `bilrost::Message`. A field with its empty value takes no bytes,
//! so a new field changes only the records that use it. Numbers are never reused. The fields of an
//! enum's variant are numbered by their position, so new ones are appended. See
//! `doc/internals/decisions/0017-records.md`.

use bilrost::BorrowedMessage;

use crate::DecodeError;

const MALFORMED: DecodeError = DecodeError::Body {
    what: "a record is damaged, or has a value that this version does not know",
};

/// A value with numbered fields. Equal values have equal bytes.
pub trait Record<'a>: Sized {
    fn to_record(&self) -> Vec<u8>;

    /// Returns the length of `to_record`, in bytes.
    fn record_size(&self) -> usize;

    /// Reads a record and skips fields that this version does not know. Only for answers that are
    /// merely displayed.
    fn from_record_lenient(bytes: &'a [u8]) -> Result<Self, DecodeError>;

    /// Reads a record. Fails unless `bytes` are exactly what this version writes for the value, so
    /// no field is lost.
    fn from_record(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let value = Self::from_record_lenient(bytes)?;
        if value.to_record() != bytes {
            return Err(DecodeError::UnknownField);
        }
        Ok(value)
    }
}

impl<'a, T: BorrowedMessage<'a>> Record<'a> for T {
    fn to_record(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    fn record_size(&self) -> usize {
        self.encoded_len()
    }

    fn from_record_lenient(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        T::decode_borrowed(bytes).map_err(|_| MALFORMED)
    }
}

/// Makes a [`Record`] of an enum that derives `bilrost::Oneof`, given the range of its variants'
/// numbers. A wrong range does not compile. Bytes without a known variant are an error.
#[macro_export]
macro_rules! choice_record {
    ($name:ident $(<$life:lifetime>)?, $($numbers:tt)+) => {
        const _: () = {
            #[derive(bilrost::Message)]
            struct Chosen$(<$life>)? {
                #[bilrost(oneof($($numbers)+))]
                choice: Option<$name$(<$life>)?>,
            }

            impl<'bytes $(: $life, $life)?> $crate::Record<'bytes> for $name$(<$life>)? {
                fn to_record(&self) -> Vec<u8> {
                    bilrost::Message::encode_to_vec(&Chosen { choice: Some(self.clone()) })
                }

                fn record_size(&self) -> usize {
                    bilrost::Message::encoded_len(&Chosen { choice: Some(self.clone()) })
                }

                fn from_record_lenient(bytes: &'bytes [u8]) -> Result<Self, $crate::DecodeError> {
                    let chosen: Chosen = $crate::Record::from_record_lenient(bytes)?;
                    chosen.choice.ok_or($crate::DecodeError::UnknownField)
                }
            }
        };
    };
}

/// Lets a type be a field of records by converting it to a simpler type. `empty` is the value that
/// takes no bytes, and `from` returns `None` for an invalid value.
macro_rules! field_as {
    ($type:ty, $simpler:ty, $encoding:ident, empty $empty:expr, to $to:expr, from $from:expr) => {
        impl bilrost::encoding::Proxiable for $type {
            type Proxy = $simpler;

            fn encode_proxy(&self) -> $simpler {
                let to: fn(&$type) -> $simpler = $to;
                to(self)
            }

            fn decode_proxy(&mut self, simpler: $simpler) -> Result<(), bilrost::DecodeErrorKind> {
                let from: fn($simpler) -> Option<$type> = $from;
                *self = from(simpler).ok_or(bilrost::DecodeErrorKind::InvalidValue)?;
                Ok(())
            }
        }

        impl bilrost::encoding::ForOverwrite<(), $type> for () {
            fn for_overwrite() -> $type {
                $empty
            }
        }

        impl bilrost::encoding::EmptyState<(), $type> for () {
            fn is_empty(value: &$type) -> bool {
                *value == $empty
            }

            fn clear(value: &mut $type) {
                *value = $empty;
            }
        }

        bilrost::delegate_proxied_encoding!(
            use encoding (bilrost::encoding::$encoding)
            to encode proxied type ($type)
            with general encodings
        );
    };
}

pub(crate) use field_as;
