//! Amounts of chunks, resources and time.

use std::fmt::{self, Display, Formatter};
use std::str::FromStr;

use wire::ArraySpec;
use wire::resources::{check_word, thousandths_text};

use super::error::{TooLittleMemory, ValueError};
use crate::quantity::{
    cpus_text, parse_cpus_milli, parse_duration_ms, parse_size, parse_thousandths, parse_wait_ms,
};
use crate::{ParseError, array_text};

/// The numbers of a job's chunks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Array(pub ArraySpec);

impl FromStr for Array {
    type Err = wire::ArraySpecError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        ArraySpec::parse(text).map(Self)
    }
}

impl Display for Array {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(&array_text(&self.0))
    }
}

/// Thousandths of a CPU.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cpus(pub u32);

impl FromStr for Cpus {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        parse_cpus_milli(text).map(Self)
    }
}

impl Display for Cpus {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(&cpus_text(self.0))
    }
}

/// Thousandths of a GPU.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GpuAmount(pub u64);

impl FromStr for GpuAmount {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let wrong = || ParseError {
            value: text.into(),
            what: "a number of GPUs",
            examples: "1, 0.25 or 8",
        };
        parse_thousandths(text).map(Self).ok_or_else(wrong)
    }
}

impl Display for GpuAmount {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(&thousandths_text(self.0))
    }
}

/// `NAME=N`: an amount of a named resource. `NAME` alone is 1.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PoolAmount {
    pub name: String,
    pub amount: u64,
}

impl FromStr for PoolAmount {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let (name, amount) = text.split_once('=').unwrap_or((text, "1"));
        check_word("the name of a resource", name)?;
        let amount = amount.parse().map_err(|_| ValueError::PoolAmount {
            name: name.into(),
            amount: amount.into(),
        })?;
        Ok(Self {
            name: name.into(),
            amount,
        })
    }
}

impl Display for PoolAmount {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.name, self.amount)
    }
}

/// A memory limit with which a program can start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryLimit(u64);

impl MemoryLimit {
    /// The minimum limit in bytes, which the process that launches the program needs.
    const MIN: u64 = 4 << 20;

    pub fn new(bytes: u64) -> Result<Self, TooLittleMemory> {
        if bytes < Self::MIN {
            return Err(TooLittleMemory { bytes });
        }
        Ok(Self(bytes))
    }

    pub(crate) fn unchecked(bytes: u64) -> Self {
        Self(bytes)
    }

    pub fn bytes(self) -> u64 {
        self.0
    }
}

impl FromStr for MemoryLimit {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        Ok(Self::new(parse_size(text)?)?)
    }
}

/// Uses the largest unit that needs no fraction, e.g. `4GiB`.
impl Display for MemoryLimit {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let units = [(30, "GiB"), (20, "MiB"), (10, "KiB")];
        let (bits, unit) = units
            .into_iter()
            .find(|(bits, _)| self.0.trailing_zeros() >= *bits)
            .unwrap_or((0, ""));
        write!(f, "{}{unit}", self.0 >> bits)
    }
}

/// A time to wait, in milliseconds. It may be zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delay(pub u64);

impl FromStr for Delay {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        parse_wait_ms(text).map(Self)
    }
}

impl Display for Delay {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        if self.0.is_multiple_of(1_000) {
            write!(f, "{}s", self.0 / 1_000)
        } else {
            write!(f, "{}ms", self.0)
        }
    }
}

/// A duration above zero, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Interval(pub u64);

impl FromStr for Interval {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        match parse_duration_ms(text)? {
            0 => Err(ValueError::ZeroInterval { value: text.into() }),
            milliseconds => Ok(Self(milliseconds)),
        }
    }
}

impl Display for Interval {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        Delay(self.0).fmt(f)
    }
}

/// A number of at least `MIN`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Count<const MIN: u32 = 0>(pub u32);

impl<const MIN: u32> Count<MIN> {
    pub(super) const MIN: u32 = MIN;
}

impl<const MIN: u32> FromStr for Count<MIN> {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let count = text.parse().ok().filter(|count| *count >= MIN);
        count.map(Self).ok_or_else(|| ValueError::OutOfRange {
            value: text.into(),
            min: MIN.into(),
            max: u32::MAX.into(),
        })
    }
}
