//! `#ZG` lines: flags in the leading comment of a script, like Slurm's `#SBATCH` lines.

use std::ffi::OsString;
use std::fs::File;
use std::io::Read;
use std::path::Path;

use clap::Parser;
use client::JobRequest;
use client::escape::quoted;
use client::report::{Failure, Notes};
use node::text::TextError;

use super::malformed;

pub const PREFIX: &str = "#ZG";
/// The prefixes of option lines: ours, Slurm's and HyperQueue's.
const PREFIXES: [&str; 3] = [PREFIX, "#SBATCH", "#HQ"];
/// Maximum number of bytes of a script that are searched for option lines if it is not sent as the
/// program.
const SEARCHED_SIZE_MAX: u64 = 64 * 1024;

#[derive(Parser)]
#[command(name = "#ZG", no_binary_name = true, disable_help_flag = true)]
struct ScriptLine {
    #[command(flatten)]
    flags: JobRequest,
}

/// The lines of the leading comment, with their numbers. Only scripts have a leading comment. As in
/// Slurm, it ends at the first line that is neither blank nor a comment.
fn comment(program: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    let script = if program.starts_with(b"#!") {
        program
    } else {
        b""
    };
    lines(script).take_while(|(_, line)| matches!(line.trim_ascii_start(), [] | [b'#', ..]))
}

fn lines(text: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    (1..).zip(text.split(|byte| *byte == b'\n'))
}

/// The rest of an option line with this prefix.
fn option_text<'a>(line: &'a [u8], prefix: &str) -> Option<&'a [u8]> {
    let rest = line.strip_prefix(prefix.as_bytes())?;
    let space = rest.utf8_chunks().next()?.valid().chars().next()?;
    space.is_whitespace().then(|| &rest[space.len_utf8()..])
}

/// The prefix of a line that looks like an option line, even if it is indented or lacks a space.
fn apparent_prefix(line: &[u8]) -> Option<&'static str> {
    let line = String::from_utf8_lossy(line);
    let is_its = |prefix: &&str| {
        line.trim().strip_prefix(prefix).is_some_and(|rest| {
            rest.starts_with(|first: char| first.is_whitespace() || first == '-')
        })
    };
    PREFIXES.into_iter().find(is_its)
}

/// Refuses a script that Linux could not start because of the way it was saved. A script is never
/// converted, since its bytes may matter.
pub fn check_startable(path: &Path, program: &[u8]) -> Result<(), Failure> {
    let first_line = comment(program).next().map_or(&[][..], |(_, line)| line);
    let (fault, fix) = if node::text::has_byte_order_mark(program) {
        (
            "begins with a byte order mark",
            "Save it as UTF-8 without one, or run: dos2unix",
        )
    } else if first_line.ends_with(b"\r") && program.contains(&b'\n') {
        (
            "has Windows line endings (CRLF)",
            r"Convert it: sed -i 's/\r$//'",
        )
    } else if first_line.contains(&b'\r') {
        (
            "has old Mac line endings (CR)",
            r"Convert it: sed -i 's/\r/\n/g'",
        )
    } else {
        return Ok(());
    };

    let message = format!("{} {fault}, so no worker can start it", path.display());
    Err(Failure::usage(message).hint(format!("{fix} {}", quoted(path))))
}

/// Warns about a script's option lines that have no effect. Only lines that begin with `prefix` are
/// read.
pub fn warn_of_unread(prefix: &str, path: &Path, program: &[u8], notes: &dyn Notes) {
    for warning in unread(prefix, program) {
        notes.warn(&format!("warning: {}:{warning}", path.display()));
    }
}

/// Returns one warning for each kind of option line that has no effect, with the number of the
/// first such line.
fn unread(prefix: &str, program: &[u8]) -> Vec<String> {
    let comment_end = comment(program).count();
    let is_text = comment_end > 0 || !program.contains(&0);

    let mut reasons = Vec::new();
    let mut warnings = Vec::new();
    for (number, line) in lines(program).filter(|_| is_text) {
        let why = match apparent_prefix(line) {
            None => continue,
            Some(other) if other != prefix && prefix == PREFIX => {
                format!("{other} lines are ignored; write options as #ZG --cpus 4 --time-limit 1h")
            }
            Some(other) if other != prefix => {
                format!("{other} lines are ignored; only {prefix} lines are read here")
            }
            Some(_) if comment_end == 0 => {
                format!("{prefix} lines are ignored; the script must begin with #!")
            }
            Some(_) if number > comment_end => {
                format!("{prefix} lines after the first command are ignored; move them up")
            }
            Some(_) if option_text(line, prefix).is_none() => {
                format!(
                    "this line is ignored; begin it with {prefix} and a space, without indentation"
                )
            }
            Some(_) => continue,
        };
        if !reasons.contains(&why) {
            warnings.push(format!("{number}: {why}"));
            reasons.push(why);
        }
    }
    warnings
}

/// Warns if a command such as `bash job.sh` or `/home/ann/job.sh` names a local script with option
/// lines. They count only if the script itself is sent as the program.
pub fn warn_of_unsent(command: &[OsString], notes: &dyn Notes) {
    for path in command
        .iter()
        .take(4)
        .map(Path::new)
        .filter(|path| path.is_file())
    {
        let mut head = Vec::new();
        let read =
            File::open(path).and_then(|file| file.take(SEARCHED_SIZE_MAX).read_to_end(&mut head));
        let found =
            comment(&head).find_map(|(number, line)| Some((number, apparent_prefix(line)?)));
        if let (Ok(_), Some((number, prefix))) = (read, found) {
            let path = path.display();
            notes.warn(&format!(
                "warning: {path}:{number}: {prefix} lines are ignored; #ZG lines are read if the script is run as ./SCRIPT"
            ));
        }
    }
}

/// Returns the options in those lines of the leading comment that begin with `prefix`. Trailing
/// comments are ignored.
pub fn options(prefix: &str, path: &Path, program: &[u8]) -> Result<Vec<OsString>, Failure> {
    let lines = option_lines(prefix, path, program)?.into_iter();
    Ok(lines.flat_map(|line| line.words).collect())
}

/// The flags in the leading comment of `program`, which was read from `path`.
pub fn flags(path: &Path, program: &[u8]) -> Result<JobRequest, Failure> {
    let mut flags = JobRequest::default();
    for line in option_lines(PREFIX, path, program)? {
        flags = parse(&line.place, line.words)?.over(&flags)?;
    }
    Ok(flags)
}

struct OptionLine {
    /// The path and the number of the line, for error messages.
    place: String,
    words: Vec<OsString>,
}

/// Splits each option line like a shell, with quotes, backslashes and comments.
fn option_lines(prefix: &str, path: &Path, program: &[u8]) -> Result<Vec<OptionLine>, Failure> {
    let mut lines = Vec::new();
    for (number, line) in comment(program) {
        let Some(bytes) = option_text(line, prefix) else {
            continue;
        };

        let text = node::text::decode(bytes);
        let text = text.map_err(|_| malformed(path, TextError::Encoding { line: number }))?;
        let place = format!("{}:{number}", path.display());
        let Some(words) = shlex::split(&text) else {
            return Err(Failure::usage(format!("{place}: unclosed quote")));
        };

        let words = words.into_iter().map(OsString::from).collect();
        lines.push(OptionLine { place, words });
    }
    Ok(lines)
}

/// Parses the flags of a job. `place` is their location in a file, for error messages.
fn parse(place: &str, words: Vec<OsString>) -> Result<JobRequest, Failure> {
    let read = ScriptLine::try_parse_from(words).map_err(|error| {
        // Keep only the first paragraph; the rest is usage advice for a command line.
        let message = error.to_string();
        let message = message.split("\n\n").next().unwrap_or_default();
        Failure::usage(format!(
            "{place}: {}",
            message.trim_start_matches("error: ").trim_end()
        ))
    })?;
    Ok(read.flags)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<JobRequest, Failure> {
        flags(Path::new("job.sh"), text.as_bytes())
    }

    #[test]
    fn only_flags_in_the_leading_comment_count() {
        let text = "#!/bin/sh\n# counts\n#ZG --cpus 2 -J 'two words'\n\n#ZG --env 'A=x y' --env B=\\ z\necho\n#ZG --cpus 9\n";
        let flags = read(text).unwrap_or_else(|error| panic!("{error:?}"));
        assert_eq!(flags.cpus, "2".parse().ok());
        assert_eq!(flags.name, Some("two words".into()));
        assert_eq!(flags.env, ["A=x y".into(), "B= z".into()]);
    }

    #[test]
    fn a_binary_has_no_flags() {
        let flags = read("\x7fELF\n#ZG --cpus 2\n").unwrap_or_else(|error| panic!("{error:?}"));
        assert_eq!(flags.cpus, None);
    }

    #[test]
    fn windows_line_endings_are_refused() {
        let check = |text: &str| check_startable(Path::new("my job.sh"), text.as_bytes());
        let error = format!("{:?}", check("#!/bin/sh\r\necho\r\n").unwrap_err());
        assert!(
            error.contains("my job.sh has Windows line endings"),
            "{error}"
        );
        assert!(error.contains(r"sed -i 's/\\r$//' 'my job.sh'"), "{error}");
        for text in ["#!/bin/sh\necho 'a\r'\r\n", "\x7fELF\r\n", ""] {
            assert!(check(text).is_ok(), "{text:?}");
        }
    }

    #[test]
    fn a_byte_order_mark_is_refused() {
        for program in [&b"\xef\xbb\xbf#!/bin/sh\n"[..], b"\xff\xfe#\0!\0"] {
            let error = check_startable(Path::new("job.sh"), program).unwrap_err();
            assert!(error.message.contains("begins with a byte order mark"));
        }
    }

    #[test]
    fn only_option_lines_are_decoded() {
        let read = |program: &[u8]| flags(Path::new("job.sh"), program);

        let request = read(b"#!/bin/sh\n# M\xfcller\n#ZG\xc2\xa0--cpus 2\r\n").unwrap();
        assert_eq!(request.cpus, "2".parse().ok());
        let error = read(b"#!/bin/sh\n#ZG --name M\xfcller\n").unwrap_err();
        assert!(error.message.starts_with("job.sh: line 2 is not UTF-8"));
    }

    #[test]
    fn every_option_line_counts_or_gets_a_warning() {
        let warned = |prefix: &str, text: &str| -> Vec<String> {
            unread(prefix, text.as_bytes())
                .iter()
                .map(|warning| warning.split(';').next().unwrap().into())
                .collect()
        };
        let spaced = "#!/bin/sh\n#ZG --cpus 2\n \n  # a comment\n#ZG\t--retries 3\n";
        let read =
            flags(Path::new("job.sh"), spaced.as_bytes()).unwrap_or_else(|_| panic!("valid"));
        assert_eq!(
            (read.retries, warned(PREFIX, spaced).len()),
            ("3".parse().ok(), 0)
        );

        let late = "#!/bin/sh\nset -e\n#ZG --cpus 2\n#ZG --retries 3\n";
        assert_eq!(
            warned(PREFIX, late),
            ["3: #ZG lines after the first command are ignored"]
        );
        assert_eq!(
            warned(PREFIX, "#!/bin/sh\n#ZG -a 1-2\n#SBATCH -c 2\n"),
            ["3: #SBATCH lines are ignored"]
        );
        assert_eq!(
            warned("#SBATCH", "#!/bin/sh\n #SBATCH -c 2\n##SBATCH -c 4\n"),
            ["2: this line is ignored"]
        );
        assert_eq!(
            warned("#SBATCH", "#!/bin/sh\n#ZG --cpus 2\n"),
            ["2: #ZG lines are ignored"]
        );
    }

    #[test]
    fn an_error_names_the_line() {
        let refused = |text| format!("{:?}", read(text).expect_err("an invalid line"));
        assert!(
            refused("#!/bin/sh\n#ZG --cpu 2\n").contains("job.sh:2: unexpected argument '--cpu'")
        );
        assert!(refused("#!/bin/sh\n#ZG --name 'x\n").contains("job.sh:2: unclosed quote"));
    }
}
