//! Ensures that each machine has a worker.

use client::Connection;
use client::admin::machine::Machine;
use client::report::Failure;
use node::invitation::InvitationFile;
use wire::{AccountId, ClientKey, Duration, Role};

use super::error::HostError;
use super::host::{self, Host, RunAs};
use super::order::{INVITATION_LIFETIME, Part, Step};
use super::servers::{forget_stopped, wait_until_up};
use super::{POLL_INTERVAL, UpRun};
use crate::newcomer::wait_for_capability_report;

/// Time in which a running worker notices that a server has started to listen.
const REDIAL_TIMEOUT: Duration = Duration::from_secs(10);

impl UpRun<'_> {
    pub(super) fn complete_workers(&mut self, connection: &mut Connection) -> Result<(), Failure> {
        let keys = connection.connection_keys()?;
        let needs_invitation = |host: &Host| {
            let key = host.of_worker().key(Role::Worker);
            host.is_usable() && key.is_none_or(|key| !keys.contains(&(key, Role::Worker)))
        };

        let mut count = 0;
        for host in self.hosts.iter_mut().filter(|host| needs_invitation(host)) {
            host.attempt(|host| remove_predecessor(connection, host));
            count += 1;
        }
        let invitation = (count > 0)
            .then(|| connection.invite(Role::Worker, AccountId::First, count, INVITATION_LIFETIME))
            .transpose()?;

        host::each(&mut self.hosts, |host| {
            let step = match invitation.clone().filter(|_| needs_invitation(host)) {
                Some(invitation) => Step::Join {
                    invitation: InvitationFile::Single(invitation).to_text(),
                    stale: Vec::new(),
                },
                None => Step::Start(Part::Worker),
            };
            host.order(host.runner(Part::Worker), step).map(drop)
        });
        if let Some(invitation) = invitation {
            connection.revoke_key(invitation.certificate().public, false)?;
        }

        for host in &mut self.hosts {
            host.attempt(|host| wait_until_up(connection, host, Part::Worker));
        }

        self.wait_for_capability_reports(connection)
    }

    /// The doctor can report which addresses a worker cannot reach only after the worker has tested
    /// them.
    fn wait_for_capability_reports(&self, connection: &mut Connection) -> Result<(), Failure> {
        let is_ours = |key: ClientKey| {
            let mut usable = self.hosts.iter().filter(|host| host.is_usable());
            usable.any(|host| host.of_worker().key(Role::Worker) == Some(key))
        };
        let mut nodes = connection.nodes()?;
        nodes.retain(|node| is_ours(node.public_key));

        let deadline = connection.clock().now() + REDIAL_TIMEOUT;
        for node in nodes {
            while let Some(capability_report) = wait_for_capability_report(connection, node.node)?
                && !capability_report.unreachable.is_empty()
                && connection.clock().now() < deadline
            {
                std::thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(())
    }
}

/// Removes a machine's previous worker from the machine and from the cluster. That worker has lost
/// its data, was removed from the cluster, or is being replaced by one that runs as root.
fn remove_predecessor(connection: &mut Connection, host: &mut Host) -> Result<(), HostError> {
    let mut earlier = Machine::default();
    earlier.keys.extend(host.listed.worker_key());
    earlier.keys.extend(host.own.key(Role::Worker));
    if earlier.keys.is_empty() {
        return Ok(());
    }

    host.order(RunAs::User, Step::RemoveWorker)?;
    if host.of_root.is_some() {
        host.order(RunAs::Root, Step::RemoveWorker)?;
    }

    let nodes = connection.nodes()?;
    let of_earlier = nodes
        .into_iter()
        .filter(|node| earlier.keys.contains(&node.public_key));
    earlier.nodes = of_earlier.collect();
    Ok(forget_stopped(connection, &earlier)?)
}
