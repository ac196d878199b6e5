//! Temporary users, who are invited, submit one job, and then have their key revoked.

use client::admin::account;
use client::{ClientError, Cluster, Connection, JobDraft};
use wire::{AccountId, ArraySpec, Duration, Role};

use crate::state::Client;

impl Client<'_> {
    /// Invites a user who submits a job, then revokes the key and checks that it is refused.
    /// Returns an error if a step fails, or `None` if the test ends first.
    pub(super) fn receive_guest(&mut self) -> Option<Result<(), String>> {
        let name = format!("g.{}", self.random_below(1 << 40));
        let name: AccountId = name.parse().expect("it is a valid name");
        let dir = tempfile::tempdir().expect("a directory");
        let valid = Duration::from_secs(3_600);
        let invitation =
            self.until_answered(|own| own.connection.invite(Role::Client, name, 1, valid))?;
        let invitation = match invitation {
            Ok(invitation) => invitation,
            Err(error) => return Some(Err(format!("{name} could not be invited: {error}"))),
        };
        let guest = match self
            .until_answered(|_| account::accept(&invitation, dir.path(), &node::Via::default()))?
        {
            Ok(guest) => guest,
            Err(error) => return Some(Err(format!("{name} could not join: {error}"))),
        };
        let key = guest.certificate.public;
        if let Err(error) = self.until_answered(|_| submit(&guest))? {
            return Some(Err(format!("{name} could not submit a job: {error}")));
        }
        if let Err(error) = self.until_answered(|own| own.connection.revoke_key(key, false))? {
            return Some(Err(format!(
                "the key of {name} could not be revoked: {error}"
            )));
        }
        Some(match self.until_answered(|_| submit(&guest))? {
            Err(error) if error.word() == "not_allowed" => Ok(()),
            outcome => Err(format!("after the key of {name} was revoked: {outcome:?}")),
        })
    }

    /// Repeats a request while the cluster is unavailable. Returns `None` if the test is over.
    fn until_answered<T>(
        &mut self,
        mut ask: impl FnMut(&mut Self) -> Result<T, ClientError>,
    ) -> Option<Result<T, ClientError>> {
        while !self.is_over() {
            match ask(self) {
                Err(ClientError::NoMaster { .. } | ClientError::TimedOut { .. }) => {}
                Err(error)
                    if ["busy", "not_ready", "not_leader", "disk_full"].contains(&error.word()) => {
                }
                answer => return Some(answer),
            }
        }
        None
    }
}

fn submit(guest: &Cluster) -> Result<(), ClientError> {
    let mut draft = JobDraft::new(vec![b"/bin/true".to_vec()]);
    draft.spec.command.is_noop = true;
    draft.spec.array = ArraySpec::plain(1);
    Connection::open(guest.clone())?.submit(&draft).map(drop)
}
