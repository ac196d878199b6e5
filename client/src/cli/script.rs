//! `#ZG` lines: flags in the leading comment of a script, like Slurm's `#SBATCH` lines.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;

use clap::Parser;

use super::failure::Failure;
use super::flags::JobFlags;
use super::output::quoted;

const PREFIX: &[u8] = b"#ZG ";
/// The prefixes of option lines for other schedulers: Slurm and HyperQueue.
const FOREIGN_PREFIXES: [&str; 2] = ["#SBATCH", "#HQ"];

#[derive(Parser)]
#[command(name = "#ZG", no_binary_name = true, disable_help_flag = true)]
struct ScriptLine {
    #[command(flatten)]
    flags: JobFlags,
}

/// The lines of the leading comment, with their numbers. Only scripts have one.
fn comment(program: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    let script = if program.starts_with(b"#!") { program } else { b"" };
    (1..).zip(script.split(|byte| *byte == b'\n')).take_while(|(_, line)| line.is_empty() || line.starts_with(b"#"))
}

/// Refuses a script with Windows line endings: the carriage return would become part of its interpreter's name.
pub fn check_line_ends(path: &Path, program: &[u8]) -> Result<(), Failure> {
    if !comment(program).next().is_some_and(|(_, line)| line.ends_with(b"\r")) {
        return Ok(());
    }
    let message = format!("{} has Windows line endings (CRLF), so no worker can start it", path.display());
    Err(Failure::usage(message).hint(format!(r"Convert it: sed -i 's/\r$//' {}", quoted(path))))
}

/// Returns a note if a script has options for another scheduler, but no `#ZG` lines.
pub fn foreign_options(path: &Path, program: &[u8]) -> Option<String> {
    if comment(program).any(|(_, line)| line.starts_with(PREFIX)) {
        return None;
    }
    let prefix_of = |line: &[u8]| FOREIGN_PREFIXES.into_iter().find(|prefix| line.starts_with(prefix.as_bytes()));
    let (number, prefix) = comment(program).find_map(|(number, line)| Some((number, prefix_of(line)?)))?;
    let place = format!("{}:{number}", path.display());
    Some(format!("zg: {place}: {prefix} lines are ignored; write options as #ZG --cpus 4 --time-limit 1h"))
}

/// Returns the options in those lines of the leading comment that begin with `prefix`. Trailing comments are ignored.
pub fn options(prefix: &str, path: &Path, program: &[u8]) -> Result<Vec<OsString>, Failure> {
    let mut options = Vec::new();
    for (number, line) in comment(program) {
        let text =
            line.strip_prefix(prefix.as_bytes()).filter(|text| text.starts_with(b" ") || text.starts_with(b"\t"));
        let Some(text) = text else { continue };
        let place = format!("{}:{number}", path.display());
        let words = words(text).ok_or_else(|| Failure::usage(format!("{place}: unclosed quote")))?;
        options.extend(words.into_iter().take_while(|word| !word.as_encoded_bytes().starts_with(b"#")));
    }
    Ok(options)
}

/// The flags in the leading comment of `program`, which was read from `path`.
pub fn flags(path: &Path, program: &[u8]) -> Result<JobFlags, Failure> {
    let mut flags = JobFlags::default();
    for (number, line) in comment(program) {
        let Some(text) = line.strip_prefix(PREFIX) else { continue };
        let place = format!("{}:{number}", path.display());
        let words = words(text).ok_or_else(|| Failure::usage(format!("{place}: unclosed quote")))?;
        flags = parse(&place, words)?.over(flags);
    }
    Ok(flags)
}

/// Parses the flags of a job. `place` is their location in a file, for error messages.
pub fn parse(place: &str, words: Vec<OsString>) -> Result<JobFlags, Failure> {
    let read = ScriptLine::try_parse_from(words).map_err(|error| {
        // Keep only the first paragraph; the rest is usage advice for a command line.
        let message = error.to_string();
        let message = message.split("\n\n").next().unwrap_or_default();
        Failure::usage(format!("{place}: {}", message.trim_start_matches("error: ").trim_end()))
    })?;
    Ok(read.flags)
}

/// Splits a line into words like a shell, with quotes and backslashes. `None` = unclosed quote.
fn words(line: &[u8]) -> Option<Vec<OsString>> {
    let mut words = Vec::new();
    let mut word: Option<Vec<u8>> = None;
    let mut quote = None;
    let mut bytes = line.iter().copied();
    while let Some(byte) = bytes.next() {
        match (quote, byte) {
            (Some(open), _) if byte == open => quote = None,
            (Some(b'\''), _) => word.get_or_insert_default().push(byte),
            (_, b'\\') => word.get_or_insert_default().push(bytes.next()?),
            (None, b'\'' | b'"') => {
                quote = Some(byte);
                word.get_or_insert_default();
            }
            (None, b' ' | b'\t' | b'\r') => words.extend(word.take().map(OsString::from_vec)),
            (None | Some(_), _) => word.get_or_insert_default().push(byte),
        }
    }
    words.extend(word.map(OsString::from_vec));
    quote.is_none().then_some(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<JobFlags, Failure> {
        flags(Path::new("job.sh"), text.as_bytes())
    }

    #[test]
    fn only_flags_in_the_leading_comment_count() {
        let text =
            "#!/bin/sh\n# counts\n#ZG --cpus 2 -J 'two words'\n\n#ZG --env 'A=x y' --env B=\\ z\necho\n#ZG --cpus 9\n";
        let flags = read(text).unwrap_or_else(|error| panic!("{error:?}"));
        assert_eq!(flags.cpus, Some(2000));
        assert_eq!(flags.name, Some("two words".into()));
        assert_eq!(flags.env, ["A=x y", "B= z"]);
    }

    #[test]
    fn a_binary_has_no_flags() {
        let flags = read("\x7fELF\n#ZG --cpus 2\n").unwrap_or_else(|error| panic!("{error:?}"));
        assert_eq!(flags.cpus, None);
    }

    #[test]
    fn windows_line_endings_are_refused() {
        let check = |text: &str| check_line_ends(Path::new("my job.sh"), text.as_bytes());
        let error = format!("{:?}", check("#!/bin/sh\r\necho\r\n").unwrap_err());
        assert!(error.contains("my job.sh has Windows line endings"), "{error}");
        assert!(error.contains(r"sed -i 's/\\r$//' 'my job.sh'"), "{error}");
        for text in ["#!/bin/sh\necho 'a\r'\r\n", "\x7fELF\r\n", ""] {
            assert!(check(text).is_ok(), "{text:?}");
        }
    }

    #[test]
    fn options_of_other_schedulers_are_noted_unless_there_are_zg_lines() {
        let note = |text: &str| foreign_options(Path::new("job.sh"), text.as_bytes());
        let sbatch = "#!/bin/sh\n# A job.\n#SBATCH --time=1:00:00\n#SBATCH --mem=4G\n";
        assert!(note(sbatch).is_some_and(|note| note.starts_with("zg: job.sh:3: #SBATCH lines are ignored")));
        assert!(note("#!/bin/sh\n#HQ --cpus=2\n").is_some_and(|note| note.contains("#HQ lines")));
        assert_eq!(note(&format!("{sbatch}#ZG --mem 4G\n")), None);
        assert_eq!(note("#!/bin/sh\necho\n#SBATCH --mem=4G\n"), None);
    }

    #[test]
    fn an_error_names_the_line() {
        let refused = |text| format!("{:?}", read(text).err().expect("an invalid line"));
        assert!(refused("#!/bin/sh\n#ZG --cpu 2\n").contains("job.sh:2: unexpected argument '--cpu'"));
        assert!(refused("#!/bin/sh\n#ZG --name 'x\n").contains("job.sh:2: unclosed quote"));
    }
}
