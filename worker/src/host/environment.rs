//! The environment variables that programs inherit from the worker.

use std::os::unix::ffi::OsStringExt;

/// Environment variables that programs inherit from the worker, each with a default in case the
/// worker does not have it.
const INHERITED: &[(&str, &str)] = &[("PATH", SEARCH_PATH), ("HOME", "/"), ("LANG", "C.UTF-8")];
const SEARCH_PATH: &str = "/usr/local/bin:/usr/bin:/bin";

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
