//! The environment variables that a job inherits from this shell: all of them, except for those
//! that are specific to this session or machine, and those that look secret and that the user
//! withholds.

pub mod consent;
mod secret;

use std::env;
use std::ffi::{OsStr, OsString};
use std::path::Path;

use client::report::{Failure, Notes};
use client::request::{Text, Umask, Variable};
use client::{Connection, JobRequest};
use job::TemplateNames;
use job::environment_variables::{POOL_VARIABLES, is_of_worker};

use crate::local::{stack_limit, umask};
use crate::workspace::git;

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

/// Resolves the values of all environment variables of a request. Only values that were typed
/// may have placeholders.
pub fn settle_variables(
    request: &mut JobRequest,
    names: &TemplateNames<'_>,
) -> Result<(), Failure> {
    let mut prefixes: Vec<Vec<u8>> = std::mem::take(&mut request.env_all)
        .then(Vec::new)
        .into_iter()
        .collect();
    for variable in std::mem::take(&mut request.env) {
        match (&variable.value, variable.name.0.strip_suffix(b"*")) {
            (None, Some(prefix)) => prefixes.push(prefix.to_vec()),
            (None, None) if !variable.name.0.is_empty() => copy(request, variable.name, names)?,
            _ => request.env.push(variable),
        }
    }

    for prefix in prefixes {
        let is_meant = |name: &OsStr| {
            name.as_encoded_bytes().starts_with(&prefix)
                && !is_own_variable(&name.to_string_lossy())
        };
        let matching: Vec<_> = env::vars_os().filter(|(name, _)| is_meant(name)).collect();
        if matching.is_empty() {
            let message = format!(
                "--env '{}*': no such environment variable is set",
                Text(prefix)
            );
            return Err(Failure::usage(message).hint("Set one, or use --env NAME=VALUE"));
        }
        for (name, value) in matching {
            add(request, names, name, value);
        }
    }
    Ok(())
}

/// Gives a request the value that an environment variable has in this process.
fn copy(request: &mut JobRequest, name: Text, names: &TemplateNames<'_>) -> Result<(), Failure> {
    let Some(value) = env::var_os(name.as_os_str()) else {
        let message = format!("--env {name}: the environment variable is not set");
        return Err(Failure::usage(message).hint("Set it, or use --env NAME=VALUE"));
    };
    request.inherit(Variable::literal(name, value, names));
    Ok(())
}

/// Gives a request the umask and the stack limit of this process, as its defaults.
pub(crate) fn add_limits(request: &mut JobRequest) {
    let inherited = request.inherited.get_or_insert_default();
    inherited.umask = Some(Umask(umask()));
    inherited.stack_limit = Some(stack_limit());
}

/// What a job can use of this shell.
#[derive(Clone, Copy)]
pub struct Inheritance {
    pub has_workspace: bool,
    pub has_home: bool,
    /// True if the program was not found locally, so that the worker's own `PATH` has to find it.
    pub is_program_unknown: bool,
}

/// The variables of this shell that do not describe this machine.
fn portable_variables() -> Vec<(OsString, OsString)> {
    env::vars_os()
        .filter(|(name, value)| !is_of_machine(&name.to_string_lossy(), value))
        .collect()
}

/// Adds the environment variables that are sent by default. Returns a note about withheld ones.
pub(crate) fn add_defaults(
    connection: &mut Connection,
    notes: &dyn Notes,
    request: &mut JobRequest,
    names: &TemplateNames<'_>,
    inheritance: Inheritance,
) -> Result<Option<String>, Failure> {
    let mut variables = portable_variables();
    variables.retain(|(name, _)| {
        let is_true_only_here = !inheritance.has_home
            && matches_any(&OF_USER, &name.to_string_lossy())
            || inheritance.is_program_unknown && name == "PATH";
        !is_true_only_here && !has(request, &name.into())
    });

    let consent = consent::decide(connection, notes, &variables)?;
    request.inherited.get_or_insert_default().only_on = consent.only_on;
    for (name, value) in variables {
        if !consent.withheld.contains(&*name.to_string_lossy()) {
            add(request, names, name, value);
        }
    }

    // Set the value that an unset `LANG` implies here, so that the worker's own settings do not
    // apply.
    add(request, names, "LANG", "C");
    let zone = Path::new("/etc/localtime").read_link().unwrap_or_default();
    if let Some((_, zone)) = zone.to_string_lossy().split_once("zoneinfo/") {
        add(request, names, "TZ", zone);
    }
    if inheritance.has_workspace {
        add_git_settings(request, names);
    }
    Ok(consent.note)
}

/// Returns true if jobs inherit a variable of this name only with `--env`, whatever its value.
pub fn is_never_inherited(name: &str) -> bool {
    is_of_machine(name, OsStr::new(""))
}

fn is_of_machine(name: &str, value: &OsStr) -> bool {
    let is_of_batch_job = OF_BATCH_JOB
        .iter()
        .any(|(mark, patterns)| matches_any(patterns, name) && env::var_os(mark).is_some());

    is_own_variable(name)
        || is_of_batch_job
        || is_of_worker(name)
        || matches_any(OF_MACHINE, name)
        || POOL_VARIABLES.contains(&name)
        || PLACES.contains(&name) && Path::new(value).is_absolute()
}

fn matches_any(patterns: &[&str], name: &str) -> bool {
    patterns.iter().any(|it| job::matches_name(it, name))
}

/// Makes git trust its index, and keeps it from rewriting the index.
fn add_git_settings(request: &mut JobRequest, names: &TemplateNames<'_>) {
    const COUNT: &str = "GIT_CONFIG_COUNT";
    let own = request.env.iter().rfind(|it| it.name.0 == COUNT.as_bytes());
    let own = own.and_then(|it| it.value.as_ref()?.to_string().parse().ok());
    request.env.retain(|it| it.name.0 != COUNT.as_bytes());

    // git refuses to run if one of the user's settings was not sent.
    let is_sent = |at: &usize| {
        ["KEY", "VALUE"]
            .iter()
            .all(|part| has(request, &format!("GIT_CONFIG_{part}_{at}").into()))
    };
    let mut count = (0..own.unwrap_or(0)).take_while(is_sent).count();
    for (key, value) in git::SETTINGS {
        for (part, text) in [("KEY", key), ("VALUE", value)] {
            request.inherit(format!("GIT_CONFIG_{part}_{count}={text}").into());
        }
        count += 1;
    }

    add(request, names, COUNT, count.to_string());
    add(request, names, "GIT_OPTIONAL_LOCKS", "0");
}

/// True if the request sets this environment variable, or has a secret of this name.
fn has(request: &JobRequest, name: &Text) -> bool {
    request.env.iter().any(|variable| variable.name == *name)
        || request.secret.iter().any(|it| it.as_bytes() == name.0)
}

/// Lets a request inherit an environment variable, unless the request already sets it.
fn add(
    request: &mut JobRequest,
    names: &TemplateNames<'_>,
    name: impl Into<Text>,
    value: impl Into<Text>,
) {
    let name = name.into();
    if !has(request, &name) {
        request.inherit(Variable::literal(name, value, names));
    }
}
