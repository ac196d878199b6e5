//! The environment variables that a job inherits from this shell: all of them, except for those
//! that are specific to this session or machine, and those that look like secrets.

use std::env;
use std::ffi::OsStr;
use std::path::Path;

use client::JobRequest;
use client::report::Failure;
use client::request::{Text, Variable};
use job::TemplateNames;

use crate::workspace::git;

/// Names that describe this session or machine. `*` at either end matches any text. These are
/// omitted without a note, so none of them may be a name that people give to a parameter.
#[rustfmt::skip]
const OF_MACHINE: &[&str] = &[
    // The login and its terminal.
    "SSH_*", "SUDO_*", "XDG_RUNTIME_DIR", "XDG_SESSION_*", "XDG_SEAT*", "XDG_VTNR", "DBUS_*",
    "XDG_CURRENT_DESKTOP", "DESKTOP_SESSION", "SESSION_MANAGER", "GNOME_*", "KDE_SESSION_*",
    "DISPLAY", "WAYLAND_DISPLAY", "XAUTHORITY", "WINDOWID", "TERM", "TERM_PROGRAM*",
    "TERM_SESSION_ID", "TERMCAP", "COLORTERM", "LS_COLORS", "TMUX*", "STY", "KITTY_*", "ITERM_*",
    "KONSOLE_*", "VTE_VERSION", "VSCODE_*", "WSL_*", "WSLENV", "WT_SESSION", "WT_PROFILE_ID",
    "JPY_PARENT_PID", "JPY_SESSION_NAME", "GPG_*", "*_ASKPASS", "KRB5CCNAME", "MOTD_SHOWN", "PS1",
    "PROMPT_COMMAND", "HISTFILE*", "HISTSIZE", "HISTCONTROL", "HISTIGNORE", "HISTTIMEFORMAT",
    "HOSTNAME", "INVOCATION_ID", "JOURNAL_STREAM", "SYSTEMD_EXEC_PID", "MEMORY_PRESSURE_*",
    "NOTIFY_SOCKET", "LISTEN_PID", "LISTEN_FD*", "MAKEFLAGS", "MFLAGS", "MAKELEVEL", "STARSHIP_*",
    "ATUIN_*", "DIRENV_*", "DOCKER_HOST",
    // Schedulers, and this cluster.
    "SLURM*", "PBS_*", "LSB_*", "LSF_*", "SGE_*", "OMPI_COMM_*", "PMI_*", "PMIX_*", "KUBERNETES_*",
    "ZG_*",
    // Devices, and thread counts.
    "*_VISIBLE_DEVICES", "GPU_DEVICE_ORDINAL", "*_NUM_THREADS", "*_MAX_THREADS",
    "OMP_THREAD_LIMIT", "VECLIB_MAXIMUM_THREADS", "GOMAXPROCS", "*_CPU_COUNT", "MC_CORES",
    "R_PARALLELLY_*",
];
/// Names that describe the machine, whether they are in upper or lower case.
#[rustfmt::skip]
const PROXIES: [&str; 6] = [
    "*HTTP_PROXY", "*HTTPS_PROXY", "FTP_PROXY", "SOCKS_PROXY", "ALL_PROXY", "*NO_PROXY",
];
/// Names that describe the machine only if their values are absolute paths. `TEMP` may also be a
/// temperature.
const PLACES: [&str; 4] = ["TMP", "TEMP", "TEMPDIR", "MAIL"];
/// Names whose values are valid for a job only if it sees the user's home.
const OF_USER: [&str; 4] = ["HOME", "USER", "LOGNAME", "XDG_*"];
/// Suffixes that suggest a secret. A name looks secret if one of its components ends in such a
/// suffix, or is one of `SECRET_WORDS`.
#[rustfmt::skip]
const SECRET_ENDINGS: [&str; 9] = [
    "TOKEN", "SECRET", "PASSWORD", "PASSWD", "PASSPHRASE", "APIKEY", "CREDENTIAL", "CREDENTIALS",
    "WEBHOOK",
];
const SECRET_WORDS: [&str; 8] = ["KEY", "PASS", "PW", "PWD", "AUTH", "PAT", "COOKIE", "DSN"];
/// The prefixes of well-known kinds of tokens and keys.
#[rustfmt::skip]
const SECRET_VALUES: [&str; 10] = [
    "ghp_", "gho_", "github_pat_", "glpat-", "hf_", "sk-", "xoxb-", "AKIA", "eyJ", "-----BEGIN",
];
/// Minimum length of a value that can be one of the tokens in `SECRET_VALUES`.
const TOKEN_LENGTH_MIN: usize = 20;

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
            _ => request.env.push(filled(variable, names)?),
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

/// Fills in an environment variable that has no value from the environment of this process.
fn filled(variable: Variable, names: &TemplateNames<'_>) -> Result<Variable, Failure> {
    if variable.value.is_some() || variable.name.0.is_empty() {
        return Ok(variable);
    }

    let value = env::var_os(variable.name.as_os_str()).ok_or_else(|| {
        Failure::usage(format!(
            "--env {}: the environment variable is not set",
            variable.name
        ))
        .hint("Set it, or use --env NAME=VALUE")
    })?;
    Ok(Variable::literal(variable.name, value, names))
}

/// Adds the environment variables that are sent by default, and returns a note about those that
/// look like secrets. If the program is not found locally, the worker's own `PATH` has to find it.
pub(crate) fn add_defaults(
    request: &mut JobRequest,
    names: &TemplateNames<'_>,
    has_workspace: bool,
    has_home: bool,
    is_program_unknown: bool,
) -> Option<String> {
    let mut secret = Vec::new();
    for (name, value) in env::vars_os() {
        let text = name.to_string_lossy();
        let is_true_only_here = is_own_variable(&text)
            || is_of_machine(&text, &value)
            || !has_home && matches_any(&OF_USER, &text)
            || is_program_unknown && text == "PATH";
        if is_true_only_here || has(request, &Text::from(&name)) {
            continue;
        }

        if looks_secret(&text, &value.to_string_lossy()) {
            secret.push(text.into_owned());
        } else {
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
    if has_workspace {
        add_git_settings(request, names);
    }

    secret.sort();
    let subject = if secret.len() == 1 {
        "it looks"
    } else {
        "they look"
    };
    (!secret.is_empty()).then(|| {
        let names = secret.join(", ");
        format!("not sent, because {subject} secret: {names}. Use --secret NAME or --env NAME")
    })
}

fn is_of_machine(name: &str, value: &OsStr) -> bool {
    matches_any(OF_MACHINE, name)
        || matches_any(&PROXIES, &name.to_uppercase())
        || PLACES.contains(&name) && Path::new(value).is_absolute()
}

fn matches_any(patterns: &[&str], name: &str) -> bool {
    patterns.iter().any(|it| job::matches_name(it, name))
}

fn looks_secret(name: &str, value: &str) -> bool {
    let name = name.to_uppercase();
    let is_secret_word = |word: &str| {
        SECRET_WORDS.contains(&word) || SECRET_ENDINGS.iter().any(|end| word.ends_with(end))
    };
    // A password may be a number, but a flag or a small count is not a secret.
    let is_number = value.len() < 8 && value.parse::<f64>().is_ok() && !name.contains("PASS");
    let is_switch = ["", "true", "false", "yes", "no"].contains(&&*value.to_lowercase());
    let is_setting = is_number || is_switch || name.starts_with("GIT_CONFIG_KEY_");
    let is_named = name.split('_').any(is_secret_word) && !is_setting;

    let is_token = value.len() >= TOKEN_LENGTH_MIN
        && SECRET_VALUES.iter().any(|start| value.starts_with(start));
    is_named || is_token || has_password(value)
}

/// True if a text has a URL with a password, or a connection string with one.
fn has_password(value: &str) -> bool {
    let has_in_url = value.split("://").skip(1).any(|rest| {
        let host = rest.split(['/', ' ']).next().unwrap_or_default();
        host.rsplit_once('@')
            .is_some_and(|(user, _)| user.contains(':') || user.len() >= TOKEN_LENGTH_MIN)
    });
    let value = value.to_lowercase();
    has_in_url || value.contains("password=") || value.contains("authorization:")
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
            request
                .env
                .push(format!("GIT_CONFIG_{part}_{count}={text}").into());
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

/// Sets an environment variable, unless the request already sets it.
fn add(
    request: &mut JobRequest,
    names: &TemplateNames<'_>,
    name: impl Into<Text>,
    value: impl Into<Text>,
) {
    let name = name.into();
    if !has(request, &name) {
        request.env.push(Variable::literal(name, value, names));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_look_secret_and_settings_do_not() {
        let looks = |line: &str| {
            let (name, value) = line.split_once('=').unwrap();
            looks_secret(name, value)
        };

        for line in [
            "HF_TOKEN=abc",
            "AWS_SECRET_ACCESS_KEY=abc",
            "PGPASSWORD=1234",
            "wandb_api_key=abc",
            "DATABASE_URL=postgres://ann:abc@host/db",
            "MINE=ghp_0123456789012345678901234567890",
        ] {
            assert!(looks(line), "{line}");
        }
        for line in [
            "MAX_TOKENS=100",
            "LR=0.5",
            "TOKENIZERS_PARALLELISM=false",
            "PAD_TOKEN=0",
            "KEYBOARD=us",
            "ORIGIN=ssh://git@host/a",
            "MODEL=sk-learn",
        ] {
            assert!(!looks(line), "{line}");
        }
    }
}
