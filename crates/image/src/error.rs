//! Why an image cannot be unpacked.

use std::io;

#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    /// The image is invalid on any machine.
    #[error("{0}")]
    Wrong(String),
    /// The image exceeds a limit.
    #[error("the unpacked image has more than {max} {what}")]
    TooLarge { what: &'static str, max: u64 },
    /// Reading or writing failed on this machine.
    #[error("cannot unpack the image: {what}: {source}")]
    Machine { what: String, source: io::Error },
}

impl ImageError {
    /// Classifies a read error. An OS error is a fault of this machine; any other means that the
    /// image is invalid.
    pub(crate) fn of_read(what: &str, error: io::Error) -> Self {
        match error.raw_os_error() {
            Some(_) => Self::Machine {
                what: what.to_owned(),
                source: error,
            },
            None => Self::Wrong(format!("{what}: {error}")),
        }
    }

    /// True if unpacking may succeed on another machine, or later.
    pub fn is_of_machine(&self) -> bool {
        match self {
            Self::Machine { .. } => true,
            Self::Wrong(_) | Self::TooLarge { .. } => false,
        }
    }
}
