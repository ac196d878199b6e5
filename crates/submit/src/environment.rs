//! The environment variables that a job inherits from this shell: all of them, except for those
//! that are specific to this session or machine, and those that look secret and that the user
//! withholds.

pub mod consent;
mod secret;

use std::env;
use std::ffi::{OsStr, OsString};
use std::path::Path;

use client::JobRequest;
use client::report::Failure;
use client::request::{InheritedRequest, Text, Umask, Variable};
use job::TemplateNames;
use job::environment_variables::{POOL_VARIABLES, is_of_worker};

use crate::local::{stack_limit, umask};
use crate::workspace::git;
use consent::Consent;

/// Names that describe this session or machine. `*` at the end matches any text. These are
/// omitted without a note, so each is an exact name, or a prefix that belongs to one program.
#[rustfmt::skip]
const OF_MACHINE: &[&str] = &[
    // The login and its terminal.
    "SSH_*", "SUDO_*", "XDG_RUNTIME_DIR", "XDG_SESSION_*", "XDG_SEAT*", "XDG_VTNR", "DBUS_*",
    "XDG_CURRENT_DESKTOP", "DESKTOP_SESSION", "SESSION_MANAGER", "GNOME_*", "KDE_SESSION_*",
    "DISPLAY", "WAYLAND_DISPLAY", "XAUTHORITY", "WINDOWID", "TERM", "TERM_PROGRAM*",
    "TERM_SESSION_ID", "TERMCAP", "COLORTERM", "LS_COLORS", "TMUX*", "STY", "KITTY_*", "ITERM_*",
    "KONSOLE_*", "VTE_VERSION", "VSCODE_*", "WSL_*", "WSLENV", "WT_SESSION", "WT_PROFILE_ID",
    "JPY_PARENT_PID", "JPY_SESSION_NAME", "GPG_*", "GIT_ASKPASS", "KRB5CCNAME", "MOTD_SHOWN", "PS1",
    "PROMPT_COMMAND", "HISTFILE*", "HISTSIZE", "HISTCONTROL", "HISTIGNORE", "HISTTIMEFORMAT",
    "HOSTNAME", "INVOCATION_ID", "JOURNAL_STREAM", "SYSTEMD_EXEC_PID", "MEMORY_PRESSURE_*",
    "NOTIFY_SOCKET", "LISTEN_PID", "LISTEN_FD*", "MAKEFLAGS", "MFLAGS", "MAKELEVEL", "STARSHIP_*",
    "ATUIN_*", "DIRENV_*", "DOCKER_HOST",
    // This cluster, and the ranks of MPI.
    "ZG_*", "OMPI_COMM_*",
    // Thread counts, besides `POOL_VARIABLES`.
    "OMP_THREAD_LIMIT", "MKL_NUM_THREADS", "OPENBLAS_NUM_THREADS", "GOTO_NUM_THREADS",
    "BLIS_NUM_THREADS", "VECLIB_MAXIMUM_THREADS", "NUMEXPR_NUM_THREADS", "NUMEXPR_MAX_THREADS",
    "NUMBA_NUM_THREADS", "RAYON_NUM_THREADS", "POLARS_MAX_THREADS", "JULIA_NUM_THREADS",
    "JULIA_CPU_THREADS", "GOMAXPROCS", "R_PARALLELLY_*",
];
/// The variable that marks a job of a batch system, and the names that then describe that job.
const OF_BATCH_JOB: [(&str, &[&str]); 7] = [
    ("SLURM_JOB_ID", &["SLURM*"]),
    ("PBS_JOBID", &["PBS_*"]),
    ("LSB_JOBID", &["LSB_*", "LSF_*"]),
    ("SGE_TASK_ID", &["SGE_*"]),
    ("KUBERNETES_SERVICE_HOST", &["KUBERNETES_*"]),
    ("PMI_RANK", &["PMI_*"]),
    ("PMIX_RANK", &["PMIX_*"]),
];
/// Names that describe the machine only if their values are absolute paths. `TEMP` may also be a
/// temperature.
const PLACES: [&str; 4] = ["TMP", "TEMP", "TEMPDIR", "MAIL"];
/// Names whose values are valid for a job only if it sees the user's home.
const OF_USER: [&str; 4] = ["HOME", "USER", "LOGNAME", "XDG_*"];

/// True for an environment variable that describes this shell or the job that this process runs in.
/// No job inherits it.
pub fn is_own_variable(name: &str) -> bool {
    // These two environment variables select the cluster and the account.
    let is_of_job = name.starts_with("ZG_") && !["ZG_CLUSTER", "ZG_ACCOUNT"].contains(&name);
    is_of_job
        || gang::is_launcher_variable(name)
        || ["_", "OLDPWD", "PWD", "SHLVL", "TMPDIR"].contains(&name)
}

/// Environment variables with their values.
type Values = Vec<(OsString, OsString)>;

/// What a job can use of this computer's files, which decides the variables that are valid for it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Inheritance {
    Workspace,
    /// It has no workspace, but sees the user's home.
    Home,
    NoHome,
}

/// The environment of one job.
#[derive(Clone)]
pub(crate) struct Environment {
    /// See `JobRequest::env`. Each variable that has a name has a value.
    pub variables: Vec<Variable>,
    pub inherited: Option<InheritedRequest>,
    /// See `JobRequest::secret`.
    secrets: Vec<String>,
    /// The variables of the shell that submits the job.
    shell: Values,
    /// See `git::hides_change`.
    pub is_git_index_stale: bool,
}

impl Environment {
    /// Resolves the values of the environment variables that a request names. Only values that were
    /// typed may have placeholders.
    pub(crate) fn of(request: &JobRequest, names: &TemplateNames<'_>) -> Result<Self, Failure> {
        Self::in_shell(env::vars_os().collect(), request, names)
    }

    pub(crate) fn in_shell(
        shell: Values,
        request: &JobRequest,
        names: &TemplateNames<'_>,
    ) -> Result<Self, Failure> {
        let mut environment = Self {
            variables: Vec::new(),
            inherited: request.inherited.clone(),
            secrets: request.secret.clone(),
            shell,
            is_git_index_stale: false,
        };

        let mut prefixes = Vec::from_iter(request.env_all.then_some(&b""[..]));
        for variable in &request.env {
            match (&variable.value, variable.name.0.strip_suffix(b"*")) {
                (None, Some(prefix)) => prefixes.push(prefix),
                (None, None) if !variable.name.0.is_empty() => {
                    environment.copy(&variable.name, names)?;
                }
                _ => environment.variables.push(variable.clone()),
            }
        }
        for prefix in prefixes {
            environment.copy_matching(prefix, names)?;
        }
        Ok(environment)
    }

    fn copy(&mut self, name: &Text, names: &TemplateNames<'_>) -> Result<(), Failure> {
        let Some(value) = value_in(&self.shell, name.as_os_str()) else {
            let message = format!("--env {name}: the environment variable is not set");
            return Err(Failure::usage(message).hint("Set it, or use --env NAME=VALUE"));
        };
        self.inherit(Variable::literal(name.clone(), value.to_owned(), names));
        Ok(())
    }

    fn copy_matching(&mut self, prefix: &[u8], names: &TemplateNames<'_>) -> Result<(), Failure> {
        let mut matching = self.shell.clone();
        matching.retain(|(name, _)| {
            name.as_encoded_bytes().starts_with(prefix) && !is_own_variable(&name.to_string_lossy())
        });
        if matching.is_empty() {
            let prefix = Text(prefix.to_vec());
            let message = format!("--env '{prefix}*': no such environment variable is set");
            return Err(Failure::usage(message).hint("Set one, or use --env NAME=VALUE"));
        }

        for (name, value) in matching {
            self.add(names, name, value);
        }
        Ok(())
    }

    /// The value that the job sets for a variable, or else the value in the shell.
    pub(crate) fn value(&self, name: &str) -> Option<&OsStr> {
        let own = self.own_value(name).map(Text::as_os_str);
        own.or_else(|| value_in(&self.shell, name.as_ref()))
    }

    /// The value that the job sets for a variable.
    pub(crate) fn own_value(&self, name: &str) -> Option<&Text> {
        let mut variables = self.variables.iter();
        let last = variables.rfind(|variable| variable.name.0 == name.as_bytes());
        last?.value.as_ref()
    }

    /// Adds the umask and the stack limit of this process, as the job's defaults.
    pub(crate) fn add_limits(&mut self) {
        let inherited = self.inherited.get_or_insert_default();
        inherited.umask = Some(Umask(umask()));
        inherited.stack_limit = Some(stack_limit());
    }

    /// The variables of the shell that the job gets by default, unless the user withholds them. If
    /// the program was not found locally, the worker's own `PATH` has to find it.
    pub(crate) fn offered(&self, inheritance: Inheritance, is_program_unknown: bool) -> Values {
        let mut variables = portable_variables(&self.shell);
        variables.retain(|(name, _)| {
            let is_true_only_here = inheritance == Inheritance::NoHome
                && matches_any(&OF_USER, &name.to_string_lossy())
                || is_program_unknown && name == "PATH";
            !is_true_only_here && !self.has(&name.into())
        });
        variables
    }

    /// Adds the `offered` variables that the user does not withhold, and those that `zg` sets.
    pub(crate) fn add_defaults(
        &mut self,
        offered: Values,
        consent: &Consent,
        inheritance: Inheritance,
        names: &TemplateNames<'_>,
    ) {
        self.inherited.get_or_insert_default().only_on = consent.only_on.clone();
        for (name, value) in offered {
            if !consent.withheld.contains(&*name.to_string_lossy()) {
                self.add(names, name, value);
            }
        }

        // Set the value that an unset `LANG` implies here, so that the worker's own settings do not
        // apply.
        self.add(names, "LANG", "C");
        let zone = Path::new("/etc/localtime").read_link().unwrap_or_default();
        if let Some((_, zone)) = zone.to_string_lossy().split_once("zoneinfo/") {
            self.add(names, "TZ", zone);
        }
        if inheritance == Inheritance::Workspace {
            self.add_git_settings(names);
        }
    }

    /// Makes git trust its index unless that is stale, and keeps it from rewriting the index.
    fn add_git_settings(&mut self, names: &TemplateNames<'_>) {
        const COUNT: &str = "GIT_CONFIG_COUNT";
        let own = self
            .own_value(COUNT)
            .and_then(|count| count.to_string().parse().ok());
        self.variables
            .retain(|variable| variable.name.0 != COUNT.as_bytes());

        // git refuses to run if one of the user's settings was not sent.
        let is_sent = |at: &usize| {
            ["KEY", "VALUE"]
                .iter()
                .all(|part| self.has(&format!("GIT_CONFIG_{part}_{at}").into()))
        };
        let mut count = (0..own.unwrap_or(0)).take_while(is_sent).count();
        let settings = git::SETTINGS
            .into_iter()
            .filter(|_| !self.is_git_index_stale);
        for (key, value) in Vec::from_iter(settings) {
            for (part, text) in [("KEY", key), ("VALUE", value)] {
                self.inherit(format!("GIT_CONFIG_{part}_{count}={text}").into());
            }
            count += 1;
        }

        self.add(names, COUNT, count.to_string());
        self.add(names, "GIT_OPTIONAL_LOCKS", "0");
    }

    /// True if the job sets this environment variable, or has a secret of this name.
    fn has(&self, name: &Text) -> bool {
        self.variables.iter().any(|variable| variable.name == *name)
            || self
                .secrets
                .iter()
                .any(|secret| secret.as_bytes() == name.0)
    }

    /// Inherits an environment variable, unless the job already has it.
    fn add(&mut self, names: &TemplateNames<'_>, name: impl Into<Text>, value: impl Into<Text>) {
        let name = name.into();
        if !self.has(&name) {
            self.inherit(Variable::literal(name, value, names));
        }
    }

    /// Sets an environment variable whose value comes from the shell.
    pub(crate) fn inherit(&mut self, variable: Variable) {
        let inherited = self.inherited.get_or_insert_default();
        inherited.env.insert(variable.name.clone());
        self.variables.push(variable);
    }
}

fn value_in<'a>(shell: &'a Values, wanted: &OsStr) -> Option<&'a OsStr> {
    let (_, value) = shell.iter().find(|(name, _)| name == wanted)?;
    Some(value)
}

/// The variables of a shell that do not describe its machine.
fn portable_variables(shell: &Values) -> Values {
    let mut variables = shell.clone();
    variables.retain(|(name, value)| !is_of_machine(shell, &name.to_string_lossy(), value));
    variables
}

/// Returns true if jobs inherit a variable of this name only with `--env`, whatever its value.
pub fn is_never_inherited(name: &str) -> bool {
    is_of_machine(&env::vars_os().collect(), name, OsStr::new(""))
}

fn is_of_machine(shell: &Values, name: &str, value: &OsStr) -> bool {
    let is_of_batch_job = OF_BATCH_JOB.iter().any(|(mark, patterns)| {
        matches_any(patterns, name) && value_in(shell, mark.as_ref()).is_some()
    });

    is_own_variable(name)
        || is_of_batch_job
        || is_of_worker(name)
        || matches_any(OF_MACHINE, name)
        || POOL_VARIABLES.contains(&name)
        || PLACES.contains(&name) && Path::new(value).is_absolute()
}

fn matches_any(patterns: &[&str], name: &str) -> bool {
    patterns
        .iter()
        .any(|pattern| job::matches_name(pattern, name))
}

#[cfg(test)]
mod tests;
