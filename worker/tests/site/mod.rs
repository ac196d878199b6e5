//! Runs a real `zg-worker` in a directory of its own, with a load balancer, a master and a storage
//! node simulated by the test.

pub mod mounted;
pub mod slot_dir;

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use content::{Ask, Expected, Store, hash_bytes};
use node::{Bind, Certificate, Clock, Endpoint, EndpointConfig, Frame, PeerClass};
use rustix::process::{Pid, Signal, kill_process};
use wire::job::{Invocation, JobBody, JobSpec};
use wire::record::{NodeList, NodeRecord, Receipt, StoredFile};
use wire::result::{Bundle, OutputIndex};
use wire::run::{ResultBody, decode_batch};
use wire::{
    BootNonce, FileId, FixedPart, InventoryRequest, JobId, Message, NodeId, NodeWelcome, PeerId,
    PutAck, PutDone, PutGrant, Record, ResultConfirmed, Role, WorkerRequest, Writer,
};

/// Longer than any step of a test takes on a slow machine.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// A simulated peer: a socket that workers connect to.
pub struct Peer {
    pub node: NodeId,
    pub certificate: Certificate,
    pub endpoint: Endpoint,
    pub address: String,
}

/// A message that a peer received.
pub struct Came {
    pub from: PeerId,
    pub frames: Vec<Vec<u8>>,
}

impl Peer {
    fn new(site: &std::path::Path, role: Role) -> Peer {
        let node = NodeId::random();
        let certificate = Certificate::new().with("role", role).with("node", node);
        let bind = Bind {
            address: "tcp://127.0.0.1:*".into(),
            class: PeerClass::Control,
        };
        let endpoint = Endpoint::open(EndpointConfig {
            binds: vec![bind],
            certificates_dir: Some(site.join("certificates")),
            ..EndpointConfig::new(node, BootNonce::new(1, 1), certificate.clone())
        })
        .expect("a socket");
        let address = endpoint.bound().remove(0);
        Peer {
            node,
            certificate,
            endpoint,
            address,
        }
    }

    fn server(&self) -> String {
        let key = node::certificate::z85(&self.certificate.public.0);
        format!("[{{ endpoint = '{}', key = '{key}' }}]", self.address)
    }

    /// Waits for at most 5 ms, and returns the received messages.
    pub fn receive(&mut self) -> Vec<Came> {
        let clock = Clock::new();
        self.endpoint
            .wait(Some(clock.now() + Duration::from_millis(5)));
        let mut came = Vec::new();
        self.endpoint
            .drain(256, &mut |from, _, frames: Vec<Frame>| {
                came.push(Came {
                    from,
                    frames: frames.iter().map(|frame| frame.to_vec()).collect(),
                });
            });
        came
    }

    /// A worker that has exited may have left requests behind. Their answers are dropped.
    pub fn send(&mut self, to: PeerId, frame: Vec<u8>) {
        let sent = self.endpoint.send(to, frame);
        assert!(
            matches!(sent, Ok(()) | Err(node::SendError::Unreachable)),
            "{sent:?}"
        );
    }
}

/// The directory, the peers, and their state.
pub struct Site {
    pub dir: tempfile::TempDir,
    pub load_balancer: Peer,
    pub master: Peer,
    pub storage: Peer,
    pub store: Store,
    /// The load balancer's connection to the worker, once it has sent a message.
    pub worker: Option<PeerId>,
    pub boot: BootNonce,
    pub sequence: u64,
    /// Results by chunk, as confirmed by the master.
    pub results: BTreeMap<(JobId, u32), wire::result::ChunkResult>,
    pub files: BTreeMap<FileId, StoredFile>,
    /// Number of results for chunks that already had one.
    pub repeated: usize,
    /// True if storage ignores requests for files.
    pub is_storage_silent: bool,
    /// Bytes requested from storage.
    pub bytes_asked: u64,
}

/// A running worker. Dropping it kills the process.
pub struct Running {
    pub child: Child,
}

impl Site {
    pub fn new() -> Site {
        let dir = tempfile::tempdir().expect("a directory");
        for name in ["certificates", "store"] {
            std::fs::create_dir(dir.path().join(name)).expect("created");
        }

        let node = NodeId::random();
        let own = Certificate::new()
            .with("role", Role::Worker)
            .with("node", node);
        own.save_secret(dir.path().join("worker.key_secret"))
            .expect("saved");
        own.save_public(dir.path().join("certificates/worker.key"))
            .expect("saved");

        let [load_balancer, master, storage] = [Role::LoadBalancer, Role::Master, Role::Storage]
            .map(|role| Peer::new(dir.path(), role));
        std::fs::write(dir.path().join("node"), node.to_string()).expect("written");
        let store = Store::open(&dir.path().join("store"), storage.node).expect("a store");
        Site {
            dir,
            load_balancer,
            master,
            storage,
            store,
            worker: None,
            boot: BootNonce::NONE,
            sequence: 0,
            results: BTreeMap::new(),
            files: BTreeMap::new(),
            repeated: 0,
            is_storage_silent: false,
            bytes_asked: 0,
        }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// The worker's uuid.
    pub fn node(&self) -> String {
        std::fs::read_to_string(self.path("node")).expect("it was written")
    }

    fn start(&self, more: &str) -> Running {
        let node = self.node();
        // The sandbox is off by default, because most tests share files with the programs that they
        // run.
        let sandbox = if more.contains("sandbox") {
            ""
        } else {
            "sandbox = false"
        };
        let settings = format!(
            "dir = 'data'\nname = 'w'\nnode = '{node}'\ncertificate = 'worker.key_secret'\nslots = 2\n\
             grace_max_ms = 300\nallow_root = true\n{sandbox}\n{more}\n"
        );
        std::fs::write(self.path("worker.toml"), settings).expect("written");

        let child = xtask::isolated_command(env!("CARGO_BIN_EXE_zg-worker"), self.dir.path())
            .arg(self.path("worker.toml"))
            .env("ZG_LOG", "warn")
            // Does not exist unless a test creates it.
            .env("LD_LIBRARY_PATH", self.path("lib"))
            .stdout(Stdio::piped())
            .spawn()
            .expect("started");
        Running { child }
    }

    /// Starts a worker whose only peer is one load balancer.
    pub fn start_alone(&self) -> Running {
        let mut running = self.start(&format!("loadbalancers = {}", self.load_balancer.server()));

        let mut line = String::new();
        BufReader::new(running.child.stdout.take().expect("piped"))
            .read_line(&mut line)
            .expect("it prints that it is ready");
        assert!(line.starts_with("ready:"), "{line:?}");
        running
    }

    /// Starts a worker of a cluster.
    pub fn start_in_cluster(&mut self) -> Running {
        self.start_in_cluster_with("")
    }

    /// Starts a worker of a cluster with additional settings.
    pub fn start_in_cluster_with(&mut self, more: &str) -> Running {
        let running = self.start(&format!("{more}\nmasters = {}", self.master.server()));
        (self.worker, self.sequence) = (None, 0);
        let boot = self.boot;
        self.until("a new boot's inventory", |site| {
            site.worker.is_some() && site.boot != boot
        });
        running
    }

    /// Serves all peers until `is_done` returns true.
    pub fn until(&mut self, what: &str, mut is_done: impl FnMut(&mut Site) -> bool) {
        let clock = Clock::new();
        let deadline = clock.now() + TIMEOUT;
        while !is_done(self) {
            assert!(clock.now() < deadline, "waited too long for {what}");
            self.serve();
        }
    }

    /// Handles the received messages of each peer once.
    pub fn serve(&mut self) {
        for came in self.load_balancer.receive() {
            self.on_load_balancer(&came);
        }
        for came in self.master.receive() {
            self.on_master(&came);
        }
        for came in self.storage.receive() {
            self.on_storage(&came);
        }
    }

    fn on_load_balancer(&mut self, came: &Came) {
        match Message::decode(&came.frames[0]).expect("a worker speaks well") {
            Message::WorkerStatus(status, _) if status.epoch == 0 => {
                let request = InventoryRequest {
                    epoch: 1,
                    ..InventoryRequest::DEFAULT
                };
                let frame = request.frame(self.load_balancer.node, &[]);
                self.load_balancer.send(came.from, frame);
            }
            Message::Inventory(inventory, _) if inventory.epoch == 1 => {
                self.worker = Some(came.from);
                self.boot = inventory.boot;
            }
            Message::WorkerStatus(..) | Message::Inventory(..) | Message::Killed(..) => {}
            other => panic!("the load balancer did not expect {other:?}"),
        }
    }

    fn on_master(&mut self, came: &Came) {
        match Message::decode(&came.frames[0]).expect("a worker speaks well") {
            Message::NodeHello(hello, _) => {
                let welcome = NodeWelcome {
                    request: hello.request,
                    index: 1,
                    term: 1,
                    nodes_version: 1,
                    ..NodeWelcome::DEFAULT
                };
                let nodes = vec![
                    record(&self.load_balancer, Role::LoadBalancer),
                    record(&self.storage, Role::Storage),
                ];
                let frame = welcome.frame(self.master.node, &NodeList { nodes }.to_record());
                self.master.send(came.from, frame);
            }
            Message::WorkerStatus(status, body) if status.num_runs > 0 => {
                let ResultBody { files, runs, .. } =
                    decode_batch(&status, body).expect("well formed");
                self.files
                    .extend(files.into_iter().map(|file| (file.file, file)));
                let job = status.job_uuid;
                for (range, result) in runs.iter().flat_map(|run| run.within(run.range())) {
                    for chunk in range.chunks() {
                        self.repeated +=
                            usize::from(self.results.insert((job, chunk), result).is_some());
                    }
                }

                let confirmed = ResultConfirmed {
                    batch: status.batch,
                    index: 2,
                    ..ResultConfirmed::DEFAULT
                };
                let frame = confirmed.frame(self.master.node, &[]);
                self.master.send(came.from, frame);
            }
            Message::WorkerStatus(..) => {
                let heartbeat = wire::LeaderHeartbeat {
                    term: 1,
                    nodes_version: 1,
                    is_leader: true,
                    ..wire::LeaderHeartbeat::DEFAULT
                };
                let frame = heartbeat.frame(self.master.node, &[]);
                self.master.send(came.from, frame);
            }
            Message::LeaseRequest(asked, items) => {
                let granted = wire::LeaseReply {
                    request: asked.request,
                    boot: asked.boot,
                    lease_ms: TIMEOUT.as_millis() as u64,
                    num_items: asked.num_items,
                    ..wire::LeaseReply::DEFAULT
                };
                let frame = granted.frame(self.master.node, items);
                self.master.send(came.from, frame);
            }
            Message::WorkerCapabilityReport(..) => {}
            // The worker is shutting down.
            Message::ChangeNode(..) => {}
            // The worker asks which of its cached files still exist, and keeps them until it is
            // answered.
            Message::Query(..) => {}
            other => panic!("the master did not expect {other:?}"),
        }
    }

    /// Answers a message to the storage node. Send errors are ignored, because a worker that was
    /// suspended for a long time reconnects and repeats its request.
    fn on_storage(&mut self, came: &Came) {
        let node = self.storage.node;
        let answer: Vec<Vec<u8>> = match Message::decode(&came.frames[0])
            .expect("a worker speaks well")
        {
            Message::PutBegin(begin, _) => {
                let contiguous = self
                    .store
                    .begin(begin.upload, Some(begin.file_length))
                    .expect("disk space");
                let grant = PutGrant {
                    request: begin.request,
                    upload: begin.upload,
                    contiguous,
                    credit: 16,
                    ..PutGrant::DEFAULT
                };
                vec![grant.frame(node, &[])]
            }
            Message::PutBlock(block, _) => {
                let upload = block.upload;
                let contiguous = self
                    .store
                    .write(upload, block.offset, &came.frames[1])
                    .expect("disk space");
                let ack = PutAck {
                    upload: block.upload,
                    contiguous,
                    credit: 16,
                    ..PutAck::DEFAULT
                };
                vec![ack.frame(node, &[])]
            }
            Message::PutCommit(commit, _) => {
                let expected = Expected::Hash(commit.hash);
                let committed = self
                    .store
                    .commit(commit.upload, expected, commit.file_length);
                let Ok(done) = committed else {
                    let (code, kind) = (wire::ErrorCode::HashMismatch, Some(wire::Kind::PutCommit));
                    let frame =
                        wire::error_frame(node, code, kind, commit.request, JobId::NIL, "changed");
                    return self.storage.send(came.from, frame);
                };

                let fixed = PutDone {
                    request: commit.request,
                    upload: commit.upload,
                    file_length: done.length,
                    hash: done.hash,
                    ..PutDone::DEFAULT
                };
                let mut body = Writer::new();
                body.plain(&Receipt { node, mac: [7; 32] });
                vec![fixed.frame(node, &body.bytes)]
            }
            Message::FileRequest(..) if self.is_storage_silent => return,
            Message::FileRequest(request, _) => {
                self.bytes_asked += request.length;
                let answer = Ask::of(&request).answer(&self.store, node);
                self.storage
                    .endpoint
                    .send(came.from, answer)
                    .unwrap_or_default();
                return;
            }
            // The worker has received wrong data.
            Message::HaveRequest(..) => return,
            other => panic!("the storage node did not expect {other:?}"),
        };

        self.storage
            .endpoint
            .send(came.from, answer)
            .unwrap_or_default();
    }

    /// Stores a file as a client would.
    pub fn store(&mut self, bytes: &[u8]) -> (FileId, wire::Hash) {
        self.store
            .begin(1, Some(bytes.len() as u64))
            .expect("disk space");
        self.store.write(1, 0, bytes).expect("disk space");
        let stored = self
            .store
            .commit(1, Expected::Anything, bytes.len() as u64)
            .expect("valid content");
        assert_eq!(stored.hash, hash_bytes(bytes));
        (stored.file, stored.hash)
    }

    /// Assigns chunks of a job, together with its body.
    pub fn assign(
        &mut self,
        job: JobId,
        first: u32,
        count: u32,
        program: &[u8],
        inputs: &[FileId],
        spec: &JobSpec,
    ) {
        let mut user_name = [0; 32];
        user_name[..4].copy_from_slice(b"root");

        self.sequence += 1;
        let request = WorkerRequest {
            job_uuid: job,
            user_name,
            program_length: program.len() as u64,
            num_input_files: inputs.len() as u64,
            first,
            count,
            chunk_count: spec.array.count() as u32,
            epoch: 1,
            sequence: self.sequence,
            worker_boot: self.boot,
            job_number: 4,
            ..WorkerRequest::DEFAULT
        };
        let frame = request.frame(
            self.load_balancer.node,
            &JobBody::encode(program, inputs, spec),
        );
        self.load_balancer
            .send(self.worker.expect("it has spoken"), frame);
    }

    /// Runs all chunks of a job, and returns its id.
    pub fn run(&mut self, program: &[u8], inputs: &[FileId], spec: &JobSpec) -> JobId {
        let job = JobId::now();
        let count = spec.array.count() as u32;
        self.assign(job, 0, count, program, inputs, spec);
        self.until("all results", |site| {
            site.results.range((job, 0)..=(job, u32::MAX)).count() == count as usize
        });
        job
    }

    /// Runs a shell script, and returns its result and output.
    pub fn shell(&mut self, script: &str, spec: JobSpec) -> (wire::result::ChunkResult, Streams) {
        let job = self.run(
            b"",
            &[],
            &JobSpec {
                command: Invocation {
                    arguments: words(&["sh", "-c", script]),
                    ..spec.command
                },
                ..spec
            },
        );
        let result = self.results[&(job, 0)];
        (result, self.streams(result.bundle))
    }

    /// Reads a chunk's standard output, standard error and output files from its bundle.
    pub fn streams(&self, bundle: Option<Bundle>) -> Streams {
        let Some(bundle) = bundle else {
            return Streams::default();
        };
        let stored = &self.files[&bundle.file];
        assert_eq!(
            stored.receipts,
            [Receipt {
                node: self.storage.node,
                mac: [7; 32]
            }]
        );
        let content = self.store.map(bundle.file).expect("it exists");
        let range =
            |offset: u64, length: u64| content[offset as usize..][..length as usize].to_vec();
        let read = |address: Option<wire::FileAddress>| {
            let (offset, length) = address
                .and_then(|address| address.piece)
                .unwrap_or_default();
            range(offset, length)
        };
        let mut outputs = BTreeMap::new();
        let index = read(bundle.index());
        let entries = if index.is_empty() {
            Vec::new()
        } else {
            OutputIndex::decode(&index).expect("an index").outputs
        };
        for (entry, place) in bundle.places(&entries) {
            let bytes = read(place);
            let expected = if entry.kind == wire::EntryKind::File {
                hash_bytes(&bytes)
            } else {
                wire::Hash::NIL
            };
            assert_eq!(entry.hash, expected);
            outputs.insert(String::from_utf8(entry.name.clone()).expect("text"), bytes);
        }
        Streams {
            stdout: read(bundle.stdout()),
            stderr: read(bundle.stderr()),
            outputs,
        }
    }
}

/// The output of a chunk.
#[derive(Default, Debug, PartialEq)]
pub struct Streams {
    pub stdout: Vec<u8>,
    pub stderr: Vec<u8>,
    pub outputs: BTreeMap<String, Vec<u8>>,
}

impl Streams {
    pub fn stdout(&self) -> &str {
        std::str::from_utf8(&self.stdout).expect("text")
    }

    pub fn stderr(&self) -> &str {
        std::str::from_utf8(&self.stderr).expect("text")
    }
}

fn record(peer: &Peer, role: Role) -> NodeRecord {
    NodeRecord {
        boot: BootNonce::new(1, 1),
        public_key: peer.certificate.public,
        pid: 1,
        name: role.to_string(),
        endpoint: peer.address.clone(),
        ..NodeRecord::new(peer.node, role)
    }
}

impl Running {
    /// Sends SIGKILL, and waits for the process to end.
    pub fn kill(&mut self) {
        self.child.kill().expect("it runs");
        self.child.wait().expect("it exits");
    }

    /// Sends SIGTERM, and returns the exit code.
    pub fn terminate(&mut self) -> Option<i32> {
        kill_process(Pid::from_child(&self.child), Signal::TERM).expect("it has not been reaped");
        self.child.wait().expect("it exits").code()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns the directories of a worker's cgroups in all hierarchies.
pub fn groups_of(node: impl std::fmt::Display) -> Vec<PathBuf> {
    let found = Command::new("find")
        .arg("/sys/fs/cgroup")
        .args(["-name", &format!("zg-{node}")])
        .output();
    let found = String::from_utf8(found.expect("find exists").stdout).expect("text");
    found.lines().map(PathBuf::from).collect()
}

/// Returns true if the process exists and is not a zombie.
pub fn is_alive(pid: impl std::fmt::Display) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(") ")
        .is_some_and(|(_, state)| !state.starts_with(['Z', 'X']))
}

/// Returns the process ids of the children of a process.
pub fn children(pid: u32) -> String {
    std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).expect("it runs")
}

/// Waits until another process has made the condition true.
pub fn wait_until(what: &str, limit: Duration, mut is_so: impl FnMut() -> bool) {
    let clock = Clock::new();
    let deadline = clock.now() + limit;
    while !is_so() {
        assert!(clock.now() < deadline, "timed out: {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Converts the arguments of a job.
pub fn words(words: &[&str]) -> Vec<Vec<u8>> {
    words.iter().map(|word| word.as_bytes().to_vec()).collect()
}
