//! Pay for CPU time, without rounding (ledger-rules.md, "Debts and payouts").

use std::fmt;
use std::str::FromStr;

use borsh::{BorshDeserialize, BorshSerialize};

use crate::asset::AMOUNT_MAX;
use crate::reply::{ensure, require};
use crate::{Asset, Rejection, Result, Symbol};

const HOUR_US: u128 = 3_600_000_000;
const UNIT: &str = "/cpu-hour";

/// A price per hour of CPU time. Never negative.
#[derive(Clone, Copy, PartialEq, Eq, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub struct Rate(Asset);

impl Rate {
    pub fn new(hourly: Asset) -> Result<Self> {
        ensure!(
            hourly.amount >= 0,
            "rate_invalid",
            "the rate must not be negative: {hourly}"
        );
        Ok(Self(hourly))
    }

    /// Creates a rate from smallest units of the market's token, saturating at the largest amount.
    pub(crate) fn of_money(units: u128) -> Self {
        Self(Asset::money(units.min(AMOUNT_MAX as u128) as u64))
    }

    pub fn hourly(self) -> Asset {
        self.0
    }

    /// Converts the rate to the number of decimals that `symbol` has.
    pub(crate) fn of(self, symbol: Symbol) -> Result<Self> {
        self.0.scaled(symbol).map(Self)
    }

    /// The pay for `time` microseconds.
    pub fn earned(self, time: u64) -> Due {
        Due(self.0.amount as u128 * u128::from(time))
    }

    /// The cost of `time` microseconds in smallest units, rounded up. `None` if it exceeds the
    /// largest possible amount.
    pub(crate) fn cost(self, time: u128) -> Option<u64> {
        let units = (self.0.amount as u128).checked_mul(time)?.div_ceil(HOUR_US);
        (units <= AMOUNT_MAX as u128).then_some(units as u64)
    }

    /// The time in microseconds that this money pays for.
    pub(crate) fn time_for(self, due: Due) -> u64 {
        due.time_at(self.0.amount as u128)
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(to, "{}{UNIT}", self.0)
    }
}

impl FromStr for Rate {
    type Err = Rejection;

    fn from_str(text: &str) -> Result<Self> {
        let hourly = text.strip_suffix(UNIT);
        Self::new(
            require!(
                hourly,
                "rate_invalid",
                "'{text}' is not a rate such as '1 ZIG{UNIT}'"
            )
            .parse()?,
        )
    }
}

/// An earned amount, including fractions of a token's smallest unit. It is stored as smallest units
/// multiplied by the number of microseconds in an hour, so that no rounding is needed.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, BorshSerialize, BorshDeserialize,
)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub struct Due(u128);

impl Due {
    pub(crate) fn of(units: i64) -> Self {
        Self(units as u128 * HOUR_US)
    }

    /// Returns the amount in whole smallest units, without the fraction.
    pub fn units(self) -> i64 {
        (self.0 / HOUR_US).min(AMOUNT_MAX as u128) as i64
    }

    /// The time in microseconds needed to earn this amount at `hourly` units per hour.
    pub(crate) fn time_at(self, hourly: u128) -> u64 {
        self.0
            .checked_div(hourly)
            .and_then(|time| time.try_into().ok())
            .unwrap_or(u64::MAX)
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        Self(self.0.saturating_add(other.0))
    }

    pub(crate) fn minus(self, other: Self) -> Self {
        Self(self.0.saturating_sub(other.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rate(text: &str) -> Rate {
        text.parse().unwrap_or_else(|error| panic!("{error:?}"))
    }

    #[test]
    fn amounts_are_exact() {
        let hour = HOUR_US as u64;
        for (text, time, units) in [
            ("1.0000 ZIG/cpu-hour", hour, 10_000),
            ("1.0000 ZIG/cpu-hour", hour - 1, 9_999),
            ("0.0001 ZIG/cpu-hour", 7 * hour, 7),
            ("3 A/cpu-hour", hour / 3, 1),
            ("0 A/cpu-hour", u64::MAX, 0),
            (
                "4611686018427387903 A/cpu-hour",
                i64::MAX as u64,
                AMOUNT_MAX,
            ),
        ] {
            assert_eq!(rate(text).earned(time).units(), units, "{text} {time}");
        }
        // Small payments add up to a large one.
        let third = rate("1 A/cpu-hour").earned(hour / 3);
        assert_eq!(
            third.plus(third).plus(third),
            rate("1 A/cpu-hour").earned(hour)
        );
    }

    #[test]
    fn rates_have_a_unit_and_the_decimals_of_the_token() {
        let zig = "0.0000 ZIG".parse::<Asset>().unwrap().symbol;
        assert_eq!(
            rate("1 ZIG/cpu-hour").of(zig).unwrap().to_string(),
            "1.0000 ZIG/cpu-hour"
        );
        assert_eq!(
            rate("0 GOLD/cpu-hour").of(zig).unwrap().to_string(),
            "0.0000 ZIG/cpu-hour"
        );
        for (text, code) in [
            ("1 GOLD/cpu-hour", "symbol_mismatch"),
            ("0.00001 ZIG/cpu-hour", "symbol_mismatch"),
        ] {
            assert_eq!(rate(text).of(zig).unwrap_err().code, code, "{text}");
        }
        assert_eq!(
            rate("4611686018427387903 ZIG/cpu-hour")
                .of(zig)
                .unwrap_err()
                .code,
            "amount_overflow"
        );
        for text in ["-1 ZIG/cpu-hour", "1 ZIG", "1 ZIG/hour", "0.5"] {
            assert_eq!(
                text.parse::<Rate>().unwrap_err().code,
                "rate_invalid",
                "{text}"
            );
        }
    }
}
