//! Reads the files and variables of this machine that the options of a job name.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Component, Path, PathBuf};

use client::InputSource;
use client::request::Variable;
use wire::{FileAddress, limit};

use super::failure::Failure;
use super::pattern;

/// True if a value names the standard input of this process.
pub fn is_stdin(path: impl AsRef<Path>) -> bool {
    [Path::new("-"), Path::new("/dev/stdin")].contains(&path.as_ref())
}

/// Makes `path` absolute. It may contain placeholders such as `%{CHUNK}`, so percent signs in the current directory
/// `here` are escaped by doubling.
pub fn absolute_pattern(here: &Path, path: &Path) -> Vec<u8> {
    let here = wire::job::replace(here.as_os_str().as_bytes(), b"%", b"%%");
    Path::new(OsStr::from_bytes(&here)).join(path).into_os_string().into_vec()
}

/// Returns a relative path without its `.` components. `None` if it is absolute, contains `..`, or nothing is left.
pub fn inner_path(path: &Path) -> Option<PathBuf> {
    let names = path.components().filter(|component| *component != Component::CurDir);
    let inner: Option<PathBuf> = names.map(|name| matches!(name, Component::Normal(_)).then_some(name)).collect();
    inner.filter(|path| !path.as_os_str().is_empty())
}

/// Gives a variable without a value the one that it has in this process.
pub fn fill(variable: &mut Variable) -> Result<(), Failure> {
    if variable.value.is_none() && !variable.name.0.is_empty() {
        let value = std::env::var_os(variable.name.as_os_str()).ok_or_else(|| {
            Failure::usage(format!("--env {}: the variable is not set", variable.name))
                .hint("Set it, or use --env NAME=VALUE")
        })?;
        variable.value = Some(value.into());
    }
    Ok(())
}

/// The text of a small file, or of standard input if `path` is `-`.
pub fn text(path: &Path) -> Result<String, Failure> {
    let text = if is_stdin(path) { io::read_to_string(io::stdin().lock()) } else { std::fs::read_to_string(path) };
    text.map_err(|error| Failure::unreadable(path, &error))
}

/// The lines of a file, without newlines. A file too large for a request is refused before it is read.
pub fn lines(path: &Path) -> Result<Vec<Vec<u8>>, Failure> {
    let failed = |error: io::Error| Failure::unreadable(path, &error);
    let max = limit::SUBMIT_SIZE_MAX as u64;
    let too_large = |length: u64| {
        Failure::usage(format!("{} has {length} bytes, the limit for --each-line is {max}", path.display()))
            .hint("Pass the file with --input, and let each chunk select its part by $ZG_CHUNK")
    };
    let mut text = Vec::new();
    if is_stdin(path) {
        // Do not reopen /dev/stdin: that would not advance our own descriptor, so `zg run` would warn that standard
        // input was not read.
        io::stdin().lock().take(max + 1).read_to_end(&mut text).map_err(failed)?;
    } else {
        let file = File::open(path).map_err(failed)?;
        let length = file.metadata().map_err(failed)?.len();
        if length > max {
            return Err(too_large(length));
        }
        // The length of a pipe is not known in advance.
        file.take(max + 1).read_to_end(&mut text).map_err(failed)?;
    }
    if text.len() as u64 > max {
        return Err(too_large(text.len() as u64));
    }
    if text.last() == Some(&b'\n') {
        text.pop();
    } else if text.is_empty() {
        return Ok(Vec::new());
    }
    Ok(text.split(|byte| *byte == b'\n').map(<[u8]>::to_vec).collect())
}

/// Parses the path of a local file or directory, or the address of a stored file.
pub fn source(word: &OsStr) -> Result<InputSource, Failure> {
    if let Some(address) = word.to_str().and_then(|text| text.parse::<FileAddress>().ok()) {
        return Ok(InputSource::Stored(address));
    }
    let path = Path::new(word);
    match path.metadata() {
        Ok(metadata) if metadata.is_file() || metadata.is_dir() => Ok(InputSource::Local(path.to_owned())),
        Ok(_) => {
            let message = format!("{} is neither a regular file nor a directory", path.display());
            Err(Failure::usage(message).hint(format!("See: ls -la {}", path.display())))
        }
        Err(error) => Err(Failure::unreadable(path, &error)),
    }
}

/// Parses `SRC[:DST]`. Returns each source (several if SRC is a pattern) with its path in the working directory. File
/// names may contain a `:`, so a word that names an existing file has no DST.
pub fn inputs(word: &OsStr) -> Result<Vec<(InputSource, Vec<u8>)>, Failure> {
    let bytes = word.as_bytes();
    let is_address = |bytes: &[u8]| str::from_utf8(bytes).is_ok_and(|text| text.parse::<FileAddress>().is_ok());
    let colon = match bytes.iter().position(|byte| *byte == b':') {
        Some(first) if is_address(&bytes[..first]) => Some(first),
        Some(_) if Path::new(word).exists() => None,
        Some(_) => bytes.iter().rposition(|byte| *byte == b':'),
        None => None,
    };
    let (name, path) = match colon {
        Some(at) => (OsStr::from_bytes(&bytes[..at]), Some(&bytes[at + 1..])),
        None => (word, None),
    };
    if let Some(files) = pattern::expand(name)? {
        return matches(name, files, Path::new(OsStr::from_bytes(path.unwrap_or_default())));
    }
    let source = source(name)?;
    if let Some(path) = path {
        return Ok(vec![(source, path.to_vec())]);
    }
    let path = match &source {
        // `.` gets the name of the current directory.
        InputSource::Local(path) => match path.file_name() {
            Some(name) => name.as_bytes().to_vec(),
            None => path.canonicalize().ok().as_deref().and_then(Path::file_name).unwrap_or(word).as_bytes().to_vec(),
        },
        InputSource::Stored(address) => address.file.to_string().into_bytes(),
    };
    Ok(vec![(source, path)])
}

/// The files that match `pattern`, as inputs in `directory`.
fn matches(pattern: &OsStr, files: Vec<PathBuf>, directory: &Path) -> Result<Vec<(InputSource, Vec<u8>)>, Failure> {
    let mut names = BTreeSet::new();
    if let Some(twice) = files.iter().filter_map(|file| file.file_name()).find(|name| !names.insert(*name)) {
        let message = format!("'{}' matches several files named '{}'", pattern.display(), twice.display());
        return Err(Failure::usage(message).hint("Pass the directory that contains them: --input DIR"));
    }
    let input = |file: &PathBuf| {
        let path = directory.join(file.file_name().unwrap_or_default());
        Ok((source(file.as_os_str())?, path.into_os_string().into_vec()))
    };
    files.iter().map(input).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESS: &str = "ffffffff-ffff-8fff-bfff-ffffffffffff@1+2";

    #[test]
    fn an_input_is_named_after_its_file_by_default() {
        let dir = tempfile::tempdir().unwrap();
        let plain = dir.path().join("a b");
        let colon = dir.path().join("c:d");
        std::fs::write(&plain, "").unwrap();
        std::fs::write(&colon, "").unwrap();
        let names_of = |word: &OsStr| -> Vec<Vec<u8>> {
            let inputs = inputs(word).unwrap_or_else(|error| panic!("{error:?}"));
            inputs.into_iter().map(|(_, path)| path).collect()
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
        assert_eq!(name_of(OsStr::new(ADDRESS)), b"ffffffff-ffff-8fff-bfff-ffffffffffff");
        assert_eq!(name_of(OsStr::new(&format!("{ADDRESS}:z"))), b"z");
        let pattern = dir.path().join("[ac]*");
        assert_eq!(names_of(pattern.as_os_str()), [b"a b", b"c:d"]);
        assert_eq!(names_of(OsStr::new(&format!("{}:x/", pattern.display()))), [b"x/a b", b"x/c:d"]);
        std::fs::write(sub.join("a b"), "").unwrap();
        let twice = inputs(dir.path().join("**/a b").as_os_str()).unwrap_err();
        assert!(format!("{twice:?}").contains("files named 'a b'"), "{twice:?}");
    }

    #[test]
    fn percent_signs_in_the_current_directory_are_not_placeholders() {
        let absolute = |path: &str| absolute_pattern(Path::new("/at/100%"), Path::new(path));
        assert_eq!(absolute("%{CHUNK}.log"), b"/at/100%%/%{CHUNK}.log");
        assert_eq!(absolute("/logs/%{JOB}"), b"/logs/%{JOB}");
    }

    #[test]
    fn an_inner_path_stays_in_its_directory() {
        let inner = |path: &str| inner_path(Path::new(path)).map(|path| path.into_os_string().into_string().unwrap());
        assert_eq!(inner("./a//b/./c/").as_deref(), Some("a/b/c"));
        for path in ["", ".", "./", "/a", "..", "../a", "a/../b"] {
            assert_eq!(inner(path), None, "{path}");
        }
    }

    #[test]
    fn a_missing_input_is_named() {
        let error = inputs(OsStr::new("/nowhere/x:y")).unwrap_err();
        assert!(format!("{error:?}").contains("no file /nowhere/x"), "{error:?}");
        assert!(format!("{error:?}").contains("See: ls -la /\""), "{error:?}");
        assert!(source(OsStr::new("/dev/null")).is_err(), "neither a file nor a directory");
    }

    #[test]
    fn lines_end_only_at_newlines() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lines");
        let read = |text: &str| {
            std::fs::write(&path, text).unwrap();
            lines(&path).unwrap_or_else(|error| panic!("{error:?}"))
        };
        assert_eq!(read("a b\n\nc\r\nd"), [&b"a b"[..], b"", b"c\r", b"d"]);
        assert_eq!(read("one\n"), [b"one"]);
        assert_eq!(read("\n"), [b""]);
        assert_eq!(read(""), [b""; 0]);
    }

    #[test]
    fn a_file_of_lines_above_the_limit_is_not_read() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("large");
        File::create(&path).unwrap().set_len(3 << 30).unwrap();
        let error = format!("{:?}", lines(&path).unwrap_err());
        assert!(error.contains("has 3221225472 bytes, the limit for --each-line is 2031616"), "{error}");
    }
}
