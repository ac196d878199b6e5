//! The paths of this machine that no program may see.

use std::path::PathBuf;

use crate::host::startup::Startup;
use crate::mount::mount_table::MountKind;

/// Returns the cluster's files and directories on this machine, which the sandbox hides. Programs
/// must not see keys or the files of other jobs.
pub(crate) fn hidden_paths(startup: &Startup<'_>) -> Vec<PathBuf> {
    let Startup {
        config, directory, ..
    } = startup;
    let mut paths = ["/etc/ziggurat", "/var/lib/ziggurat", "/run/ziggurat"]
        .map(PathBuf::from)
        .to_vec();
    paths.extend([
        node::directory::state_dir(),
        directory.own().to_owned(),
        directory.root().to_owned(),
        config.certificate.clone(),
    ]);
    paths.extend(config.certificates_dir.clone());
    if let Some(mount) = &directory.mount {
        paths.extend(MountKind::ALL.map(|kind| kind.path(mount)));
    }
    paths.extend(config.storage_dirs.iter().chain(&config.hidden).cloned());
    // Resolve symbolic links now, because inside the sandbox they may point elsewhere.
    paths
        .iter()
        .filter_map(|path| path.canonicalize().ok())
        .collect()
}
