//! Generates the types of all messages from the table in `message.rs`.
//!
//! Each message has two structs: a plain one for the code, with native integers and ids, and a
//! packed one in the module `layout`, which is sent. A role decodes a frame into an enum of the
//! messages that it accepts (`ToMaster`, `ToWorker`, ...), so its `match` lists exactly those.

use super::Kind;

/// One kind of message.
#[derive(Clone, Copy, Debug)]
pub struct KindRow {
    pub kind: Kind,
    pub name: &'static str,
    pub doc: &'static str,
    /// Size of the fixed part in the first version of the message, in bytes.
    pub size_min: usize,
    /// Size of the fixed part now, in bytes.
    pub size: usize,
    pub fields: &'static [FieldRow],
    pub body: &'static str,
}

/// One field of a fixed part.
#[derive(Clone, Copy, Debug)]
pub struct FieldRow {
    pub name: &'static str,
    pub type_name: &'static str,
    pub offset: usize,
    /// Size of the field in bytes.
    pub size: usize,
    /// The default as source text; empty if the default is zero.
    pub default: &'static str,
    pub doc: &'static str,
}

/// Defines the kinds of messages, their structs, `Message`, and the inbound enum of each role.
macro_rules! messages {
    ($(
        $(#[doc = $doc:literal])*
        $number:literal $kind:ident $name:literal from [$($sender:ident)*] min $min:literal {
            $($(#[doc = $fdoc:literal])* $field:ident: $type:tt $(= $default:expr)?;)*
        } body $body:literal
    )*) => {
        /// The number of a message kind.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        #[repr(u8)]
        pub enum Kind { $($kind = $number),* }

        impl Kind {
            // Inlined, so that decoding a message needs only one jump table.
            #[inline(always)]
            pub fn from_number(number: u8) -> Option<Kind> {
                match number { $($number => Some(Kind::$kind),)* _ => None }
            }

            /// Returns the name as in doc/internals/wire.md: `worker_request`.
            pub fn name(self) -> &'static str {
                match self { $(Kind::$kind => $name),* }
            }

            /// Returns the roles that may send this message. Every admitted peer may send the
            /// messages of the seed.
            pub fn senders(self) -> &'static [$crate::Role] {
                match self { $(Kind::$kind => &[$($crate::Role::$sender),*]),* }
            }

            /// Returns the size of the fixed part in this version, in bytes.
            pub fn fixed_size(self) -> usize {
                match self { $(Kind::$kind => size_of::<layout::$kind>()),* }
            }

            /// Returns true for the four messages of the seed. A peer whose certificate names no
            /// node may send only these.
            pub fn is_seed_level(self) -> bool {
                (self as u8) <= 4
            }
        }

        $(
            $(#[doc = $doc])*
            #[derive(Clone, Copy, PartialEq, Eq, Debug)]
            pub struct $kind {
                pub header: $crate::Header,
                $($(#[doc = $fdoc])* pub $field: $crate::message::table::plain!($type),)*
            }

            impl $kind {
                /// The default of every field.
                pub const DEFAULT: Self = Self {
                    header: $crate::Header::DEFAULT,
                    $($field: $crate::message::table::default_of!($type, $($default)?),)*
                };
            }

            impl $crate::FixedPart for $kind {
                type Layout = layout::$kind;
                const KIND: Kind = Kind::$kind;
                const TYPE_NAME: &'static str = stringify!($kind);
                const SIZE_MIN: usize = $min;
                const FIELD_ENDS: &'static [usize] = &[
                    $crate::HEADER_SIZE,
                    $(std::mem::offset_of!(layout::$kind, $field) + size_of::<$crate::message::table::packed!($type)>()),*
                ];
                const DEFAULT: Self = Self::DEFAULT;

                #[inline(always)]
                fn pack(&self, header: $crate::GenericMessage) -> layout::$kind {
                    layout::$kind { header, $($field: <$type as $crate::message::header::Field>::pack(self.$field),)* }
                }

                #[inline(always)]
                fn unpack(layout: &layout::$kind) -> Self {
                    Self {
                        header: $crate::Header::unpack(&layout.header),
                        $($field: <$type as $crate::message::header::Field>::unpack(layout.$field),)*
                    }
                }

                fn request(&self) -> u64 {
                    // Only constants are compared, so the compiler decides this.
                    $(if matches!(stringify!($field), "request" | "batch") {
                        let number: &dyn std::any::Any = &self.$field;
                        return *number.downcast_ref().expect("requests and batches have u64 numbers");
                    })*
                    0
                }
            }

            // The original size of each kind must end at a field boundary.
            const _: () = {
                let ends = <$kind as $crate::FixedPart>::FIELD_ENDS;
                let mut found = false;
                let mut i = 0;
                while i < ends.len() {
                    found = found || ends[i] == $min;
                    i += 1;
                }
                assert!(found, concat!("min size of ", $name, " is not the end of a field"));
            };
        )*

        /// The fixed parts as they are sent, each starting with the header.
        pub mod layout {
            use super::*;
            use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

            $(
                #[doc = concat!("The fixed part of `", $name, "`.")]
                #[derive(Clone, Copy, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
                #[repr(C, packed)]
                pub struct $kind {
                    pub header: $crate::GenericMessage,
                    $(pub $field: $crate::message::table::packed!($type),)*
                }
            )*
        }

        $crate::message::table::inbound! {
            /// Any message: its fixed part and its body, which borrows from the frame.
            Message Any { $($kind)* }
        }

        /// All messages, in order of their numbers.
        pub const KINDS: &[$crate::KindRow] = &[$($crate::KindRow {
            kind: Kind::$kind,
            name: $name,
            doc: concat!($($doc, "\n"),*),
            size_min: $min,
            size: size_of::<layout::$kind>(),
            fields: &[$($crate::FieldRow {
                name: stringify!($field),
                type_name: stringify!($type),
                offset: std::mem::offset_of!(layout::$kind, $field),
                size: size_of::<$crate::message::table::packed!($type)>(),
                default: concat!($(stringify!($default))?),
                doc: concat!($($fdoc),*),
            }),*],
            body: $body,
        }),*];
    };
}

/// Generates the enum of the messages that one role accepts.
macro_rules! inbound {
    ($(#[$doc:meta])* $name:ident $role:ident { $($kind:ident)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug)]
        pub enum $name<'a> { $($kind($kind, &'a [u8])),* }

        impl<'a> $name<'a> {
            /// Decodes a frame. The body borrows from the frame. Neither allocates nor panics,
            /// whatever the input.
            // Inlined, so that decoding takes one call instead of two.
            #[inline(always)]
            pub fn decode(frame: &'a [u8]) -> Result<Self, $crate::DecodeError> {
                let number = $crate::GenericMessage::peek(frame)?.message_type;
                match Kind::from_number(number) {
                    $(Some(Kind::$kind) => <$kind as $crate::FixedPart>::decode(frame, $name::$kind),)*
                    #[allow(unreachable_patterns, reason = "`Message` has all kinds")]
                    Some(kind) => Err($crate::DecodeError::NotTaken { kind: kind.name(), role: stringify!($role) }),
                    None => Err($crate::DecodeError::UnknownType { number }),
                }
            }

            pub fn kind(&self) -> Kind {
                match self { $($name::$kind(..) => Kind::$kind),* }
            }

            /// Returns the sender, and the length of the fixed part as received.
            pub fn header(&self) -> $crate::Header {
                match self { $($name::$kind(fixed, _) => fixed.header),* }
            }

            /// Returns the number of the request or of the batch of results, or 0 if there is none.
            pub fn request(&self) -> u64 {
                match self { $($name::$kind(fixed, _) => $crate::FixedPart::request(fixed)),* }
            }
        }
    };
}

/// The default of a field; zero unless the table gives one.
macro_rules! default_of {
    ($type:ty,) => {
        <$type as $crate::message::header::Field>::ZERO
    };
    ($type:ty, $default:expr) => {
        $default
    };
}

/// The packed type of a field.
macro_rules! packed {
    ($type:ty) => {
        <$type as $crate::message::header::Field>::Packed
    };
}

/// The type of a field in the plain struct. `Field::Value` is equivalent, but rustc fails on
/// closures that update a struct with such fields.
macro_rules! plain {
    (Bit16) => {
        bool
    };
    (Bit32) => {
        bool
    };
    ($type:ty) => {
        $type
    };
}

pub(crate) use plain;
pub(crate) use {default_of, inbound, messages, packed};
