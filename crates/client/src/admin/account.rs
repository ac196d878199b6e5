//! The accounts of a cluster, and invitations to it.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use node::directory::ProcessDir;
use node::invitation::InvitationFile;
use node::settings::Server;
use node::settings::file::client_settings;
use node::{Certificate, Invitation, Via};
use wire::change::{AccessChange, NewInvitation, NewToken, Sharing};
use wire::owner::NamedUser;
use wire::query::{FindTokenOwner, GetOwnAccount, ListAccounts, ListEvents, TokenAccount};
use wire::quota::{QuotaChange, QuotaKind};
use wire::record::{AccountRecord, EventRecord};
use wire::secret::NewSecret;
use wire::{
    AccountId, Audience, ChangeAccess, ClientKey, Duration, FixedPart, JobId, MasterAddress,
    Record, Role, Scope, ShareJob,
};

use crate::{ClientError, Cluster, Connection};

/// Accepts an invitation for a user: registers a new key, and writes the cluster directory `dir`
/// for it. If this is interrupted, it can be repeated.
pub fn accept(invitation: &Invitation, dir: &Path, via: &Via) -> Result<Cluster, ClientError> {
    let settings = dir.join("cluster.toml");
    if settings.exists() {
        let why = "already belongs to a cluster. Choose another name with --name, or another directory with --cluster";
        return Err(ClientError::local(dir.display(), why));
    }
    let own = ProcessDir(dir.to_owned()).certificate(Role::Client, &invitation.account);
    own.and_then(|own| invitation.register(&own, false, via))
        .map_err(|error| ClientError::local("cannot log in", error))?;
    write_new(&settings, &client_settings(&invitation.masters, via))?;
    Cluster::load(dir)
}

/// Writes an invitation to a file that only its owner can read. An existing file is not replaced.
pub fn save(invitation: &InvitationFile, path: &Path) -> Result<(), ClientError> {
    write_new(path, &invitation.to_text())
}

fn write_new(path: &Path, text: &str) -> Result<(), ClientError> {
    let write = || {
        let mut file = File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(path)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()
    };
    write().map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => {
            ClientError::local(path.display(), "already exists; move or delete it first")
        }
        _ => {
            // A partly written file is useless.
            let _ = fs::remove_file(path);
            ClientError::local(path.display(), error)
        }
    })
}

impl Connection {
    /// Invites a person (role `Client`) or nodes, and creates the account if it does not exist.
    /// Nodes that are invited for the first account belong to the cluster. Until it expires, the
    /// invitation can register up to `uses` keys.
    pub fn invite(
        &mut self,
        role: Role,
        account: AccountId,
        uses: u32,
        valid: Duration,
    ) -> Result<Invitation, ClientError> {
        self.add_invitation(|key| NewInvitation {
            uses,
            ..NewInvitation::new(account, key, role, valid.as_secs())
        })
    }

    /// Invites workers that serve only `owner`.
    pub fn invite_private_workers(
        &mut self,
        owner: AccountId,
        uses: u32,
        valid: Duration,
    ) -> Result<Invitation, ClientError> {
        self.add_invitation(|key| NewInvitation {
            uses,
            is_private: owner.is_first(),
            ..NewInvitation::new(owner, key, Role::Worker, valid.as_secs())
        })
    }

    /// Invites the ephemeral worker of one allocation.
    pub fn invite_ephemeral_worker(
        &mut self,
        account: AccountId,
        allocation: &str,
        valid: Duration,
    ) -> Result<Invitation, ClientError> {
        let allocation = Some(allocation.to_owned());
        self.add_invitation(|key| NewInvitation {
            allocation,
            ..NewInvitation::new(account, key, Role::Worker, valid.as_secs())
        })
    }

    /// `describe` is called with the public key of the new invitation.
    fn add_invitation(
        &mut self,
        describe: impl FnOnce(ClientKey) -> NewInvitation,
    ) -> Result<Invitation, ClientError> {
        let certificate = Certificate::new();
        let new = describe(certificate.public);
        self.change_access(&AccessChange::Invite(new.clone()))?;
        let nodes = self.nodes()?;
        let masters = nodes.iter().filter_map(MasterAddress::of);
        let masters = masters
            .map(|MasterAddress { endpoint, key }| Server { endpoint, key })
            .collect();
        let mut invitation = Invitation::new(
            new.role,
            new.account.name().unwrap_or_default().into(),
            &certificate,
            masters,
        );
        invitation.allocation = new.allocation;
        Ok(invitation)
    }

    /// Creates an access token, which lets a gateway act on behalf of `account`.
    pub fn create_token(
        &mut self,
        account: AccountId,
        scope: Scope,
        valid: Option<Duration>,
        note: &str,
    ) -> Result<String, ClientError> {
        let certificate = Certificate::new();
        let seconds = valid.map(|valid| valid.as_secs().max(1));
        let token = NewToken {
            account,
            key: certificate.public,
            scope,
            seconds,
            note: note.into(),
        };
        self.change_access(&AccessChange::AddToken(token))?;
        Ok(wire::hex(&certificate.secret.expect("it was just made")))
    }

    /// Returns the account that owns a token. The account's list of keys contains only this token.
    /// Restricted to gateways and operators.
    pub fn token_owner(&mut self, key: ClientKey) -> Result<TokenAccount, ClientError> {
        self.ask(&FindTokenOwner { key })
    }

    /// Ends a dashboard session that was started with this token. Restricted to gateways and
    /// operators.
    pub fn end_dashboard_session(
        &mut self,
        key: ClientKey,
        session: u64,
    ) -> Result<(), ClientError> {
        self.change_access(&AccessChange::EndDashboardSession { key, session })
            .map(drop)
    }

    /// Sets the Unix user that runs an account's programs on workers that run as root. `None`
    /// restores the account's own user ID.
    pub fn set_unix_user(
        &mut self,
        account: AccountId,
        user: Option<NamedUser>,
    ) -> Result<bool, ClientError> {
        self.change_access(&AccessChange::SetUnixUser { account, user })
    }

    /// Grants or revokes operator rights. Returns false if nothing changed.
    pub fn set_operator(
        &mut self,
        account: AccountId,
        is_operator: bool,
    ) -> Result<bool, ClientError> {
        self.change_access(&AccessChange::SetOperator {
            account,
            is_operator,
        })
    }

    /// Atomically changes account quotas and cluster-wide pools. Returns false if nothing changed.
    pub fn set_quotas(&mut self, changes: Vec<QuotaChange>) -> Result<bool, ClientError> {
        self.change_access(&AccessChange::SetQuotas { changes })
    }

    /// Grants or revokes read access to a job's command, logs and files.
    pub fn share_job(
        &mut self,
        job: JobId,
        with: Audience,
        is_shared: bool,
    ) -> Result<bool, ClientError> {
        let sender = self.cluster.node;
        let body = Sharing { with, is_shared }.to_record();
        Ok(self.commit(|request| {
            ShareJob {
                request,
                job_uuid: job,
                ..ShareJob::DEFAULT
            }
            .frame(sender, &body)
        })? > 0)
    }

    /// Returns administrative changes and refused requests, newest first. Users see only the events
    /// of their own account.
    pub fn events(&mut self) -> Result<Vec<EventRecord>, ClientError> {
        self.list(ListEvents::default())
    }

    /// Removes an account, revokes its keys and cancels its jobs. `heir` gets its files. Returns
    /// false if it was already removed.
    pub fn remove_account(
        &mut self,
        account: AccountId,
        heir: Option<AccountId>,
    ) -> Result<bool, ClientError> {
        self.change_access(&AccessChange::Remove { account, heir })
    }

    /// Revokes a key of an account. Returns false if it was already revoked.
    pub fn revoke_key(&mut self, key: ClientKey, with_joined: bool) -> Result<bool, ClientError> {
        self.change_access(&AccessChange::Revoke { key, with_joined })
    }

    /// Sets a secret of this account.
    pub fn set_secret(&mut self, secret: NewSecret) -> Result<(), ClientError> {
        job::secret::check_secret(&secret)?;
        self.change_access(&AccessChange::SetSecret(secret))
            .map(drop)
    }

    /// Returns false if this account has no such secret.
    pub fn remove_secret(&mut self, name: &str) -> Result<bool, ClientError> {
        self.change_access(&AccessChange::RemoveSecret { name: name.into() })
    }

    pub(crate) fn change_access(&mut self, change: &AccessChange) -> Result<bool, ClientError> {
        let sender = self.cluster.node;
        let body = change.to_record();
        Ok(self.commit(|request| {
            ChangeAccess {
                request,
                ..ChangeAccess::DEFAULT
            }
            .frame(sender, &body)
        })? > 0)
    }

    /// The accounts that this client may see: all for an operator, otherwise its own.
    pub fn accounts(&mut self) -> Result<Vec<AccountRecord>, ClientError> {
        self.list(ListAccounts::default())
    }

    /// The account of this client.
    pub fn own_account(&mut self) -> Result<AccountId, ClientError> {
        Ok(self.ask(&GetOwnAccount)?.account)
    }

    /// Returns true if the cluster has no other account than this client's and the gateway's.
    pub fn is_only_user(&mut self) -> Result<bool, ClientError> {
        let own = self.own_account()?;
        let is_own =
            |account: AccountId| account == own || account.to_string() == ledger::GATEWAY_ACCOUNT;
        Ok(self.accounts()?.iter().all(|user| is_own(user.account)))
    }

    /// The storage quota of this client's account in bytes, if it has one.
    pub fn own_stored_max(&mut self) -> Result<Option<u64>, ClientError> {
        let uses = self.ask(&GetOwnAccount)?.uses;
        let stored = uses.iter().find(|it| it.kind == QuotaKind::Stored);
        Ok(stored.and_then(|stored| stored.limit))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invitation_is_saved_once_and_only_its_owner_can_read_it() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ann.invitation");
        let masters = vec![Server {
            endpoint: "tcp://10.0.0.1:7001".into(),
            key: Certificate::new().public,
        }];
        let invitation = InvitationFile::Single(Invitation::new(
            Role::Client,
            "ann".into(),
            &Certificate::new(),
            masters,
        ));
        save(&invitation, &path).unwrap();
        assert_eq!(
            fs::metadata(&path).unwrap().permissions().mode() & 0o777,
            0o600
        );
        assert_eq!(
            InvitationFile::load(Some(&path))
                .unwrap()
                .for_role(Role::Client)
                .unwrap()
                .account,
            "ann"
        );
        assert!(save(&invitation, &path).is_err(), "it is not replaced");
    }
}
