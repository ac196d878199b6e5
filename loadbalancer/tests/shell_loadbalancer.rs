//! A `zg-loadbalancer` process with real sockets. The test plays the master and the worker.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use node::certificate::z85;
use node::{Bind, Certificate, Clock, Endpoint, EndpointConfig, PeerClass};
use wire::credit::{Credit, CreditReport, WorkerCapacity};
use wire::event::LogEvent;
use wire::job::{JobBody, JobSpec};
use wire::owner::JobOwner;
use wire::record::NodeRecord;
use wire::*;

const TIMEOUT: Duration = Duration::from_secs(20);
const JOB: JobId = JobId([7; 16]);

/// A master or a worker, played by the test.
struct Peer {
    endpoint: Endpoint,
    clock: Clock,
    node: NodeId,
}

impl Peer {
    fn new(certificate: &Certificate, binds: Vec<Bind>, keys: &Path) -> Peer {
        let node = certificate.node().expect("a node");
        let config = EndpointConfig {
            binds,
            certificates_dir: Some(keys.to_owned()),
            ..EndpointConfig::new(node, BootNonce(1 << 32), certificate.clone())
        };
        Peer {
            endpoint: Endpoint::open(config).expect("an endpoint"),
            clock: Clock::new(),
            node,
        }
    }

    /// Waits for a message of `kind`, and ignores others.
    fn next(&mut self, kind: Kind) -> (PeerId, Vec<u8>) {
        let deadline = self.clock.now() + TIMEOUT;
        let mut found = None;
        while found.is_none() {
            assert!(self.clock.now() < deadline, "no {kind:?} received");
            self.endpoint.wait(Some(deadline));
            self.endpoint.drain(1, &mut |from, _, frames| {
                if frames[0].first() == Some(&(kind as u8)) {
                    found = Some((from, frames[0].to_vec()));
                }
            });
        }
        found.expect("a message")
    }

    fn send(&mut self, to: PeerId, frame: Vec<u8>) {
        self.endpoint.send(to, frame).expect("sent");
    }

    /// Answers the next watch with these events.
    fn answer_watch(&mut self, index: u64, is_snapshot: bool, events: &[LogEvent<'_>]) {
        let (from, frame) = self.next(Kind::Watch);
        let Ok(Message::Watch(watch, _)) = Message::decode(&frame) else {
            panic!("a watch")
        };
        assert_eq!(watch.is_fresh, is_snapshot);
        let mut body = Writer::new();
        for event in events {
            event.encode(&mut body);
        }
        let batch = WatchBatch {
            request: watch.request,
            after: watch.after,
            index,
            is_snapshot,
            num_events: events.len() as u32,
            ..WatchBatch::DEFAULT
        };
        self.send(from, batch.frame(self.node, &body.bytes));
    }
}

/// A running load balancer. Dropping it kills the process.
struct Running {
    child: Child,
    control: String,
}

impl Running {
    fn start(settings: &Path) -> Running {
        let mut child = Command::new(env!("CARGO_BIN_EXE_zg-loadbalancer"))
            .arg(settings)
            .stdout(Stdio::piped())
            .spawn()
            .expect("started");
        let mut line = String::new();
        BufReader::new(child.stdout.take().expect("piped"))
            .read_line(&mut line)
            .expect("the ready line");
        let control = line
            .trim()
            .strip_prefix("ready: ")
            .unwrap_or_else(|| panic!("unexpected output {line:?}"))
            .to_owned();
        Running { child, control }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn boot_in_hello(frame: &[u8]) -> (BootNonce, NodeId, u64) {
    let Ok(Message::NodeHello(hello, _)) = Message::decode(frame) else {
        panic!("a hello")
    };
    assert_eq!(hello.role, Role::LoadBalancer as u8);
    (hello.boot, hello.subject, hello.request)
}

fn record_of(worker: &Certificate, boot: BootNonce) -> NodeRecord {
    NodeRecord {
        boot,
        public_key: worker.public,
        pid: 1,
        cpus_milli: 3_000,
        memory: 1 << 30,
        name: "w1".into(),
        ..NodeRecord::new(worker.node().expect("a node"), Role::Worker)
    }
}

#[test]
fn a_job_in_the_log_is_assigned_to_a_worker_and_a_restart_registers_a_new_boot() {
    let dir = tempfile::tempdir().expect("a directory");
    let keys = dir.path().join("keys");
    std::fs::create_dir(&keys).expect("made");
    let [master, us, worker] = [Role::Master, Role::LoadBalancer, Role::Worker].map(|role| {
        let certificate = Certificate::new()
            .with("role", role)
            .with("node", NodeId::random());
        certificate
            .save_public(keys.join(format!("{role}.key")))
            .expect("saved");
        certificate
    });
    us.save_secret(dir.path().join("l1.key_secret"))
        .expect("saved");

    let bind = Bind {
        address: "tcp://127.0.0.1:*".into(),
        class: PeerClass::Control,
    };
    let mut masters = Peer::new(&master, vec![bind], &keys);
    let settings = dir.path().join("loadbalancer.toml");
    let text = format!(
        "dir = 'data'\nnode = '{}'\nname = 'l1'\ncertificate = 'l1.key_secret'\ncertificates_dir = 'keys'\n\
         bind = 'tcp://127.0.0.1:*'\n[[masters]]\nendpoint = '{}'\nkey = '{}'\n",
        us.node().expect("a node"),
        masters.endpoint.bound()[0],
        z85(&master.public.0)
    );
    std::fs::write(&settings, text).expect("written");

    // The load balancer registers, becomes primary, and reads a job in the log.
    let running = Running::start(&settings);
    let (from, hello) = masters.next(Kind::NodeHello);
    let (boot, load_balancer, request) = boot_in_hello(&hello);
    assert_eq!(Some(load_balancer), us.node());
    let welcome = NodeWelcome {
        request,
        ..NodeWelcome::DEFAULT
    };
    masters.send(from, welcome.frame(masters.node, &[]));
    masters.answer_watch(1, true, &[]);

    let worker_boot = BootNonce::new(1, 0);
    let registered = LogEvent::NodeRegistered {
        node: record_of(&worker, worker_boot),
    };
    masters.answer_watch(
        2,
        false,
        &[
            LogEvent::EpochGranted {
                load_balancer,
                boot,
                epoch: 1,
            },
            registered,
        ],
    );

    let spec = JobSpec::of_command(["true"]);
    let body = JobBody::encode(b"", &[], &spec);
    let submit = SubmitJob {
        job_uuid: JOB,
        chunk_count: 5,
        ..SubmitJob::DEFAULT
    };
    let frame = submit.frame(NodeId([1; 16]), &body);
    masters.answer_watch(
        3,
        false,
        &[LogEvent::JobAccepted {
            number: 1,
            owner: JobOwner::default(),
            frame: (&frame[..]).into(),
        }],
    );

    // A worker with three CPUs connects, and gets three chunks after its inventory.
    let mut workers = Peer::new(&worker, Vec::new(), &keys);
    let to = workers
        .endpoint
        .connect(
            &running.control,
            Some(us.public),
            Role::LoadBalancer,
            PeerClass::Control,
        )
        .expect("connected");
    let status = WorkerStatus {
        boot: worker_boot,
        ..WorkerStatus::DEFAULT
    };
    workers.send(to, status.frame(workers.node, &[]));
    let (from, frame) = workers.next(Kind::InventoryRequest);
    let Ok(Message::InventoryRequest(request, _)) = Message::decode(&frame) else {
        panic!("an inventory_request")
    };
    assert_eq!((from, request.epoch), (to, 1));

    let capacity = WorkerCapacity::unused(
        &Resources {
            cpus_milli: 3_000,
            ..Resources::default()
        },
        8,
    );
    let record = Credit {
        capacity,
        chunks: 8,
        ..Credit::default()
    }
    .to_record();
    let (credit, credit_length) = CreditReport {
        number: 1,
        clock: Instant(0),
        record: &record,
    }
    .before(b"");
    let inventory = Inventory {
        boot: worker_boot,
        epoch: 1,
        credit_length,
        ..Inventory::DEFAULT
    };
    workers.send(to, inventory.frame(workers.node, &credit));

    let (_, frame) = workers.next(Kind::WorkerRequest);
    let Ok(Message::WorkerRequest(request, received)) = Message::decode(&frame) else {
        panic!("a worker_request")
    };
    assert_eq!(
        (request.job_uuid, request.first, request.count),
        (JOB, 0, 3)
    );
    assert_eq!(
        (request.epoch, request.sequence, request.worker_boot),
        (1, 1, worker_boot)
    );
    assert_eq!(received, body);

    drop(running);
    let _running = Running::start(&settings);
    // A hello of the first process may still be queued.
    let later = loop {
        let (_, hello) = masters.next(Kind::NodeHello);
        let (later, subject, _) = boot_in_hello(&hello);
        assert_eq!(subject, load_balancer);
        if later != boot {
            break later;
        }
    };
    assert!(later > boot);
}

#[test]
fn an_unknown_setting_is_an_error() {
    let dir = tempfile::tempdir().expect("a directory");
    let settings = dir.path().join("loadbalancer.toml");
    std::fs::write(&settings, "name = 'l1'\nbidn = 'tcp://127.0.0.1:1'\n").expect("written");
    let ended = Command::new(env!("CARGO_BIN_EXE_zg-loadbalancer"))
        .arg(&settings)
        .output()
        .expect("started");
    assert_eq!(ended.status.code(), Some(1));
    let error = String::from_utf8_lossy(&ended.stderr);
    assert!(
        error.contains("loadbalancer.toml") && error.contains("bidn"),
        "{error}"
    );
}
