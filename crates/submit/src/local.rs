//! Reads the files of this machine that the options of a job name.

pub(crate) mod pattern;
pub mod program;
pub mod script;

use std::ffi::OsStr;
use std::fmt::Display;
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Component, Path, PathBuf};

use client::InputSource;
use client::report::Failure;
use job::{TemplateNames, is_url};
use wire::FileAddress;

/// True if a value names the standard input of this process.
pub fn is_stdin(path: impl AsRef<Path>) -> bool {
    [Path::new("-"), Path::new("/dev/stdin")].contains(&path.as_ref())
}

/// Makes `path` absolute. It may contain placeholders such as `{#}`, so the current directory
/// `here` is escaped.
pub fn absolute_pattern(here: &Path, path: &Path, names: &TemplateNames<'_>) -> Vec<u8> {
    let here = names.escape(here.as_os_str().as_bytes());
    if path == Path::new(".") {
        return here;
    }

    Path::new(OsStr::from_bytes(&here))
        .join(path)
        .into_os_string()
        .into_vec()
}

/// Returns a relative path without its `.` components. `None` if it is absolute, contains `..`, or
/// nothing is left.
pub fn inner_path(path: &Path) -> Option<PathBuf> {
    let names = path
        .components()
        .filter(|component| *component != Component::CurDir);
    let inner: Option<PathBuf> = names
        .map(|name| matches!(name, Component::Normal(_)).then_some(name))
        .collect();
    inner.filter(|path| !path.is_empty())
}

/// The text of a small file, or of standard input if `path` is `-`.
pub fn text(path: &Path) -> Result<String, Failure> {
    refuse_url(path, TO_READ)?;
    let text = if is_stdin(path) {
        node::text::read_from(io::stdin().lock())
    } else {
        node::text::read(path)
    };
    text.map_err(|error| match error.kind() {
        io::ErrorKind::InvalidData => malformed(path, error),
        _ => Failure::unreadable(path, &error),
    })
}

/// Returns true if a file has the extension of JSON, or begins like an object or an array of them.
/// Neither TOML nor a sheet can begin like that.
pub(crate) fn is_json(path: &Path, text: &str) -> bool {
    let extension = path.extension().unwrap_or_default();
    let text = text.trim_start();
    let first = text.strip_prefix('[').unwrap_or(text);
    ["json", "jsonl", "ndjson"]
        .iter()
        .any(|known| extension == *known)
        || first.trim_start().starts_with('{')
}

/// The error for a file whose content is wrong.
pub(crate) fn malformed(path: &Path, why: impl Display) -> Failure {
    Failure::usage(format!("{}: {why}", path.display()))
}

/// Parses the path of a local file or directory, or the address of a stored file.
pub fn source(word: &OsStr) -> Result<InputSource, Failure> {
    if let Some(address) = word
        .to_str()
        .and_then(|text| text.parse::<FileAddress>().ok())
    {
        return Ok(InputSource::Stored(address));
    }
    let path = Path::new(word);
    refuse_url(path, TO_READ)?;
    match path.metadata() {
        Ok(metadata) if metadata.is_file() || metadata.is_dir() => {
            Ok(InputSource::Local(path.to_owned()))
        }
        Ok(_) => {
            let message = format!(
                "{} is neither a regular file nor a directory",
                path.display()
            );
            Err(Failure::usage(message).hint(format!("See: ls -la {}", path.display())))
        }
        Err(error) => Err(Failure::unreadable(path, &error)),
    }
}

/// A local file or directory of `--input`.
#[derive(Clone)]
pub struct LocalInput {
    pub path: PathBuf,
    /// The input's path in the working directory.
    pub to: PathBuf,
    /// True if the option did not specify `to`, which then defaults to the name of the file.
    pub is_unplaced: bool,
    /// True if the input was matched by a pattern.
    pub is_matched: bool,
}

/// Parses `SRC[:DST]`, where SRC may be a pattern. File names may contain a `:`, so an argument
/// that names an existing file has no DST.
pub fn inputs(word: &OsStr) -> Result<Vec<LocalInput>, Failure> {
    let bytes = word.as_bytes();
    let (name, to) = match bytes
        .iter()
        .rposition(|byte| *byte == b':')
        .filter(|_| !Path::new(word).exists())
    {
        Some(at) => (
            OsStr::from_bytes(&bytes[..at]),
            Some(Path::new(OsStr::from_bytes(&bytes[at + 1..]))),
        ),
        None => (word, None),
    };
    let is_unplaced = to.is_none();

    let Some(files) = pattern::expand(name)? else {
        source(name)?;
        let path = PathBuf::from(name);
        let real = Path::new(name).canonicalize().unwrap_or_default();
        // For `..`, use the name of the directory that it refers to.
        let to = to.map_or_else(
            || path.file_name().or(real.file_name()).unwrap_or(word).into(),
            Path::to_owned,
        );
        return Ok(vec![LocalInput {
            path,
            to,
            is_unplaced,
            is_matched: false,
        }]);
    };

    let mut inputs = Vec::new();
    for path in files {
        source(path.as_os_str())?;
        let to = to
            .unwrap_or(Path::new(""))
            .join(path.file_name().unwrap_or_default());
        inputs.push(LocalInput {
            path,
            to: inner_path(&to).unwrap_or(to),
            is_unplaced,
            is_matched: true,
        });
    }
    Ok(inputs)
}

/// The umask of this process, which can be read only by setting it.
pub fn umask() -> u32 {
    let mask = rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
    rustix::process::umask(mask);
    mask.bits()
}

/// The soft stack limit of this process in bytes; `u64::MAX` if there is none.
pub fn stack_limit() -> u64 {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Stack);
    limit.current.unwrap_or(u64::MAX)
}

/// Refuses a URL where only a local path works.
pub fn refuse_url(path: impl AsRef<Path>, hint: &str) -> Result<(), Failure> {
    let path = path.as_ref();
    if is_url(path.as_os_str().as_encoded_bytes()) {
        let message = format!(
            "{} is a URL, but a local path is needed here",
            path.display()
        );
        return Err(Failure::usage(message).hint(hint));
    }
    Ok(())
}

/// The hints of `refuse_url`.
pub const TO_READ: &str =
    "Download it first. Only inputs, --stdin and the --each options read URLs";
pub const TO_WRITE: &str = "To write results to a URL: --get URL";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_input_is_named_after_its_file_by_default() {
        let dir = tempfile::tempdir().unwrap();
        let plain = dir.path().join("a b");
        let colon = dir.path().join("c:d");
        std::fs::write(&plain, "").unwrap();
        std::fs::write(&colon, "").unwrap();
        let names_of = |word: &OsStr| -> Vec<Vec<u8>> {
            let inputs = inputs(word).unwrap_or_else(|error| panic!("{error:?}"));
            inputs
                .into_iter()
                .map(|input| input.to.into_os_string().into_vec())
                .collect()
        };
        let name_of = |word: &OsStr| names_of(word).concat();
        assert_eq!(name_of(plain.as_os_str()), b"a b");
        assert_eq!(name_of(colon.as_os_str()), b"c:d");
        let mut named = plain.into_os_string();
        named.push(":x/y");
        assert_eq!(name_of(&named), b"x/y");
        let sub = dir.path().join("sub");
        std::fs::create_dir(&sub).unwrap();
        assert_eq!(name_of(sub.join("").as_os_str()), b"sub");
        assert_eq!(name_of(sub.join("../sub/.").as_os_str()), b"sub");
        let pattern = dir.path().join("[ac]*");
        assert_eq!(names_of(pattern.as_os_str()), [b"a b", b"c:d"]);
        assert_eq!(
            names_of(OsStr::new(&format!("{}:x/", pattern.display()))),
            [b"x/a b", b"x/c:d"]
        );
    }

    #[test]
    fn the_current_directory_has_no_placeholders() {
        let names = TemplateNames {
            columns: vec!["lr"],
            replace: None,
        };
        let here = Path::new("/at/{#}{lr}");
        let absolute = |path: &str| absolute_pattern(here, Path::new(path), &names);
        assert_eq!(absolute("{#}.log"), b"/at/{{#}}{{lr}}/{#}.log");
        assert_eq!(absolute("/logs/{zg.job}"), b"/logs/{zg.job}");
    }

    #[test]
    fn an_inner_path_stays_in_its_directory() {
        let inner = |path: &str| {
            inner_path(Path::new(path)).map(|path| path.into_os_string().into_string().unwrap())
        };
        assert_eq!(inner("./a//b/./c/").as_deref(), Some("a/b/c"));
        for path in ["", ".", "./", "/a", "..", "../a", "a/../b"] {
            assert_eq!(inner(path), None, "{path}");
        }
    }

    #[test]
    fn a_missing_input_is_named() {
        let error = inputs(OsStr::new("/nowhere/x:y")).err().unwrap();
        assert!(
            format!("{error:?}").contains("no file /nowhere/x"),
            "{error:?}"
        );
        assert!(
            format!("{error:?}").contains("See: ls -la /\""),
            "{error:?}"
        );
        assert!(
            source(OsStr::new("/dev/null")).is_err(),
            "neither a file nor a directory"
        );
    }
}
