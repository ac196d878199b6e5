//! Builds and reads message bodies: bytes, packed structs, varints and length-prefixed strings.

use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use crate::DecodeError;

/// A type for which every bit pattern is valid, so that it can be read in place.
pub trait Plain: FromBytes + KnownLayout + Immutable + Unaligned {}

impl<T: FromBytes + KnownLayout + Immutable + Unaligned> Plain for T {}

/// Appends the parts of a body in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Writer {
    pub bytes: Vec<u8>,
}

impl Writer {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn raw(&mut self, bytes: &[u8]) -> &mut Self {
        self.bytes.extend_from_slice(bytes);
        self
    }

    /// Appends a packed struct, or a slice of them without its length.
    pub fn plain<T: IntoBytes + Immutable + ?Sized>(&mut self, value: &T) -> &mut Self {
        self.raw(value.as_bytes())
    }

    /// Appends a u64 in 7-bit groups, lowest first (LEB128).
    pub fn varint(&mut self, mut value: u64) -> &mut Self {
        while value >= 0x80 {
            self.bytes.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.bytes.push(value as u8);
        self
    }

    /// Appends a varint length, then the bytes.
    pub fn string(&mut self, bytes: &[u8]) -> &mut Self {
        self.varint(bytes.len() as u64).raw(bytes)
    }

    /// Appends the number of items as a varint, then the items, which are packed structs.
    pub fn list<'a, T: IntoBytes + Immutable + 'a>(
        &mut self,
        items: impl IntoIterator<Item = &'a T, IntoIter: ExactSizeIterator>,
    ) -> &mut Self {
        let items = items.into_iter();
        self.varint(items.len() as u64);
        items.fold(self, Self::plain)
    }
}

/// Reads the parts of a body in order. Every read beyond the end is an error.
#[derive(Clone, Copy, Debug)]
pub struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    /// Returns the bytes that have not been read yet.
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }

    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    pub fn raw(&mut self, length: usize) -> Result<&'a [u8], DecodeError> {
        let (part, rest) = self
            .rest
            .split_at_checked(length)
            .ok_or(DecodeError::Body {
                what: "it is too short",
            })?;
        self.rest = rest;
        Ok(part)
    }

    pub fn plain<T: Plain>(&mut self) -> Result<&'a T, DecodeError> {
        let (part, rest) = T::ref_from_prefix(self.rest).map_err(|_| DecodeError::Body {
            what: "it is too short",
        })?;
        self.rest = rest;
        Ok(part)
    }

    /// Returns `count` packed structs, borrowed from the body.
    pub fn slice<T: Plain>(&mut self, count: usize) -> Result<&'a [T], DecodeError> {
        let (part, rest) =
            <[T]>::ref_from_prefix_with_elems(self.rest, count).map_err(|_| DecodeError::Body {
                what: "it has fewer records than stated",
            })?;
        self.rest = rest;
        Ok(part)
    }

    pub fn varint(&mut self) -> Result<u64, DecodeError> {
        let mut value = 0u64;
        for group in 0..10 {
            let byte = self.raw(1)?[0];
            if group == 9 && byte > 1 {
                break;
            }
            value |= u64::from(byte & 0x7f) << (7 * group);
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(DecodeError::Body {
            what: "a varint is longer than 64 bits",
        })
    }

    /// Reads a varint that must fit u32.
    pub fn varint32(&mut self) -> Result<u32, DecodeError> {
        self.varint()?.try_into().map_err(|_| DecodeError::Body {
            what: "a number is larger than 32 bits",
        })
    }

    pub fn string(&mut self) -> Result<&'a [u8], DecodeError> {
        let length = self.varint()?;
        self.raw(usize::try_from(length).map_err(|_| DecodeError::Body {
            what: "a string is longer than the body",
        })?)
    }

    /// Returns a list that `Writer::list` wrote, borrowed from the body.
    pub fn list<T: FromBytes + KnownLayout + Immutable + Unaligned>(
        &mut self,
    ) -> Result<&'a [T], DecodeError> {
        let count = self.varint()?;
        self.slice(usize::try_from(count).unwrap_or(usize::MAX))
    }

    /// Fails unless everything has been read.
    pub fn end(&self) -> Result<(), DecodeError> {
        if self.rest.is_empty() {
            Ok(())
        } else {
            Err(DecodeError::Body {
                what: "there are extra bytes at the end",
            })
        }
    }
}
