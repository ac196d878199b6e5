//! Finds the directories that a user's computer shares with the workers of its account.

use wire::ErrorCode;
use wire::capabilities::Capability;
use wire::file_systems::{Machine, SharedDirectories};
use wire::query::FindShared;
use wire::record::{NodeRecord, WorkerOffer};

use super::super::Core;
use super::super::event::ErrorReply;
use super::Asker;

impl Core {
    pub(super) fn shared_directories(
        &self,
        asker: Asker,
        find: &FindShared,
    ) -> Result<SharedDirectories, ErrorReply> {
        find.check()
            .map_err(|why| ErrorReply::new(ErrorCode::InvalidRequest, why.to_string()))?;
        let account = asker.by.account();
        let allocators = self.state.directory.allocators.serving(account, asker.wall);
        let plans: Vec<_> = allocators.map(|allocator| &allocator.plan).collect();

        // A lost worker may never return, so it counts only if there is nothing else.
        let registered = self.state.worker_kinds().flat_map(|(_, workers)| workers);
        let mut workers: Vec<_> = registered.filter(|it| it.serves(account)).collect();
        if !plans.is_empty() || workers.iter().any(|it| self.is_present(it, asker)) {
            workers.retain(|worker| self.is_present(worker, asker));
        }

        let planned = plans.iter().map(|plan| &plan.offer);
        let offers: Vec<&WorkerOffer> = workers.iter().map(|it| &it.offer).chain(planned).collect();
        let machines: Vec<&Machine> = offers.iter().map(|offer| &offer.machine).collect();
        let owner = self.state.directory.owner(account).of_job(false);
        let is_mapped = owner.user_name.is_some() && owner.user_id == find.computer.user;
        let mut found = job::find_shared(&find.computer, &find.directories, is_mapped, &machines);

        found.cannot_mount = !offers.is_empty() && offers.iter().all(|it| it.copies_workspaces);
        if found.cannot_mount {
            let reported = workers.iter().find_map(|worker| self.mount_fix(worker));
            found.mount_fix = reported.or_else(|| plans.iter().find_map(|it| it.mount_fix.clone()));
        }
        Ok(found)
    }

    fn is_present(&self, worker: &NodeRecord, asker: Asker) -> bool {
        let grace_ms = self.config.timings.grace_ms;
        !worker.has_left
            && (self.presence.is_alive(worker.node, asker.now, grace_ms)
                || self.awaits_contact(worker.node, asker.now))
    }

    /// The fix for the first missing capability that keeps a worker from mounting workspaces.
    fn mount_fix(&self, worker: &NodeRecord) -> Option<String> {
        let mut reports = self
            .presence
            .capability_reports(&self.state, Some(worker.node));
        let capabilities = reports.next()?.capability_report.capabilities;

        let needed = [Capability::Sandbox, Capability::Mount, Capability::Overlay];
        let missing = needed
            .iter()
            .find_map(|it| capabilities.find_missing(*it))?;
        Some(missing.fix.clone())
    }
}
