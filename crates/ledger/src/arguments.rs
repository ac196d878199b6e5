//! Reads the packed arguments of actions.
//!
//! A body of the wrong shape is always reported as `body_malformed`, whatever its values are.
//! Otherwise the first invalid value determines the error.

use std::ops::RangeInclusive;

use crate::asset::AMOUNT_MAX;
use crate::packed::halves_of;
use crate::reply::ensure;
use crate::{Asset, Name, Rate, Rejection, Result, Symbol};

/// Reads the arguments of an action. Trailing bytes are an error.
pub(crate) fn unpack<'a, T>(
    body: &'a [u8],
    read: impl FnOnce(&mut ArgumentReader<'a>) -> T,
) -> Result<T> {
    let mut reader = ArgumentReader {
        rest: body,
        is_malformed: false,
        invalid: None,
    };
    let arguments = read(&mut reader);
    let is_whole = !reader.is_malformed && reader.rest.is_empty();
    ensure!(
        is_whole,
        "body_malformed",
        "the body does not match the arguments of this action"
    );
    reader.invalid.map_or(Ok(arguments), Err)
}

/// Reads arguments one by one. After an error it returns placeholder values, and `unpack` reports
/// the error at the end.
pub(crate) struct ArgumentReader<'a> {
    rest: &'a [u8],
    is_malformed: bool,
    /// The first invalid value.
    invalid: Option<Rejection>,
}

impl<'a> ArgumentReader<'a> {
    fn take(&mut self, length: usize) -> &'a [u8] {
        self.rest.split_off(..length).unwrap_or_else(|| {
            self.is_malformed = true;
            &[]
        })
    }

    fn checked<T>(&mut self, value: Result<T>, placeholder: T) -> T {
        value.unwrap_or_else(|rejection| {
            self.invalid.get_or_insert(rejection);
            placeholder
        })
    }

    pub(crate) fn array<const N: usize>(&mut self) -> [u8; N] {
        self.take(N).try_into().unwrap_or([0; N])
    }

    pub(crate) fn u16(&mut self) -> u16 {
        u16::from_le_bytes(self.array())
    }

    pub(crate) fn u32(&mut self) -> u32 {
        u32::from_le_bytes(self.array())
    }

    pub(crate) fn u64(&mut self) -> u64 {
        u64::from_le_bytes(self.array())
    }

    pub(crate) fn bool(&mut self) -> bool {
        self.word(2) == 1
    }

    /// Reads an index into a list of `count` keywords.
    pub(crate) fn word(&mut self, count: usize) -> u8 {
        let [word] = self.array();
        self.is_malformed |= usize::from(word) >= count;
        word
    }

    /// Reads one of `values`, which is packed as its index.
    pub(crate) fn one_of<T: Copy, const N: usize>(&mut self, values: [T; N]) -> T {
        *values.get(usize::from(self.word(N))).unwrap_or(&values[0])
    }

    /// Reads a uuid, and returns its bytes in text order.
    pub(crate) fn uuid(&mut self) -> [u8; 16] {
        halves_of(self.array())
    }

    pub(crate) fn optional<T>(&mut self, read: impl FnOnce(&mut Self) -> T) -> Option<T> {
        self.bool().then(|| read(self))
    }

    /// Reads an optional argument that was added to an action later. The body may end before this
    /// argument.
    pub(crate) fn appended<T>(&mut self, read: impl FnOnce(&mut Self) -> T) -> Option<T> {
        if self.rest.is_empty() {
            None
        } else {
            self.optional(read)
        }
    }

    /// Reads a flag that was added to an action later.
    pub(crate) fn appended_flag(&mut self) -> bool {
        !self.rest.is_empty() && self.bool()
    }

    /// Reads the name of a node, as an argument that was added to an action later. Returns an empty
    /// string if the argument is omitted.
    pub(crate) fn node(&mut self) -> String {
        self.appended(|from| from.text(0..=256)).unwrap_or_default()
    }

    /// Reads a list whose items take at least `size_min` bytes each.
    pub(crate) fn list<T>(&mut self, size_min: usize, read: impl Fn(&mut Self) -> T) -> Vec<T> {
        let count = self.u32() as usize;
        // Checked before memory is reserved for the items.
        self.is_malformed |= count > self.rest.len() / size_min;
        (0..if self.is_malformed { 0 } else { count })
            .map(|_| read(self))
            .collect()
    }

    /// Reads an amount of the market's token, in smallest units.
    pub(crate) fn amount(&mut self) -> u64 {
        let amount = self.u64();
        let overflow = || {
            Rejection::new(
                "amount_overflow",
                format!("{amount} units exceed the limit of 2^62 - 1"),
            )
        };
        self.checked(
            if amount <= AMOUNT_MAX as u64 {
                Ok(amount)
            } else {
                Err(overflow())
            },
            0,
        )
    }

    pub(crate) fn name(&mut self) -> Name {
        let name = Name(self.u64());
        self.checked(
            if name.0 == 0 {
                Err(Rejection::new("name_invalid", "a name must not be empty"))
            } else {
                Ok(name)
            },
            name,
        )
    }

    pub(crate) fn asset(&mut self) -> Asset {
        let amount = i64::from_le_bytes(self.array());
        let symbol = self.u64();
        let placeholder = Asset {
            amount: 0,
            symbol: Symbol::new(0x4100).expect("A is a symbol"),
        };
        let invalid = || {
            Rejection::new(
                "asset_invalid",
                format!("{symbol:#x} is not a valid token symbol"),
            )
        };
        let asset = Symbol::new(symbol)
            .ok_or_else(invalid)
            .and_then(|symbol| Asset::new(amount, symbol));
        self.checked(asset, placeholder)
    }

    pub(crate) fn rate(&mut self) -> Rate {
        let hourly = self.asset();
        self.checked(
            Rate::new(hourly),
            Rate::new(Asset {
                amount: 0,
                ..hourly
            })
            .expect("zero is a rate"),
        )
    }

    pub(crate) fn bytes(&mut self) -> &'a [u8] {
        let length = self.u32();
        self.take(length as usize)
    }

    /// Reads any UTF-8 text without NUL.
    pub(crate) fn any_text(&mut self) -> &'a str {
        let text = std::str::from_utf8(self.bytes())
            .ok()
            .filter(|text| !text.contains('\0'));
        self.is_malformed |= text.is_none();
        text.unwrap_or_default()
    }

    /// Reads any UTF-8 text without NUL, of at most `size_max` bytes.
    pub(crate) fn long_text(&mut self, size_max: usize) -> &'a str {
        let text = self.any_text();
        self.checked(expect_size(text, size_max), "")
    }

    /// Reads text without control characters. `size` is the allowed length in bytes.
    pub(crate) fn text(&mut self, size: RangeInclusive<usize>) -> String {
        let text = self.any_text();
        let is_control = |character: char| character < '\u{20}' || character == '\u{7f}';
        let checked = if text.len() < *size.start() {
            Err(Rejection::new(
                "text_invalid",
                "a text argument is too short",
            ))
        } else if text.contains(is_control) {
            Err(Rejection::new(
                "text_invalid",
                format!("{text:?} contains a control character"),
            ))
        } else {
            expect_size(text, *size.end())
        };
        self.checked(checked, "").to_owned()
    }
}

fn expect_size(text: &str, size_max: usize) -> Result<&str> {
    let size = text.len();
    ensure!(
        size <= size_max,
        "field_too_long",
        "text has {size} bytes, limit is {size_max}"
    );
    Ok(text)
}
