//! The accounts of a cluster, and invitations to it.

use std::fs::{self, DirBuilder, File};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

use ledger::Name;
use node::settings::Server;
use node::settings::file::masters_line;
use node::{Certificate, Invitation};
use wire::record::{AccountRecord, EventRecord};
use wire::{
    ACCESS_INVITE, ACCESS_REMOVE, ACCESS_REVOKE, ACCESS_REVOKE_JOINED, ACCESS_TOKEN, ACCESS_UNIX_USER, ChangeAccess,
    ClientKey, Duration, FixedPart, JobId, MasterAddress, NodeId, Role, Scope, ShareJob, Subject,
};

use crate::query::Question;
use crate::{ClientError, Cluster, Connection};

/// Accepts an invitation for a user: registers a new key, and writes the cluster directory `dir` for it. If this is
/// interrupted, it can be repeated.
pub fn accept(invitation: &Invitation, dir: &Path) -> Result<Cluster, ClientError> {
    let failed = |what: &Path, error: &dyn std::fmt::Display| ClientError::local(what.display(), error);
    let (settings, keys) = (dir.join("cluster.toml"), dir.join("keys"));
    if invitation.role != Role::Client {
        let why = format!("this invitation is for a {0}: run zg-{0} --join FILE", invitation.role);
        return Err(ClientError::local("zg login", why));
    }
    if settings.exists() {
        let why = "already belongs to a cluster. Choose another directory: zg --cluster DIR login FILE";
        return Err(ClientError::local(dir.display(), why));
    }
    DirBuilder::new().recursive(true).mode(0o700).create(&keys).map_err(|error| failed(&keys, &error))?;
    let path = keys.join("client.key_secret");
    let certificate = if path.exists() {
        Certificate::load(&path).map_err(|error| failed(&path, &error))?
    } else {
        let certificate = Certificate::new().with("role", Role::Client).with("node", NodeId::random());
        let certificate = certificate.with("name", &invitation.account);
        certificate.save_secret(&path).map_err(|error| failed(&path, &error))?;
        certificate
    };
    if certificate.node().is_none() {
        return Err(ClientError::local(path.display(), "the certificate has no node ID"));
    }
    invitation.register(&certificate).map_err(|error| ClientError::local("cannot log in", error))?;
    write_new(&settings, &masters_line(&invitation.masters))?;
    Cluster::load(dir)
}

/// Writes an invitation to a file that only its owner can read. An existing file is not replaced.
pub fn save(invitation: &Invitation, path: &Path) -> Result<(), ClientError> {
    let use_it = match invitation.role {
        Role::Client => "zg login FILE".to_owned(),
        role => format!("zg-{role} --join FILE"),
    };
    write_new(path, &invitation.to_text(&use_it))
}

fn write_new(path: &Path, text: &str) -> Result<(), ClientError> {
    let write = || {
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()
    };
    write().map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => ClientError::local(path.display(), "already exists; move or delete it first"),
        _ => {
            // A partly written file is useless.
            let _ = fs::remove_file(path);
            ClientError::local(path.display(), error)
        }
    })
}

impl Connection {
    /// Invites a person (role `Client`) or nodes, and creates the account if it does not exist. Without an account, the
    /// invitation is for operators, or for nodes that serve all accounts. Until it expires, the invitation can register
    /// up to `uses` keys.
    pub fn invite(
        &mut self,
        role: Role,
        account: Option<Name>,
        uses: u32,
        valid: Duration,
    ) -> Result<Invitation, ClientError> {
        let certificate = Certificate::new();
        let (seconds, number) = (valid.as_secs(), account.map_or(0, |account| account.0));
        let (public_key, role_number) = (certificate.public, role as u8);
        let fixed =
            ChangeAccess { public_key, account: number, role: role_number, uses, seconds, ..ChangeAccess::DEFAULT };
        self.change_access(ChangeAccess { change: ACCESS_INVITE, ..fixed }, "")?;
        let nodes = self.nodes()?;
        let masters = nodes.iter().filter_map(MasterAddress::of);
        let masters = masters.map(|MasterAddress { endpoint, key }| Server { endpoint, key }).collect();
        let account = account.map(|account| account.to_string()).unwrap_or_default();
        Ok(Invitation::new(role, account, &certificate, masters))
    }

    /// Creates an access token, which lets a gateway act on behalf of `account`. Without an account, the token belongs
    /// to the operators.
    pub fn create_token(
        &mut self,
        account: Option<Name>,
        scope: Scope,
        valid: Option<Duration>,
        note: &str,
    ) -> Result<String, ClientError> {
        let certificate = Certificate::new();
        let seconds = valid.map_or(0, |valid| valid.as_secs().max(1));
        let (account, scope) = (account.map_or(0, |account| account.0), scope as u8);
        let fixed = ChangeAccess { public_key: certificate.public, account, scope, seconds, ..ChangeAccess::DEFAULT };
        self.change_access(ChangeAccess { change: ACCESS_TOKEN, ..fixed }, note)?;
        Ok(wire::hex(&certificate.secret.expect("it was just made")))
    }

    /// Returns the account that owns a token, with only this token among its keys, or `None` if the token is unknown.
    /// Restricted to gateways and operators.
    pub fn token_owner(&mut self, key: ClientKey) -> Result<Option<AccountRecord>, ClientError> {
        Ok(self.query(Question::of_token(&key), 0, 1, AccountRecord::decode)?.0.pop())
    }

    /// Sets the Unix user that runs an account's programs on workers that run as root. `None` restores the account's
    /// own user ID.
    pub fn set_unix_user(&mut self, account: Name, user: Option<(&str, u32)>) -> Result<bool, ClientError> {
        let (name, user_id) = user.unwrap_or(("", 0));
        let fixed = ChangeAccess { account: account.0, user_id, ..ChangeAccess::DEFAULT };
        self.change_access(ChangeAccess { change: ACCESS_UNIX_USER, ..fixed }, name)
    }

    /// Grants or revokes read access to a job's command, logs and files for an account (`None` = all accounts).
    pub fn share_job(&mut self, job: JobId, account: Option<Name>, is_shared: bool) -> Result<bool, ClientError> {
        let sender = self.cluster.node;
        let (account, is_shared) = (account.map_or(0, |account| account.0), is_shared.into());
        let fixed = ShareJob { job_uuid: job, account, is_shared, ..ShareJob::DEFAULT };
        Ok(self.commit(|request| ShareJob { request, ..fixed }.frame(sender, &[]))? > 0)
    }

    /// Returns administrative changes and refused requests, newest first. Users see only the events of their own
    /// account.
    pub fn events(&mut self) -> Result<Vec<EventRecord>, ClientError> {
        self.query_all(Question::about(Subject::Events), EventRecord::decode)
    }

    /// Removes an account, revokes its keys and cancels its jobs. `heir` gets its files. Returns false if it was
    /// already removed.
    pub fn remove_account(&mut self, account: Name, heir: Option<Name>) -> Result<bool, ClientError> {
        let heir = heir.map(|heir| heir.to_string()).unwrap_or_default();
        self.change_access(ChangeAccess { change: ACCESS_REMOVE, account: account.0, ..ChangeAccess::DEFAULT }, &heir)
    }

    /// Revokes a key of an account. Returns false if it was already revoked.
    pub fn revoke_key(&mut self, key: ClientKey, with_joined: bool) -> Result<bool, ClientError> {
        let change = if with_joined { ACCESS_REVOKE_JOINED } else { ACCESS_REVOKE };
        self.change_access(ChangeAccess { change, public_key: key, ..ChangeAccess::DEFAULT }, "")
    }

    fn change_access(&mut self, fixed: ChangeAccess, name: &str) -> Result<bool, ClientError> {
        let sender = self.cluster.node;
        Ok(self.commit(|request| ChangeAccess { request, ..fixed }.frame(sender, name.as_bytes()))? > 0)
    }

    /// The accounts that this client may see: all for an operator, otherwise its own.
    pub fn accounts(&mut self) -> Result<Vec<AccountRecord>, ClientError> {
        self.query_all(Question::about(Subject::Accounts), AccountRecord::decode)
    }

    /// The account of this client, or `None` for an operator.
    pub fn own_account(&mut self) -> Result<Option<AccountRecord>, ClientError> {
        Ok(self.query(Question::about(Subject::OwnAccount), 0, 1, AccountRecord::decode)?.0.pop())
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
        let masters = vec![Server { endpoint: "tcp://10.0.0.1:7001".into(), key: Certificate::new().public }];
        let invitation = Invitation::new(Role::Client, "ann".into(), &Certificate::new(), masters);
        save(&invitation, &path).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(Invitation::load(Some(&path)).unwrap().account, "ann");
        assert!(save(&invitation, &path).is_err(), "it is not replaced");
    }
}
