//! `zg down`: stops the cluster that `zg up` started, and deletes it on request.

use std::path::Path;

use client::report::Failure;

use super::error::HostError;
use super::host::{self, Host, Program, RunAs};
use super::order::{Part, Step};
use super::record::UpRecord;
use super::{lock, remove_cluster_dir};

/// Stops the cluster whose directory on this computer is `dir`, and returns its machines.
pub fn shut_down(dir: &Path, record: UpRecord, is_purge: bool) -> Result<Vec<Host>, Failure> {
    let lock = lock(dir)?;

    let listed = record.machines.iter().cloned();
    let mut hosts: Vec<Host> = listed
        .map(|it| Host::new(it, &record.cluster, record.dir.clone()))
        .collect();
    stop(&mut hosts)?;
    // An interrupted `zg up` may have recorded a host name that is not reachable.
    hosts.retain(|host| host.is_installed || !host.listed.is_untried);
    if is_purge {
        host::each(&mut hosts, purge);
    }
    // The ssh connections are no longer needed.
    for session in hosts
        .iter()
        .filter_map(|host| host.session().ok().flatten())
    {
        session.close();
    }

    drop(lock);
    if is_purge {
        forget(dir, record, &hosts)?;
    }
    Ok(hosts)
}

/// Stops the workers first, so that they can still return their chunks.
fn stop(hosts: &mut [Host]) -> Result<(), Failure> {
    let program = Program::running()?;
    host::prepare_all(hosts, &program);

    host::each(hosts, |host| {
        host.prepare_root(&program)?;
        if host.is_foreign() {
            return Err(HostError::MovedToOtherCluster);
        }
        if host.of_root.is_some() {
            host.order(RunAs::Root, Step::Stop(Part::Worker))?;
        }
        host.order(RunAs::User, Step::Stop(Part::Worker)).map(drop)
    });
    host::each(hosts, |host| {
        host.order(RunAs::User, Step::Stop(Part::Server)).map(drop)
    });
    Ok(())
}

fn purge(host: &mut Host) -> Result<(), HostError> {
    if host.of_root.is_some() {
        host.purge(RunAs::Root)?;
    }
    host.purge(RunAs::User)
}

/// Deletes the login, and remembers only the machines that still have to be purged.
fn forget(dir: &Path, mut record: UpRecord, hosts: &[Host]) -> Result<(), Failure> {
    remove_cluster_dir(dir)?;

    let is_left = |host: &&Host| !host.is_usable() && !host.is_foreign();
    record.machines = Vec::from_iter(hosts.iter().filter(is_left).map(|it| it.listed.clone()));
    if record.machines.is_empty() {
        return Ok(());
    }
    record.is_purged = true;
    record.save(dir)
}
