//! C strings in commands. A record holds their bytes without the NUL.

use std::ffi::CString;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use bilrost::DecodeErrorKind;
use bilrost::encoding::{EmptyState, ForOverwrite, Proxiable};
use wire::bytes_text;

pub(crate) struct CText;

bilrost::encoding_implemented_via_value_encoding!(CText);
bilrost::implement_core_empty_state_rules!(CText);
bilrost::delegate_proxied_encoding!(
    use encoding (bilrost::encoding::PlainBytes)
    to encode proxied type (CString) using proxy tag (CText)
    with encoding (CText)
);

impl Proxiable<CText> for CString {
    type Proxy = Vec<u8>;

    fn encode_proxy(&self) -> Vec<u8> {
        self.as_bytes().to_vec()
    }

    fn decode_proxy(&mut self, bytes: Vec<u8>) -> Result<(), DecodeErrorKind> {
        *self = CString::new(bytes).map_err(|_| DecodeErrorKind::InvalidValue)?;
        Ok(())
    }
}

impl ForOverwrite<CText, CString> for () {
    fn for_overwrite() -> CString {
        CString::default()
    }
}

impl EmptyState<CText, CString> for () {
    fn is_empty(text: &CString) -> bool {
        text.is_empty()
    }

    fn clear(text: &mut CString) {
        *text = CString::default();
    }
}

/// Converts an argument or environment variable for a `StartProgram`.
pub fn c_string(bytes: impl Into<Vec<u8>>) -> Result<CString, NulByte> {
    CString::new(bytes).map_err(|error| NulByte(error.into_vec()))
}

/// Converts a path for a `StartProgram`.
pub fn c_path(path: &Path) -> Result<CString, NulByte> {
    c_string(path.as_os_str().as_bytes())
}

/// A string contains a NUL byte, and so cannot be passed to the kernel.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("'{}' contains a NUL byte", bytes_text(.0))]
pub struct NulByte(Vec<u8>);
