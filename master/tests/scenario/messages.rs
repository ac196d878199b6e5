//! Builders for messages to masters and their contents. The crate `fuzz` uses them too.

use wire::change::{AccessChange, JobStep, NewInvitation, NodeStep, PinStep, Sharing};
use wire::graph::GraphBody;
use wire::job::{JobAdditions, JobBody, JobSpec};
use wire::record::{
    ChunkItem, InputCounts, NodeRecord, Receipt, Seal, StoredFile, holding, records_bytes,
};
use wire::result::ChunkResult;
use wire::run::{Run, encode_results};
use wire::running::encode_running;
use wire::{
    AccountId, ArraySpec, Audience, BootNonce, CancelJob, Cause, ChangeAccess, ChangeJob,
    ChangeNode, ChunkRange, ClientKey, Duration, Executor, FileClass, FileId, FixedPart, ForgetJob,
    Hash, JobId, LoadBalancerHeartbeat, Lost, NodeHello, NodeId, NodeNames, PinFile, Record,
    RecordFile, Role, SandboxLevel, ShareJob, SubmitGraph, SubmitJob, WallTime, Watch,
    WorkerStatus, Writer,
};

pub const CLIENT: NodeId = NodeId([0xC1; 16]);
pub const BALANCER: NodeId = NodeId([0xB1; 16]);
pub const STORAGE: NodeId = NodeId([0x51; 16]);
pub const W1: NodeId = NodeId([0x11; 16]);
pub const W2: NodeId = NodeId([0x12; 16]);
pub const J1: JobId = JobId([1; 16]);
pub const J2: JobId = JobId([2; 16]);
pub const RECEIPT_KEY: [u8; 32] = [7; 32];

/// The n-th boot of a node.
pub fn boot(start_counter: u32) -> BootNonce {
    BootNonce::new(start_counter, 0xABCD)
}

/// A job of `count` chunks that runs `true`.
pub fn a_spec(count: u32) -> JobSpec {
    JobSpec {
        array: ArraySpec::plain(count),
        ..JobSpec::of_command(["true"])
    }
}

pub fn submit(request: u64, job: JobId, spec: &JobSpec) -> Vec<u8> {
    submit_with(request, job, spec, &[])
}

pub fn submit_with(request: u64, job: JobId, spec: &JobSpec, inputs: &[FileId]) -> Vec<u8> {
    let fixed = SubmitJob {
        job_uuid: job,
        num_input_files: inputs.len() as u64,
        request,
        chunk_count: spec.array.count() as u32,
        ..SubmitJob::DEFAULT
    };
    fixed.frame(CLIENT, &JobBody::encode(b"", inputs, spec))
}

/// Builds a job as the masters send it, with their additions.
pub fn submit_with_additions(job: JobId, spec: &JobSpec, additions: &JobAdditions) -> Vec<u8> {
    [submit(0, job, spec), additions.to_record()].concat()
}

/// A graph of jobs without inputs.
pub fn submit_graph(request: u64, graph: JobId, name: &[u8], jobs: &[(JobId, JobSpec)]) -> Vec<u8> {
    let jobs = jobs
        .iter()
        .map(|(job, spec)| submit(0, *job, spec))
        .collect();
    let body = GraphBody {
        name: name.to_vec(),
        jobs,
    }
    .encode();
    SubmitGraph {
        request,
        job_uuid: graph,
        ..SubmitGraph::DEFAULT
    }
    .frame(CLIENT, &body)
}

pub fn cancel(request: u64, job: JobId, first: u32, count: u32) -> Vec<u8> {
    CancelJob {
        request,
        job_uuid: job,
        first,
        count,
        ..CancelJob::DEFAULT
    }
    .frame(CLIENT, b"")
}

pub fn forget(request: u64, job: JobId) -> Vec<u8> {
    ForgetJob {
        request,
        job_uuid: job,
        ..ForgetJob::DEFAULT
    }
    .frame(CLIENT, b"")
}

/// A successful result.
pub fn a_result() -> ChunkResult {
    ChunkResult {
        started_at: Some(WallTime(5_000)),
        duration_us: 900,
        cpu_us: 700,
        max_rss_kib: 1_500,
        executor: Executor::Process,
        sandbox: SandboxLevel::None,
        exit_code: Some(0),
        signal: None,
        cause: Cause::None,
        bundle: None,
        cache: None,
    }
}

pub fn a_finished_chunk(chunk: u32, result: ChunkResult) -> wire::record::ChunkRecord {
    let (state, node, result) = (wire::ChunkState::Finished, Some(W1), Some(result));
    wire::record::ChunkRecord {
        chunk,
        state,
        attempt: 1,
        failures: 0,
        stops: 0,
        members: Vec::new(),
        node,
        started_at: None,
        finished_at: None,
        result,
        load: None,
    }
}

pub fn exit(code: u8) -> ChunkResult {
    ChunkResult {
        exit_code: Some(code),
        cause: Cause::Exit,
        ..a_result()
    }
}

pub fn a_run(first: u32, results: &[ChunkResult]) -> Run {
    Run::new(first, results.iter().copied())
}

/// Builds a batch of results.
pub struct Batch {
    pub fixed: WorkerStatus,
    pub worker: NodeId,
    pub files: Vec<StoredFile>,
    pub runs: Vec<Run>,
}

pub fn succeeded(worker: NodeId, job: JobId, runs: &[Run]) -> Batch {
    batch(worker, job, 5, runs)
}

pub fn failed(worker: NodeId, job: JobId, attempt: u32, runs: &[Run]) -> Batch {
    let mut batch = batch(worker, job, 6, runs);
    batch.fixed.attempt = attempt;
    batch
}

fn batch(worker: NodeId, job: JobId, state: u8, runs: &[Run]) -> Batch {
    let fixed = WorkerStatus {
        job_uuid: job,
        state,
        boot: boot(1),
        epoch: 1,
        batch: 1,
        ..WorkerStatus::DEFAULT
    };
    Batch {
        fixed,
        worker,
        files: Vec::new(),
        runs: runs.to_vec(),
    }
}

impl Batch {
    pub fn number(mut self, batch: u64) -> Self {
        self.fixed.batch = batch;
        self
    }

    pub fn counting(mut self, counts: InputCounts) -> Self {
        self.fixed = counts.add_to(self.fixed);
        self
    }

    /// The frame with these seals, as a real worker sends it.
    pub fn sealed(&self, seals: &[Seal]) -> Vec<u8> {
        let fixed = WorkerStatus {
            num_seals: seals.len() as u32,
            num_runs: self.runs.len() as u32,
            ..self.fixed
        };
        let mut body = Writer::new();
        body.plain(seals)
            .raw(&encode_results(&self.files, &self.runs));
        fixed.frame(self.worker, &body.bytes)
    }

    pub fn file(mut self, file: StoredFile) -> Self {
        self.files.push(file);
        self
    }

    pub fn frame(&self) -> Vec<u8> {
        let mut fixed = self.fixed;
        fixed.num_files = self.files.len() as u32;
        fixed.num_runs = self.runs.len() as u32;
        fixed.frame(self.worker, &encode_results(&self.files, &self.runs))
    }
}

/// A worker's heartbeat.
pub fn heartbeat(worker: NodeId, boot: BootNonce) -> Vec<u8> {
    WorkerStatus {
        boot,
        ..WorkerStatus::DEFAULT
    }
    .frame(worker, b"")
}

/// A worker's heartbeat with running chunks and how long they have been running.
pub fn heartbeat_running(
    worker: NodeId,
    boot: BootNonce,
    items: &[ChunkItem],
    ages: &[Duration],
) -> Vec<u8> {
    let num_items = items.len() as u32;
    WorkerStatus {
        boot,
        num_items,
        ..WorkerStatus::DEFAULT
    }
    .frame(
        worker,
        &encode_running(items, ages.iter().map(|age| (*age, None))),
    )
}

/// A worker's heartbeat with statistics about inputs.
pub fn heartbeat_counting(worker: NodeId, boot: BootNonce, counts: InputCounts) -> Vec<u8> {
    counts
        .add_to(WorkerStatus {
            boot,
            ..WorkerStatus::DEFAULT
        })
        .frame(worker, b"")
}

pub fn an_item(job: JobId, first: u32, count: u32, attempt: u32) -> ChunkItem {
    ChunkItem::new(
        job,
        ChunkRange::new(first, count),
        attempt,
        holding::RUNNING,
    )
}

/// A load balancer's report that a worker process is lost.
pub fn lost(
    request: u64,
    (lb_boot, epoch): (BootNonce, u64),
    (worker, boot): (NodeId, BootNonce),
    items: &[ChunkItem],
) -> Vec<u8> {
    let fixed = Lost {
        request,
        worker_uuid: worker,
        worker_boot: boot,
        epoch,
        boot: lb_boot,
        num_items: items.len() as u32,
        ..Lost::DEFAULT
    };
    fixed.frame(BALANCER, records_bytes(items))
}

/// The record of a node at its n-th boot.
pub fn a_node(node: NodeId, role: Role, start_counter: u32) -> NodeRecord {
    NodeRecord {
        boot: boot(start_counter),
        public_key: ClientKey([9; 32]),
        pid: 100,
        cpus_milli: 2_000,
        memory: 4 << 30,
        name: format!("{}-{:02x}", role.word(), node.0[0]),
        endpoint: "tcp://127.0.0.1:1".into(),
        ..NodeRecord::new(node, role)
    }
}

pub fn hello(request: u64, record: &NodeRecord) -> Vec<u8> {
    let fixed = NodeHello {
        request,
        boot: record.boot,
        role: record.role as u8,
        public_key: record.public_key,
        pid: record.pid,
        cpus_milli: record.cpus_milli,
        memory: record.memory,
        subject: record.node,
        sandbox: record.sandbox as u8,
        ..NodeHello::DEFAULT
    };
    let NodeRecord {
        name,
        endpoint,
        bulk_endpoint,
        placement,
        offer,
        ..
    } = record.clone();
    let names = NodeNames {
        name,
        endpoint,
        bulk_endpoint,
        failure_domain: placement.failure_domain,
        offer,
        version: if record.version.is_empty() {
            wire::health::VERSION.into()
        } else {
            record.version.clone()
        },
        next_build: None,
        server_keys: Vec::new(),
        program_trouble: None,
    };
    fixed.frame(record.node, &names.to_record())
}

/// A file with this content and a valid receipt.
pub fn a_file(content: &[u8]) -> StoredFile {
    let hash = content::hash_bytes(content);
    let file = FileId::of(hash);
    let length = content.len() as u64;
    let mac = content::receipt(&RECEIPT_KEY, STORAGE, file, hash, length);
    StoredFile {
        file,
        hash,
        length,
        class: FileClass::Input,
        receipts: vec![Receipt { node: STORAGE, mac }],
    }
}

pub fn record_file(request: u64, file: &StoredFile) -> Vec<u8> {
    let mut body = Writer::new();
    file.encode(&mut body);
    RecordFile {
        request,
        ..RecordFile::DEFAULT
    }
    .frame(CLIENT, &body.bytes)
}

pub fn balancer_heartbeat(boot: BootNonce, epoch: u64, suspects: &[NodeId]) -> Vec<u8> {
    let fixed = LoadBalancerHeartbeat {
        boot,
        epoch,
        workers_seen: 1,
        num_suspects: suspects.len() as u32,
        ..LoadBalancerHeartbeat::DEFAULT
    };
    fixed.frame(BALANCER, &Writer::new().plain(suspects).bytes)
}

pub fn change_job(job: JobId, step: JobStep) -> Vec<u8> {
    ChangeJob {
        request: 1,
        job_uuid: job,
        ..ChangeJob::DEFAULT
    }
    .frame(CLIENT, &step.to_record())
}

pub fn share_job(job: JobId, with: Audience, is_shared: bool) -> Vec<u8> {
    let sharing = Sharing { with, is_shared };
    ShareJob {
        request: 1,
        job_uuid: job,
        ..ShareJob::DEFAULT
    }
    .frame(CLIENT, &sharing.to_record())
}

pub fn pin_file(file: FileId, step: PinStep) -> Vec<u8> {
    PinFile {
        request: 1,
        file_uuid: file,
        ..PinFile::DEFAULT
    }
    .frame(CLIENT, &step.to_record())
}

pub fn change_node(request: u64, node: NodeId, step: NodeStep) -> Vec<u8> {
    ChangeNode {
        request,
        subject: node,
        ..ChangeNode::DEFAULT
    }
    .frame(CLIENT, &step.to_record())
}

pub fn change_access(change: AccessChange) -> Vec<u8> {
    ChangeAccess {
        request: 1,
        ..ChangeAccess::DEFAULT
    }
    .frame(CLIENT, &change.to_record())
}

pub fn account(name: &str) -> AccountId {
    name.parse().expect("it is a valid name")
}

/// Creates an invitation that admits one key within a minute.
pub fn invite(key: ClientKey, name: &str, role: Role) -> Vec<u8> {
    change_access(AccessChange::Invite(NewInvitation::new(
        account(name),
        key,
        role,
        60,
    )))
}

pub fn join(key: ClientKey, node: NodeId) -> Vec<u8> {
    change_access(AccessChange::Join {
        key,
        node,
        is_ephemeral: false,
    })
}

pub fn remove_account(name: &str, heir: Option<&str>) -> Vec<u8> {
    change_access(AccessChange::Remove {
        account: account(name),
        heir: heir.map(account),
    })
}

pub fn watch(request: u64, after: u64, job: Option<JobId>, is_fresh: bool) -> Vec<u8> {
    Watch {
        request,
        after,
        job_uuid: job.unwrap_or(JobId::NIL),
        is_fresh,
        ..Watch::DEFAULT
    }
    .frame(BALANCER, b"")
}

/// An arbitrary hash.
pub fn a_hash(byte: u8) -> Hash {
    Hash([byte; 32])
}
