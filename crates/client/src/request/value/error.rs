//! Why the value of an option is invalid.

use wire::resources::WordError;

use crate::ParseError;

#[derive(Debug, thiserror::Error)]
pub enum ValueError {
    #[error(transparent)]
    Quantity(#[from] ParseError),
    #[error(transparent)]
    Word(#[from] WordError),
    #[error(transparent)]
    Pattern(#[from] content::PatternError),
    #[error("expected a string or a number, not {0}")]
    NotScalar(serde_json::Value),
    #[error("unknown {what} '{value}': expected {expected}")]
    Unknown {
        what: &'static str,
        value: String,
        expected: &'static str,
    },
    #[error("'{value}' is not a number from {min} to {max}")]
    OutOfRange { value: String, min: i64, max: i64 },
    #[error("'{amount}' is not a whole number; for example: {name}=2")]
    PoolAmount { name: String, amount: String },
    #[error("{0}. Without a unit, the number is in bytes")]
    Memory(#[from] TooLittleMemory),
    #[error("'{value}' must be positive; to disable it, omit the option")]
    ZeroInterval { value: String },
    #[error("'{value}': the exit code must be from 1 to 255")]
    ExitCode { value: String },
    #[error("'{value}' is not a single chunk: expected a number, e.g. ok:36.2")]
    NotOneChunk { value: String },
    #[error(
        "'{value}' is not a single job: expected a number, a name, last, or the beginning of a UUID"
    )]
    NotOneJob { value: String },
    #[error("'{value}' is neither refresh nor a list of jobs")]
    Cache { value: String },
    #[error("{0}; or a time such as 16:00, 2027-01-31T08:00 or 2027-01-31T08:00:00Z")]
    Begin(ParseError),
    #[error("the pattern is empty; {USE_INNER_PATH}")]
    EmptyPattern,
    #[error("'{pattern}' leaves the working directory; {USE_INNER_PATH}")]
    OutsidePattern { pattern: String },
}

const USE_INNER_PATH: &str = "use a path in the working directory, e.g. '*.txt'";

#[derive(Debug, thiserror::Error)]
#[error("{bytes} bytes is too little memory: no program can start with less than 4 MiB")]
pub struct TooLittleMemory {
    pub(super) bytes: u64,
}
