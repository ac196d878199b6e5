//! The environment variables that programs inherit from the worker.

use std::os::unix::ffi::OsStringExt;
use std::path::Path;

use job::environment_variables::is_of_worker;

use crate::core::JobDetails;

/// Environment variables that programs inherit from the worker, each with a default in case the
/// worker does not have it.
const INHERITED: &[(&str, &str)] = &[("PATH", SEARCH_PATH), ("HOME", "/"), ("LANG", "C.UTF-8")];
const SEARCH_PATH: &str = "/usr/local/bin:/usr/bin:/bin";

/// The certificates that a proxy may need, and the settings of libraries for this machine's network.
const OF_NETWORK: [&str; 4] = ["SSL_CERT_FILE", "SSL_CERT_DIR", "NCCL_*", "UCX_*"];

/// The worker's proxies and device variables. A proxy's address may include a password, so by
/// default only the jobs of the worker's own account get them.
#[derive(Clone, Debug, Default)]
pub(crate) struct WorkerVariables {
    pub(crate) variables: Vec<(Vec<u8>, Vec<u8>)>,
    /// See `Config::share_variables`.
    pub(crate) is_shared: bool,
}

impl WorkerVariables {
    pub(crate) fn find(is_shared: bool) -> Self {
        let mut variables = Vec::new();
        for (name, value) in std::env::vars_os() {
            let text = name.to_string_lossy();
            let is_match = |pattern: &&str| job::matches_name(pattern, &text);
            if is_of_worker(&text) || OF_NETWORK.iter().any(is_match) {
                variables.push((name.into_vec(), value.into_vec()));
            }
        }
        Self {
            variables,
            is_shared,
        }
    }

    /// The names and values that a job gets, unless it sets them itself.
    pub(crate) fn for_job(&self, job: &JobDetails) -> &[(Vec<u8>, Vec<u8>)] {
        if job.is_of_owner || self.is_shared {
            &self.variables
        } else {
            &[]
        }
    }
}

/// Returns true if the system's directories have bash.
pub(crate) fn has_bash() -> bool {
    let mut directories = SEARCH_PATH.split(':').map(Path::new);
    directories.any(|directory| directory.join("bash").is_file())
}

/// Returns the names and the values.
pub(crate) fn inherited_variables() -> Vec<(Vec<u8>, Vec<u8>)> {
    let inherited = INHERITED.iter().map(|(name, default)| {
        let value = std::env::var_os(name).unwrap_or_else(|| (*default).into());
        (name.as_bytes().to_vec(), value.into_vec())
    });
    inherited.collect()
}

/// The name of the worker's own user.
pub(crate) fn user_name() -> Option<Vec<u8>> {
    node::users::own_name().or_else(|| Some(std::env::var_os("USER")?.into_vec()))
}

/// The `PATH` of a program whose job sets none.
pub(crate) fn default_search_path() -> Vec<u8> {
    std::env::var_os("PATH").map_or_else(|| SEARCH_PATH.into(), OsStringExt::into_vec)
}
