//! The names and paths that messages and stored files may contain.

use std::ffi::{OsStr, OsString};
use std::fmt;
use std::ops::Deref;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use bstr::BString;

use crate::bytes_text;
use crate::encoding::field_as;
use crate::limit::{NAME_SIZE_MAX, PATH_SIZE_MAX};

/// Defines a type that is a `Path` to its readers, and bytes in records. Unlike a `PathBuf`, it is
/// compared and ordered by those bytes. Decoding checks nothing: `job::check` does.
macro_rules! path_type {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(BString);

        impl $name {
            pub fn as_bytes(&self) -> &[u8] {
                &self.0
            }
        }

        impl Deref for $name {
            type Target = Path;

            fn deref(&self) -> &Path {
                as_path(&self.0)
            }
        }

        impl PartialEq<Path> for $name {
            fn eq(&self, other: &Path) -> bool {
                **self == *other
            }
        }

        impl AsRef<Path> for $name {
            fn as_ref(&self) -> &Path {
                self
            }
        }

        impl AsRef<OsStr> for $name {
            fn as_ref(&self) -> &OsStr {
                self.as_os_str()
            }
        }

        /// For messages, so a long path is cut off.
        impl fmt::Display for $name {
            fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
                to.write_str(&bytes_text(&self.0))
            }
        }

        impl From<Vec<u8>> for $name {
            fn from(bytes: Vec<u8>) -> Self {
                Self(bytes.into())
            }
        }

        impl From<&[u8]> for $name {
            fn from(bytes: &[u8]) -> Self {
                Self(bytes.into())
            }
        }

        impl From<PathBuf> for $name {
            fn from(path: PathBuf) -> Self {
                path.into_os_string().into_vec().into()
            }
        }

        impl From<&Path> for $name {
            fn from(path: &Path) -> Self {
                path.to_owned().into()
            }
        }

        impl From<&str> for $name {
            fn from(text: &str) -> Self {
                Self(text.into())
            }
        }

        impl From<$name> for OsString {
            fn from(path: $name) -> Self {
                Self::from_vec(path.0.into())
            }
        }

        field_as!($name, Vec<u8>, PlainBytes, empty $name::default(), to |path| path.0.to_vec(), from |bytes| Some(bytes.into()));
    };
}

path_type! {
    /// A name among inputs or results, without `.` and `..`. The empty path is their top directory.
    RelativePath
}

path_type! {
    /// An absolute path on the user's computer.
    UserPath
}

/// Why a name cannot be a part of a path.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{}", self.reason())]
pub enum NameError {
    Empty,
    Dots,
    TooLong,
    Nul,
    Slash,
}

impl NameError {
    pub fn reason(self) -> &'static str {
        match self {
            Self::Empty => "a name must not be empty",
            Self::Dots => "`.` and `..` are not names",
            Self::TooLong => "a name must not exceed 255 bytes",
            Self::Nul => "it contains a NUL byte",
            Self::Slash => "it contains a `/`",
        }
    }
}

/// An invalid relative path.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PathError {
    #[error("invalid input '{path}': it is longer than {PATH_SIZE_MAX} bytes")]
    TooLong { path: String },
    #[error("invalid input '{path}': {why}")]
    Name { path: String, why: NameError },
}

pub fn as_path(bytes: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(bytes))
}

/// Checks one name of a path.
pub fn check_name(name: &[u8]) -> Result<(), NameError> {
    match name {
        b"" => Err(NameError::Empty),
        b"." | b".." => Err(NameError::Dots),
        _ if name.len() > NAME_SIZE_MAX => Err(NameError::TooLong),
        _ if name.contains(&0) => Err(NameError::Nul),
        _ if name.contains(&b'/') => Err(NameError::Slash),
        _ => Ok(()),
    }
}

/// Checks that `path` is relative and that its components are valid names.
pub fn check_path(path: &[u8]) -> Result<(), PathError> {
    if path.len() > PATH_SIZE_MAX {
        let path = bytes_text(path);
        return Err(PathError::TooLong { path });
    }

    let mut names = path.split(|byte| *byte == b'/');
    names
        .try_for_each(check_name)
        .map_err(|why| PathError::Name {
            path: bytes_text(path),
            why,
        })
}

/// Returns true for an absolute path without `.`, `..` and empty names, other than `/`.
pub fn is_plain_absolute(path: &[u8]) -> bool {
    path.strip_prefix(b"/")
        .is_some_and(|rest| check_path(rest).is_ok())
}

/// Returns true for an absolute path without `.`, `..` and empty names.
pub fn is_workspace_path(path: &[u8]) -> bool {
    path == b"/" || is_plain_absolute(path)
}

/// Returns true if `path` is `directory` or lies below it. Both are normalized absolute paths.
pub fn is_within(path: &[u8], directory: &[u8]) -> bool {
    let rest = path.strip_prefix(directory);
    rest.is_some_and(|rest| matches!(rest.first(), None | Some(b'/')) || directory == b"/")
}
