//! The message header, and how messages grow without breaking older peers.
//!
//! A frame consists of a fixed part and a body. The fixed part starts with `generic_message`, whose
//! `header_length` is the length of the whole fixed part. New fields are only ever appended to it.
//! A receiver accepts any length from the first size of the message upwards: missing or incomplete
//! fields take their documented default, and unknown bytes are skipped. So peers of different
//! versions understand each other. Only a request that would enter the masters' log is refused if
//! it has unknown bytes.

use std::fmt;

use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::Kind;
use crate::{
    BootNonce, ClientKey, DecodeError, FileId, Hash, JobId, NodeId, StreamId, U16, U32, U64,
};

/// Size of `generic_message` in bytes.
pub const HEADER_SIZE: usize = 25;

/// A uuid as it is sent: two u64, each made of 8 bytes in big-endian order.
#[derive(Clone, Copy, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C, packed)]
pub struct UuidHalves {
    pub upper: U64,
    pub lower: U64,
}

impl UuidHalves {
    #[inline(always)]
    pub fn bytes(self) -> [u8; 16] {
        (u128::from(self.upper.get()) << 64 | u128::from(self.lower.get())).to_be_bytes()
    }
}

impl From<[u8; 16]> for UuidHalves {
    fn from(bytes: [u8; 16]) -> Self {
        let number = u128::from_be_bytes(bytes);
        Self {
            upper: U64::new((number >> 64) as u64),
            lower: U64::new(number as u64),
        }
    }
}

impl fmt::Debug for UuidHalves {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&NodeId(self.bytes()), f)
    }
}

/// The header of every message.
#[derive(
    Clone, Copy, PartialEq, Eq, Debug, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C, packed)]
pub struct GenericMessage {
    pub message_type: u8,
    /// The sender.
    pub node_uuid: UuidHalves,
    /// Length of the whole fixed part, this header included.
    pub header_length: U64,
}

const _: () = assert!(size_of::<GenericMessage>() == HEADER_SIZE);

impl GenericMessage {
    /// Returns the header of `frame`, whatever the rest contains. Admission uses it before the
    /// message is decoded.
    #[inline(always)]
    pub fn peek(frame: &[u8]) -> Result<&GenericMessage, DecodeError> {
        GenericMessage::ref_from_prefix(frame)
            .map(|(header, _)| header)
            .map_err(|_| DecodeError::Short {
                length: frame.len(),
            })
    }

    pub fn sender(&self) -> NodeId {
        NodeId(self.node_uuid.bytes())
    }
}

/// The header of a received message. `FixedPart::frame` ignores it and writes a new one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Header {
    /// The sender's uuid in wire form. It is not converted, because most receivers do not need it.
    node_uuid: UuidHalves,
    /// Length of the fixed part as received, in bytes. Older senders omit the newest fields.
    pub length: u64,
}

impl Header {
    pub const DEFAULT: Self = Self {
        node_uuid: UuidHalves {
            upper: U64::ZERO,
            lower: U64::ZERO,
        },
        length: 0,
    };

    #[inline(always)]
    pub(crate) fn unpack(header: &GenericMessage) -> Self {
        Self {
            node_uuid: header.node_uuid,
            length: header.header_length.get(),
        }
    }

    pub fn sender(&self) -> NodeId {
        NodeId(self.node_uuid.bytes())
    }
}

/// The fixed part of a message.
pub trait FixedPart: Copy + 'static {
    /// The packed struct that is sent.
    type Layout: FromBytes + IntoBytes + KnownLayout + Immutable + Unaligned + Copy;
    const KIND: Kind;
    /// The name of this type, for errors.
    const TYPE_NAME: &'static str;
    /// Size of the fixed part in the first version of the message, in bytes.
    const SIZE_MIN: usize;
    /// End offset of each field, in order.
    const FIELD_ENDS: &'static [usize];
    /// All fields with their defaults. Messages are built from this with struct update syntax.
    const DEFAULT: Self;

    fn pack(&self, header: GenericMessage) -> Self::Layout;

    fn unpack(layout: &Self::Layout) -> Self;

    /// Returns the number of the request or of the batch of results, or 0 if there is none.
    fn request(&self) -> u64;

    /// Splits a frame of this kind into its fixed part and its body, and passes both to `message`.
    // Each kind has its own function: a shared one would save as many registers as the largest kind
    // needs. `message` is inlined into it, so that each field is written once, directly to its
    // place in the message.
    #[inline(never)]
    fn decode<'a, M>(
        frame: &'a [u8],
        message: impl Fn(Self, &'a [u8]) -> M,
    ) -> Result<M, DecodeError> {
        let length = GenericMessage::peek(frame)?.header_length.get();
        if let Some((fixed, body)) =
            frame.split_at_checked(usize::try_from(length).unwrap_or(usize::MAX))
            && let Ok((layout, _newer_fields)) = Self::Layout::ref_from_prefix(fixed)
        {
            return Ok(message(Self::unpack(layout), body));
        }
        decode_short(frame, message)
    }

    /// Builds the frame with this fixed part and `body`, sent by `sender`.
    #[inline]
    fn frame(&self, sender: NodeId, body: &[u8]) -> Vec<u8> {
        build(self, size_of::<Self::Layout>(), sender, body)
    }

    /// Builds the frame with only the fields of the first version, for peers of any version.
    fn seed_frame(&self, sender: NodeId, body: &[u8]) -> Vec<u8> {
        build(self, Self::SIZE_MIN, sender, body)
    }
}

/// Decodes a frame from an older sender, which omits the newest fields. Missing and truncated
/// fields get their defaults.
#[cold]
#[inline(never)]
fn decode_short<'a, T: FixedPart, M>(
    frame: &'a [u8],
    message: impl Fn(T, &'a [u8]) -> M,
) -> Result<M, DecodeError> {
    let header = GenericMessage::peek(frame)?;
    let header_length = header.header_length.get();
    if header_length < T::SIZE_MIN as u64 {
        return Err(DecodeError::HeaderShort {
            kind: T::TYPE_NAME,
            header_length,
            min: T::SIZE_MIN,
        });
    }
    if header_length > frame.len() as u64 {
        return Err(DecodeError::HeaderBeyondFrame {
            kind: T::TYPE_NAME,
            header_length,
            length: frame.len(),
        });
    }

    let (fixed, body) = frame.split_at(header_length as usize);
    let known = T::FIELD_ENDS
        .iter()
        .rev()
        .find(|end| **end <= fixed.len())
        .copied()
        .unwrap_or(0);
    let mut layout = T::DEFAULT.pack(*header);
    layout.as_mut_bytes()[..known].copy_from_slice(&fixed[..known]);
    Ok(message(T::unpack(&layout), body))
}

/// Builds a frame with the first `length` bytes of the fixed part.
// Inlined, so that this length is a constant and the fields are written to the frame directly.
#[inline(always)]
fn build<T: FixedPart>(fixed: &T, length: usize, sender: NodeId, body: &[u8]) -> Vec<u8> {
    let message_type = T::KIND as u8;
    let header_length = U64::new(length as u64);
    let layout = fixed.pack(GenericMessage {
        message_type,
        node_uuid: sender.0.into(),
        header_length,
    });
    let mut frame = Vec::with_capacity(length + body.len());
    frame.extend_from_slice(&layout.as_bytes()[..length]);
    frame.extend_from_slice(body);
    frame
}

/// A type that message fields can have, with its packed form.
pub trait Field {
    /// The type in the plain struct.
    type Value;
    type Packed;
    const ZERO: Self::Value;
    fn pack(value: Self::Value) -> Self::Packed;
    fn unpack(packed: Self::Packed) -> Self::Value;
}

/// A `bool` that is sent as the lowest bit of a u16.
pub enum Bit16 {}
/// A `bool` that is sent as the lowest bit of a u32.
pub enum Bit32 {}

macro_rules! fields {
    (@value $type:ty) => { $type };
    (@value $type:ty, $plain:ty) => { $plain };
    ($($type:ty $(= $plain:ty)? as $packed:ty, zero $zero:expr, $value:ident => $pack:expr, $from:ident => $unpack:expr;)*) => { $(
        impl Field for $type {
            type Value = fields!(@value $type $(, $plain)?);
            type Packed = $packed;
            const ZERO: Self::Value = $zero;

            #[inline(always)]
            fn pack($value: Self::Value) -> $packed {
                $pack
            }

            #[inline(always)]
            fn unpack($from: $packed) -> Self::Value {
                $unpack
            }
        }
    )* };
}

fields! {
    bool as u8, zero false, value => value.into(), packed => packed != 0;
    Bit16 = bool as U16, zero false, value => U16::new(value.into()), packed => packed.get() & 1 != 0;
    Bit32 = bool as U32, zero false, value => U32::new(value.into()), packed => packed.get() & 1 != 0;
    u8 as u8, zero 0, value => value, packed => packed;
    u16 as U16, zero 0, value => U16::new(value), packed => packed.get();
    u32 as U32, zero 0, value => U32::new(value), packed => packed.get();
    u64 as U64, zero 0, value => U64::new(value), packed => packed.get();
    BootNonce as U64, zero Self::NONE, boot => U64::new(boot.0), packed => Self(packed.get());
    NodeId as UuidHalves, zero Self::NIL, id => id.0.into(), halves => Self(halves.bytes());
    StreamId as UuidHalves, zero Self::NIL, id => id.0.into(), halves => Self(halves.bytes());
    JobId as UuidHalves, zero Self::NIL, id => id.0.into(), halves => Self(halves.bytes());
    FileId as UuidHalves, zero Self::NIL, id => id.0.into(), halves => Self(halves.bytes());
    [u8; 16] as UuidHalves, zero [0; 16], uuid => uuid.into(), halves => halves.bytes();
    [u8; 32] as [u8; 32], zero [0; 32], bytes => bytes, packed => packed;
    Hash as Hash, zero Self::NIL, hash => hash, packed => packed;
    ClientKey as ClientKey, zero Self([0; 32]), key => key, packed => packed;
}
