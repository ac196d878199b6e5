//! The variables of this shell that a job gets. By default these are only those that find software,
//! the locale and the time zone, so that no secret travels by accident.

use std::env;
use std::ffi::OsStr;
use std::path::Path;

use client::JobRequest;
use client::report::Failure;
use client::request::{Text, Variable};
use wire::job::{Project, TemplateNames, replace};

use super::software;

const DEFAULT: [&str; 27] = [
    "PATH",
    "LD_LIBRARY_PATH",
    "LIBRARY_PATH",
    "CPATH",
    "PKG_CONFIG_PATH",
    "PYTHONPATH",
    "PYTHONHOME",
    "PYTHONNOUSERSITE",
    "VIRTUAL_ENV",
    "CONDA_PREFIX",
    "CONDA_DEFAULT_ENV",
    "R_HOME",
    "R_LIBS",
    "R_LIBS_USER",
    "R_LIBS_SITE",
    "PERL5LIB",
    "JULIA_PROJECT",
    "JULIA_LOAD_PATH",
    "JULIA_DEPOT_PATH",
    "JAVA_HOME",
    "CLASSPATH",
    "NODE_PATH",
    "GEM_HOME",
    "GEM_PATH",
    "LANG",
    "LANGUAGE",
    "TZ",
];
/// The categories of the locale. Other names with `LC_` carry all kinds of values through ssh.
const LOCALE: [&str; 7] = [
    "LC_ALL",
    "LC_COLLATE",
    "LC_CTYPE",
    "LC_MESSAGES",
    "LC_MONETARY",
    "LC_NUMERIC",
    "LC_TIME",
];

/// True for a variable that describes this shell or the job that this process runs in, and that no
/// job inherits.
pub fn is_own_variable(name: &str) -> bool {
    // These two select the cluster and the account.
    let is_of_job = name.starts_with("ZG_") && !["ZG_CLUSTER", "ZG_ACCOUNT"].contains(&name);
    is_of_job || ["_", "OLDPWD", "PWD", "SHLVL", "TMPDIR"].contains(&name)
}

/// Gives all variables of a request their values. One whose typed value has a column then differs
/// for each chunk.
pub fn settle_variables(
    request: &mut JobRequest,
    names: &TemplateNames<'_>,
) -> Result<(), Failure> {
    let columns = TemplateNames {
        replace: None,
        ..names.clone()
    };
    let is_final = request.submit_dir.is_some();
    let mut prefixes: Vec<Vec<u8>> = std::mem::take(&mut request.env_all)
        .then(Vec::new)
        .into_iter()
        .collect();
    for mut variable in std::mem::take(&mut request.env) {
        match (&variable.value, variable.name.0.strip_suffix(b"*")) {
            (None, Some(prefix)) => prefixes.push(prefix.to_vec()),
            (Some(value), _) if !is_final && !columns.find(&value.0).is_empty() => {
                variable.value = Some(Text(replace(&value.0, b"%", b"%%").into_owned()));
                request.chunk_env.push(variable);
            }
            _ => request.env.push(variable),
        }
    }
    for variable in request.env.iter_mut().chain(&mut request.chunk_env) {
        fill(variable)?;
    }
    for prefix in prefixes {
        let is_meant = |name: &OsStr| {
            name.as_encoded_bytes().starts_with(&prefix)
                && !is_own_variable(&name.to_string_lossy())
        };
        let matching: Vec<_> = env::vars_os().filter(|(name, _)| is_meant(name)).collect();
        if matching.is_empty() {
            let message = format!("--env '{}*': no such variable is set", Text(prefix));
            return Err(Failure::usage(message).hint("Set one, or use --env NAME=VALUE"));
        }
        for (name, value) in matching {
            add(request, name, value);
        }
    }
    Ok(())
}

/// Gives a variable without a value the one that it has in this process.
fn fill(variable: &mut Variable) -> Result<(), Failure> {
    if variable.value.is_none() && !variable.name.0.is_empty() {
        let value = env::var_os(variable.name.as_os_str()).ok_or_else(|| {
            Failure::usage(format!("--env {}: the variable is not set", variable.name))
                .hint("Set it, or use --env NAME=VALUE")
        })?;
        variable.value = Some(value.into());
    }
    Ok(())
}

/// Adds the variables that are sent by default. If the program is unknown here, the worker's own
/// `PATH` has to find it.
pub(super) fn add_defaults(request: &mut JobRequest, project: &Project, is_program_unknown: bool) {
    for (name, value) in env::vars_os() {
        let text = name.to_string_lossy();
        let is_listed = DEFAULT.iter().chain(&LOCALE).any(|listed| *listed == text);
        // Activating a conda environment sets such variables, for certificates or data.
        let mut software = project
            .mounts
            .iter()
            .filter(|mount| software::is_environment(mount.path()));
        let is_of_software = !is_own_variable(&text)
            && software.any(|mount| Path::new(&value).starts_with(mount.path()));
        if (is_listed || is_of_software) && !(is_program_unknown && text == "PATH") {
            add(request, name, value);
        }
    }
    // What an unset variable means here, so that the worker's own settings do not apply.
    add(request, "LANG", "C");
    let zone = Path::new("/etc/localtime").read_link().unwrap_or_default();
    if let Some((_, zone)) = zone.to_string_lossy().split_once("zoneinfo/") {
        add(request, "TZ", zone);
    }
}

/// Sets a variable, unless the request has it.
fn add(request: &mut JobRequest, name: impl Into<Text>, value: impl Into<Text>) {
    let name = name.into();
    if !request
        .env
        .iter()
        .chain(&request.chunk_env)
        .any(|variable| variable.name == name)
    {
        request.env.push(Variable {
            name,
            value: Some(value.into()),
        });
    }
}
