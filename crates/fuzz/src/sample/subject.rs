//! The nodes, jobs and files that the sample messages refer to.

use wire::job::{
    ChunkLimits, Input, Invocation, JobInputs, JobOutputs, JobSpec, RetryOn, RetryPolicy,
};
use wire::record::{ChunkItem, NodeRecord, StoredFile, holding};
use wire::*;

use crate::messages::{J1, J2, a_file, a_node, a_spec, submit_with};

pub use crate::messages::{
    BALANCER, CLIENT, RECEIPT_KEY, STORAGE, W1 as WORKER, W2 as OTHER_WORKER,
};

pub const MASTER: NodeId = NodeId([0xA1; 16]);
/// Keys of an operator, an invitation and an account.
pub const KEYS: [ClientKey; 3] = [ClientKey([0; 32]), ClientKey([11; 32]), ClientKey([12; 32])];
pub const JOBS: [JobId; 2] = [J1, J2];
/// The job of a reserved container.
pub const RESERVED: JobId = JobId([30; 16]);
/// The boot nonce of every node.
pub const BOOT: BootNonce = BootNonce(1 << 32 | 0xABCD);
pub const STREAM: wire::StreamId = wire::StreamId([40; 16]);
pub const EPOCH: u64 = 1;
/// Number of chunks of each job.
pub const CHUNKS: u32 = 12;
/// The id of a cluster created by `MASTER`.
pub const CLUSTER: [u8; 16] = [
    187, 130, 114, 26, 158, 88, 40, 11, 36, 204, 215, 55, 195, 108, 242, 114,
];
pub const OPERATOR_SECRET: [u8; 32] = [9; 32];
pub const WALL: u64 = 1_795_513_666_000_000;

pub fn genesis() -> ledger::Genesis {
    let key = ledger::action::public_key(&OPERATOR_SECRET);
    ledger::Genesis {
        cluster: CLUSTER,
        ..ledger::Genesis::new(vec![(name("operator"), key)])
    }
}

pub(super) fn name(text: &str) -> ledger::Name {
    text.parse().expect("it is a valid name")
}

pub fn node(node: NodeId, role: Role) -> NodeRecord {
    a_node(node, role, BOOT.start_counter())
}

pub fn nodes() -> [NodeRecord; 5] {
    [
        node(MASTER, Role::Master),
        node(BALANCER, Role::LoadBalancer),
        node(WORKER, Role::Worker),
        node(OTHER_WORKER, Role::Worker),
        node(STORAGE, Role::Storage),
    ]
}

pub fn stored_file(content: &[u8]) -> StoredFile {
    StoredFile {
        class: FileClass::Result,
        ..a_file(content)
    }
}

/// Returns a spec that sets fields from most feature areas.
pub fn spec() -> JobSpec {
    let input = stored_file(b"input");
    JobSpec {
        name: b"name".to_vec(),
        array: ArraySpec {
            parts: vec![(1, 19, 2), (40, 41, 1)],
            running_max: Some(3),
        },
        command: Invocation {
            arguments: vec![b"sh".to_vec(), b"-c".to_vec(), b"echo {}".to_vec()],
            environment: [(b"KEY".to_vec(), b"VALUE".to_vec())].into(),
            ..Invocation::default()
        },
        inputs: JobInputs {
            files: vec![Input {
                hash: input.hash,
                file_length: input.length,
                piece: Some((1, 2)),
                path: "a/b".into(),
                ..Input::default()
            }],
            stdin: Some(0),
            ..JobInputs::default()
        },
        outputs: JobOutputs {
            patterns: vec![b"*.txt".to_vec()],
            ..JobOutputs::default()
        },
        retry: RetryPolicy {
            count: 2,
            on: RetryOn {
                exit_codes: Some(vec![1, 2]),
                ..RetryOn::default()
            },
            max_fails: Some(5),
            ..RetryPolicy::default()
        },
        limits: ChunkLimits {
            time_limit_ms: Some(60_000),
            ..ChunkLimits::default()
        },
        ..JobSpec::default()
    }
}

pub fn plain_spec() -> JobSpec {
    JobSpec {
        retry: RetryPolicy {
            count: 1,
            crash_limit: 2,
            ..a_spec(CHUNKS).retry
        },
        ..a_spec(CHUNKS)
    }
}

pub fn submit(request: u64, job: JobId, spec: &JobSpec) -> Vec<u8> {
    submit_with(request, job, spec, &input_files(spec))
}

pub(super) fn input_files(spec: &JobSpec) -> Vec<FileId> {
    spec.inputs
        .files
        .iter()
        .map(|input| FileId::of(input.hash))
        .collect()
}

pub fn items(job: JobId) -> Vec<ChunkItem> {
    let item = |first, count, attempt, state| {
        ChunkItem::new(job, ChunkRange::new(first, count), attempt, state)
    };
    vec![
        item(0, 2, 1, holding::RUNNING),
        item(2, 3, 1, holding::QUEUED),
        item(6, 1, 2, holding::ENDED_WELL),
        item(8, 1, 1, holding::ENDED_BADLY),
    ]
}
