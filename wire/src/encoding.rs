//! How values become bytes, and bytes become text.

mod bits;
pub mod compress;
mod dense;
mod error;
pub mod frame;
mod numbered;
mod tagged;
mod text;
mod writer;
mod z85;

pub use bits::{bit, bits};
pub use dense::Encoding;
pub(crate) use dense::{encode_fields, encodings};
pub use error::DecodeError;
pub(crate) use numbered::numbered;
pub use tagged::Record;
pub(crate) use tagged::field_as;
pub use text::{bytes_text, detail_text, hex, parse_hex};
pub use writer::{Reader, Writer};
pub use z85::{parse_z85, z85};
