//! `zg down`: stops the cluster that `zg up` started, and deletes it on request.

use std::path::Path;

use client::admin::machine::Machine;
use client::cluster::Owner;
use client::report::Failure;
use client::{ClientError, Cluster, Connection};
use terminal::output::eprint;
use wire::Role;

use super::error::HostError;
use super::host::{self, Host, Program, RunAs};
use super::order::{Part, Step};
use super::record::UpRecord;
use super::servers::forget_stopped;
use super::{lock, remove_cluster_dir, remove_record};

/// Stops the cluster whose directory on this computer is `dir`, and returns its machines.
pub fn shut_down(dir: &Path, record: UpRecord, is_purge: bool) -> Result<Vec<Host>, Failure> {
    let lock = lock(dir)?;

    let listed = record.machines.iter().cloned();
    let mut hosts: Vec<Host> = listed
        .map(|it| Host::new(it, &record.cluster, record.dir.clone()))
        .collect();
    inspect(&mut hosts)?;
    stop(&mut hosts);
    // An interrupted `zg up` may have recorded a host name that is not reachable.
    hosts.retain(|host| host.is_installed || !host.listed.is_untried);
    if is_purge {
        host::each(&mut hosts, Host::purge_all);
    }
    disconnect(&hosts);

    drop(lock);
    match record.cluster_owner {
        Owner::Me if is_purge => forget(dir, record, &hosts)?,
        Owner::Other if is_purge => forget_workers(dir, record, &hosts)?,
        Owner::Me | Owner::Other => {}
    }
    Ok(hosts)
}

/// Deletes the files on the removed machines with these names, and forgets each machine on which
/// that succeeds. Returns the machines. The caller holds the lock.
pub(super) fn erase_removed(
    dir: &Path,
    record: &mut UpRecord,
    names: &[String],
) -> Result<Vec<Host>, Failure> {
    let mut hosts = Vec::new();
    for listed in record.removed.iter().filter(|it| names.contains(&it.name)) {
        hosts.push(Host::new(
            listed.clone(),
            &record.cluster,
            record.dir.clone(),
        ));
    }
    if hosts.is_empty() {
        return Ok(hosts);
    }

    inspect(&mut hosts)?;
    host::each(&mut hosts, |host| {
        let found = host.of_worker().key(Role::Worker);
        match found.zip(host.listed.worker_key()) {
            Some((found, recorded)) if found != recorded => Err(HostError::AddedAgain),
            Some(_) | None => Ok(()),
        }
    });
    stop(&mut hosts);
    host::each(&mut hosts, Host::purge_all);
    disconnect(&hosts);

    for host in &hosts {
        if host.is_foreign() || matches!(host.failure, None | Some(HostError::AddedAgain)) {
            record.removed.retain(|it| it.name != host.name());
        }
    }
    record.save(dir)?;
    Ok(hosts)
}

/// Closes the ssh connections to the machines.
fn disconnect(hosts: &[Host]) {
    for host in hosts {
        if let Ok(Some(session)) = host.session() {
            session.close();
        }
    }
}

/// Reads the inventories, and skips the machines that now belong to another cluster.
fn inspect(hosts: &mut [Host]) -> Result<(), Failure> {
    let program = Program::running()?;
    host::prepare_all(hosts, &program);

    host::each(hosts, |host| {
        host.prepare_root(&program)?;
        if host.is_foreign() {
            return Err(HostError::MovedToOtherCluster);
        }
        Ok(())
    });
    Ok(())
}

/// Stops the workers first, so that they can still return their chunks.
fn stop(hosts: &mut [Host]) {
    host::each(hosts, Host::stop_worker);
    host::each(hosts, |host| {
        host.order(RunAs::User, Step::Stop(Part::Server)).map(drop)
    });
}

/// Removes the purged workers from somebody else's cluster, and keeps the login.
fn forget_workers(dir: &Path, mut record: UpRecord, hosts: &[Host]) -> Result<(), Failure> {
    let mut purged = Machine::default();
    record.machines.clear();
    for host in hosts.iter().filter(|host| !host.is_foreign()) {
        if host.is_usable() {
            purged.keys.extend(host.listed.worker_key());
        } else {
            record.machines.push(host.listed.clone());
        }
    }

    // The cluster may be gone. The secret keys are deleted in any case.
    if let Err(error) = remove_from_cluster(dir, purged) {
        eprint(&format!(
            "warning: the cluster may still list the workers: {error}\n"
        ));
    }

    if record.machines.is_empty() {
        return remove_record(dir);
    }
    record.save(dir)
}

fn remove_from_cluster(dir: &Path, mut workers: Machine) -> Result<(), ClientError> {
    let mut connection = Connection::open(Cluster::load(dir)?)?;
    let nodes = connection.nodes()?.into_iter();
    workers.nodes = Vec::from_iter(nodes.filter(|it| workers.keys.contains(&it.public_key)));
    forget_stopped(&mut connection, &workers)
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
