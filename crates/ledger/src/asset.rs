//! Amounts of a token in its smallest unit (ledger-rules.md, "Names, assets and identifiers").

use std::fmt;
use std::str::FromStr;

use borsh::{BorshDeserialize, BorshSerialize};

use crate::reply::{ensure, require};
use crate::{Rejection, Result};

/// The largest absolute amount.
pub const AMOUNT_MAX: i64 = (1 << 62) - 1;
const PRECISION_MAX: u8 = 18;

/// The number of decimals and the code of a token, such as `4,ZIG`. A code has 1 to 7 letters.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub struct Symbol(u64);

impl Symbol {
    /// The currency of the market and of reservations: `4,ZIG`.
    pub const MONEY: Self = Self(0x4749_5a04);

    pub fn new(raw: u64) -> Option<Self> {
        let [precision, code @ ..] = raw.to_le_bytes();
        let length = code
            .iter()
            .position(|byte| *byte == 0)
            .unwrap_or(code.len());
        let is_code = code[..length].iter().all(u8::is_ascii_uppercase)
            && code[length..].iter().all(|byte| *byte == 0);
        (precision <= PRECISION_MAX && length > 0 && is_code).then_some(Self(raw))
    }

    pub fn raw(self) -> u64 {
        self.0
    }

    pub fn precision(self) -> usize {
        usize::from(self.0 as u8)
    }

    /// Returns the token's code (its letters) as a number. A token is identified by its contract
    /// and its code.
    pub fn code(self) -> u64 {
        self.0 >> 8
    }

    pub(crate) fn letters(self) -> String {
        self.code()
            .to_le_bytes()
            .iter()
            .take_while(|byte| **byte != 0)
            .map(|byte| char::from(*byte))
            .collect()
    }
}

impl fmt::Display for Symbol {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(to, "{},{}", self.precision(), self.letters())
    }
}

/// Invariant: `amount` is from `-AMOUNT_MAX` to `AMOUNT_MAX`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub struct Asset {
    pub amount: i64,
    pub symbol: Symbol,
}

impl Asset {
    pub fn new(amount: i64, symbol: Symbol) -> Result<Self> {
        let is_valid = amount.unsigned_abs() <= AMOUNT_MAX as u64;
        ensure!(
            is_valid,
            "amount_overflow",
            "{amount} units exceed the limit of 2^62 - 1"
        );
        Ok(Self { amount, symbol })
    }

    /// An amount of `Symbol::MONEY` in smallest units.
    pub fn money(units: u64) -> Self {
        Self {
            amount: units as i64,
            symbol: Symbol::MONEY,
        }
    }

    /// Parses an amount of `Symbol::MONEY` to smallest units. The text may omit decimals. A bare
    /// integer is already in smallest units.
    pub fn money_units(text: &str) -> Result<u64> {
        if let Ok(units) = text.parse::<u64>() {
            return Ok(units);
        }
        let amount = text.parse::<Self>()?.scaled(Symbol::MONEY)?.amount;
        Ok(require!(
            u64::try_from(amount).ok(),
            "asset_invalid",
            "amount {text} must not be negative"
        ))
    }

    /// Converts the amount to the number of decimals that `symbol` has.
    pub(crate) fn scaled(self, symbol: Symbol) -> Result<Self> {
        let digits = symbol.precision().checked_sub(self.symbol.precision());
        let digits = digits.filter(|_| self.symbol.code() == symbol.code());
        let digits = if self.amount == 0 { Some(0) } else { digits };
        let digits = require!(
            digits,
            "symbol_mismatch",
            "{self} does not match the token {symbol}"
        );
        let amount = 10_i64
            .checked_pow(digits as u32)
            .and_then(|factor| self.amount.checked_mul(factor));
        let amount = amount.filter(|amount| amount.unsigned_abs() <= AMOUNT_MAX as u64);
        Ok(Self {
            amount: require!(
                amount,
                "amount_overflow",
                "{self} exceeds the limit of 2^62 - 1 units"
            ),
            symbol,
        })
    }

    /// Encodes the asset as two little-endian 64-bit values: the amount and the symbol.
    pub fn encode(self) -> [u8; 16] {
        (u128::from(self.symbol.raw()) << 64 | u128::from(self.amount as u64)).to_le_bytes()
    }
}

impl fmt::Display for Asset {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        let precision = self.symbol.precision();
        let digits = format!(
            "{:0width$}",
            self.amount.unsigned_abs(),
            width = precision + 1
        );
        let (whole, fraction) = digits.split_at(digits.len() - precision);
        let sign = if self.amount < 0 { "-" } else { "" };
        let point = if precision > 0 { "." } else { "" };
        write!(
            to,
            "{sign}{whole}{point}{fraction} {}",
            self.symbol.letters()
        )
    }
}

impl FromStr for Asset {
    type Err = Rejection;

    fn from_str(text: &str) -> Result<Self> {
        let invalid = || {
            Rejection::new(
                "asset_invalid",
                format!("'{text}' is not an amount such as '12.3456 ZIG'"),
            )
        };

        let (number, code) = text.split_once(' ').ok_or_else(invalid)?;
        let (sign, digits) = number
            .strip_prefix('-')
            .map_or((1, number), |digits| (-1, digits));
        let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
        let is_number = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
        let is_shaped = !whole.is_empty() && is_number(whole) && is_number(fraction);
        if !is_shaped
            || digits.ends_with('.')
            || code.len() > 7
            || fraction.len() > usize::from(PRECISION_MAX)
        {
            return Err(invalid());
        }

        let mut raw = [0; 8];
        raw[0] = fraction.len() as u8;
        raw[1..=code.len()].copy_from_slice(code.as_bytes());
        let symbol = Symbol::new(u64::from_le_bytes(raw)).ok_or_else(invalid)?;

        let units = format!("{whole}{fraction}").parse::<i64>().ok();
        Self::new(
            sign * require!(
                units,
                "amount_overflow",
                "{text} exceeds the limit of 2^62 - 1 units"
            ),
            symbol,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_asset_matches_its_test_vector() {
        let asset: Asset = "12.3456 ZIG".parse().unwrap();
        assert_eq!((asset.amount, asset.symbol.raw()), (123456, 0x47495a04));
        assert_eq!(
            asset.encode(),
            [
                0x40, 0xe2, 1, 0, 0, 0, 0, 0, 4, 0x5a, 0x49, 0x47, 0, 0, 0, 0
            ]
        );
        assert_eq!(
            (
                asset.symbol.to_string().as_str(),
                asset.to_string().as_str()
            ),
            ("4,ZIG", "12.3456 ZIG")
        );
    }

    #[test]
    fn amounts_are_parsed_and_formatted() {
        for text in [
            "0.0001 ZIG",
            "-3.5000 ZIG",
            "7 A",
            "180000.0000 ZIG",
            "0.000000000000000001 ABCDEFG",
        ] {
            assert_eq!(text.parse::<Asset>().unwrap().to_string(), text);
        }
        for text in [
            "1",
            "1.0 zig",
            "1. ZIG",
            ".5 ZIG",
            "1.0 ABCDEFGH",
            "1.0 ",
            "1e3 ZIG",
            "--1 ZIG",
        ] {
            assert_eq!(
                text.parse::<Asset>().unwrap_err().code,
                "asset_invalid",
                "{text}"
            );
        }
        assert_eq!(
            "4611686018427387903 A".parse::<Asset>().unwrap().amount,
            AMOUNT_MAX
        );
        assert_eq!(
            "4611686018427387904 A".parse::<Asset>().unwrap_err().code,
            "amount_overflow"
        );
        assert_eq!(
            "99999999999999999999 A".parse::<Asset>().unwrap_err().code,
            "amount_overflow"
        );
    }

    #[test]
    fn symbol_is_upper_case_letters_padded_with_zeros() {
        let raw = |bytes: [u8; 8]| Symbol::new(u64::from_le_bytes(bytes));
        assert!(raw(*b"\x12ABCDEFG").is_some() && raw(*b"\x13A\0\0\0\0\0\0").is_none());
        assert!(raw(*b"\x04A\0B\0\0\0\0").is_none() && raw([4, 0, 0, 0, 0, 0, 0, 0]).is_none());
    }
}
