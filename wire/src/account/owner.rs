//! The account of a job, and the Unix user that runs its programs.
//!
//! The user depends only on the account, never on its permissions. The masters specify the user,
//! and a worker that cannot switch to it refuses the job. See
//! `doc/internals/decisions/0029-stated-rights.md`.

use std::fmt;
use std::str::FromStr;

use crate::AccountId;

/// The first Unix user id that the cluster allocates; it belongs to the first account. Linux
/// distributions assign the ids from here to 99,999 neither to users nor to containers. A worker
/// may move the whole range.
pub const USER_ID_FIRST: u32 = 70_000;
/// Number of ids that the cluster can allocate.
pub const USER_ID_COUNT: u32 = 30_000;

/// A Unix user that exists on the workers' machines.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct NamedUser {
    #[bilrost(1)]
    pub id: u32,
    #[bilrost(2)]
    pub name: String,
}

/// A text that does not name a Unix user.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("expected USER:ID, such as alice:1001")]
pub struct NamedUserError;

impl NamedUser {
    pub fn root() -> Self {
        Self {
            id: 0,
            name: "root".into(),
        }
    }
}

impl FromStr for NamedUser {
    type Err = NamedUserError;

    fn from_str(text: &str) -> Result<Self, NamedUserError> {
        let (name, id) = text.split_once(':').ok_or(NamedUserError)?;
        if name.is_empty() {
            return Err(NamedUserError);
        }

        Ok(Self {
            id: id.parse().map_err(|_| NamedUserError)?,
            name: name.into(),
        })
    }
}

/// Formats the user as `USER:ID`, which `from_str` parses.
impl fmt::Display for NamedUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.name, self.id)
    }
}

/// The account and Unix user that a job runs as.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct JobOwner {
    #[bilrost(1)]
    pub account: AccountId,
    /// Unix user id under which the job's programs run, on workers that can change their user;
    /// `None` if no user is stated.
    #[bilrost(2)]
    pub user_id: Option<u32>,
    /// Name of this Unix user. `None` if the cluster allocated the id to the account.
    #[bilrost(3)]
    pub user_name: Option<String>,
    /// The id that the cluster allocated to the account, if `user_id` belongs to a named user.
    #[bilrost(4)]
    pub allocated_id: Option<u32>,
    /// True if the named user runs only the jobs with host options.
    #[bilrost(5)]
    pub is_for_host_options: bool,
}

impl JobOwner {
    /// Creates the owner for an account whose programs run under the id that the cluster allocated.
    pub fn allocated(account: AccountId, id: u32) -> Self {
        Self {
            account,
            user_id: Some(id),
            ..Self::default()
        }
    }

    /// Returns the same account, mapped to a Unix user of the workers' machines.
    pub fn mapped_to(self, user: NamedUser) -> Self {
        Self {
            allocated_id: self.allocated_id.or(self.user_id),
            user_id: Some(user.id),
            user_name: Some(user.name),
            ..self
        }
    }

    /// Returns the same account, running under its allocated id.
    pub fn unmapped(&self) -> Self {
        let id = if self.user_name.is_some() {
            self.allocated_id
        } else {
            self.user_id
        };
        Self {
            account: self.account,
            user_id: id,
            ..Self::default()
        }
    }

    /// Chooses the user for one job of the account.
    pub fn of_job(self, has_host_options: bool) -> Self {
        if self.is_for_host_options && !has_host_options {
            return self.unmapped();
        }
        self
    }
}

/// Why a worker cannot switch to the Unix user of a job.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Oneof, bilrost::Message)]
pub enum UserRefusal {
    /// The user is root, and the worker's settings do not allow that.
    Root,
    /// The machine has no user of this name.
    #[bilrost(tag(1), message)]
    Unknown,
    /// On the machine, the user of this name has another id.
    #[bilrost(tag(2), message)]
    OtherId { found: u32 },
    /// The allocated id belongs to a user or a group of the machine.
    #[bilrost(tag(3), message)]
    IdInUse { id: u32 },
    /// The job runs without a sandbox, but its user is not root.
    #[bilrost(tag(4), message)]
    NoSandbox,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ann() -> JobOwner {
        JobOwner::allocated("ann".parse().unwrap(), 70_001)
    }

    #[test]
    fn a_mapped_account_keeps_its_allocated_id_for_the_workers_of_others() {
        let mapped = ann().mapped_to(NamedUser::root());

        assert_eq!(mapped.clone().of_job(false).user_id, Some(0));
        assert_eq!(mapped.unmapped(), ann());
    }

    #[test]
    fn a_starter_is_mapped_only_for_jobs_with_host_options() {
        let starter = JobOwner {
            is_for_host_options: true,
            ..ann().mapped_to("alice:1001".parse().unwrap())
        };

        assert_eq!(starter.clone().of_job(true).user_id, Some(1001));
        assert_eq!(starter.of_job(false), ann());
    }

    #[test]
    fn host_options_make_no_account_root() {
        let first = JobOwner::allocated(AccountId::First, USER_ID_FIRST);

        assert_eq!(first.clone().of_job(true), first);
        assert_eq!(ann().of_job(true), ann());
    }
}
