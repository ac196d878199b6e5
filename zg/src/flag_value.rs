//! Parses the values of job flags that refer to files and variables of this machine.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Component, Path, PathBuf};

use chrono::{Days, Local, NaiveDate, NaiveDateTime, NaiveTime};
use client::InputSource;
use client::quantity::parse_wait_ms;
use wire::{FileAddress, bytes_text, limit};

use super::failure::Failure;
use super::pattern;

/// Parses a delay or a local start time. Returns milliseconds from now.
pub fn begin_ms(text: &str) -> Result<u64, String> {
    let now = Local::now();
    let time = ["%H:%M", "%H:%M:%S"].iter().find_map(|format| NaiveTime::parse_from_str(text, format).ok());
    let formats = ["%Y-%m-%dT%H:%M", "%Y-%m-%dT%H:%M:%S", "%Y-%m-%d %H:%M"];
    let date = formats.iter().find_map(|format| NaiveDateTime::parse_from_str(text, format).ok());
    let day = || Some(NaiveDate::parse_from_str(text, "%Y-%m-%d").ok()?.and_time(NaiveTime::MIN));
    let at = match (time, date.or_else(day)) {
        (Some(time), _) => {
            let today = now.date_naive().and_time(time);
            if today < now.naive_local() { today + Days::new(1) } else { today }
        }
        (None, Some(date)) => date,
        (None, None) => {
            let wrong =
                |error: client::ParseError| format!("{error}; or a local time such as 16:00 or 2027-01-31T08:00");
            return parse_wait_ms(text).map_err(wrong);
        }
    };
    let at = at.and_local_timezone(Local).earliest().ok_or("this local time is skipped by a clock change")?;
    Ok(u64::try_from((at - now).num_milliseconds()).unwrap_or(0))
}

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

/// Checks the pattern of `--output`. It must be able to match a file in the working directory.
pub fn output_glob(glob: &OsStr) -> Result<Vec<u8>, Failure> {
    let bytes = glob.as_bytes();
    let refused = |why: &str, hint: &str| {
        Err(Failure::usage(format!("--output '{}': {why}", bytes_text(bytes)))
            .hint(format!("{hint}, e.g. --output '*.txt'")))
    };
    let inside = "Use a path in the working directory";
    if bytes.is_empty() {
        return refused("the pattern is empty", inside);
    }
    if bytes.starts_with(b"/") || bytes.split(|byte| *byte == b'/').any(|component| component == b"..") {
        return refused("the path leaves the working directory", inside);
    }
    if bytes.split(|byte| *byte == b'/').any(has_open_bracket) {
        return refused("unclosed '['", "Close it, or write [[] to match the character itself");
    }
    Ok(bytes.to_vec())
}

/// True if a character class is not closed. As in a shell, a `]` at its beginning is a member of the class.
fn has_open_bracket(component: &[u8]) -> bool {
    let mut rest = component;
    while let Some(open) = rest.iter().position(|byte| *byte == b'[') {
        rest = &rest[open + 1..];
        rest = rest.strip_prefix(b"!").or(rest.strip_prefix(b"^")).unwrap_or(rest);
        match rest.iter().skip(1).position(|byte| *byte == b']') {
            Some(close) => rest = &rest[close + 2..],
            None => return true,
        }
    }
    false
}

/// Parses `NAME=VALUE`, or `NAME` for a variable of this process.
pub fn environment(pair: &OsStr) -> Result<(Vec<u8>, Vec<u8>), Failure> {
    let bytes = pair.as_bytes();
    if matches!(bytes.first(), None | Some(b'=')) {
        return Err(
            Failure::usage(format!("--env '{}' has no variable name", bytes_text(bytes))).hint("Use --env NAME=VALUE")
        );
    }
    if let Some(at) = bytes.iter().position(|byte| *byte == b'=') {
        return Ok((bytes[..at].to_vec(), bytes[at + 1..].to_vec()));
    }
    let value = std::env::var_os(pair).ok_or_else(|| {
        Failure::usage(format!("--env {}: the variable is not set", bytes_text(bytes)))
            .hint("Set it, or use --env NAME=VALUE")
    })?;
    Ok((bytes.to_vec(), value.into_vec()))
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
    fn a_job_begins_after_a_while_or_at_a_local_time() {
        const DAY_MS: u64 = 86_400_000;
        assert_eq!(begin_ms("8h"), Ok(DAY_MS / 3));
        assert_eq!(begin_ms("2001-01-31T08:00"), Ok(0), "a time in the past");
        let soon = (Local::now() + chrono::TimeDelta::hours(1)).format("%H:%M").to_string();
        // An hour from now, minus the seconds that the format drops.
        assert!((DAY_MS / 24 - 60_000..=DAY_MS / 24).contains(&begin_ms(&soon).expect("a time")), "{soon}");
        let past = (Local::now() - chrono::TimeDelta::hours(1)).format("%H:%M").to_string();
        assert!(begin_ms(&past).expect("a time") > 20 * DAY_MS / 24, "tomorrow");
        for text in ["25:00", "2027-02-31", "noon"] {
            assert!(begin_ms(text).unwrap_err().contains("16:00"), "{text}");
        }
    }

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
    fn patterns_that_cannot_match_are_refused() {
        let refused = |glob: &str| output_glob(OsStr::new(glob)).err().map(|error| format!("{error:?}"));
        for glob in ["*.txt", "a/[0-9]*", "[!]x]", "[[]", "a..b", "[]]", "]"] {
            assert_eq!(refused(glob), None, "{glob}");
        }
        for glob in ["", "[", "a/[!", "[]", "[a]/[b", "/etc/passwd", "../x", "a/.."] {
            let error = refused(glob).unwrap_or_else(|| panic!("'{glob}' is accepted"));
            assert!(error.contains(&format!("'{glob}'")), "{error}");
        }
    }

    #[test]
    fn a_variable_needs_a_name() {
        let named = environment(OsStr::new("A=b=c")).unwrap_or_else(|error| panic!("{error:?}"));
        assert_eq!(named, (b"A".to_vec(), b"b=c".to_vec()));
        for pair in ["", "=", "=x"] {
            let error = format!("{:?}", environment(OsStr::new(pair)).unwrap_err());
            assert!(error.contains(&format!("--env '{pair}' has no variable name")), "{error}");
        }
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
