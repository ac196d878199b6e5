//! Joins a cluster with an invitation: the process registers a key of its own, and writes its
//! directory.

use wire::change::{AccessChange, MasterStep, NewMaster};
use wire::query::{GetGatewayKey, GetReceiptKey, ListNodes, TypedQuery};
use wire::{
    BootNonce, ChangeAccess, ChangeMaster, Duration, ErrorCode, FixedPart, Instant, MasterAddress,
    NodeId, PeerId, Record, Role, ToClient, detail_text,
};

use crate::membership::directory::{ProcessDir, SETTINGS, host_name};
use crate::membership::invitation::Invitation;
use crate::membership::join_error::{JoinError, TIMEOUT};
use crate::network::announce::{Announcer, is_loopback};
use crate::network::ssh::Via;
use crate::security::certificate::Certificate;
use crate::settings::Server;
use crate::settings::file::{MasterEntry, ProcessSettings, binds_on_all_interfaces, free_port};
use crate::system::clock::Clock;
use crate::transport::endpoint::{Endpoint, EndpointConfig};
use crate::transport::frame::Frame;
use crate::transport::peer::PeerClass;

const RESEND_INTERVAL: Duration = Duration::from_millis(500);

/// Time without an answer from the leader after which ssh may ask for a password.
const LOGIN_DELAY: Duration = Duration::from_secs(2);

/// How a process joins.
#[derive(Clone, Debug, Default)]
pub struct JoinOptions {
    /// The name of the machine, which all its nodes have. Defaults to the host name.
    pub name: Option<String>,
    /// The setting `address`.
    pub address: Option<String>,
    /// True for an ephemeral worker, whose key the masters drop when it leaves.
    pub is_ephemeral: bool,
    /// A master on this machine. It goes into the settings too, because its loopback address never
    /// changes.
    pub local_master: Option<Server>,
    /// The setting `via` of a worker.
    pub via: Via,
}

impl Invitation {
    /// Registers the key of `own`, which must name a node. Idempotent.
    pub fn register(
        &self,
        own: &Certificate,
        is_ephemeral: bool,
        via: &Via,
    ) -> Result<(), JoinError> {
        // Send under a throwaway uuid, so that the new node's uuid is only ever used with its own
        // key.
        let sender = NodeId::random();
        let node = own.node().expect("the new certificate names a node");
        let join = AccessChange::Join {
            key: own.public,
            node,
            is_ephemeral,
        }
        .to_record();

        let mut masters = Conversation::open(sender, self.certificate(), &self.masters, via)?;
        masters.ask(|request| {
            ChangeAccess {
                request,
                ..ChangeAccess::DEFAULT
            }
            .frame(sender, &join)
        })?;
        Ok(())
    }

    /// Registers a key for the invited process, and writes its directory. An interrupted call can
    /// be repeated.
    pub fn accept(&self, dir: &ProcessDir, options: &JoinOptions) -> Result<(), JoinError> {
        let role = self.role;
        dir.check_unused(role)?;
        let name = options.name.clone().unwrap_or_else(host_name);
        let own = dir.certificate(role, &name)?;
        self.register(&own, options.is_ephemeral, &options.via)?;

        let node = own.node().expect("the new certificate names a node");
        let mut masters = Conversation::open(node, own.clone(), &self.masters, &options.via)?;
        let listed: Vec<Server> = self
            .masters
            .iter()
            .chain(&options.local_master)
            .cloned()
            .collect();

        if role == Role::Gateway {
            let listen = format!("127.0.0.1:{}", free_port(role));
            dir.write_gateway(&listed, masters.query(&GetGatewayKey)?.key, &listen)?;
        } else {
            let mut settings = self.settings(&own, options.address.as_deref(), &listed);
            settings.via = options.via.hosts().to_vec();
            if matches!(role, Role::Master | Role::Storage) {
                dir.write_receipt_key(masters.query(&GetReceiptKey)?.key)?;
            }
            if role == Role::Master {
                settings.masters = masters.group(node)?;
                masters.add_master(&own, &settings)?;
                dir.write_initial_masters(&[])?;
            }
            dir.write(SETTINGS, &settings.to_toml())?;
        }

        tracing::info!(%role, %node, dir = %dir.0.display(), "joined the cluster");
        Ok(())
    }

    fn settings(
        &self,
        own: &Certificate,
        address: Option<&str>,
        masters: &[Server],
    ) -> ProcessSettings {
        let entries = masters.iter().map(MasterEntry::from).collect();
        if self.role == Role::Worker {
            return ProcessSettings {
                address: address.map(str::to_owned),
                ..ProcessSettings::new(own, Default::default(), entries)
            };
        }

        // If the masters are reachable only from this machine, the new process stays local too.
        let is_local = self
            .masters
            .iter()
            .all(|master| is_loopback(&master.endpoint));
        let address = address.or(is_local.then_some("127.0.0.1"));
        let binds = binds_on_all_interfaces(free_port(self.role));

        ProcessSettings {
            address: address.map(str::to_owned),
            ..ProcessSettings::new(own, binds, entries)
        }
    }
}

/// Connections to the masters for a process that has no settings yet.
struct Conversation {
    endpoint: Endpoint,
    via: Via,
    node: NodeId,
    masters: Vec<(PeerId, MasterAddress)>,
    last_request: u64,
}

impl Conversation {
    fn open(
        node: NodeId,
        certificate: Certificate,
        masters: &[Server],
        via: &Via,
    ) -> Result<Self, JoinError> {
        let mut endpoint = Endpoint::open(EndpointConfig {
            via: via.clone(),
            ..EndpointConfig::new(node, BootNonce::new(1, 1), certificate)
        })?;

        let mut connections = Vec::new();
        for Server {
            endpoint: address,
            key,
        } in masters
        {
            let peer = endpoint.connect(address, Some(*key), Role::Master, PeerClass::Control)?;
            connections.push((
                peer,
                MasterAddress {
                    endpoint: address.clone(),
                    key: *key,
                },
            ));
        }

        Ok(Self {
            endpoint,
            via: via.clone(),
            node,
            masters: connections,
            last_request: 0,
        })
    }

    /// Sends a request to all masters until the leader answers it. `build` creates the frame from
    /// the request number.
    fn ask(&mut self, build: impl FnOnce(u64) -> Vec<u8>) -> Result<Frame, JoinError> {
        self.last_request += 1;
        let request = self.last_request;
        let frame = build(request);

        let clock = Clock::new();
        let mut deadline = clock.now() + TIMEOUT;
        let log_in_at = clock.now() + LOGIN_DELAY;
        let mut resend_at = Instant(0);
        let mut has_answer = false;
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
            self.endpoint.drain(64, &mut |_, _, frames| {
                answers.extend(frames.into_iter().next())
            });
            has_answer |= !answers.is_empty();

            for answer in answers {
                match ToClient::decode(&answer) {
                    Ok(ToClient::Error(error, detail)) if error.request == request => {
                        self.on_error(ErrorCode::from_number(error.code), detail)?;
                    }
                    Ok(found) if found.request() == request => return Ok(answer),
                    Ok(_) | Err(_) => {}
                }
            }

            // The time that the user takes to enter a password does not count.
            if clock.now() >= log_in_at && self.log_in(has_answer)? {
                deadline = clock.now() + TIMEOUT;
            }
        }

        let masters: Vec<&str> = self
            .masters
            .iter()
            .map(|(_, address)| &*address.endpoint)
            .collect();
        let masters = masters.join(", ");
        Err(if has_answer {
            JoinError::NoLeader { masters }
        } else {
            JoinError::Silent { masters }
        })
    }

    /// Lets ssh ask the user if a master is out of reach. Returns true if ssh has logged in. Fails
    /// if ssh cannot connect, and no master has answered directly.
    fn log_in(&self, has_answer: bool) -> Result<bool, JoinError> {
        let mut peers = self.masters.iter().map(|(peer, _)| *peer);
        if peers.all(|peer| self.endpoint.is_connected(peer)) {
            return Ok(false);
        }

        let has_logged_in = match self.via.connect() {
            Err(_) if has_answer => false,
            outcome => outcome?,
        };
        match self.via.failure() {
            Some(failure) if !has_answer => Err(failure.into()),
            Some(_) | None => Ok(has_logged_in),
        }
    }

    /// Returns an error unless the request is worth retrying.
    fn on_error(&mut self, code: Option<ErrorCode>, detail: &[u8]) -> Result<(), JoinError> {
        match code {
            Some(ErrorCode::NotLeader) => {
                let named = MasterAddress::parse(detail);
                let new = named
                    .filter(|named| self.masters.iter().all(|(_, known)| known.key != named.key));
                if let Some((peer, address)) =
                    new.and_then(|new| Some((self.endpoint.connect_master(&new)?, new)))
                {
                    self.masters.push((peer, address));
                }
                Ok(())
            }
            Some(ErrorCode::NotReady | ErrorCode::Busy | ErrorCode::DiskFull) => Ok(()),
            Some(_) | None => Err(JoinError::Refused(detail_text(detail))),
        }
    }

    /// Queries the leader.
    fn query<Q: TypedQuery>(&mut self, query: &Q) -> Result<Q::Answer, JoinError> {
        let node = self.node;
        let answer = self.ask(|request| query.frame(node, request, 0))?;
        match ToClient::decode(&answer) {
            Ok(ToClient::Answer(_, body)) => {
                Q::read_answer(body).map_err(|error| JoinError::Refused(error.to_string()))
            }
            Ok(_) | Err(_) => Err(JoinError::Refused(
                "the answer to a query is malformed".into(),
            )),
        }
    }

    /// The other masters, with the addresses that a new master connects to.
    fn group(&mut self, own: NodeId) -> Result<Vec<MasterEntry>, JoinError> {
        let mut group = Vec::new();
        for record in self.query(&ListNodes::default())?.items {
            if record.role == Role::Master && record.node != own && !record.bulk_endpoint.is_empty()
            {
                let endpoint = record.bulk_endpoint;
                let key = record.public_key;
                group.push(MasterEntry {
                    node: Some(record.node),
                    endpoint,
                    key,
                });
            }
        }
        Ok(group)
    }

    /// Adds this process to the group of masters as a learner. It gets a vote once it has caught up
    /// with the log.
    fn add_master(
        &mut self,
        own: &Certificate,
        settings: &ProcessSettings,
    ) -> Result<(), JoinError> {
        let node = self.node;
        let announcer = Announcer::new(
            settings.address.as_deref(),
            settings.masters.iter().map(|it| &*it.endpoint),
        );
        let step = MasterStep::Add(NewMaster {
            public_key: own.public,
            name: settings.name.clone(),
            endpoint: announcer.endpoint(None, &settings.bind),
            raft_endpoint: announcer.endpoint(None, &settings.raft_bind),
        });

        self.ask(|request| {
            ChangeMaster {
                request,
                subject: node,
                ..ChangeMaster::DEFAULT
            }
            .frame(node, &step.to_record())
        })?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_settings_have_the_names_that_roles_read() {
        let masters = vec![Server {
            endpoint: "tcp://10.0.0.1:7001".into(),
            key: Certificate::new().public,
        }];
        let invitation = Invitation::new(
            Role::Storage,
            String::new(),
            &Certificate::new(),
            masters.clone(),
        );
        let own = Certificate::new()
            .with("role", Role::Storage)
            .with("node", NodeId([5; 16]))
            .with("name", "a\"b");
        let read = |address| {
            toml::from_str::<toml::Table>(&invitation.settings(&own, address, &masters).to_toml())
        };

        let named = read(Some("s1.example")).unwrap();
        assert_eq!(
            (named["name"].as_str(), named["address"].as_str()),
            (Some("a\"b"), Some("s1.example"))
        );
        assert!(
            named["bulk_bind"].as_str().unwrap().starts_with("tcp://*:"),
            "{named}"
        );
        assert_eq!(
            named["masters"][0]["endpoint"].as_str(),
            Some("tcp://10.0.0.1:7001")
        );
        assert!(
            !named.contains_key("raft_bind") && !named.contains_key("fuse"),
            "{named}"
        );
        assert!(
            !read(None).unwrap().contains_key("address"),
            "it finds its address at each start"
        );
    }
}
