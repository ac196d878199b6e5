//! Finds the files of a master on this machine.

use std::path::{Path, PathBuf};

use client::escape::quoted;
use client::report::Failure;
use node::directory::{ProcessDir, SETTINGS};
use node::{Announcer, Certificate, HostAddress};
use wire::{ErrorCode, NodeId, Role};

use crate::layout::LOOPBACK;

pub(super) fn invalid(message: impl ToString) -> Failure {
    Failure::new(ErrorCode::ClusterInvalid, message.to_string())
}

/// The settings of the master in the directory of a master or a server.
pub fn master_in(dir: &Path) -> Option<PathBuf> {
    let has_other_role = |dir: &Path| {
        ProcessDir(dir.to_owned())
            .certificate(Role::Master, "")
            .is_err()
            && !dir.join("log").exists()
    };
    let dirs = [dir.to_owned(), dir.join("master")].into_iter();
    dirs.filter(|dir| dir.join(SETTINGS).exists() && !has_other_role(dir))
        .map(|dir| dir.join(SETTINGS))
        .next()
}

pub fn no_master(dir: &Path) -> Failure {
    Failure::usage(format!("{} has no master", quoted(dir)))
        .hint("Name the directory of a master or a server")
}

/// The settings and the certificate of a master.
pub fn load_master(settings: &Path) -> Result<(master::Config, Certificate, NodeId), Failure> {
    let config = master::Config::load(settings).map_err(invalid)?;
    let certificate = Certificate::load(&config.certificate).map_err(invalid)?;
    let node = config
        .node
        .or(certificate.node())
        .ok_or_else(|| invalid("the master's settings contain no node ID"))?;
    Ok((config, certificate, node))
}

/// A master's address for this machine, and its address for other machines.
pub fn endpoints_of(config: &master::Config) -> [String; 2] {
    let others = Announcer::new(config.address.as_deref(), [])
        .endpoint(config.endpoint.as_deref(), &config.bind);
    let is_on_all = HostAddress::split(&config.bind).is_some_and(HostAddress::is_on_all_interfaces);
    [
        if is_on_all {
            node::with_host(&config.bind, LOOPBACK)
        } else {
            config.bind.clone()
        },
        others,
    ]
}
