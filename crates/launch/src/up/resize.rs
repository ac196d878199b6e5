//! Applies `--cpus`, `--mem` and `--gpus` to the machines of a run.

use client::report::Failure;

use super::UpRun;
use super::error::HostError;
use super::host::{self, Host};
use super::order::{Part, Step};
use super::share::ShareChange;

impl UpRun<'_> {
    /// Determines the share of each machine, and writes it to the workers that exist. Changes
    /// nothing if a share is larger than its machine.
    pub(super) fn set_shares(&mut self) -> Result<(), Failure> {
        for host in self.hosts.iter_mut().filter(|host| host.is_usable()) {
            if host.share_change == ShareChange::default() {
                continue;
            }
            let step = Step::CheckShare(host.share_change);
            match host.order(host.runner(Part::Worker), step) {
                Ok(_) => {}
                Err(HostError::Step(refusal)) => {
                    return Err(Failure::usage(refusal.sentences).at(host.name()));
                }
                Err(error) => host.failure = Some(error),
            }
        }

        host::each(&mut self.hosts, set_share);
        self.save()
    }
}

fn set_share(host: &mut Host) -> Result<(), HostError> {
    // A worker that root's worker is about to replace passes on its share.
    let current = host.of_worker().share;
    let old = current.or(host.own.share).unwrap_or(host.listed.share);
    host.listed.share = host.share_change.apply(old);

    if current.is_some_and(|current| current != host.listed.share) {
        host.order(host.runner(Part::Worker), Step::SetShare)?;
    }
    Ok(())
}
