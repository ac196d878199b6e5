//! Projects: names to which their members charge jobs.
//!
//! A project has a keyless account in the ledger. The project's fund is a protocol that its owner
//! has added for that account.
//!
//! A name is never released, so only operators can assign unprefixed names. Any other account
//! creates projects as `OWNER/NAME`.

use std::collections::{BTreeMap, BTreeSet};

use ledger::Name;
use wire::AccountId;
use wire::job::JobSpec;
use wire::usage::{ProjectRecord, ProjectStep};

use super::{AppliedEntry, Changed, RequestOutcome, State};

/// Maximum number of projects that one person creates.
const OWNED_MAX: usize = 100;

#[derive(Clone, PartialEq, Debug, Default, bilrost::Message)]
pub struct Projects {
    #[bilrost(1)]
    by_name: BTreeMap<AccountId, ProjectRecord>,
    /// Removed projects and their last owners. Their names are never used again, because their
    /// usage stays.
    #[bilrost(2)]
    removed: BTreeMap<AccountId, AccountId>,
}

impl Projects {
    pub fn get(&self, name: AccountId) -> Option<&ProjectRecord> {
        self.by_name.get(&name)
    }

    pub fn records(&self) -> impl Iterator<Item = &ProjectRecord> {
        self.by_name.values()
    }

    /// The name of the project that has this id in the ledger.
    pub fn name_of(&self, id: Name) -> Option<AccountId> {
        self.by_name
            .keys()
            .copied()
            .find(|name| Name::of(*name) == id)
    }

    /// Refuses a name for a new account or project if a project has or had that name.
    pub(super) fn check_free(&self, name: AccountId) -> Changed<()> {
        match self
            .by_name
            .keys()
            .chain(self.removed.keys())
            .find(|other| Name::of(**other) == Name::of(name))
        {
            Some(other) => Err(RequestOutcome::refused(format!(
                "'{other}' is the name of a project: choose another name"
            ))),
            None => Ok(()),
        }
    }

    /// Removes a deleted account from all projects. Its heir gets the projects that it owned.
    pub(super) fn remove_account(&mut self, account: AccountId, heir: Option<AccountId>) {
        for project in self.by_name.values_mut() {
            project.members.remove(&account);
            if project.owner == account {
                project.owner = heir.unwrap_or_default();
            }
        }
    }
}

impl State {
    /// Changes a project. `access.rs` has already checked that the caller may do so.
    pub(super) fn change_project(
        &mut self,
        name: AccountId,
        step: ProjectStep,
        applied: &mut AppliedEntry<'_>,
    ) -> Changed {
        if let ProjectStep::Create(account) | ProjectStep::AddMember(account) = step
            && !self.directory.exists(account)
        {
            return Err(RequestOutcome::refused(format!(
                "no account {account}: see zg user list"
            )));
        }
        let was_removed = self.projects.removed.contains_key(&name);
        let Some(project) = self.projects.by_name.get_mut(&name) else {
            return match step {
                ProjectStep::Create(owner) => self.create_project(name, owner, applied),
                // This may be a repetition of the request that removed the project.
                ProjectStep::Remove if was_removed => Ok(0),
                ProjectStep::Remove | ProjectStep::AddMember(_) | ProjectStep::RemoveMember(_) => {
                    Err(unknown(name))
                }
            };
        };

        match step {
            ProjectStep::Create(owner) if owner == project.owner => Ok(0),
            ProjectStep::Create(_) => Err(RequestOutcome::refused(format!(
                "{} already has a project {name}",
                project.owner
            ))),
            ProjectStep::AddMember(member) => Ok(u64::from(
                member != project.owner && project.members.insert(member),
            )),
            ProjectStep::RemoveMember(member) if member == project.owner => {
                Err(RequestOutcome::refused(format!(
                    "{member} owns project {name}, and cannot leave it"
                )))
            }
            ProjectStep::RemoveMember(member) => Ok(project.members.remove(&member).into()),
            ProjectStep::Remove => self.remove_project(name),
        }
    }

    fn create_project(
        &mut self,
        name: AccountId,
        owner: AccountId,
        applied: &mut AppliedEntry<'_>,
    ) -> Changed {
        if let Some(prefix) = name
            .prefix()
            .filter(|prefix| *prefix != owner || owner.is_first())
        {
            return Err(RequestOutcome::refused(format!(
                "{owner} cannot own a project {name}: leave out '{prefix}/'"
            )));
        }

        self.projects.check_free(name)?;
        let is_in_ledger = self
            .ledger
            .as_ref()
            .is_some_and(|ledger| ledger.account(Name::of(name)).is_some());
        if is_in_ledger || self.directory.is_taken(name) {
            return Err(RequestOutcome::refused(format!(
                "'{name}' is the name of an account: choose another name"
            )));
        }

        let owners = self.projects.records().map(|project| project.owner);
        let owned = owners
            .chain(self.projects.removed.values().copied())
            .filter(|other| *other == owner)
            .count();
        if !self.directory.is_operator(owner) && owned >= OWNED_MAX {
            return Err(RequestOutcome::not_allowed(format!(
                "{owner} has had {OWNED_MAX} projects, which is the limit"
            )));
        }

        self.projects.by_name.insert(
            name,
            ProjectRecord {
                name,
                owner,
                members: BTreeSet::new(),
            },
        );
        if let Some(ledger) = &mut self.ledger {
            applied
                .journal
                .extend(ledger.open_project(Name::of(name), self.stamp.0).record);
        }
        Ok(1)
    }

    fn remove_project(&mut self, name: AccountId) -> Changed {
        if let Some(job) = self
            .jobs_live
            .iter()
            .map(|job| &self.jobs[job])
            .find(|job| job.project == Some(name))
        {
            let detail = format!(
                "job {} is charged to project {name}: wait for it, or cancel it",
                job.number
            );
            return Err(RequestOutcome::refused(detail));
        }
        if self.fund_owner(name).is_some() {
            let detail = format!(
                "project {name} has a fund: take it back with zg ledger protocol remove {name}"
            );
            return Err(RequestOutcome::refused(detail));
        }
        let project = self
            .projects
            .by_name
            .remove(&name)
            .expect("the caller has found it");
        self.projects.removed.insert(name, project.owner);
        self.usage.remove_budgets(name);
        Ok(1)
    }

    /// The name of a project's owner in the ledger, if the project has a fund.
    pub(super) fn fund_owner(&self, project: AccountId) -> Option<Name> {
        let ledger = self.ledger.as_ref()?;
        let owner = self.projects.get(project)?.owner;
        let owner = if owner.is_first() {
            ledger.cluster_account()
        } else {
            Name::of(owner)
        };
        ledger.protocol(owner, Name::of(project)).map(|_| owner)
    }

    /// Returns the project that a job is charged to: the project that the job names, or else the
    /// project that pays for it.
    pub(super) fn project_of(&self, spec: &JobSpec) -> Option<AccountId> {
        let researcher = spec.payment.map(|payment| payment.researcher);
        spec.charge
            .or(researcher.filter(|researcher| self.projects.get(*researcher).is_some()))
    }

    /// Refuses a job of `owner` that may not be charged to its project, or would evade the
    /// project's fund.
    pub(super) fn check_project(&self, spec: &JobSpec, owner: AccountId) -> Changed<()> {
        let Some(name) = self.project_of(spec) else {
            return Ok(());
        };
        let project = self.projects.get(name).ok_or_else(|| unknown(name))?;
        if !project.has(owner) && !self.directory.is_operator(owner) {
            let remedy = format!(
                "{} can run: zg project add-member {name} {owner}",
                project.owner
            );
            return Err(RequestOutcome::not_allowed(format!(
                "{owner} is not a member of project {name}; {remedy}"
            )));
        }
        match spec.payment {
            Some(payment) if payment.researcher != name => Err(RequestOutcome::refused(format!(
                "a job of project {name} cannot be paid for {}",
                payment.researcher
            ))),
            None if self.fund_owner(name).is_some() => Err(RequestOutcome::refused(format!(
                "project {name} has a fund now: submit the job again, so that the fund pays"
            ))),
            Some(_) | None => Ok(()),
        }
    }
}

fn unknown(name: AccountId) -> RequestOutcome {
    RequestOutcome::refused(format!("no project {name}: see zg project list"))
}
