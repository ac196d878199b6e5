//! Joins a cluster with an invitation: the process registers a key of its own, and writes its settings.
//!
//! An invitation is a key pair. Masters admit connections with its public key, but allow only one request on them:
//! registering another key. This way masters never have to admit unknown keys, and the new secret key never leaves its
//! machine.

use std::fmt::Write;
use std::io::{self, Read};
use std::net::{IpAddr, TcpListener, UdpSocket};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::{env, fs};

use serde::Deserialize;
use wire::change::{AccessChange, MasterStep, NewMaster};
use wire::query::{GetReceiptKey, ListNodes, Question};
use wire::{
    BootNonce, ChangeAccess, ChangeMaster, ClientKey, Duration, ErrorCode, FixedPart, Instant, MasterAddress, NodeId,
    PeerId, Record, Role, ToClient, bytes_text, parse_z85, z85,
};

use crate::certificate::Certificate;
use crate::clock::Clock;
use crate::disk::replace_file;
use crate::settings::file::{MasterEntry, ProcessSettings, default_port, masters_line};
use crate::settings::{self, Server};
use crate::{CertificateError, Endpoint, EndpointConfig, EndpointError, Frame, PeerClass};

/// Environment variable for the text of an invitation.
pub const JOIN_VARIABLE: &str = "ZG_JOIN";

const SETTINGS: &str = "settings.toml";
const CERTIFICATE: &str = "own.key_secret";
const RECEIPT_KEY: &str = "receipt.key";
/// The file that allows a master to start in an empty data directory; see master/src/shell/data_dir.rs.
const FOUNDERS: &str = "FOUNDERS";

/// Time after which joining fails.
const TIMEOUT: Duration = Duration::from_secs(30);
const RESEND_INTERVAL: Duration = Duration::from_millis(500);
/// Number of ports to try, in steps of ten from the default port.
const PORTS_TRIED: u16 = 50;

/// A process cannot join.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("the invitation {name} is not valid: {why}")]
    Invitation { name: String, why: String },
    #[error("this invitation is for a {found}, not for a {wanted}: run zg-{found} --join, or zg login for a client")]
    Role { found: Role, wanted: Role },
    #[error("the masters refused: {0}")]
    Refused(String),
    #[error(
        "no master answered within {} s at {masters}. Check the network, and whether the invitation is still valid \
         (zg user list, zg events)",
        TIMEOUT.as_secs()
    )]
    Silent { masters: String },
    #[error("{dir} belongs to another process: choose another directory with --dir")]
    Directory { dir: String },
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    #[error(transparent)]
    Endpoint(#[from] EndpointError),
}

/// The contents of an invitation file.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Invitation {
    #[serde(deserialize_with = "role")]
    pub role: Role,
    /// The invited person's account, or the account whose jobs an invited worker runs. Empty = none.
    #[serde(default)]
    pub account: String,
    #[serde(deserialize_with = "settings::public_key")]
    public: ClientKey,
    secret: String,
    pub masters: Vec<Server>,
}

fn role<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Role, D::Error> {
    let word = String::deserialize(from)?;
    Role::from_word(&word).ok_or_else(|| serde::de::Error::custom(format!("unknown role '{word}'")))
}

impl Invitation {
    /// `certificate` holds the invitation's key pair, which the masters admit.
    pub fn new(role: Role, account: String, certificate: &Certificate, masters: Vec<Server>) -> Self {
        let secret = certificate.secret.expect("an invitation has a secret key");
        Self { role, account, public: certificate.public, secret: z85(&secret), masters }
    }

    /// Returns the text of the invitation file. `use_it` is the command that accepts the invitation.
    pub fn to_text(&self, use_it: &str) -> String {
        let mut text = format!("# An invitation to a cluster. Keep it secret. To accept it: {use_it}\n");
        let _ = writeln!(text, "role = \"{}\"", self.role);
        if !self.account.is_empty() {
            let _ = writeln!(text, "account = \"{}\"", self.account);
        }
        let _ = writeln!(text, "public = \"{}\"\nsecret = \"{}\"", z85(&self.public.0), self.secret);
        text + &masters_line(&self.masters)
    }

    /// Parses the text of an invitation. `name` identifies its source in error messages.
    pub fn parse(text: &str, name: &str) -> Result<Self, JoinError> {
        let invalid = |why: String| JoinError::Invitation { name: name.to_owned(), why };
        let found: Self = toml::from_str(text).map_err(|error| invalid(error.message().to_owned()))?;
        if parse_z85(&found.secret).is_none() {
            return Err(invalid("its secret is not a key".into()));
        }
        if found.masters.is_empty() {
            return Err(invalid("it names no masters".into()));
        }
        Ok(found)
    }

    /// Reads a file. `None` = standard input.
    pub fn load(path: Option<&Path>) -> Result<Self, JoinError> {
        let (text, name) = match path {
            None => {
                let mut text = String::new();
                (io::stdin().read_to_string(&mut text).map(|_| text), PathBuf::from("on standard input"))
            }
            Some(path) => (fs::read_to_string(path), path.to_owned()),
        };
        let text = text.map_err(|source| JoinError::Io { path: name.clone(), source })?;
        Self::parse(&text, &name.to_string_lossy())
    }

    /// Registers the key of `own`, which must name a node. Idempotent.
    pub fn register(&self, own: &Certificate) -> Result<(), JoinError> {
        let mut invited = Certificate::new();
        (invited.public, invited.secret) = (self.public, parse_z85(&self.secret));
        // Send under a throwaway uuid, so that the new node's uuid is only ever used with its own key.
        let sender = NodeId::random();
        let node = own.node().expect("the new certificate names a node");
        let join = AccessChange::Join { key: own.public, node }.to_record();
        let mut masters = Conversation::open(sender, invited, &self.masters)?;
        masters.ask(|request| ChangeAccess { request, ..ChangeAccess::DEFAULT }.frame(sender, &join))?;
        Ok(())
    }
}

/// The default data directory of a role. For non-root users it includes the host name, because several machines may
/// share a home directory.
pub fn default_dir(role: Role) -> PathBuf {
    if rustix::process::geteuid().is_root() {
        return Path::new("/var/lib/ziggurat").join(role.word());
    }
    let home = env::var_os("HOME").map_or_else(|| PathBuf::from("/tmp"), PathBuf::from);
    let state = env::var_os("XDG_STATE_HOME").map_or_else(|| home.join(".local/state"), PathBuf::from);
    state.join("ziggurat").join(format!("{role}-{}", host_name()))
}

fn host_name() -> String {
    let name = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let short = name.trim().split('.').next().unwrap_or_default();
    if short.is_empty() { "localhost".into() } else { short.to_owned() }
}

/// Returns the path of the settings in `dir`. At the first start, joins the cluster with the invitation and writes the
/// settings. If `invitation` is `None`, the invitation is read from the environment.
pub fn settings(role: Role, invitation: Option<&Path>, dir: &Path) -> Result<PathBuf, JoinError> {
    let path = dir.join(SETTINGS);
    if path.exists() {
        return Ok(path);
    }
    let invitation = match invitation {
        Some(path) if path == Path::new("-") => Invitation::load(None)?,
        Some(path) => Invitation::load(Some(path))?,
        None => Invitation::parse(&env::var(JOIN_VARIABLE).unwrap_or_default(), &format!("in {JOIN_VARIABLE}"))?,
    };
    if invitation.role != role {
        return Err(JoinError::Role { found: invitation.role, wanted: role });
    }
    let failed = |path: &Path| {
        let path = path.to_owned();
        move |source| JoinError::Io { path, source }
    };
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(failed(dir))?;
    let own = own_certificate(role, dir)?;
    invitation.register(&own)?;
    let node = own.node().expect("the new certificate names a node");
    let mut masters = Conversation::open(node, own.clone(), &invitation.masters)?;
    if matches!(role, Role::Master | Role::Storage) {
        let key = masters.query(&GetReceiptKey)?.key;
        let path = dir.join(RECEIPT_KEY);
        replace_file(&path, format!("{}\n", wire::hex(&key.0)).as_bytes(), 0o600).map_err(failed(&path))?;
    }
    let mut settings = own_settings(role, &own, &invitation.masters);
    if role == Role::Master {
        settings.masters = masters.group(node)?;
        masters.add_master(&own, &settings)?;
        let path = dir.join(FOUNDERS);
        replace_file(&path, b"joined\n", 0o600).map_err(failed(&path))?;
    }
    // Written last: this file marks the join as complete.
    replace_file(&path, settings.to_toml().as_bytes(), 0o600).map_err(failed(&path))?;
    tracing::info!(%role, %node, dir = %dir.display(), "joined the cluster");
    Ok(path)
}

/// Creates a certificate in `dir`, or loads the one left by an interrupted start.
fn own_certificate(role: Role, dir: &Path) -> Result<Certificate, JoinError> {
    let path = dir.join(CERTIFICATE);
    if path.exists() {
        let own = Certificate::load(&path)?;
        let is_own = own.role() == Some(role) && own.node().is_some();
        return if is_own { Ok(own) } else { Err(JoinError::Directory { dir: dir.display().to_string() }) };
    }
    let name = format!("{}-{role}", host_name());
    let own = Certificate::new().with("role", role).with("node", NodeId::random()).with("name", name);
    own.save_secret(&path)?;
    Ok(own)
}

fn own_settings(role: Role, own: &Certificate, masters: &[Server]) -> ProcessSettings {
    let common = ProcessSettings {
        dir: ".".into(),
        name: own.name().unwrap_or_default().to_owned(),
        node: own.node().unwrap_or_default(),
        certificate: CERTIFICATE.into(),
        masters: masters.iter().map(MasterEntry::from).collect(),
        ..ProcessSettings::default()
    };
    if matches!(role, Role::Worker | Role::Gateway | Role::Client) {
        return common;
    }
    let host = match own_address(masters) {
        Some(IpAddr::V6(address)) => format!("[{address}]"),
        Some(IpAddr::V4(address)) => address.to_string(),
        None => host_name(),
    };
    let (first, second) = free_ports(role);
    let (bind, second_bind) = (format!("tcp://0.0.0.0:{first}"), format!("tcp://0.0.0.0:{second}"));
    let (endpoint, second_endpoint) = (format!("tcp://{host}:{first}"), format!("tcp://{host}:{second}"));
    let with_socket = ProcessSettings { bind, endpoint, ..common };
    let receipt_key = RECEIPT_KEY.to_owned();
    match role {
        Role::Master => {
            let (raft_bind, raft_endpoint) = (second_bind, second_endpoint);
            ProcessSettings { raft_bind, raft_endpoint, receipt_key, ..with_socket }
        }
        Role::Storage => {
            let (bulk_bind, bulk_endpoint) = (second_bind, second_endpoint);
            ProcessSettings { bulk_bind, bulk_endpoint, receipt_key, ..with_socket }
        }
        Role::LoadBalancer | Role::Worker | Role::Gateway | Role::Client => with_socket,
    }
}

/// The local address used to reach a master. Other nodes can reach this machine there, unless there is NAT.
fn own_address(masters: &[Server]) -> Option<IpAddr> {
    masters.iter().find_map(|master| {
        let address = master.endpoint.strip_prefix("tcp://")?;
        let any = if address.starts_with('[') { "[::]:0" } else { "0.0.0.0:0" };
        let socket = UdpSocket::bind(any).ok()?;
        // Connecting a UDP socket only selects the local address; nothing is sent.
        socket.connect(address).ok()?;
        Some(socket.local_addr().ok()?.ip())
    })
}

/// The default ports of the role, or the first free ones after them.
fn free_ports(role: Role) -> (u16, u16) {
    let first = default_port(role);
    let is_free = |port: u16| TcpListener::bind(("0.0.0.0", port)).is_ok();
    let mut candidates = (0..PORTS_TRIED).map(|step| first + 10 * step);
    let found = candidates.find(|port| is_free(*port) && is_free(port + 1)).unwrap_or(first);
    (found, found + 1)
}

/// Connections to the masters for a process that has no settings yet.
struct Conversation {
    endpoint: Endpoint,
    node: NodeId,
    masters: Vec<(PeerId, MasterAddress)>,
    last_request: u64,
}

impl Conversation {
    fn open(node: NodeId, certificate: Certificate, masters: &[Server]) -> Result<Self, JoinError> {
        let mut endpoint = Endpoint::open(EndpointConfig::new(node, BootNonce::new(1, 1), certificate))?;
        let mut connections = Vec::new();
        for Server { endpoint: address, key } in masters {
            let peer = endpoint.connect(address, Some(*key), Role::Master, PeerClass::Control)?;
            connections.push((peer, MasterAddress { endpoint: address.clone(), key: *key }));
        }
        Ok(Self { endpoint, node, masters: connections, last_request: 0 })
    }

    /// Sends a request to all masters until the leader answers it. `build` creates the frame from the request number.
    fn ask(&mut self, build: impl FnOnce(u64) -> Vec<u8>) -> Result<Frame, JoinError> {
        self.last_request += 1;
        let request = self.last_request;
        let frame = build(request);
        let clock = Clock::new();
        let deadline = clock.now() + TIMEOUT;
        let mut resend_at = Instant(0);
        while clock.now() < deadline {
            if clock.now() >= resend_at {
                resend_at = clock.now() + RESEND_INTERVAL;
                for (peer, _) in &self.masters {
                    // A failed send is retried later.
                    let _ = self.endpoint.send(*peer, frame.clone());
                }
            }
            self.endpoint.wait(Some(resend_at.min(deadline)));
            let mut answers = Vec::new();
            self.endpoint.drain(64, &mut |_, _, frames| answers.extend(frames.into_iter().next()));
            for answer in answers {
                match ToClient::decode(&answer) {
                    Ok(ToClient::Error(error, detail)) if error.request == request => {
                        self.on_error(ErrorCode::from_number(error.code), detail)?;
                    }
                    Ok(found) if found.request() == request => return Ok(answer),
                    Ok(_) | Err(_) => {}
                }
            }
        }
        let masters: Vec<&str> = self.masters.iter().map(|(_, address)| &*address.endpoint).collect();
        Err(JoinError::Silent { masters: masters.join(", ") })
    }

    /// Returns an error unless the request is worth retrying.
    fn on_error(&mut self, code: Option<ErrorCode>, detail: &[u8]) -> Result<(), JoinError> {
        match code {
            Some(ErrorCode::NotLeader) => {
                let named = MasterAddress::parse(detail);
                let new = named.filter(|named| self.masters.iter().all(|(_, known)| known.key != named.key));
                if let Some((peer, address)) = new.and_then(|new| Some((self.endpoint.connect_master(&new)?, new))) {
                    self.masters.push((peer, address));
                }
                Ok(())
            }
            Some(ErrorCode::NotReady | ErrorCode::Busy | ErrorCode::DiskFull) => Ok(()),
            Some(_) | None => Err(JoinError::Refused(bytes_text(detail))),
        }
    }

    /// Queries the leader.
    fn query<Q: Question>(&mut self, question: &Q) -> Result<Q::Answer, JoinError> {
        let node = self.node;
        let answer = self.ask(|request| question.frame(node, request, 0))?;
        match ToClient::decode(&answer) {
            Ok(ToClient::Answer(_, body)) => {
                Q::read_answer(body).map_err(|error| JoinError::Refused(error.to_string()))
            }
            Ok(_) | Err(_) => Err(JoinError::Refused("the answer to a query is malformed".into())),
        }
    }

    /// The other masters, with the addresses that a new master connects to.
    fn group(&mut self, own: NodeId) -> Result<Vec<MasterEntry>, JoinError> {
        let mut group = Vec::new();
        for record in self.query(&ListNodes::default())?.items {
            if record.role == Role::Master && record.node != own && !record.bulk_endpoint.is_empty() {
                let (endpoint, key) = (record.bulk_endpoint, record.public_key);
                group.push(MasterEntry { node: Some(record.node), endpoint, key });
            }
        }
        Ok(group)
    }

    /// Adds this process to the group of masters as a learner. It gets a vote once it has caught up with the log.
    fn add_master(&mut self, own: &Certificate, settings: &ProcessSettings) -> Result<(), JoinError> {
        let node = self.node;
        let step = MasterStep::Add(NewMaster {
            public_key: own.public,
            name: settings.name.clone(),
            endpoint: settings.endpoint.clone(),
            raft_endpoint: settings.raft_endpoint.clone(),
        });
        self.ask(|request| {
            ChangeMaster { request, subject: node, ..ChangeMaster::DEFAULT }.frame(node, &step.to_record())
        })?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invitation_is_read_as_it_was_written() {
        let masters = vec![Server { endpoint: "tcp://10.0.0.1:7001".into(), key: Certificate::new().public }];
        let invitation = Invitation::new(Role::Worker, "ann".into(), &Certificate::new(), masters);
        let text = invitation.to_text("zg-worker --join FILE");
        let read = Invitation::parse(&text, "x").unwrap();
        assert_eq!((read.role, &*read.account, &read.masters), (Role::Worker, "ann", &invitation.masters));
        assert_eq!((read.public, &read.secret), (invitation.public, &invitation.secret));
        for (from, to, why) in
            [("worker\"", "wizard\"", "wizard"), ("secret = \"", "secret = \"x", "secret"), ("masters", "mister", "x")]
        {
            let refused = Invitation::parse(&text.replacen(from, to, 1), "x").unwrap_err().to_string();
            assert!(refused.contains(why), "{refused}");
        }
    }

    #[test]
    fn an_invitation_for_another_role_is_refused_before_it_is_used() {
        let dir = tempfile::tempdir().unwrap();
        let masters = vec![Server { endpoint: "tcp://127.0.0.1:1".into(), key: Certificate::new().public }];
        let invitation = Invitation::new(Role::Storage, String::new(), &Certificate::new(), masters);
        let path = dir.path().join("i");
        fs::write(&path, invitation.to_text("")).unwrap();
        let refused = settings(Role::Worker, Some(&path), &dir.path().join("d")).unwrap_err().to_string();
        assert!(refused.contains("for a storage, not for a worker"), "{refused}");
        assert!(!dir.path().join("d").exists());
    }

    #[test]
    fn written_settings_have_the_names_that_roles_read() {
        let masters = [Server { endpoint: "tcp://127.0.0.1:7001".into(), key: Certificate::new().public }];
        let own = Certificate::new().with("role", Role::Storage).with("node", NodeId([5; 16])).with("name", "a\"b");
        let text = own_settings(Role::Storage, &own, &masters).to_toml();
        let read: toml::Table = toml::from_str(&text).unwrap();
        assert_eq!(read["name"].as_str(), Some("a\"b"));
        assert!(read["bulk_endpoint"].as_str().unwrap().starts_with("tcp://127.0.0.1:"), "{text}");
        assert_eq!(read["masters"][0]["endpoint"].as_str(), Some("tcp://127.0.0.1:7001"));
        assert!(!read.contains_key("raft_bind") && !read.contains_key("fuse"), "{text}");
    }
}
