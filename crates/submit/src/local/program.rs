//! Finds the program of a job's command, and detects mistakes in the command that are visible on
//! this machine.
//!
//! `zg` never rewrites the arguments. Instead, it refuses a command that cannot work, with an error
//! that explains how to fix it.

use std::env;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use client::escape::quoted;
use client::report::Failure;
use client::request::{TableSource, Text};
use client::{JobDraft, JobRequest};
use wire::job::Project;
use wire::path::as_path;

use super::pattern;

/// Maximum number of bytes of a script that are searched for options.
const HEAD_SIZE_MAX: u64 = 1 << 20;

pub enum Program {
    /// A local file that is named by a relative path, with its first bytes.
    Local { path: PathBuf, head: Vec<u8> },
    /// Any other program.
    Named,
}

impl Program {
    /// Finds the program of `command`.
    pub fn of(command: &[OsString], request: &JobRequest) -> Result<Program, Failure> {
        let Some(word) = command.first() else {
            return Ok(Program::Named);
        };

        check_pattern("--input", request.input.last().cloned(), command)?;
        check_pattern(
            "--output",
            request
                .output
                .last()
                .map(|pattern| pattern.to_string().into()),
            command,
        )?;
        if let Some(TableSource::EachFile(pattern)) = request.table.0.last() {
            check_pattern("--each-file", Some(pattern.clone()), command)?;
        }

        let path = Path::new(word);
        if path.is_relative() && word.as_bytes().contains(&b'/') && path.is_file() {
            if !is_program(path) {
                return Err(not_a_program(path, request));
            }
            let mut head = Vec::new();
            let read =
                File::open(path).and_then(|file| file.take(HEAD_SIZE_MAX).read_to_end(&mut head));
            read.map_err(|error| Failure::io(path, &error))?;
            return Ok(Program::Local {
                path: path.to_owned(),
                head,
            });
        }

        // An image has its own programs, and its entry point may accept any arguments.
        if request.image.is_none() && !request.noop {
            check_named(command, request)?;
        }
        Ok(Program::Named)
    }
}

/// Refuses a command that begins with file names because the shell has expanded an unquoted
/// pattern, as in `--input *.csv -- wc`. The option has taken the first of these files as its
/// value.
fn check_pattern(
    option: &str,
    last_value: Option<Text>,
    command: &[OsString],
) -> Result<(), Failure> {
    let Some(value) = last_value else {
        return Ok(());
    };
    let (files, rest) = command.split_at(
        command
            .iter()
            .take_while(|word| Path::new(word).exists())
            .count(),
    );
    let Some(first) = files.first() else {
        return Ok(());
    };

    let is_separated = rest.first().is_some_and(|word| word == "--");
    // Without `--`, the first of these files may be the program rather than a match of the pattern.
    if !is_separated && (is_program(Path::new(first)) || in_search_path(first).is_some()) {
        return Ok(());
    }
    let files: Vec<&OsStr> = [value.as_os_str()]
        .into_iter()
        .chain(files.iter().map(OsString::as_os_str))
        .collect();
    let Some(pattern) = pattern::of_files(&files) else {
        return Ok(());
    };

    let mut meant = vec![option.to_owned(), quoted(pattern), "--".to_owned()];
    meant.extend(rest.iter().skip(usize::from(is_separated)).map(quoted));
    let message = format!(
        "{option} takes one value, but the shell expanded a pattern to {} files",
        files.len()
    );
    Err(Failure::usage(message).hint(format!("Quote the pattern: {}", meant.join(" "))))
}

/// Checks a program that is not sent with the job. Fails if it clearly cannot be an installed
/// program either.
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
        return Err(Failure::usage(message)
            .hint(format!("For a shell command, use --shell {}", quoted(word))));
    }
    Ok(())
}

fn not_a_program(path: &Path, request: &JobRequest) -> Failure {
    let message = format!(
        "{} is not a program: it is not executable and does not begin with #!",
        path.display()
    );
    let mut hint = format!(
        "To run it, use chmod +x {}, or begin the script with #!/bin/sh",
        quoted(path)
    );
    if !request.input.is_empty() {
        hint = format!(
            "To pass several files, quote their pattern (--input '*.csv') or repeat --input. {hint}"
        );
    }
    Failure::usage(message).hint(hint)
}

pub fn is_executable(path: &Path) -> bool {
    path.metadata()
        .is_ok_and(|metadata| metadata.is_file() && metadata.permissions().mode() & 0o111 != 0)
}

/// True for an executable file or a script. Scripts that are sent with the job need not be
/// executable.
fn is_program(path: &Path) -> bool {
    let is_script = || {
        let mut start = [0; 2];
        File::open(path)
            .and_then(|mut file| file.read_exact(&mut start))
            .is_ok()
            && start == *b"#!"
    };
    // Opening a pipe would block.
    path.is_file() && (is_executable(path) || is_script())
}

/// Finds an installed program on this machine, as a shell does.
fn in_search_path(name: &OsStr) -> Option<PathBuf> {
    search(name, &env::var_os("PATH")?)
}

/// Like `in_search_path`, for this value of `PATH`.
pub(crate) fn search(name: &OsStr, path: &OsStr) -> Option<PathBuf> {
    let mut found = env::split_paths(path).map(|directory| directory.join(name));
    found.find(|path| !name.as_bytes().contains(&b'/') && is_executable(path))
}

/// Explains why a chunk ended with exit code 127 before its program ran, and how to fix that.
pub fn not_found_reason(draft: &JobDraft) -> String {
    let spec = &draft.spec;
    let word = as_path(spec.command.arguments.first().map_or(b"", Vec::as_slice));
    let place = if spec.inputs.image.is_some() {
        "in the image"
    } else {
        "on the worker"
    };

    let path = spec.project.program.as_deref().map_or(word, as_path);
    let is_mounted = is_sent(&spec.project, path);
    let is_in_project_dir =
        path.is_relative() && path.components().count() > 1 && spec.host.cwd.is_none();
    if !draft.program.is_empty()
        || spec.inputs.program.is_some()
        || (is_in_project_dir || is_mounted) && path.is_file()
    {
        // The file itself was sent, so its interpreter is missing.
        let mut head = draft.program.clone();
        let _ = File::open(path).and_then(|file| file.take(256).read_to_end(&mut head));
        let first_line = head.split(|byte| *byte == b'\n').next().unwrap_or_default();
        let interpreter = first_line
            .strip_prefix(b"#!")
            .unwrap_or(b"its dynamic loader")
            .trim_ascii();
        let interpreter = OsStr::from_bytes(interpreter).display();
        return format!(
            "did not start: {} needs {interpreter}, which is not installed {place}",
            word.display()
        );
    }

    let reason = format!("did not start: {} is not installed {place}", path.display());
    if path.is_relative() && !is_in_project_dir && spec.host.cwd.is_none() && is_program(path) {
        return format!(
            "{reason}. To send the local file, write {}",
            quoted(Path::new(".").join(word))
        );
    }

    if spec.inputs.image.is_some() {
        return reason;
    }
    format!("{reason}. Install it there, or use a conda environment or --image")
}

/// True if a job finds this machine's file at an absolute path.
fn is_sent(project: &Project, path: &Path) -> bool {
    let roots = project
        .workspace
        .iter()
        .flat_map(|workspace| &workspace.roots);
    let roots = roots.map(|root| &root.path);
    let mounts = project.mounts.iter().map(|mount| &mount.path);
    roots.chain(mounts).any(|above| path.starts_with(above))
}

/// True if a job runs a program at a local path, but the program is not sent with the job.
pub fn is_unsent(project: &Project) -> bool {
    let program = project.program.as_deref().map(as_path);
    program.is_some_and(|path| path.is_absolute() && !is_sent(project, path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::{self, Permissions};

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
        Program::of(&words(command), request)
            .err()
            .map(|error| format!("{error:?}"))
    }

    /// Makes `target` relative to the current directory, because only programs with relative paths
    /// are sent.
    fn relative(target: &Path) -> String {
        let depth = env::current_dir().unwrap().components().count() - 1;
        format!(
            "{}{}",
            "../".repeat(depth),
            target.strip_prefix("/").unwrap().display()
        )
    }

    #[test]
    fn executable_files_and_scripts_are_sent_and_other_files_are_refused() {
        let dir = a_directory();
        let path = |name: &str| relative(&dir.path().join(name));
        for name in ["script", "binary"] {
            let program = Program::of(&words(&[&path(name)]), &JobRequest::default());
            assert!(matches!(program, Ok(Program::Local { .. })), "{name}");
        }
        let plain = refused(&[&path("a.csv")], &JobRequest::default()).unwrap();
        assert!(
            plain.contains("a.csv is not a program") && plain.contains("chmod +x"),
            "{plain}"
        );
        assert!(!plain.contains("--input"), "{plain}");
        let flags = JobRequest {
            input: vec!["x".into()],
            ..JobRequest::default()
        };
        let with_input = refused(&[&path("a.csv"), "--", "wc"], &flags).unwrap();
        assert!(with_input.contains("quote their pattern"), "{with_input}");
    }

    #[test]
    fn an_unquoted_pattern_is_refused_with_the_command_that_was_meant() {
        let dir = a_directory();
        let [a, b] = ["a.csv", "b.csv"].map(|name| dir.path().join(name).display().to_string());
        let meant = format!("{}/*.csv' -- wc -l", dir.path().display());
        let request = JobRequest {
            input: vec![a.into()],
            ..JobRequest::default()
        };
        for command in [&[b.as_str(), "--", "wc", "-l"][..], &[&b, "wc", "-l"]] {
            let error = refused(command, &request).unwrap();
            assert!(error.contains("expanded a pattern to 2 files"), "{error}");
            assert!(
                error.contains("--input '") && error.contains(&meant),
                "{error}"
            );
        }
    }

    #[test]
    fn a_program_next_to_its_input_is_not_taken_for_a_pattern() {
        let dir = tempfile::tempdir().unwrap();
        let [data, run] = ["data", "run"].map(|name| dir.path().join(name));
        fs::write(&data, "").unwrap();
        fs::write(&run, "#!/bin/sh\n").unwrap();
        let flags = JobRequest {
            input: vec![data.into()],
            ..JobRequest::default()
        };
        assert!(matches!(
            Program::of(&words(&[&relative(&run), "data"]), &flags),
            Ok(Program::Local { .. })
        ));
    }

    #[test]
    fn commands_that_no_worker_can_start_are_refused() {
        let dir = a_directory();
        let path = dir.path().join("script").display().to_string();
        let error = refused(&[&path], &JobRequest::default()).unwrap();
        assert!(
            error.contains("script is not executable")
                && error.contains(&format!("chmod +x {path}")),
            "{error}"
        );

        let error = refused(&["echo $ZG_CHUNK"], &JobRequest::default()).unwrap();
        assert!(error.contains("use --shell 'echo $ZG_CHUNK'"), "{error}");
        let image = JobRequest {
            image: Some("x".into()),
            ..JobRequest::default()
        };
        assert_eq!(
            refused(&["echo $ZG_CHUNK"], &image),
            None,
            "the image may have a shell as entry point"
        );

        for command in [
            &["sh", "-c", "echo hi"][..],
            &["not-installed-here", "x"],
            &["/nowhere/my program"],
            &["./none"],
        ] {
            assert_eq!(
                refused(command, &JobRequest::default()),
                None,
                "{command:?}"
            );
        }
    }

    #[test]
    fn the_error_for_a_missing_program_names_the_fix() {
        let reason = |word: &str, program: &str| {
            let mut draft = JobDraft::new(vec![word.into()]);
            draft.program = program.into();
            not_found_reason(&draft)
        };
        assert_eq!(
            reason("sh", ""),
            "did not start: sh is not installed on the worker. Install it there, or use a conda \
             environment or --image"
        );
        let script = reason("./run", "#!/opt/python9 -u\n");
        assert_eq!(
            script,
            "did not start: ./run needs /opt/python9 -u, which is not installed on the worker"
        );
    }
}
