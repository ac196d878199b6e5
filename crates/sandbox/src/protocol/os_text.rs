//! The encoding of paths, arguments and environment variables in commands: their bytes.

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::PathBuf;

use bilrost::DecodeErrorKind;
use bilrost::encoding::{EmptyState, ForOverwrite, Proxiable};

pub(crate) struct OsText;

bilrost::encoding_implemented_via_value_encoding!(OsText);
bilrost::implement_core_empty_state_rules!(OsText);

macro_rules! encode_as_bytes {
    ($type:ty) => {
        bilrost::delegate_proxied_encoding!(
            use encoding (bilrost::encoding::PlainBytes)
            to encode proxied type ($type) using proxy tag (OsText)
            with encoding (OsText)
        );

        impl Proxiable<OsText> for $type {
            type Proxy = Vec<u8>;

            fn encode_proxy(&self) -> Vec<u8> {
                self.as_os_str().as_bytes().to_vec()
            }

            fn decode_proxy(&mut self, bytes: Vec<u8>) -> Result<(), DecodeErrorKind> {
                *self = OsString::from_vec(bytes).into();
                Ok(())
            }
        }

        impl ForOverwrite<OsText, $type> for () {
            fn for_overwrite() -> $type {
                <$type>::new()
            }
        }

        impl EmptyState<OsText, $type> for () {
            fn is_empty(text: &$type) -> bool {
                text.is_empty()
            }

            fn clear(text: &mut $type) {
                *text = <$type>::new();
            }
        }
    };
}

encode_as_bytes!(OsString);
encode_as_bytes!(PathBuf);
