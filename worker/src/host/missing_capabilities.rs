//! Turns a worker's failed startup checks into advice: which capabilities its machine is missing,
//! and how to fix that.

use std::fmt::Display;
use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use rustix::process::geteuid;
use wire::capabilities::{Capability, MissingCapability};

use super::{FUSE_DEVICE, subprocess};

/// Contains 1 if only programs with an AppArmor profile may use user namespaces, as on Ubuntu
/// 24.04.
const APPARMOR_RESTRICTION: &str = "/proc/sys/kernel/apparmor_restrict_unprivileged_userns";

/// A capability whose check has failed with this error.
pub(crate) fn failed(capability: Capability, why: impl Display) -> MissingCapability {
    let fix = match capability {
        Capability::Sandbox => fix_for_namespaces(),
        Capability::Mount => fix_for_mount(),
        Capability::Overlay => {
            "use Linux 5.11 or later, and set scratch_dir to a directory on ext4 or XFS".to_owned()
        }
        Capability::Cgroups if is_in_container() => {
            "give the container a writable cgroup".to_owned()
        }
        Capability::Cgroups => "run it as a systemd service: zg join FILE --service, or zg up on \
                                a machine that allows loginctl enable-linger"
            .to_owned(),
        Capability::LocalDisk => "set scratch_dir to a directory on a local disk".to_owned(),
    };

    let why = why.to_string();
    MissingCapability {
        capability,
        why,
        fix,
    }
}

/// A capability that a setting has turned off.
pub(crate) fn turned_off(capability: Capability, setting: &str) -> MissingCapability {
    MissingCapability {
        capability,
        why: format!("the setting `{setting}` is false"),
        fix: "remove that setting".to_owned(),
    }
}

/// Logs the missing capabilities. Without namespaces the worker cannot mount an overlay either, so
/// both get the same fix.
pub(crate) fn settle(mut missing_capabilities: Vec<MissingCapability>) -> Vec<MissingCapability> {
    missing_capabilities.sort_by_key(|missing| missing.capability);

    let fix = fix_for_namespaces();
    let has_no_namespaces = missing_capabilities
        .first()
        .is_some_and(|missing| missing.fix == fix);
    for missing in &mut missing_capabilities {
        if missing.capability == Capability::Overlay && has_no_namespaces {
            missing.fix.clone_from(&fix);
        }

        tracing::warn!(
            "this worker has no {} ({}), so {}. To fix that, {}",
            missing.capability.name(),
            missing.why,
            job::consequence(missing.capability),
            missing.fix
        );
    }
    missing_capabilities
}

/// Tests whether a worker of this user could mount workspaces on this machine, without starting
/// one. Returns the fix if it could not.
pub fn mount_fix() -> Option<String> {
    let device = File::options().read(true).write(true).open(FUSE_DEVICE);
    // `TMPDIR` may be on a network file system, which a worker would avoid.
    let parents = [std::env::temp_dir(), "/tmp".into()];
    let can_mount = device.is_ok() && parents.iter().any(|parent| can_mount_overlay(parent));
    (!can_mount).then(fix_for_mount)
}

fn can_mount_overlay(parent: &Path) -> bool {
    let trial = parent.join(format!("zg-trial-{}", std::process::id()));
    if DirBuilder::new().mode(0o700).create(&trial).is_err() {
        return false;
    }

    let outcome = subprocess::run(subprocess::command("try-overlay").arg(&trial));
    let _ = node::remove::remove_tree(&trial);
    outcome.is_ok()
}

fn fix_for_namespaces() -> String {
    let is_restricted = fs::read_to_string(APPARMOR_RESTRICTION).is_ok_and(|it| it.trim() == "1");
    let program = node::program::installed_path().canonicalize();

    match program {
        _ if is_in_container() => {
            "let the container create namespaces and mounts, for example with --privileged".into()
        }
        Ok(program) if is_restricted => format!("run: {}", apparmor_command(&program)),
        _ if geteuid().is_root() => {
            "start it with CAP_SYS_ADMIN, and without a system call filter".into()
        }
        _ => "start it as root, or let root allow user namespaces: \
              sysctl user.max_user_namespaces=15000"
            .into(),
    }
}

/// The command that installs and loads a profile which lets this program use user namespaces.
fn apparmor_command(program: &Path) -> String {
    // The profiles of different programs must not replace each other.
    let path = program.display().to_string();
    let name = format!(
        "zg-{}",
        wire::hex(&content::hash_bytes(path.as_bytes()).0[..4])
    );
    let profile =
        format!("abi <abi/4.0>, profile {name} \"{path}\" flags=(unconfined) {{ userns, }}");

    format!(
        "echo {} | sudo tee /etc/apparmor.d/{name} | sudo apparmor_parser -r",
        String::from_utf8_lossy(&job::shell_word(profile.as_bytes()))
    )
}

fn fix_for_mount() -> String {
    let device = File::options().read(true).write(true).open(FUSE_DEVICE);
    if device.is_ok() {
        fix_for_namespaces()
    } else if is_in_container() {
        format!("start the container with --device {FUSE_DEVICE}, and let it mount")
    } else {
        format!("let root run: modprobe fuse && chmod 666 {FUSE_DEVICE}")
    }
}

/// True in a container of Docker, Podman, Kubernetes, Apptainer or systemd.
pub(crate) fn is_in_container() -> bool {
    let files = ["/.dockerenv", "/run/.containerenv", "/.singularity.d"];
    let variables = ["container", "KUBERNETES_SERVICE_HOST"];

    files.iter().any(|file| Path::new(file).exists())
        || variables
            .iter()
            .any(|name| std::env::var_os(name).is_some())
}
