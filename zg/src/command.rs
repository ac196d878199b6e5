//! Finds the program of a job's command, and detects mistakes in the command that are visible on this machine.
//!
//! A relative path with a `/` that names a local file is sent with the job. Any other program is looked up on the
//! workers. `zg` never rewrites the arguments. Instead, it refuses a command that cannot work, with an error that
//! explains how to fix it.

use std::collections::BTreeSet;
use std::env;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use client::request::Text;
use client::{JobDraft, JobRequest};
use wire::job::{JobSpec, replace};
use wire::limit;

use super::failure::Failure;
use super::local::inner_path;
use super::output::quoted;
use super::pattern;

/// Directories that every machine has. An argument in one of them is expected to exist on the workers.
const SYSTEM_DIRS: &[&str] =
    &["/bin", "/boot", "/dev", "/etc", "/lib", "/lib64", "/opt", "/proc", "/run", "/sbin", "/sys", "/usr", "/var"];
/// Maximum number of `--input` options that `unsent_files` suggests.
const UNSENT_NAMED_MAX: usize = 3;

pub enum Program {
    /// A local file that is sent with the job. `head` is the whole file if it fits in a request, and otherwise its
    /// beginning.
    Shipped { path: PathBuf, head: Vec<u8> },
    /// A program that is installed on the workers.
    Named,
}

impl Program {
    /// Finds the program of `command`.
    pub fn of(command: &[OsString], request: &JobRequest) -> Result<Program, Failure> {
        let Some(word) = command.first() else { return Ok(Program::Named) };
        check_pattern("--input", request.input.last().cloned(), command)?;
        check_pattern("--output", request.output.last().map(|pattern| pattern.to_string().into()), command)?;
        let path = Path::new(word);
        if path.is_relative() && word.as_bytes().contains(&b'/') && path.is_file() {
            if !is_program(path) {
                return Err(not_a_program(path, request));
            }
            let mut head = Vec::new();
            let read =
                File::open(path).and_then(|file| file.take(limit::PROGRAM_SIZE_MAX as u64 + 1).read_to_end(&mut head));
            read.map_err(|error| Failure::io(path, &error))?;
            return Ok(Program::Shipped { path: path.to_owned(), head });
        }
        // An image has its own programs, and its entry point may accept any arguments.
        if request.image.is_none() && !request.noop {
            check_named(command, request)?;
        }
        Ok(Program::Named)
    }
}

/// Refuses a command that begins with file names because the shell has expanded an unquoted pattern, as in
/// `--input *.csv -- wc`. The option has taken the first of these files as its value.
fn check_pattern(option: &str, last_value: Option<Text>, command: &[OsString]) -> Result<(), Failure> {
    let Some(value) = last_value else { return Ok(()) };
    let (files, rest) = command.split_at(command.iter().take_while(|word| Path::new(word).exists()).count());
    let Some(first) = files.first() else { return Ok(()) };
    let is_separated = rest.first().is_some_and(|word| word == "--");
    // Without `--`, the first of these files may be the program rather than a match of the pattern.
    if !is_separated && (is_program(Path::new(first)) || in_search_path(first).is_some()) {
        return Ok(());
    }
    let files: Vec<&OsStr> = [value.as_os_str()].into_iter().chain(files.iter().map(OsString::as_os_str)).collect();
    let Some(pattern) = pattern::of_files(&files) else { return Ok(()) };
    let mut meant = vec![option.to_owned(), quoted(pattern), "--".to_owned()];
    meant.extend(rest.iter().skip(usize::from(is_separated)).map(quoted));
    let message = format!("{option} takes one value, but the shell expanded a pattern to {} files", files.len());
    Err(Failure::usage(message).hint(format!("Quote the pattern: {}", meant.join(" "))))
}

/// Checks a program that is not sent with the job. Fails if it clearly cannot be an installed program either.
fn check_named(command: &[OsString], request: &JobRequest) -> Result<(), Failure> {
    let word = &command[0];
    let path = Path::new(word);
    if path.is_absolute() {
        if path.is_file() && !is_executable(path) {
            let message = format!("{} is not executable", path.display());
            return Err(Failure::usage(message).hint(format!("Run: chmod +x {}", quoted(word))));
        }
        return Ok(());
    }
    if in_search_path(word).is_some() {
        return Ok(());
    }
    let is_file = path.is_file();
    if is_file && !request.input.is_empty() && !is_program(path) {
        return Err(not_a_program(path, request));
    }
    let has_space = word.as_bytes().iter().any(u8::is_ascii_whitespace);
    if command.len() == 1 && has_space && !is_file {
        let message = format!("no program is named {}", quoted(word));
        return Err(Failure::usage(message).hint(format!("For a shell command, use sh -c {}", quoted(word))));
    }
    Ok(())
}

fn not_a_program(path: &Path, request: &JobRequest) -> Failure {
    let message = format!("{} is not a program: it is not executable and does not begin with #!", path.display());
    let mut hint = format!("To run it, use chmod +x {}, or begin the script with #!/bin/sh", quoted(path));
    if !request.input.is_empty() {
        hint = format!("To pass several files, quote their pattern (--input '*.csv') or repeat --input. {hint}");
    }
    Failure::usage(message).hint(hint)
}

fn is_executable(path: &Path) -> bool {
    path.metadata().is_ok_and(|metadata| metadata.is_file() && metadata.permissions().mode() & 0o111 != 0)
}

/// True for an executable file or a script. Scripts that are sent with the job need not be executable.
fn is_program(path: &Path) -> bool {
    let is_script = || {
        let mut start = [0; 2];
        File::open(path).and_then(|mut file| file.read_exact(&mut start)).is_ok() && start == *b"#!"
    };
    // Opening a pipe would block.
    path.is_file() && (is_executable(path) || is_script())
}

/// Finds an installed program on this machine, as a shell does.
fn in_search_path(name: &OsStr) -> Option<PathBuf> {
    if name.as_bytes().contains(&b'/') {
        return None;
    }
    let path = env::var_os("PATH")?;
    env::split_paths(&path).map(|directory| directory.join(name)).find(|path| is_executable(path))
}

/// Returns the text that `-I` substitutes for a chunk: the chunk's line of `--each-line`, or else its number.
fn replacement(spec: &JobSpec, chunk: u32) -> Vec<u8> {
    let line = spec.entries.get(chunk as usize).cloned();
    line.unwrap_or_else(|| spec.array.number(chunk).to_string().into_bytes())
}

/// Returns a note if arguments name local files that are not sent, with the `--input` options to add.
pub fn unsent_files(spec: &JobSpec) -> Option<String> {
    // With a shared working directory, the workers may have files of the same names.
    if spec.host.cwd.is_some() {
        return None;
    }
    let sent: BTreeSet<&Path> =
        spec.inputs.files.iter().map(|input| Path::new(OsStr::from_bytes(&input.path))).collect();
    let first = replacement(spec, 0);
    let mut flags: BTreeSet<String> = BTreeSet::new();
    let mut names: Vec<PathBuf> = Vec::new();
    let mut renamed = String::new();
    for argument in spec.command.arguments.iter().skip(1) {
        let name = replace(argument, spec.command.replace.as_deref().unwrap_or_default(), &first);
        let path = Path::new(OsStr::from_bytes(&name));
        let inner = inner_path(path);
        let is_sent = inner.iter().flat_map(|path| path.ancestors()).any(|path| sent.contains(path));
        if is_sent || !is_local_file(path, spec.inputs.image.is_some()) {
            continue;
        }
        let typed = OsStr::from_bytes(argument);
        let flag = match &inner {
            // With `--input a/b`, the program would find the file as `b`, so suggest `a/b:a/b`. A path that `-I` has
            // substituted keeps its directories anyway.
            Some(inner) if *argument == *name && inner.components().count() > 1 => {
                quoted(format!("{0}:{0}", inner.display()))
            }
            Some(_) => quoted(typed),
            None => {
                let name = path.file_name().unwrap_or_default();
                if renamed.is_empty() {
                    renamed = format!(", and write {} instead of {}", quoted(name), quoted(typed));
                }
                quoted(typed)
            }
        };
        if flags.insert(format!("--input {flag}")) {
            names.push(path.to_owned());
        }
    }
    let (name, others) = (names.first()?.display(), names.len() - 1);
    let (subject, object) = match others {
        0 => (format!("{name} may"), "it"),
        1 => (format!("{name} and another file may"), "them"),
        _ => (format!("{name} and {others} other files may"), "them"),
    };
    let more = if flags.len() > UNSENT_NAMED_MAX { " .." } else { "" };
    let flags: Vec<String> = flags.into_iter().take(UNSENT_NAMED_MAX).collect();
    Some(format!("zg: {subject} be missing on the workers; to send {object}, add {}{more}{renamed}", flags.join(" ")))
}

/// True if an argument probably names a local file. A directory counts only if the argument contains a `/`, because
/// common words such as `test` are also names of directories.
fn is_local_file(path: &Path, has_image: bool) -> bool {
    let is_absolute = path.is_absolute();
    if is_absolute && (has_image || SYSTEM_DIRS.iter().any(|directory| path.starts_with(directory))) {
        return false;
    }
    let is_named_directory = || !is_absolute && path.as_os_str().as_bytes().contains(&b'/') && path.is_dir();
    path.file_name().is_some() && (path.is_file() || is_named_directory())
}

/// Explains why a chunk ended with exit code 127 before its program ran. If the program exists on this machine, the
/// text also says how to send it.
pub fn not_found_reason(draft: &JobDraft) -> String {
    let spec = &draft.spec;
    let word = OsStr::from_bytes(spec.command.arguments.first().map_or(b"", Vec::as_slice));
    let place = if spec.inputs.image.is_some() { "in the image" } else { "on the worker" };
    if !draft.program.is_empty() || spec.inputs.program.is_some() {
        // The file itself was sent, so its interpreter is missing.
        let first_line = draft.program.split(|byte| *byte == b'\n').next().unwrap_or_default();
        let interpreter = first_line.strip_prefix(b"#!").unwrap_or(b"its dynamic loader").trim_ascii();
        let interpreter = OsStr::from_bytes(interpreter).display();
        return format!("did not start: {} needs {interpreter}, which is not installed {place}", word.display());
    }
    let reason = format!("did not start: {} is not installed {place}", word.display());
    if Path::new(word).is_relative() && is_program(Path::new(word)) {
        return format!("{reason}. To send the local file, write {}", quoted(Path::new(".").join(word)));
    }
    match in_search_path(word) {
        Some(path) => {
            let (input, program) = (quoted(&path), quoted(Path::new(".").join(word)));
            format!("{reason}. To send this machine's copy: --input {input} -- {program}")
        }
        None => reason,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::{self, Permissions};
    use wire::job::{HostAccess, Input, Invocation, JobInputs};

    use wire::ArraySpec;

    /// A directory with a script, an executable file and two tables.
    fn a_directory() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str, mode| {
            fs::write(dir.path().join(name), text).unwrap();
            fs::set_permissions(dir.path().join(name), Permissions::from_mode(mode)).unwrap();
        };
        write("script", "#!/bin/sh\n", 0o644);
        write("binary", "\x7fELF", 0o755);
        write("a.csv", "1,2\n", 0o644);
        write("b.csv", "3,4\n", 0o644);
        dir
    }

    fn words(words: &[&str]) -> Vec<OsString> {
        words.iter().map(OsString::from).collect()
    }

    fn refused(command: &[&str], request: &JobRequest) -> Option<String> {
        Program::of(&words(command), request).err().map(|error| format!("{error:?}"))
    }

    /// Makes `target` relative to the current directory, because only programs with relative paths are sent.
    fn relative(target: &Path) -> String {
        let depth = env::current_dir().unwrap().components().count() - 1;
        format!("{}{}", "../".repeat(depth), target.strip_prefix("/").unwrap().display())
    }

    #[test]
    fn executable_files_and_scripts_are_sent_and_other_files_are_refused() {
        let dir = a_directory();
        let path = |name: &str| relative(&dir.path().join(name));
        for name in ["script", "binary"] {
            let program = Program::of(&words(&[&path(name)]), &JobRequest::default());
            assert!(matches!(program, Ok(Program::Shipped { .. })), "{name}");
        }
        let plain = refused(&[&path("a.csv")], &JobRequest::default()).unwrap();
        assert!(plain.contains("a.csv is not a program") && plain.contains("chmod +x"), "{plain}");
        assert!(!plain.contains("--input"), "{plain}");
        let flags = JobRequest { input: vec!["x".into()], ..JobRequest::default() };
        let with_input = refused(&[&path("a.csv"), "--", "wc"], &flags).unwrap();
        assert!(with_input.contains("quote their pattern"), "{with_input}");
    }

    #[test]
    fn an_unquoted_pattern_is_refused_with_the_command_that_was_meant() {
        let dir = a_directory();
        let [a, b] = ["a.csv", "b.csv"].map(|name| dir.path().join(name).display().to_string());
        let meant = format!("{}/*.csv' -- wc -l", dir.path().display());
        let request = JobRequest { input: vec![a.into()], ..JobRequest::default() };
        for command in [&[b.as_str(), "--", "wc", "-l"][..], &[&b, "wc", "-l"]] {
            let error = refused(command, &request).unwrap();
            assert!(error.contains("expanded a pattern to 2 files"), "{error}");
            assert!(error.contains("--input '") && error.contains(&meant), "{error}");
        }
    }

    #[test]
    fn a_program_next_to_its_input_is_not_taken_for_a_pattern() {
        let dir = tempfile::tempdir().unwrap();
        let [data, run] = ["data", "run"].map(|name| dir.path().join(name));
        fs::write(&data, "").unwrap();
        fs::write(&run, "#!/bin/sh\n").unwrap();
        let flags = JobRequest { input: vec![data.into()], ..JobRequest::default() };
        assert!(matches!(Program::of(&words(&[&relative(&run), "data"]), &flags), Ok(Program::Shipped { .. })));
    }

    #[test]
    fn commands_that_no_worker_can_start_are_refused() {
        let dir = a_directory();
        let path = dir.path().join("script").display().to_string();
        let error = refused(&[&path], &JobRequest::default()).unwrap();
        assert!(error.contains("script is not executable") && error.contains(&format!("chmod +x {path}")), "{error}");
        let error = refused(&["echo $ZG_CHUNK"], &JobRequest::default()).unwrap();
        assert!(error.contains("use sh -c 'echo $ZG_CHUNK'"), "{error}");
        let image = JobRequest { image: Some("x".into()), ..JobRequest::default() };
        assert_eq!(refused(&["echo $ZG_CHUNK"], &image), None, "the image may have a shell as entry point");
        for command in
            [&["sh", "-c", "echo hi"][..], &["not-installed-here", "x"], &["/nowhere/my program"], &["./none"]]
        {
            assert_eq!(refused(command, &JobRequest::default()), None, "{command:?}");
        }
    }

    fn a_spec(arguments: &[&str], inputs: &[&str]) -> JobSpec {
        JobSpec {
            inputs: JobInputs {
                files: inputs.iter().map(|path| Input { path: path.as_bytes().to_vec(), ..Input::default() }).collect(),
                ..JobInputs::default()
            },
            ..JobSpec::of_command(arguments.iter().copied())
        }
    }

    // Tests run in the directory of this crate.
    #[test]
    fn arguments_that_name_local_files_need_an_input() {
        let note = |arguments: &[&str], inputs: &[&str]| unsent_files(&a_spec(arguments, inputs)).unwrap_or_default();
        assert_eq!(
            note(&["wc", "-l", "./Cargo.toml"], &[]),
            "zg: ./Cargo.toml may be missing on the workers; to send it, add --input ./Cargo.toml"
        );
        assert!(note(&["wc", "src/main.rs"], &["main.rs"]).ends_with("add --input src/main.rs:src/main.rs"));
        assert!(note(&["wc", "src/main.rs", "Cargo.toml"], &[]).contains("src/main.rs and another file may"));
        let outside = note(&["wc", "../Cargo.toml"], &["Cargo.toml"]);
        assert!(
            outside.ends_with("add --input ../Cargo.toml, and write Cargo.toml instead of ../Cargo.toml"),
            "{outside}"
        );
        assert_eq!(note(&["wc", "src/main.rs", "./Cargo.toml"], &["src", "Cargo.toml"]), "", "they are sent");
        let others = ["Cargo.toml", "src", "none", "", ".", "./", "..", "/", "/etc/passwd", "/dev/null"];
        assert_eq!(note(&others, &[]), "", "a program, common words, and files of every system");
        let shared = JobSpec {
            host: HostAccess { cwd: Some(b"/home/me".to_vec()), ..a_spec(&["wc", "Cargo.toml"], &[]).host },
            ..a_spec(&["wc", "Cargo.toml"], &[])
        };
        assert_eq!(unsent_files(&shared), None);
    }

    #[test]
    fn the_lines_of_a_job_may_name_local_files_too() {
        let mut spec = JobSpec {
            command: Invocation { replace: Some(b"{}".to_vec()), ..a_spec(&["wc", "{}"], &[]).command },
            ..a_spec(&["wc", "{}"], &[])
        };
        assert_eq!(unsent_files(&spec), None, "there is no file 0");
        (spec.entries, spec.array) = (vec![b"src/main.rs".to_vec()], ArraySpec::plain(1));
        assert!(unsent_files(&spec).is_some_and(|note| note.ends_with("add --input '{}'")));
        spec.inputs = a_spec(&[], &["src"]).inputs;
        assert_eq!(unsent_files(&spec), None);
    }

    #[test]
    fn the_error_for_a_missing_program_explains_how_to_send_it() {
        let reason = |word: &str, program: &str| {
            let mut draft = JobDraft::new(vec![word.into()]);
            draft.program = program.into();
            not_found_reason(&draft)
        };
        assert_eq!(reason("no-such-program", ""), "did not start: no-such-program is not installed on the worker");
        let here = reason("sh", "");
        assert!(here.contains(". To send this machine's copy: --input /") && here.ends_with(" -- ./sh"), "{here}");
        let script = reason("./run", "#!/opt/python9 -u\n");
        assert_eq!(script, "did not start: ./run needs /opt/python9 -u, which is not installed on the worker");
    }
}
