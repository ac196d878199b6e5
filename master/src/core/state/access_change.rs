//! Applies the administrative changes that arrive as `change_access`. Who may make them is decided
//! in `access`.

use ::ledger::Name;
use wire::change::{AccessChange, NewInvitation, NewToken};
use wire::owner::JobOwner;
use wire::{AccountId, ClientKey, JobId};

use super::{AcceptedJob, AccountDirectory, AppliedEntry, Caller, Changed, RequestOutcome, State};

impl State {
    /// Changes who may use the cluster.
    pub(super) fn change_access(
        &mut self,
        change: AccessChange,
        sender: ClientKey,
        applied: &mut AppliedEntry<'_>,
    ) -> Changed {
        let stamp = self.stamp;
        if let AccessChange::Invite(NewInvitation { key, .. }) | AccessChange::Join { key, .. } =
            change
            && self.nodes.values().any(|node| node.public_key == key)
        {
            return Err(RequestOutcome::not_allowed("this is the key of a node"));
        }
        if let AccessChange::Invite(NewInvitation { account, .. })
        | AccessChange::AddToken(NewToken { account, .. }) = change
        {
            self.projects.check_free(account)?;
        }

        let maker = Some(sender).filter(|key| *key != ClientKey::default());
        let by = self.caller(sender);
        let changed = match change {
            AccessChange::SetQuotas { changes } => return self.set_quotas(changes, applied),
            AccessChange::SetBudget {
                holder,
                unit,
                budget,
            } => return self.set_budget(holder, unit, budget, applied),
            AccessChange::ChangeProject { name, step } => {
                return self.change_project(name, step, applied);
            }
            AccessChange::ResumeDeletion => {
                return Ok(std::mem::take(&mut self.recovery.is_deletion_paused).into());
            }
            AccessChange::NoteBackup => {
                self.recovery.backed_up_at = Some(stamp);
                return Ok(1);
            }
            AccessChange::EndDashboardSession { key, session } => {
                return Ok(self.directory.end_session(key, session));
            }
            AccessChange::SetAllocator(plan) => {
                return self.directory.allocators.set(by.account(), plan, stamp);
            }
            AccessChange::RemoveAllocator { name } => {
                return Ok(self.directory.allocators.remove(by.account(), &name));
            }
            AccessChange::SetSecret(_) => {
                return Err(RequestOutcome::refused("the secret is not encrypted"));
            }
            AccessChange::RemoveSecret { name } => {
                return Ok(self.secrets.remove(by.account(), &name));
            }
            AccessChange::Invite(invited) => self.directory.invite(&invited, maker, stamp)?,
            AccessChange::Join {
                key,
                node,
                is_ephemeral,
            } => {
                let Caller::Invited(invitation) = by else {
                    return Err(RequestOutcome::refused("this key is not an invitation"));
                };
                self.directory
                    .join(invitation, key, node, is_ephemeral, stamp)?
            }
            AccessChange::SetUnixUser { account, user } => {
                self.change_unix_user(account, |directory| directory.set_unix_user(account, user))?
            }
            AccessChange::MapStarter(starter) => {
                let first = AccountId::First;
                self.change_unix_user(first, |directory| Ok(directory.map_starter(starter)))?
            }
            AccessChange::SetOperator {
                account,
                is_operator,
            } => {
                let changed = self.directory.set_operator(account, is_operator)?;
                self.end_logins(&mut applied.journal);
                changed
            }
            AccessChange::Revoke { key, with_joined } => {
                self.revoke_key(key, with_joined, applied)?
            }
            AccessChange::AddToken(token) => self.directory.add_token(token, maker, stamp)?,
            AccessChange::Remove { account, heir } => {
                self.remove_account(account, heir, applied)?
            }
        };

        // Keys are distributed with the node list, so a new version makes storage nodes fetch them.
        self.keys_version += changed;
        Ok(changed)
    }

    /// Changes the Unix user of an account for new jobs. A live job keeps its user, because another
    /// user could not continue with its files.
    fn change_unix_user(
        &mut self,
        account: AccountId,
        change: impl FnOnce(&mut AccountDirectory) -> Changed,
    ) -> Changed {
        let live = self.jobs_live.iter().map(|job| &self.jobs[job]);
        let before: Vec<(JobId, JobOwner)> = live
            .filter(|job| job.owner == account)
            .map(|job| (job.job, self.owner_of(job)))
            .collect();
        let changed = change(&mut self.directory)?;

        for (job, owner) in before {
            if self.owner_of(&self.jobs[&job]) != owner {
                self.change(job, |job| job.pinned_owner = Some(Box::new(owner)))?;
            }
        }
        Ok(changed)
    }

    /// Gives a new job the user id that was allocated to its account. The first account owns some
    /// jobs only on behalf of the cluster, and their programs must not run as its Unix user.
    pub(super) fn keep_unmapped(&mut self, job: JobId) {
        let owner = self.owner_of(&self.jobs[&job]);
        if owner.user_name.is_some() {
            let job = self.jobs.get_mut(&job).expect("it was just added");
            job.pinned_owner = Some(Box::new(owner.unmapped()));
        }
    }

    fn revoke_key(
        &mut self,
        key: ClientKey,
        with_joined: bool,
        applied: &mut AppliedEntry<'_>,
    ) -> Changed {
        let mut masters = self.members.keys().filter_map(|node| self.nodes.get(node));
        if let Some(master) = masters.find(|master| master.public_key == key) {
            let detail = format!(
                "this is the key of {0}: use zg node remove-master {0}",
                master.name
            );
            return Err(RequestOutcome::not_allowed(detail));
        }

        let revoked = self.directory.revoke(key, with_joined)?;
        self.end_logins(&mut applied.journal);
        Ok(revoked)
    }

    /// Removes an account, and cancels the jobs that it owns or pays for.
    fn remove_account(
        &mut self,
        account: AccountId,
        heir: Option<AccountId>,
        applied: &mut AppliedEntry<'_>,
    ) -> Changed {
        if let Some(heir) = heir
            && !self.directory.has(heir)
        {
            return Err(RequestOutcome::refused(format!(
                "no account {heir}: see zg user list"
            )));
        }
        if heir == Some(account) {
            return Err(RequestOutcome::refused(format!(
                "{account} cannot be its own heir: name another account"
            )));
        }

        let removed = self.directory.remove(account)?;
        self.end_logins(&mut applied.journal);
        self.secrets.remove_account(account);
        self.projects.remove_account(account, heir);
        self.usage.remove_budgets(account);
        self.close_account(account, heir, &mut applied.journal);
        if let Some(heir) = heir {
            self.files.give(account, heir);
        }

        // The account's funds were closed, so nothing would pay for the jobs that they funded.
        let is_ended = |job: &&AcceptedJob| {
            job.owner == account
                || job
                    .payer
                    .is_some_and(|it| Name::of(it) == Name::of(account))
        };
        let ended: Vec<JobId> = self
            .jobs_live
            .iter()
            .map(|job| &self.jobs[job])
            .filter(is_ended)
            .map(|job| job.job)
            .collect();
        for job in ended {
            self.cancel_whole(job, applied);
        }

        self.follow_ledger(applied);
        Ok(removed)
    }
}
