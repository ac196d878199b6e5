//! The `main` function that all roles share: it finds the settings, joins a cluster if asked to, and prints errors.

use std::ffi::{CString, OsString};
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use wire::Role;

use crate::join::{self, JOIN_VARIABLE};

/// The option that only workers have. They remove it before they call `run`.
pub const TRUST_OPTION: &str = "--trust-all-accounts";

/// The command line of a role.
#[derive(Default)]
struct Arguments {
    settings: Option<PathBuf>,
    /// Path of an invitation.
    join: Option<PathBuf>,
    dir: Option<PathBuf>,
}

impl Arguments {
    /// `None` = the arguments are not valid.
    fn parse(words: impl IntoIterator<Item = OsString>) -> Option<Self> {
        let mut arguments = Self::default();
        let mut words = words.into_iter();
        while let Some(word) = words.next() {
            let (place, value) = match word.to_str() {
                Some("--join") => (&mut arguments.join, words.next()?),
                Some("--dir") => (&mut arguments.dir, words.next()?),
                Some(option) if option.starts_with('-') => return None,
                Some(_) | None => (&mut arguments.settings, word),
            };
            if place.replace(value.into()).is_some() {
                return None;
            }
        }
        Some(arguments)
    }
}

/// What a role does, in one line.
pub fn about(role: Role) -> &'static str {
    match role {
        Role::Master => "Run a master, which keeps the replicated log of jobs and results",
        Role::LoadBalancer => "Run a load balancer, which assigns chunks to workers",
        Role::Storage => "Run a storage node, which keeps files",
        Role::Worker => "Run a worker, which runs the programs of jobs",
        Role::Gateway => "Run a gateway, which serves the REST API and the web page",
        Role::Client => "Run arrays of programs on many machines",
    }
}

/// The text of a role's `--help`.
pub fn help(role: Role) -> String {
    format!(
        "{}\n\n{}\n\n`zg {role}` and `zg-{role}` are the same. Both take --help and --version.\n",
        about(role),
        usage(role)
    )
}

fn usage(role: Role) -> String {
    let name = format!("zg-{role}");
    let mut usage = format!("usage: {name} SETTINGS.toml");
    if role != Role::Gateway {
        let dir = join::default_dir(role);
        usage += &format!(
            "\n       {name} --join FILE [--dir DIR]\n\n  --join FILE  Join a cluster with an invitation from zg invite \
             {role}; - = standard input.\n               {JOIN_VARIABLE} can hold the text of the file instead.\n  \
             --dir DIR    Directory for keys, settings and data [default: {}]",
            dir.display()
        );
    }
    if role == Role::Worker {
        usage += &format!(
            "\n  {TRUST_OPTION}\n               Run the jobs of all accounts even if this worker cannot change its \
             user.\n               Their programs can then read and write all files of that user.\n  \
             --label KEY=VALUE\n               Add a label, which jobs can ask for with --require.\n  \
             --resource NAME=N\n               Offer a pool, from which jobs take with --resource.\n  \
             --until TIME Stop after a duration such as 8h, or at @SECONDS since 1970."
        );
    }
    usage
}

/// Reads the `arguments`, without the name of the program, starts logging, and calls `run` with the path of the
/// settings.
pub fn run<E: Display>(
    role: Role,
    arguments: impl IntoIterator<Item = OsString>,
    run: impl FnOnce(&Path) -> Result<(), E>,
) -> ExitCode {
    let name = format!("zg-{role}");
    let arguments: Vec<OsString> = arguments.into_iter().collect();
    if arguments.iter().any(|argument| argument == "--help" || argument == "-h") {
        print!("{}", help(role));
        return ExitCode::SUCCESS;
    }
    if arguments.iter().any(|argument| argument == "--version" || argument == "-V") {
        println!("{name} {}", env!("CARGO_PKG_VERSION"));
        return ExitCode::SUCCESS;
    }
    // Tools such as top show this name. Without it, every role that `zg` runs would be called zg.
    let _ = rustix::thread::set_name(&CString::new(name.as_str()).expect("it has no NUL"));
    let settings = match Arguments::parse(arguments) {
        Some(Arguments { settings: Some(path), join: None, dir: None }) => Ok(path),
        Some(Arguments { settings: None, join, dir })
            if join.is_some() || std::env::var_os(JOIN_VARIABLE).is_some() =>
        {
            crate::log::init();
            join::settings(role, join.as_deref(), &dir.unwrap_or_else(|| join::default_dir(role)))
        }
        Some(_) | None => {
            eprintln!("{}", usage(role));
            return ExitCode::from(2);
        }
    };
    crate::log::init();
    let outcome = match settings {
        Ok(path) => run(&path).map_err(|error| error.to_string()),
        Err(error) => Err(error.to_string()),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{name}: {error}");
            ExitCode::FAILURE
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Option<(Option<PathBuf>, Option<PathBuf>, Option<PathBuf>)> {
        let words = text.split_whitespace().map(OsString::from);
        Arguments::parse(words).map(|Arguments { settings, join, dir }| (settings, join, dir))
    }

    #[test]
    fn a_process_starts_from_settings_or_joins() {
        let path = |text: &str| Some(PathBuf::from(text));
        assert_eq!(parse("w1.toml"), Some((path("w1.toml"), None, None)));
        assert_eq!(parse("--join - --dir d"), Some((None, path("-"), path("d"))));
        assert_eq!(parse("--dir d --join i"), Some((None, path("i"), path("d"))));
        for wrong in ["a b", "--join", "--join a --join b", "--fast", "-x"] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
