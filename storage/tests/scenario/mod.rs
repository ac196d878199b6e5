//! Scenarios for one storage node: the test plays its peers and its disk, and compares the actions
//! as text.

use content::{ServeRefusal, hash_bytes};
use storage::{
    Action, CoreConfig, DiskError, DiskOrder, DiskOutput, DiskResult, DiskTicket, Event, Sealed,
    Storage, StorageLimits,
};
use wire::query::AnyQuery;
use wire::record::AdmittedKey;
use wire::{
    BootNonce, ClientKey, Duration, ErrorCode, FileId, FixedPart, GenericMessage, Instant,
    LeaderHeartbeat, MasterAddress, Message, NodeId, NodeWelcome, PeerId, PutBegin, PutBlock,
    PutCommit, Record, Role, Writer,
};

pub const NODE: NodeId = NodeId([9; 16]);
pub const CLIENT: NodeId = NodeId([1; 16]);
/// The client's connection.
pub const C: PeerId = PeerId(1);
pub const BLOCK: u64 = wire::limit::BLOCK_SIZE as u64;
pub const KEY: [u8; 32] = [5; 32];
pub const GRACE_PERIOD: Duration = Duration::from_secs(100);
/// The connections to the masters in the settings.
pub const M1: PeerId = PeerId(101);
pub const M2: PeerId = PeerId(102);
pub const MASTER: NodeId = NodeId([8; 16]);

/// A storage node and its clock.
pub struct Scenario {
    pub storage: Storage,
    pub now: Instant,
    /// Request number of the last hello.
    hello_request: u64,
    nodes_version: u64,
    /// Request number of the last query.
    pub last_query: Option<u64>,
    /// The files in the last query.
    pub asked_for: Vec<FileId>,
    /// The hash in the last order to begin an upload.
    pub begun: Option<wire::Hash>,
    /// The files in the last order to look for files.
    pub looked_for: Vec<FileId>,
}

pub fn limits() -> StorageLimits {
    StorageLimits {
        uploads_max: 2,
        blocks_per_upload_max: 4,
        blocks_in_flight_max: 6,
        checks_max: 1,
        read_bytes_max: 3 * BLOCK,
        reads_per_peer_max: 2,
        upload_idle_timeout: Duration::from_secs(60),
        file_size_max: 100 * BLOCK,
        grace_period: GRACE_PERIOD,
        trash_time: Duration::from_secs(600),
    }
}

pub fn address_of(master: PeerId) -> MasterAddress {
    MasterAddress {
        endpoint: format!("tcp://m{}:1", master.0 - 100),
        key: ClientKey([master.0 as u8; 32]),
    }
}

pub fn a_storage_node(limits: StorageLimits, masters: &[PeerId]) -> Scenario {
    let config = CoreConfig {
        generation: 0,
        node: NODE,
        boot: BootNonce(7),
        name: "s1".into(),
        endpoint: "tcp://s1:1".into(),
        bulk_endpoint: "ipc://s1".into(),
        public_key: ClientKey([3; 32]),
        pid: 42,
        cpus_milli: 2_000,
        memory: 1 << 30,
        placement: wire::record::Placement::default(),
        receipt_key: KEY,
        masters: masters
            .iter()
            .map(|master| (*master, address_of(*master)))
            .collect(),
        limits,
    };
    let storage = Storage::new(config, Instant(0));
    let last_query = None;
    let begun = None;
    let looked_for = Vec::new();
    Scenario {
        storage,
        now: Instant(0),
        hello_request: 0,
        nodes_version: 0,
        last_query,
        asked_for: Vec::new(),
        begun,
        looked_for,
    }
}

/// The result of an order that the disk refuses.
pub fn disk_refuses(code: ErrorCode) -> DiskResult {
    Err(DiskError::Refused(ServeRefusal {
        code,
        detail: "refused".into(),
    }))
}

impl Scenario {
    pub fn step(&mut self, event: Event<'_>) -> Vec<String> {
        let mut actions = Vec::new();
        self.storage.step(event, self.now, &mut actions);
        self.storage.check_invariants();

        for action in &actions {
            match action {
                Action::Send { frame, .. } => {
                    if let Ok(Message::Query(query, body)) = Message::decode(frame) {
                        self.last_query = Some(query.request);
                        if let Ok(AnyQuery::CheckReadable(check)) = AnyQuery::from_record(body) {
                            self.asked_for = check.files;
                        }
                    }
                }
                Action::Order {
                    order: DiskOrder::Begin { hash, .. },
                    ..
                } => self.begun = Some(*hash),
                Action::Order {
                    order: DiskOrder::Have { files, .. },
                    ..
                } => self.looked_for.clone_from(files),
                _ => {}
            }
            if let Action::Send { frame, .. } = action
                && let Ok(Message::NodeHello(hello, _)) = Message::decode(frame)
            {
                self.hello_request = hello.request;
            }
        }

        // Hide `Remember` actions without keys, which no test checks.
        actions.retain(
            |action| !matches!(action, Action::Remember { contacts } if contacts.keys.is_empty()),
        );
        actions.into_iter().map(text).collect()
    }

    /// Delivers a `node_welcome` with a new list of nodes.
    pub fn is_welcomed(&mut self, replicas: u32, nodes: &[u8]) -> Vec<String> {
        self.nodes_version += 1;
        let nodes_version = self.nodes_version;
        if self.storage.is_registered() {
            // A newer list is requested with a hello.
            let heartbeat = LeaderHeartbeat {
                is_leader: true,
                nodes_version,
                ..LeaderHeartbeat::DEFAULT
            };
            self.receives(M1, &heartbeat.frame(MASTER, &[]));
        }
        let welcome = NodeWelcome {
            request: self.hello_request,
            nodes_version,
            replicas,
            ..NodeWelcome::DEFAULT
        };
        self.receives(M1, &welcome.frame(MASTER, nodes))
    }

    pub fn receives(&mut self, from: PeerId, frame: &[u8]) -> Vec<String> {
        self.step(Event::Received {
            from,
            key: ClientKey::default(),
            frame,
            payload: &[],
        })
    }

    /// Receives a message from a client with this key.
    pub fn receives_from(&mut self, key: ClientKey, frame: &[u8]) -> Vec<String> {
        self.step(Event::Received {
            from: C,
            key,
            frame,
            payload: &[],
        })
    }

    /// Delivers a `node_welcome` with these account keys.
    pub fn learns_keys(&mut self, keys: &[ClientKey]) -> Vec<String> {
        let listed = |key: &ClientKey| AdmittedKey {
            key: *key,
            role: Role::Client as u8,
            ..AdmittedKey::default()
        };
        self.learns(&keys.iter().map(listed).collect::<Vec<AdmittedKey>>())
    }

    pub fn learns(&mut self, keys: &[AdmittedKey]) -> Vec<String> {
        self.is_welcomed(1, &[]);
        self.nodes_version += 1;
        let nodes_version = self.nodes_version;
        let heartbeat = LeaderHeartbeat {
            is_leader: true,
            nodes_version,
            ..LeaderHeartbeat::DEFAULT
        };
        self.receives(M1, &heartbeat.frame(MASTER, &[]));
        let request = self.hello_request;
        let num_keys = keys.len() as u32;
        let welcome = NodeWelcome {
            request,
            nodes_version,
            num_keys,
            ..NodeWelcome::DEFAULT
        };
        let mut body = Writer::new();
        body.plain(keys);
        self.receives(M1, &welcome.frame(MASTER, &body.bytes))
    }

    /// Receives a frame with a payload of `length` bytes.
    pub fn receives_payload(&mut self, from: PeerId, frame: &[u8], length: u64) -> Vec<String> {
        self.step(Event::Received {
            from,
            key: ClientKey::default(),
            frame,
            payload: &vec![0; length as usize],
        })
    }

    /// Reports that the disk has performed an order.
    pub fn performed(&mut self, ticket: u64, output: DiskOutput) -> Vec<String> {
        self.finished(ticket, Ok(output))
    }

    pub fn finished(&mut self, ticket: u64, result: DiskResult) -> Vec<String> {
        self.step(Event::Performed {
            ticket: DiskTicket(ticket),
            result,
        })
    }

    pub fn wait(&mut self, duration: Duration) -> Vec<String> {
        self.now = self.now + duration;
        self.step(Event::Tick)
    }

    pub fn wait_for_deadline(&mut self) -> Vec<String> {
        self.now = self.storage.next_deadline().expect("a deadline");
        self.step(Event::Tick)
    }
}

/// The file that the uploads here contain.
pub fn sealed(length: u64) -> Sealed {
    let hash = hash_bytes(b"a content");
    Sealed {
        file: FileId::of(hash),
        hash,
        length,
    }
}

pub fn begin(upload: u64, length: u64) -> Vec<u8> {
    begin_with_flags(upload, length, false)
}

pub fn begin_with_flags(upload: u64, file_length: u64, is_checked: bool) -> Vec<u8> {
    let request = upload + 1_000;
    let hash = sealed(0).hash;
    PutBegin {
        request,
        upload,
        file_length,
        hash,
        is_checked,
        ..PutBegin::DEFAULT
    }
    .frame(CLIENT, &[])
}

pub fn block(upload: u64, offset: u64) -> Vec<u8> {
    PutBlock {
        upload,
        offset,
        ..PutBlock::DEFAULT
    }
    .frame(CLIENT, &[])
}

pub fn commit(upload: u64, file_length: u64) -> Vec<u8> {
    let request = upload + 2_000;
    let hash = sealed(0).hash;
    PutCommit {
        request,
        upload,
        file_length,
        hash,
        ..PutCommit::DEFAULT
    }
    .frame(CLIENT, &[])
}

pub fn have(request: u64, num_files: u32, files: &[FileId]) -> Vec<u8> {
    let fixed = wire::HaveRequest {
        request,
        num_files,
        ..wire::HaveRequest::DEFAULT
    };
    fixed.frame(
        CLIENT,
        &files.iter().flat_map(|file| file.0).collect::<Vec<_>>(),
    )
}

/// An action as text: `#TICKET ORDER` for an order to the disk, or `to PEER: MESSAGE`.
fn text(action: Action) -> String {
    match action {
        Action::Order {
            ticket: DiskTicket(ticket),
            order,
        } => format!("#{ticket} {}", order_text(&order)),
        Action::SendContent { to, frame } => format!("{} with content", message_text(to, &frame)),
        Action::Send { to, frame } => message_text(to, &frame),
        Action::RestorePayload { payload } => format!("restore {payload:?}"),
        Action::Connect { address } => format!("connect {}", address.endpoint),
        Action::Disconnect { peer } => format!("disconnect {}", peer.0),
        Action::Remember { contacts } => format!("admit {}", contacts.keys.len()),
    }
}

fn order_text(order: &DiskOrder) -> String {
    match order {
        DiskOrder::Begin {
            upload,
            length,
            is_checked,
            ..
        } => {
            format!(
                "begin {upload} length {length:?}{}",
                if *is_checked { " checked" } else { "" }
            )
        }
        DiskOrder::Write {
            upload,
            offset,
            length,
            ..
        } => format!("write {upload} {offset}+{length}"),
        DiskOrder::Commit { upload, length, .. } => format!("commit {upload} length {length}"),
        DiskOrder::Abort { upload } => format!("abort {upload}"),
        DiskOrder::Read { ask } => format!("read {:?}", ask.range),
        DiskOrder::Have { files, is_read } => format!(
            "have {}{}",
            files.len(),
            if *is_read { " read" } else { "" }
        ),
        DiskOrder::Compare { files, .. } => format!("compare {}", files.len()),
        DiskOrder::Discard { files, .. } => format!("discard {}", files.len()),
        DiskOrder::EmptyTrash { .. } => "empty trash".into(),
        DiskOrder::Scrub => "scrub".into(),
        DiskOrder::Check { .. } => "check".into(),
        DiskOrder::Copy {
            to,
            files,
            is_awaited,
        } => {
            format!(
                "copy {} to {}{}",
                files.len(),
                to.name,
                if *is_awaited { " (awaited)" } else { "" }
            )
        }
    }
}

fn message_text(to: PeerId, frame: &[u8]) -> String {
    assert_eq!(
        GenericMessage::peek(frame).expect("a header").sender(),
        NODE
    );

    let text = match Message::decode(frame).expect("a valid message") {
        Message::PutGrant(m, _) => format!(
            "grant {} request {} contiguous {} credit {} flags {}",
            m.upload,
            m.request,
            m.contiguous,
            m.credit,
            u8::from(m.exists)
        ),
        Message::PutAck(m, _) => format!(
            "ack {} contiguous {} credit {}",
            m.upload, m.contiguous, m.credit
        ),
        Message::PutDone(m, body) => {
            let receipts = wire::Reader::new(body)
                .slice::<wire::record::Receipt>(body.len() / 48)
                .expect("receipts");
            let is_valid = |receipt: &wire::record::Receipt| {
                content::verify_receipt(
                    &KEY,
                    receipt.node,
                    FileId::of(m.hash),
                    m.hash,
                    m.file_length,
                    &receipt.mac,
                )
            };
            assert!(receipts.iter().all(is_valid) && receipts[0].node == NODE);

            let others: String = receipts[1..]
                .iter()
                .map(|receipt| format!(" and on {}", receipt.node.0[0]))
                .collect();
            format!(
                "done {} request {} length {}{others}",
                m.upload, m.request, m.file_length
            )
        }
        Message::FileResponse(m, _) => {
            let header = m.header.length;
            let outline = if m.is_outline { " outline" } else { "" };
            let request = m.request;
            let offset = m.offset;
            let length = m.file_length;
            format!(
                "response of {header}{outline} request {request} offset {offset} file_length {length}"
            )
        }
        Message::HaveResponse(m, bits) => {
            format!("had request {} {bits:?}", m.request)
        }
        Message::Error(m, _) => {
            let code = ErrorCode::from_number(m.code).expect("a known code");
            format!(
                "error {code} request {} regarding {}",
                m.request, m.regarding
            )
        }
        Message::RecordFile(m, body) => {
            let stored =
                wire::record::StoredFile::decode(&mut wire::Reader::new(body)).expect("a file");
            let nodes: Vec<u8> = stored
                .receipts
                .iter()
                .map(|receipt| receipt.node.0[0])
                .collect();
            format!("record {} on {nodes:?}", m.request)
        }
        Message::DropFiles(m, _) => {
            let lost = if m.are_lost { " lost" } else { "" };
            format!("drop {} request {}{lost}", m.num_files, m.request)
        }
        Message::NodeHello(m, _) => format!("hello boot {}", m.boot.0),
        Message::WorkerStatus(m, _) => format!("status {} boot {}", m.state, m.boot.0),
        Message::Query(m, _) => format!("query {}", m.request),
        other => panic!("unexpected {other:?}"),
    };

    format!("to {}: {text}", to.0)
}

pub fn ticket(action: &str) -> u64 {
    action[1..action.find(' ').expect("an order")]
        .parse()
        .expect("a ticket")
}
