//! The JSON objects for jobs, chunks, files and nodes. Programs rely on their fields.

mod object;

use std::collections::BTreeSet;

use content::tree::{EntryState, Tree};
use serde_json::{Value, json};
use wire::capabilities::Capability;
use wire::explanation::{Explanation, Obstacle};
use wire::job::Input;
use wire::record::{
    ChunkRecord, FileRecord, InputCounts, JobRecord, NodeRecord, RunLoad, StatusRecord,
};
use wire::result::OutputEntry;
use wire::usage::{BudgetRecord, MeteredUse, UsageRecord};
use wire::{
    ArraySpec, EntryKind, Executor, FileAddress, FileId, Hash, JobState, NodeId, NodeState, Role,
    SandboxLevel, WallTime,
};

use crate::admin::usage::hours;
use crate::explain::failures::{Failures, cause};
use crate::explain::waiting::{WaitReason, logged_reason};
use crate::quantity::size_text;
use crate::results::table::{ResultColumn, ResultRow, ResultTable};
use crate::{ResultEntry, array_text};

pub use object::*;

/// The exit code of `zg job wait` for an ended job: 1 if a chunk did not finish.
pub fn job_exit(job: &JobRecord) -> Option<u8> {
    match job.state {
        JobState::Waiting | JobState::Running | JobState::Stopping => None,
        JobState::Finished => Some(0),
        JobState::Failed | JobState::Canceled | JobState::Aborted => Some(1),
    }
}

/// Returns the name of the account that submitted a job, or `None` for the account `operator`.
pub fn owner(job: &JobRecord) -> Option<String> {
    job.owner.name().map(str::to_owned)
}

pub fn job(job: &JobRecord) -> JobJson {
    let counts = &job.counts;
    JobJson {
        id: job.job.to_string(),
        number: job.number,
        name: text(&job.name),
        tags: job.tags.clone(),
        state: job.state.word(),
        exit: job_exit(job),
        chunks: ChunkCountsJson {
            total: counts.total(),
            waiting: counts.waiting,
            running: counts.running,
            finished: counts.finished,
            failed: counts.failed,
            canceled: counts.canceled,
            aborted: counts.aborted,
            killed: counts.killed,
            stopping: counts.stopping,
        },
        submitted_at: time(job.submitted_at),
        started_at: job.started_at.and_then(time),
        finished_at: job.finished_at.and_then(time),
        command: text(&job.command),
        array: array_text(&job.array),
        files_lost: job.files_lost,
        stored_bytes: job.stored,
        expires_at: job.expires_at.and_then(time),
        is_kept: job.is_kept,
        reused: job.reused,
        owner: owner(job),
        reason: logged_reason(job).map(|reason| reason.code),
        waits_for: job.waits_for.clone(),
        priority: job.control.priority,
        running_max: job.control.running_max,
        begin_at: job.control.begin_at.and_then(time),
        cpus: f64::from(job.cpus_milli) / 1000.0,
        gpus: whole(job.requirements.gpus_milli),
        is_held: job.control.is_held,
        is_urgent: job.control.is_urgent,
        load: job.load.map(load),
        memory_bytes: job.control.memory.unwrap_or(0),
        time_limit_s: job.control.time_limit_ms.map(|limit| limit as f64 / 1000.0),
        after: job.after.iter().map(ToString::to_string).collect(),
        graph: job.graph,
        kept_redundant_runs: job.kept_redundant_runs.clone(),
        jobs: job.num_jobs,
        ran_on_own_workers: job.ran_on_own_workers,
        protocol: job.payer.map(|payer| payer.to_string()),
        project: job.project.map(|project| project.to_string()),
        usage: usage(&job.used),
        spec: None,
    }
}

pub fn usage(used: &MeteredUse) -> UsageJson {
    let gib_hours = |mib_ms: u64| mib_ms as f64 / (1024.0 * 3_600_000.0);
    UsageJson {
        cpu_hours: hours(used.cpus_held_us),
        cpu_hours_used: hours(used.cpu_used_us),
        memory_gib_hours: gib_hours(used.memory_held_mib_ms),
        memory_gib_hours_used: gib_hours(used.memory_used_mib_ms),
        gpu_hours: hours(used.gpus_held_us),
        chunks_finished: used.finished,
        cost: used.cost_nanos as f64 / 1e9,
    }
}

pub fn usage_row(row: &UsageRecord) -> UsageRowJson {
    UsageRowJson {
        name: row.name.clone(),
        owner: row.owner.map(|owner| owner.to_string()),
        usage: usage(&row.used),
    }
}

pub fn budget(record: &BudgetRecord) -> BudgetJson {
    BudgetJson {
        name: record.holder.to_string(),
        unit: record.unit.to_string(),
        per: record.budget.period.to_string(),
        limit: hours(record.budget.limit_us),
        used: hours(record.used_us),
    }
}

/// The reason why a job is waiting, and its failures grouped by cause.
pub fn explanation(
    job: &JobRecord,
    reason: Option<&WaitReason>,
    failures: &Failures,
) -> ExplanationJson {
    let failed = failures.groups.iter().map(|group| {
        let (chunk, line) = &group.example;
        FailureGroupJson {
            cause: group.cause.clone(),
            count: group.count,
            summary: group.summary(failures.sample.is_some()),
            message: group.message.clone(),
            shared: group
                .shared
                .iter()
                .map(|(name, value)| (name.clone(), value.clone().into()))
                .collect(),
            chunk: *chunk,
            stderr_line: line.clone(),
            only_worker: group.only_worker.clone(),
        }
    });
    ExplanationJson {
        number: job.number,
        state: job.state.word(),
        reason: reason.map(|reason| reason.code),
        detail: reason.map(|reason| reason.text.clone()),
        failures: failed.collect(),
        failures_sampled: failures.sample,
        queue: reason.and_then(|reason| reason.queue.as_ref()).map(queue),
    }
}

/// The columns of a table of results.
pub fn result_columns(table: &ResultTable) -> Vec<ResultColumnJson> {
    let column = |column: &ResultColumn| ResultColumnJson {
        name: column.name.clone(),
        kind: column.kind.word(),
        numeric: table.numeric_parameters.contains(&column.name),
    };
    table.columns.iter().map(column).collect()
}

/// A row of a table of results, with a member for each column.
pub fn result_row(table: &ResultTable, row: &ResultRow) -> serde_json::Map<String, Value> {
    let cell = |column: &ResultColumn| (column.name.clone(), row.value(column.kind));
    table.columns.iter().map(cell).collect()
}

fn queue(queue: &Explanation) -> QueueJson {
    QueueJson {
        accounts_ahead: queue.accounts_ahead,
        jobs_ahead: queue.jobs_ahead,
        share: queue.share as f64 / 1e9,
        weight: whole(queue.weight),
        scarce: if let Obstacle::Scarce { resource } | Obstacle::Occupied { resource } =
            &queue.obstacle
        {
            Some(resource.clone())
        } else {
            None
        },
        kept_worker: queue.kept_worker.clone(),
        open_ended_worker: queue.open_ended_worker.clone(),
        capacity_in_s: queue.capacity_in_ms.map(whole),
        paused_workers: queue
            .paused_workers
            .iter()
            .map(|worker| worker.name.clone())
            .collect(),
        unreadable_on: queue.unreadable_on.clone(),
        occupied_workers: queue
            .occupied_workers
            .iter()
            .map(|worker| worker.name.clone())
            .collect(),
        refused_by: queue
            .refused_by
            .iter()
            .map(|worker| (worker.name.clone(), worker.why.clone()))
            .collect(),
    }
}

fn load(load: RunLoad) -> LoadJson {
    LoadJson {
        cpus: whole(load.cpus_milli),
        memory_bytes: load.memory,
    }
}

/// Converts thousandths to whole units.
pub fn whole(thousandths: u64) -> f64 {
    thousandths as f64 / 1000.0
}

/// Builds the JSON object for a chunk. `outputs` are its output files, or `None` if they cannot be
/// listed.
pub fn chunk(array: &ArraySpec, chunk: &ChunkRecord, outputs: Option<&[OutputEntry]>) -> ChunkJson {
    let result = chunk.result.as_ref();
    let bundle = result.and_then(|result| result.bundle);
    let address = |address: Option<FileAddress>| address.map(|address| address.to_string());
    let outputs = outputs.map(|outputs| {
        let placed = bundle.iter().flat_map(|bundle| bundle.places(outputs));
        placed
            .map(|(entry, place)| output(&entry.name, entry, place))
            .collect()
    });

    ChunkJson {
        chunk: array.number(chunk.chunk),
        state: chunk.state.word(),
        cause: cause(chunk),
        attempt: chunk.attempt,
        exit_code: result.and_then(|result| result.exit_code),
        reused: result
            .and_then(|result| result.cache)
            .map(|mark| mark.is_reused),
        signal: result.and_then(|result| result.signal),
        node: chunk.node.and_then(node_id),
        members: (!chunk.members.is_empty())
            .then(|| chunk.members.iter().copied().filter_map(node_id).collect()),
        executor: result.map(|result| result.executor.word()),
        // A container is isolated by its runtime, not by the sandbox.
        sandbox: result
            .filter(|result| result.executor == Executor::Process)
            .map(|result| result.sandbox.word()),
        cpu_us: result.map(|result| result.cpu_us),
        max_rss_bytes: result.map(|result| result.max_rss_kib.saturating_mul(1024)),
        load: chunk.load.map(load),
        started_at: chunk.started_at.and_then(time),
        finished_at: chunk.finished_at.and_then(time),
        stdout: address(bundle.and_then(|bundle| bundle.stdout())),
        stderr: address(bundle.and_then(|bundle| bundle.stderr())),
        outputs,
        job: None,
    }
}

/// Builds the JSON object for an output of a chunk. `place` is the address of the output's stored
/// bytes.
fn output(name: &[u8], entry: &OutputEntry, place: Option<FileAddress>) -> OutputFileJson {
    OutputFileJson {
        name: text(name),
        kind: entry.kind.word(),
        // For a file with holes, the stored bytes differ from the file's content.
        file: place
            .filter(|_| entry.holes.is_empty())
            .map(|address| address.to_string()),
        length: entry.length,
        mode: format!("{:04o}", entry.mode),
        modified_at: time(WallTime(entry.modified_ns / 1_000)),
        target: (entry.kind == EntryKind::Symlink).then(|| text(&entry.target)),
        blake3: (entry.kind == EntryKind::File).then(|| entry.hash.to_string()),
    }
}

/// Builds the JSON object for a file, directory or symlink in the results of a job.
pub fn result(result: &ResultEntry) -> OutputFileJson {
    output(result.path.as_bytes(), &result.entry, result.place)
}

/// Builds the JSON object for an input of a job.
pub fn job_input(file: FileId, input: &Input) -> JobInputJson {
    JobInputJson {
        path: text(input.path.as_bytes()),
        file: FileAddress {
            file,
            piece: input.piece,
        }
        .to_string(),
        length: input.piece.map_or(input.file_length, |(_, length)| length),
        is_tree: input.is_tree,
    }
}

/// Builds the JSON object for a file that was just stored, whose record may not be readable yet.
pub fn put_file(file: FileId, length: u64, hash: Hash) -> StoredFileJson {
    StoredFileJson {
        id: file.to_string(),
        length,
        blake3: hash.to_string(),
    }
}

pub fn file(file: &FileRecord) -> FileRecordJson {
    FileRecordJson {
        id: file.file.to_string(),
        length: file.length,
        blake3: file.hash.to_string(),
        name: (!file.name.is_empty()).then(|| text(&file.name)),
        class: file.class.word(),
        replicas: file.replicas,
        stored_at: time(file.stored_at),
        needed_by: file.needed_by,
        pinned_until: file.pinned_until.and_then(time),
    }
}

/// A summary of a tree.
pub fn tree<B: AsRef<[u8]>>(tree: &Tree<B>) -> Value {
    let of_kind = |kind| {
        tree.entries()
            .iter()
            .filter(|entry| entry.kind() == kind)
            .count()
    };
    json!({
        "files": of_kind(EntryKind::File),
        "directories": of_kind(EntryKind::Directory),
        "symlinks": of_kind(EntryKind::Symlink),
        "length": tree.length(),
        "stored_files": tree.files().len(),
    })
}

/// A summary of a tree as text.
pub fn tree_text<B: AsRef<[u8]>>(tree: &Tree<B>) -> String {
    let files = tree
        .entries()
        .iter()
        .filter(|it| it.kind() == EntryKind::File && it.state() == EntryState::Present);
    let count = files.clone().count();
    format!(
        "{count} {}, {}",
        if count == 1 { "file" } else { "files" },
        size_text(files.map(|file| file.length()).sum())
    )
}

pub fn node(node: &NodeRecord) -> NodeJson {
    let held = &node.health.held;
    NodeJson {
        id: node.node.to_string(),
        role: node.role.word(),
        name: node.name.clone(),
        full_name: node.full_name(),
        state: node.state.word(),
        endpoint: Some(node.endpoint.clone()).filter(|endpoint| !endpoint.is_empty()),
        next_build: node.next_build.as_ref().map(ToString::to_string),
        is_restarting: node.is_restarting,
        disk_bytes: node.health.space.map(|space| space.size),
        disk_free_bytes: node.health.space.map(|space| space.free),
        pid: Some(node.pid).filter(|pid| *pid != 0),
        is_leader: node.is_leader,
        is_primary: node.is_primary,
        is_learner: node.is_learner,
        cpus: f64::from(node.cpus_milli) / 1000.0,
        memory_bytes: node.memory,
        silent_s: node.health.silent_ms as f64 / 1000.0,
        entries_behind: node.health.entries_behind,
        chunks_running: node.health.chunks_running,
        account: served_account(node),
        sandbox: (node.role == Role::Worker).then(|| node.sandbox.word()),
        gpus: node.offer.gpus,
        resources: node.offer.pools.clone(),
        labels: node.offer.labels.clone(),
        ends_at: node.offer.ends_at.and_then(time),
        held: HeldJson {
            cpus: whole(held.cpus_milli),
            memory_bytes: held.memory,
            gpus: whole(held.gpus_milli),
        },
        load: node.health.load.map(load),
        machine_use: node.health.machine_use.map(|machine| MachineUseJson {
            cpus: machine.cpus,
            cpus_used: whole(machine.cpus_used_milli.into()),
            memory_bytes: machine.memory,
            memory_used_bytes: machine.memory_used,
            gpus: machine.gpus,
            gpus_used: machine.gpus_used,
        }),
        is_suspect: node.health.is_suspect,
        health_failure: node.health.failure.clone(),
        disk: node.health.disk.word(),
        version: Some(node.version.clone()).filter(|version| !version.is_empty()),
        not_enforced: not_enforced(node),
    }
}

/// The restrictions that a worker cannot enforce, because it has no cgroups or no sandbox.
pub fn not_enforced(node: &NodeRecord) -> Vec<&'static str> {
    gaps(node).into_iter().map(|(_, text)| text).collect()
}

/// Each text of `not_enforced`, with the missing capability that causes it.
pub fn gaps(node: &NodeRecord) -> Vec<(Capability, &'static str)> {
    let has_no_sandbox = node.sandbox == SandboxLevel::None;
    let gaps = [
        (
            !node.offer.limits_cpus,
            Capability::Cgroups,
            "CPUs: a program that changes its affinity can use all (no cgroups)",
        ),
        (
            !node.offer.limits_memory,
            Capability::Cgroups,
            "memory: --mem limits each process, and chunks without it can use all (no cgroups)",
        ),
        (
            has_no_sandbox && node.offer.gpus > 0,
            Capability::Sandbox,
            "GPUs: a program that ignores CUDA_VISIBLE_DEVICES can use all (no sandbox)",
        ),
        (
            has_no_sandbox,
            Capability::Sandbox,
            "isolation: programs see the machine and each other (no sandbox)",
        ),
    ];
    gaps.into_iter()
        .filter(|(applies, ..)| *applies && node.role == Role::Worker)
        .map(|(_, cause, text)| (cause, text))
        .collect()
}

/// Returns the only account whose jobs a worker runs, or `operator`. Returns `None` if the worker
/// serves all accounts.
pub fn served_account(node: &NodeRecord) -> Option<String> {
    node.account.map(|account| {
        account
            .name()
            .unwrap_or(ledger::OPERATOR_ACCOUNT)
            .to_owned()
    })
}

/// The state of the cluster.
pub fn status(status: &StatusRecord, nodes: &[NodeRecord]) -> ClusterStatusJson {
    let names = |is_affected: &dyn Fn(&NodeRecord) -> bool| {
        let affected = nodes.iter().filter(|node| is_affected(node));
        Vec::from_iter(BTreeSet::from_iter(affected.map(NodeRecord::full_name)))
    };
    let up = nodes.iter().filter(|node| node.state != NodeState::Lost);
    let clock = |(node, seconds): &(NodeId, i32)| WrongClockJson {
        node: node_id(*node),
        ahead_s: *seconds,
    };
    let clocks = status.clocks_wrong.iter().map(clock).collect();

    ClusterStatusJson {
        leader: node_id(status.leader),
        term: status.term,
        commit_index: status.commit_index,
        epoch: status.epoch,
        primary: status.primary.and_then(node_id),
        primary_index: status.primary_index,
        jobs: JobTotalsJson {
            live: status.jobs_live,
            total: status.jobs_total,
        },
        chunks: ChunkTotalsJson {
            running: status.chunks_running,
            waiting: status.chunks_waiting,
            ended: status.totals.ended(),
        },
        files: status.files,
        under_replicated_files: status.files_short,
        files_lost: status.files_lost,
        clocks_wrong: clocks,
        nodes_full: names(&|node| status.full.contains(&node.node)),
        nodes_lost: names(&|node| node.state == NodeState::Lost),
        nodes_draining: names(&|node| node.state == NodeState::Draining),
        nodes_suspect: names(&|node| node.health.is_suspect),
        pools: status
            .pools
            .iter()
            .map(|(name, (size, held))| {
                (
                    name.clone(),
                    PoolJson {
                        size: *size,
                        held: *held,
                    },
                )
            })
            .collect(),
        entries_behind_max: up.map(|node| node.health.entries_behind).max().unwrap_or(0),
        log_first_index: status.log_first_index,
        snapshot_index: status.snapshot_index,
        build: status.build.as_ref().map(ToString::to_string),
    }
}

/// Counters of a worker's input reads.
pub fn inputs(counts: &InputCounts) -> Value {
    json!({
        "opens_passthrough": counts.opens_passthrough,
        "opens_cached": counts.opens_cached,
        "opens_waited": counts.opens_waited,
        "reads_failed": counts.reads_failed,
        "bytes_served": counts.bytes_served,
        "bytes_fetched": counts.bytes_fetched,
        "opens_missed": counts.opens_missed,
        "hit_rate": counts.hit_rate(),
        "cache_bytes": counts.cache_bytes,
        "cache_bytes_max": counts.cache_bytes_max,
    })
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

pub fn node_id(node: NodeId) -> Option<String> {
    (!node.is_nil()).then(|| node.to_string())
}

/// Formats a time as RFC 3339. `None` if the time is zero, which means unknown.
pub fn time(time: WallTime) -> Option<String> {
    (time != WallTime(0)).then(|| time.rfc3339())
}

#[cfg(test)]
mod tests {
    use wire::record::ChunkCounts;
    use wire::result::{Bundle, ChunkResult};
    use wire::{BootNonce, Cause, ChunkState, ClientKey, JobId, SandboxLevel};

    use super::*;

    fn keys(value: &Value) -> Vec<&str> {
        value
            .as_object()
            .unwrap()
            .keys()
            .map(String::as_str)
            .collect()
    }

    #[test]
    fn a_job_has_its_documented_fields() {
        let counts = ChunkCounts {
            waiting: 1,
            running: 2,
            finished: 3,
            ..ChunkCounts::default()
        };
        let record = JobRecord {
            submitted_at: WallTime(1_000_000),
            ..JobRecord::new(JobId([1; 16]), 7, counts)
        };
        let value = json!(job(&record));

        let documented = [
            "id",
            "number",
            "state",
            "exit",
            "chunks",
            "submitted_at",
            "started_at",
            "finished_at",
        ];
        assert!(documented.iter().all(|key| keys(&value).contains(key)));
        let counts = [
            "total", "waiting", "running", "finished", "failed", "canceled", "aborted", "killed",
            "stopping",
        ];
        assert_eq!(keys(&value["chunks"]), counts);
        assert_eq!(value["chunks"]["total"], 6);
        assert_eq!(
            (&value["exit"], &value["started_at"]),
            (&Value::Null, &Value::Null)
        );
        assert_eq!(value["submitted_at"], "1970-01-01T00:00:01.000000Z");

        assert_eq!(
            json!(job(&JobRecord {
                state: JobState::Failed,
                ..record
            }))["exit"],
            1
        );
    }

    #[test]
    fn a_chunk_has_its_documented_fields_and_the_addresses_of_its_output() {
        let file = FileId::of(Hash([9; 32]));
        let bundle = Bundle {
            file,
            offset: 10,
            index_length: 4,
            stdout_length: 5,
            outputs_length: 7,
            ..Bundle::default()
        };
        let result = ChunkResult {
            started_at: Some(WallTime(1_000_000)),
            duration_us: 500_000,
            cpu_us: 20,
            max_rss_kib: 3,
            executor: Executor::Process,
            sandbox: SandboxLevel::User,
            exit_code: Some(0),
            signal: None,
            cause: Cause::None,
            bundle: Some(bundle),
            cache: None,
        };
        let node = NodeId([2; 16]);
        let record = ChunkRecord {
            chunk: 1,
            load: None,
            state: ChunkState::Finished,
            attempt: 1,
            failures: 0,
            stops: 0,
            members: Vec::new(),
            node: Some(node),
            started_at: result.started_at,
            finished_at: result.finished_at(),
            result: Some(result),
        };
        let output = |name: &[u8], length| OutputEntry {
            name: name.to_vec(),
            kind: EntryKind::File,
            length,
            hash: Hash::NIL,
            mode: 0o644,
            modified_ns: 0,
            target: Vec::new(),
            holes: Vec::new(),
            ..OutputEntry::empty()
        };
        let outputs = [output(b"a", 3), output(b"empty", 0), output(b"b", 4)];
        let value = json!(chunk(
            &ArraySpec::parse("5-6").unwrap(),
            &record,
            Some(&outputs)
        ));

        let documented = "chunk state cause attempt exit_code reused signal node executor sandbox cpu_us max_rss_bytes load \
                          started_at finished_at stdout stderr outputs";
        assert_eq!(keys(&value).join(" "), documented);
        assert_eq!(
            (&value["chunk"], &value["max_rss_bytes"]),
            (&json!(6), &json!(3072))
        );
        assert_eq!(value["sandbox"], "user");
        assert_eq!(value["stdout"], format!("{file}@14+5"));
        assert_eq!(value["stderr"], Value::Null);
        assert_eq!(value["outputs"][0]["file"], format!("{file}@19+3"));
        assert_eq!(value["outputs"][1]["file"], Value::Null);
        assert_eq!(value["outputs"][2]["file"], format!("{file}@22+4"));
        assert_eq!(value["finished_at"], "1970-01-01T00:00:01.500000Z");
    }

    #[test]
    fn a_chunk_without_a_result_has_null_fields() {
        let record = ChunkRecord {
            chunk: 0,
            load: None,
            state: ChunkState::Waiting,
            attempt: 1,
            failures: 0,
            stops: 0,
            members: Vec::new(),
            node: None,
            started_at: None,
            finished_at: None,
            result: None,
        };
        let value = json!(chunk(&ArraySpec::plain(1), &record, Some(&[])));
        assert_eq!(
            (&value["node"], &value["exit_code"], &value["cause"]),
            (&Value::Null, &Value::Null, &Value::Null)
        );
        let lost = ChunkRecord {
            state: ChunkState::Failed,
            ..record
        };
        assert_eq!(
            json!(chunk(&ArraySpec::plain(1), &lost, Some(&[])))["cause"],
            "worker_lost"
        );
    }

    #[test]
    fn a_node_has_its_documented_fields() {
        let record = NodeRecord {
            boot: BootNonce(1),
            public_key: ClientKey([0; 32]),
            pid: 12,
            cpus_milli: 2000,
            is_primary: true,
            name: "loadbalancer1".into(),
            endpoint: "tcp://127.0.0.1:1".into(),
            ..NodeRecord::new(NodeId([3; 16]), Role::LoadBalancer)
        };
        let value = json!(node(&record));

        let documented = [
            "id",
            "role",
            "name",
            "state",
            "endpoint",
            "pid",
            "is_leader",
            "is_primary",
        ];
        assert_eq!(keys(&value)[..8], documented);
        assert_eq!(
            (&value["role"], &value["state"]),
            (&json!("loadbalancer"), &json!("up"))
        );
        assert_eq!(value["sandbox"], Value::Null);

        let worker = NodeRecord {
            role: Role::Worker,
            sandbox: SandboxLevel::Full,
            ..record
        };
        assert_eq!(json!(node(&worker))["sandbox"], "full");
    }

    #[test]
    fn a_new_file_has_its_documented_fields() {
        assert_eq!(
            keys(&json!(put_file(FileId::NIL, 0, Hash::NIL))),
            ["id", "length", "blake3"]
        );
    }
}
