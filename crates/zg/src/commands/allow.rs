//! `zg allow`: the upload policy, which controls which files leave this computer.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use client::Connection;
use client::escape::{printable_path, quoted};
use client::report::Failure;
use job::{can_be_covered, without_dots};
use serde_json::json;
use submit::environment::{consent, is_never_inherited};
use submit::workspace::sharing::Sharing;
use submit::workspace::{Rule, UserRules, shipped_rules};
use terminal::context::{CommandResult, Context};
use terminal::output::Output;

use crate::ui::file_requests;

const DETECTION_TIMEOUT: Duration = Duration::from_secs(5);

const EXAMPLES: &str = "\
Examples:
  zg allow ~/data
  zg allow --hide ~/Documents
  zg allow --shared /scratch
  zg allow --writable /scratch
  zg allow --remove ~/data
  zg allow --env HF_TOKEN
  zg allow --env '*' --hide";

/// Allow jobs to read a local path or a variable, or list the upload rules
///
/// A chunk reads the worker's system directories, such as /usr and /etc. It reads and writes in place
/// the directories that all workers share with this computer, which are detected. Every other path
/// is yours: project files and software are uploaded when the chunk reads them, you are asked before
/// any other file is uploaded, and known credentials are hidden.
///
/// A rule changes this for one file or directory, on this cluster only, and takes precedence over
/// detection. Files that look private, such as .env, need a rule of their own.
///
/// `zg shell` and Python's executor use your files directly, so they can also change what you allow.
#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub struct AllowCommand {
    /// Files or directories; omit them to list the rules
    paths: Vec<PathBuf>,
    /// Treat the arguments as names of environment variables; '*' stands for all that look secret
    ///
    /// Jobs get a variable that looks secret only if you allow it. A rule for a name takes precedence over a
    /// pattern such as 'AWS_*'.
    #[arg(long, requires = "paths", conflicts_with = "shared")]
    env: bool,
    /// Ask before uploading any file in these paths
    #[arg(long, group = "rule", requires = "paths")]
    ask: bool,
    /// Hide these paths, so that programs cannot see that they exist
    #[arg(long, group = "rule", requires = "paths")]
    hide: bool,
    /// Use these directories in place on the workers, even if they were not detected as shared
    ///
    /// Chunks can then read and write them. As with --cwd, jobs then need a worker of your own, or
    /// a Unix user that an operator has set for your account.
    #[arg(long, group = "rule", requires = "paths")]
    shared: bool,
    /// Let jobs write to these directories of the workers, where the files then stay
    #[arg(long, group = "rule", requires = "paths", conflicts_with = "env")]
    writable: bool,
    /// Let jobs run in copy mode if no worker can mount your files
    #[arg(long, conflicts_with_all = ["paths", "all"])]
    copy: bool,
    /// Remove the rules for these paths, or the rule of --copy
    #[arg(long, group = "rule")]
    remove: bool,
    /// Also list the default rules
    #[arg(long, conflicts_with = "paths")]
    all: bool,
}

impl AllowCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let mut connection = context.connect()?;
        let mut rules = UserRules::of_cluster(&connection.cluster().dir)?;
        if self.copy {
            rules.allows_copies = !self.remove;
            rules.save()?;
        } else if self.paths.is_empty() && self.remove {
            return Err(Failure::usage("--remove needs a path").hint("See: zg allow"));
        } else if self.paths.is_empty() {
            let detected = detected_directories(&mut connection, &context.output);
            print_rules(&context.output, &rules, &detected, self.all);
            return Ok(0);
        }

        if self.env {
            for name in &self.paths {
                self.apply_to_variable(&mut rules, &name.to_string_lossy())?;
            }
            consent::save(&mut connection, &rules)?;
        } else if !self.copy {
            for path in &self.paths {
                self.apply(&mut rules, path, &context.output)?;
            }
            rules.save()?;

            // Jobs may be waiting for files that the new rules allow.
            file_requests::start_serving_files(connection.cluster(), &context.output);
        }
        print_rules(&context.output, &rules, &[], false);
        Ok(0)
    }

    fn apply_to_variable(&self, rules: &mut UserRules, name: &str) -> Result<(), Failure> {
        if self.remove {
            let removed = rules.variables.remove(name).map(drop);
            return removed.ok_or_else(|| no_rule(name));
        }

        let plain = name
            .strip_prefix('*')
            .or(name.strip_suffix('*'))
            .unwrap_or(name);
        if name.is_empty() || !plain.chars().all(job::is_word_character) {
            let message = format!("{} is not the name of a variable", quoted(name));
            return Err(Failure::usage(message).hint("Put quotes around a pattern: --env '*'"));
        }
        if self.rule() == Rule::Send && is_never_inherited(name) {
            let name = quoted(name);
            let message = format!("{name} describes this machine, so jobs do not inherit it");
            return Err(
                Failure::usage(message).hint(format!("Give it to a job with: --env {name}"))
            );
        }
        rules.variables.insert(name.into(), self.rule());
        Ok(())
    }

    fn apply(&self, rules: &mut UserRules, typed: &Path, output: &Output) -> Result<(), Failure> {
        let real = typed.canonicalize();
        if self.remove {
            let absolute = std::path::absolute(typed).unwrap_or_default();
            let path = real.unwrap_or_else(|_| without_dots(&absolute));
            let removed = rules.paths.remove(&path).map(drop);
            return removed.ok_or_else(|| no_rule(&path));
        }

        let is_send = self.rule() == Rule::Send;
        let real = match (real, new_entry(typed).filter(|_| is_send)) {
            (Ok(real), _) => real,
            (Err(_), Some(new)) => {
                output.note(&format!("zg: {} does not exist yet", quoted(&new)));
                new
            }
            // Only the workers need to have it.
            (Err(_), None) if self.writable && typed.is_absolute() => without_dots(typed),
            (Err(error), None) => return Err(Failure::unreadable(typed, &error)),
        };
        if self.shared && !(real.is_dir() && can_be_covered(&real)) {
            let message = format!("{} cannot be shared", quoted(&real));
            return Err(Failure::usage(message).hint("Name a directory outside the system"));
        }

        if self.writable && !can_be_covered(&real) {
            let message = format!("{} cannot be made writable", quoted(&real));
            return Err(Failure::usage(message).hint("Name a directory outside the system"));
        }

        rules.paths.insert(real, self.rule());
        Ok(())
    }

    fn rule(&self) -> Rule {
        match self {
            Self { ask: true, .. } => Rule::Ask,
            Self { hide: true, .. } => Rule::Hide,
            Self { shared: true, .. } => Rule::Shared,
            Self { writable: true, .. } => Rule::Writable,
            _ => Rule::Send,
        }
    }
}

fn no_rule(subject: impl AsRef<OsStr>) -> Failure {
    Failure::usage(format!("{} has no rule", quoted(subject))).hint("See: zg allow")
}

/// The real path of a missing entry that a program could create.
fn new_entry(typed: &Path) -> Option<PathBuf> {
    let path = std::path::absolute(typed).ok()?;
    let real = path.parent()?.canonicalize().ok()?.join(path.file_name()?);
    (!real.is_symlink()).then_some(real)
}

/// The rules are stored on this computer, so they are listed even if the cluster is down.
fn detected_directories(connection: &mut Connection, output: &Output) -> Vec<PathBuf> {
    connection.timeout = DETECTION_TIMEOUT;
    match Sharing::detect(connection) {
        Ok(mut sharing) => {
            if sharing.is_only_this_computer && !sharing.cannot_mount {
                output.note(
                    "zg: all workers are on this computer, so your home is not shared by default",
                );
                let home = std::env::home_dir().and_then(|home| home.canonicalize().ok());
                sharing.shared.retain(|path| Some(path) != home.as_ref());
            }
            sharing.shared
        }
        Err(failure) => {
            let why = failure.message;
            output.note(&format!("zg: cannot detect shared directories: {why}"));
            Vec::new()
        }
    }
}

fn print_rules(output: &Output, rules: &UserRules, detected: &[PathBuf], with_defaults: bool) {
    let defaults = shipped_rules().into_iter().filter(|_| with_defaults);
    let defaults = defaults.map(|(rule, inner)| (rule, Path::new("~").join(inner)));

    let mut values = Vec::new();
    let mut rows = Vec::new();
    for (rule, path) in rules.listed().chain(defaults) {
        values.push(json!({ "rule": rule.word(), "path": path.to_string_lossy() }));
        let path = printable_path(&path);
        rows.push(vec![rule.to_string(), path]);
    }

    // A rule of the user takes precedence.
    let has_rule = |path: &Path| rules.paths.keys().any(|it| path.starts_with(it));
    for path in detected.iter().filter(|path| !has_rule(path)) {
        let rule = Rule::Shared.word();
        values.push(json!({ "rule": rule, "path": path.to_string_lossy(), "is_detected": true }));
        let path = printable_path(path);
        rows.push(vec![format!("{rule} (detected)"), path]);
    }

    output.value("rules", values.into(), || {
        output.table(&["RULE", "PATH"], &rows)
    });
}
