//! Events: one for each change of the ledger.

use std::borrow::Cow;

use borsh::{BorshDeserialize, BorshSerialize};

use crate::text::address;
use crate::{Address, Asset, Name};

/// A change that was applied. Numbers start at 1 and have no gaps.
#[derive(Clone, PartialEq, Eq, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub struct LedgerEvent {
    pub seq: u64,
    pub height: u64,
    /// Seconds since 1970.
    pub epoch: u64,
    /// The kind of event, such as `token.transferred`.
    pub kind: Cow<'static, str>,
    pub fields: Vec<(Cow<'static, str>, EventValue)>,
}

#[derive(Clone, PartialEq, Eq, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub enum EventValue {
    Name(Name),
    Number(u64),
    Asset(Asset),
    Text(String),
    Flag(bool),
}

macro_rules! event_values {
    ($($value:ident: $from:ty => $into:expr),+ $(,)?) => {
        $(impl From<$from> for EventValue {
            fn from($value: $from) -> Self { $into }
        })+
    };
}

event_values! {
    name: Name => Self::Name(name),
    number: u64 => Self::Number(number),
    asset: Asset => Self::Asset(asset),
    text: &str => Self::Text(text.to_owned()),
    of: Address => Self::Text(address(of)),
    flag: bool => Self::Flag(flag),
}

/// Emits an event: `emit!(ledger, "account.roles", account = name, roles = 3)`. As in a struct,
/// `name` is short for `name = name`.
macro_rules! emit {
    (@value $name:ident) => { $name };
    (@value $name:ident $value:expr) => { $value };
    ($ledger:expr, $kind:expr, $($name:ident $(= $value:expr)?),+ $(,)?) => {
        $ledger.emit($kind, [
            $((stringify!($name), $crate::EventValue::from($crate::event::emit!(@value $name $($value)?)))),+
        ])
    };
}
pub(crate) use emit;
