//! References to files, and when files are deleted.

use master::core::entry::Expiry;
use master::core::log;
use master::core::state::{RequestOutcome, State};
use wire::change::{NodeStep, PinStep};
use wire::job::Input;
use wire::record::{Receipt, StoredFile};
use wire::result::{Bundle, ChunkResult};
use wire::{
    AccountId, DropFiles, FileClass, FileId, FixedPart, ForgetJob, JobId, NodeId, NodeState,
    PinFile, Record, RecordFile, Role, WallTime, Writer,
};

use crate::scenario::frames::*;

const SECOND: u64 = 1_000_000;
/// Seconds after which unused files are deleted.
const IDLE: u64 = 100;
const REPLICAS: u32 = 2;

/// A state, and the time at which the next entry is stamped.
struct Log {
    state: State,
    seconds: u64,
}

impl Log {
    fn new() -> Self {
        let mut log = Self {
            state: State::default(),
            seconds: 1_000,
        };
        log.state.set_replicas(REPLICAS);
        log.apply(hello(1, &a_node(STORAGE, Role::Storage, 1)));
        log.apply(hello(1, &a_node(W1, Role::Storage, 1)));
        log
    }

    fn apply(&mut self, request: Vec<u8>) -> RequestOutcome {
        let entry = log::encode_entry(WallTime(self.seconds * SECOND), [&request[..]]);
        let outcome = self
            .state
            .apply(self.state.index + 1, &entry)
            .outcomes
            .remove(0);
        self.state.check_invariants();
        let mut again = State::decode(&self.state.encode()).expect("a valid snapshot");
        again.set_replicas(REPLICAS);
        assert!(again == self.state, "a snapshot contains the whole state");
        outcome
    }

    fn put(&mut self, content: &[u8]) -> FileId {
        let file = a_file(content);
        self.apply(record_file(1, &file));
        file.file
    }

    fn submit(&mut self, job: JobId, inputs: &[FileId]) -> RequestOutcome {
        let mut spec = a_spec(1);
        let input = |at| Input {
            path: format!("in{at}").into_bytes().into(),
            ..Input::default()
        };
        spec.inputs.files = (0..inputs.len()).map(input).collect();
        self.apply(submit_with(1, job, &spec, inputs))
    }

    /// Advances the time and expires unused files. Jobs do not expire.
    fn passes(&mut self, seconds: u64) -> RequestOutcome {
        self.seconds += seconds;
        let files_before = WallTime((self.seconds - IDLE) * SECOND);
        self.apply(
            Expiry {
                jobs_before: WallTime(0),
                files_before,
                ..Expiry::default()
            }
            .frame(),
        )
    }

    fn drop(&mut self, node: NodeId, are_lost: bool, files: &[FileId]) -> RequestOutcome {
        let fixed = DropFiles {
            boot: boot(1),
            are_lost,
            num_files: files.len() as u32,
            ..DropFiles::DEFAULT
        };
        self.apply(fixed.frame(
            node,
            &files.iter().flat_map(|file| file.0).collect::<Vec<_>>(),
        ))
    }

    /// Pins a file, or unpins it if `seconds` is 0.
    fn pin(&mut self, file: FileId, seconds: u64) -> RequestOutcome {
        self.apply(pin_file(
            file,
            if seconds > 0 {
                PinStep::Pin {
                    seconds,
                    name: None,
                }
            } else {
                PinStep::Unpin
            },
        ))
    }

    fn delete(&mut self, file: FileId) -> RequestOutcome {
        self.apply(pin_file(file, PinStep::Delete))
    }

    fn forget(&mut self, job: JobId) -> RequestOutcome {
        self.apply(
            ForgetJob {
                job_uuid: job,
                ..ForgetJob::DEFAULT
            }
            .frame(CLIENT, b""),
        )
    }

    fn change_node(&mut self, node: NodeId, step: NodeStep) -> RequestOutcome {
        self.apply(change_node(1, node, step))
    }

    fn is_known(&self, file: FileId) -> bool {
        self.state.files.get(file).is_some()
    }
}

const fn changed(changed: u64) -> RequestOutcome {
    RequestOutcome::Changed { changed }
}

#[test]
fn an_unused_file_is_deleted_with_its_last_replica() {
    let mut log = Log::new();
    let file = log.put(b"a");
    assert_eq!(log.passes(IDLE - 1), changed(0));
    assert_eq!(
        log.drop(STORAGE, false, &[file]),
        RequestOutcome::NeededFile { file },
        "the file is not marked for deletion"
    );
    assert_eq!(log.passes(1), changed(1));
    assert!(!log.is_known(file) && log.state.files.by_number.len() == 1);
    assert_eq!(
        log.submit(J1, &[file]),
        RequestOutcome::UnknownFile { file },
        "the file is being deleted"
    );
    assert_eq!(log.drop(STORAGE, false, &[file]), changed(1));
    assert!(log.state.files.by_number.is_empty());
    assert_eq!(
        log.drop(STORAGE, false, &[file]),
        changed(1),
        "a repetition changes nothing"
    );
}

#[test]
fn inputs_are_kept_until_some_time_after_the_end_of_their_jobs() {
    let mut log = Log::new();
    let file = log.put(b"a");
    log.submit(J1, &[file, file]);
    log.submit(J2, &[file]);
    assert_eq!(log.passes(10 * IDLE), changed(0));
    log.apply(cancel(1, J1, 0, u32::MAX));
    assert_eq!(log.passes(10 * IDLE), changed(0), "another job uses it");
    log.apply(cancel(1, J2, 0, u32::MAX));
    assert_eq!(log.passes(IDLE - 1), changed(0));
    assert_eq!(log.passes(1), changed(1));
}

#[test]
fn outputs_are_kept_until_their_job_is_deleted() {
    let mut log = Log::new();
    log.submit(J1, &[]);
    let output = a_file(b"output");
    let bundle = Some(Bundle {
        file: output.file,
        stdout_length: 1,
        ..Bundle::default()
    });
    let result = succeeded(
        W1,
        J1,
        &[a_run(
            0,
            &[ChunkResult {
                bundle,
                ..a_result()
            }],
        )],
    )
    .file(output.clone());
    assert!(
        matches!(log.forget(J1), RequestOutcome::Refused(_)),
        "the job has not ended"
    );
    log.apply(result.frame());
    assert_eq!(log.passes(100 * IDLE), changed(0));
    assert_eq!((log.forget(J1), log.forget(J1)), (changed(1), changed(0)));
    assert!(log.state.jobs.is_empty() && log.state.record_bytes == 0);
    assert!(
        matches!(log.submit(J1, &[]), RequestOutcome::Refused(_)),
        "the submit may be a late repetition"
    );
    assert!(
        matches!(
            log.submit(J2, &[]),
            RequestOutcome::Accepted { number: 2, .. }
        ),
        "numbers are not reused"
    );
    assert!(!log.is_known(output.file));
}

/// A request number of a client other than the one that `Log` uses.
const OTHER_CLIENT: u64 = 7 << 44;

impl Log {
    fn put_tree(&mut self, content: &[u8], parts: &[FileId]) -> FileId {
        let tree = a_file(content);
        self.apply(record_tree(&tree, parts));
        tree.file
    }

    /// Submits a job whose inputs have these paths, and ends it.
    fn run(&mut self, request: u64, job: JobId, inputs: &[(&[u8], FileId)]) {
        let mut spec = a_spec(1);
        let mut files = Vec::new();
        for (path, file) in inputs {
            spec.inputs.files.push(Input {
                path: (*path).into(),
                ..Input::default()
            });
            files.push(*file);
        }

        let outcome = self.apply(submit_with(request, job, &spec, &files));
        assert!(
            matches!(outcome, RequestOutcome::Accepted { .. }),
            "{outcome:?}"
        );
        self.apply(cancel(1, job, 0, u32::MAX));
    }

    fn claim(&mut self, request: u64, content: &[u8]) -> RequestOutcome {
        let StoredFile { file, hash, .. } = a_file(content);
        let fixed = PinFile {
            request,
            file_uuid: file,
            ..PinFile::DEFAULT
        };
        self.apply(fixed.frame(CLIENT, &PinStep::Claim { hash }.to_record()))
    }

    fn make_space(&mut self, bytes: u64) -> RequestOutcome {
        let is_for_quota = false;
        self.apply(pin_file(
            FileId::NIL,
            PinStep::MakeSpace {
                bytes,
                is_for_quota,
            },
        ))
    }
}

#[test]
fn code_is_kept_as_long_as_its_job() {
    let mut log = Log::new();
    let script = log.put(b"script");
    let project = log.put_tree(b"project", &[script]);
    let large = log.put(&vec![0; 2 << 20]);
    let large_files = log.put_tree(b"large files", &[large]);
    let program = log.put(b"program");
    let data = log.put(b"data");
    let inputs = [
        (&b".zg/view/project"[..], project),
        (b".zg/view/large", large_files),
        (b".zg/program", program),
        (b"data", data),
    ];
    log.run(1, J1, &inputs);

    assert_eq!(log.passes(IDLE), changed(2));
    assert_eq!(log.passes(IDLE), changed(1));
    log.make_space(u64::MAX);
    assert!([script, project, program].map(|file| log.is_known(file)) == [true; 3]);

    log.forget(J1);
    assert!([script, project, program].map(|file| log.is_known(file)) == [false; 3]);
}

#[test]
fn removing_a_job_deletes_the_inputs_that_no_other_job_has_used() {
    let mut log = Log::new();
    let own = log.put(b"own");
    let common = log.put(b"common");
    let pinned = log.put(b"pinned");
    log.pin(pinned, 1_000);
    let tree = log.put_tree(b"tree", &[own, common, pinned]);
    log.run(1, J1, &[(b"tree", tree)]);
    log.run(1, J2, &[(b"common", common)]);

    log.forget(J1);
    let known = [tree, own, common, pinned].map(|file| log.is_known(file));
    assert_eq!(known, [false, false, true, true]);

    log.forget(J2);
    assert!(!log.is_known(common));
}

#[test]
fn a_claimed_file_stays_until_its_own_client_has_submitted_it() {
    let mut log = Log::new();
    let file = log.put(b"a");
    assert_eq!(log.claim(OTHER_CLIENT, b"a"), changed(1));
    log.run(1, J1, &[(b"a", file)]);

    log.forget(J1);
    assert_eq!(log.make_space(u64::MAX), changed(0));

    log.run(OTHER_CLIENT + 1, J2, &[(b"a", file)]);
    log.forget(J2);
    assert_eq!(log.claim(1, b"a"), RequestOutcome::UnknownFile { file });
}

#[test]
fn space_is_made_from_the_least_recently_used_inputs_but_not_from_uploads() {
    let mut log = Log::new();
    let uploading = log.put(b"uploading");
    let old = log.put(b"old");
    let new = log.put(b"newer");
    log.run(1, J1, &[(b"in", old)]);
    log.seconds += 1;
    log.run(1, J2, &[(b"in", new)]);

    assert_eq!(log.make_space(2), changed(3));
    assert_eq!(
        log.make_space(2),
        changed(3),
        "storage has not deleted it yet"
    );
    assert!(!log.is_known(old) && log.is_known(new));

    log.drop(STORAGE, false, &[old]);
    assert_eq!(log.make_space(100), changed(5));
    assert!(log.is_known(uploading));
}

#[test]
fn old_jobs_are_deleted() {
    let mut log = Log::new();
    log.submit(J1, &[]);
    log.apply(cancel(1, J1, 0, u32::MAX));
    let ended_at = log.seconds;
    log.submit(J2, &[]);
    log.seconds += 50;
    let expire = |seconds: u64| {
        let (jobs_before, none) = (WallTime(seconds * SECOND), WallTime(0));
        Expiry {
            jobs_before,
            files_before: none,
            ..Expiry::default()
        }
        .frame()
    };
    assert_eq!(log.apply(expire(ended_at - 1)), changed(0));
    assert_eq!(log.apply(expire(ended_at + 9)), changed(1));
    assert_eq!(
        log.state.jobs.keys().collect::<Vec<_>>(),
        [&J2],
        "live jobs do not expire"
    );
}

#[test]
fn a_pin_is_never_shortened() {
    let mut log = Log::new();
    let file = log.put(b"a");
    log.pin(file, 1_000);
    log.pin(file, 10);
    assert_eq!(log.passes(1_000), changed(0), "the longer pin counts");
    log.pin(file, 0);
    assert_eq!(
        (log.passes(IDLE - 1), log.passes(1)),
        (changed(0), changed(1))
    );
}

#[test]
fn a_pinned_file_is_kept_until_the_pin_ends_or_is_removed() {
    let mut log = Log::new();
    let (file, other) = (log.put(b"a"), log.put(b"b"));
    assert_eq!(log.pin(file, 1_000), changed(1));
    assert_eq!(log.passes(500), changed(1), "only the other file");
    assert!(log.is_known(file) && !log.is_known(other));
    assert_eq!(
        log.pin(other, 1_000),
        RequestOutcome::UnknownFile { file: other }
    );
    assert_eq!(
        (log.passes(500 + IDLE - 1), log.passes(1)),
        (changed(0), changed(1))
    );
    let file = log.put(b"c");
    log.pin(file, 1_000);
    log.pin(file, 0);
    assert_eq!(log.passes(IDLE), changed(1));
}

#[test]
fn a_file_can_be_deleted_unless_it_is_referenced() {
    let mut log = Log::new();
    let (file, needed) = (log.put(b"a"), log.put(b"b"));
    log.pin(file, 1_000);
    assert_eq!(log.delete(file), changed(1));
    assert!(!log.is_known(file));
    log.submit(J1, &[needed]);
    assert_eq!(log.delete(needed), changed(0));
    assert!(log.is_known(needed));
}

#[test]
fn uploading_a_file_marked_for_deletion_restores_it() {
    let mut log = Log::new();
    let file = log.put(b"a");
    log.delete(file);
    assert_eq!(log.put(b"a"), file);
    assert!(log.is_known(file));
    assert_eq!(
        log.drop(STORAGE, false, &[file]),
        RequestOutcome::NeededFile { file },
        "the file is restored"
    );
    assert!(matches!(
        log.submit(J1, &[file]),
        RequestOutcome::Accepted { .. }
    ));
}

#[test]
fn a_node_may_not_drop_referenced_files_but_can_lose_them() {
    let mut log = Log::new();
    let (gone, needed) = (log.put(b"a"), log.put(b"b"));
    log.delete(gone);
    log.submit(J1, &[needed]);
    assert_eq!(
        log.drop(STORAGE, false, &[gone, needed]),
        RequestOutcome::NeededFile { file: needed }
    );
    assert_eq!(log.state.files.by_number.len(), 2);
    assert_eq!(log.drop(STORAGE, true, &[needed]), changed(1));
    assert_eq!(
        log.state.files.get(needed).unwrap().replicas,
        [],
        "the file exists without replicas"
    );
    log.put(b"b");
    assert_eq!(log.state.files.get(needed).unwrap().replicas, [STORAGE]);
}

#[test]
fn an_unknown_replica_of_a_referenced_file_is_recorded() {
    let mut log = Log::new();
    let file = log.put(b"a");
    log.drop(STORAGE, true, &[file]);
    assert_eq!(
        log.drop(W1, false, &[file]),
        RequestOutcome::NeededFile { file }
    );
    assert_eq!(
        log.state.files.get(file).unwrap().replicas,
        [W1],
        "the replica is recorded"
    );
}

#[test]
fn requests_of_an_earlier_boot_are_refused() {
    let mut log = Log::new();
    let file = log.put(b"a");
    log.apply(hello(1, &a_node(STORAGE, Role::Storage, 2)));
    assert!(matches!(
        log.drop(STORAGE, true, &[file]),
        RequestOutcome::Refused(_)
    ));
    assert_eq!(log.state.files.get(file).unwrap().replicas, [STORAGE]);
}

#[test]
fn replicas_reported_by_storage_nodes_do_not_restore_a_file() {
    let mut log = Log::new();
    let stored = StoredFile {
        receipts: vec![Receipt {
            node: W1,
            mac: [0; 32],
        }],
        ..a_file(b"a")
    };
    let mut body = Writer::new();
    stored.encode(&mut body);
    let copied = RecordFile::DEFAULT.frame(STORAGE, &body.bytes);
    assert_eq!(log.apply(copied.clone()), changed(0), "it is unknown");
    assert!(log.state.files.by_number.is_empty());
    let file = log.put(b"a");
    log.delete(file);
    assert_eq!(log.apply(copied), changed(1));
    assert!(!log.is_known(file));
    assert_eq!(log.drop(STORAGE, false, &[file]), changed(1));
    assert_eq!(
        log.state.files.by_number.len(),
        1,
        "there is another replica"
    );
    assert_eq!(log.drop(W1, false, &[file]), changed(1));
    assert!(log.state.files.by_number.is_empty());
}

/// The message of a client that uploaded a file to these nodes.
fn record_with(nodes: &[NodeId], content: &[u8]) -> Vec<u8> {
    let receipts = nodes
        .iter()
        .map(|node| Receipt {
            node: *node,
            mac: [0; 32],
        })
        .collect();
    record_file(
        1,
        &StoredFile {
            receipts,
            ..a_file(content)
        },
    )
}

fn record_tree(tree: &StoredFile, parts: &[FileId]) -> Vec<u8> {
    let mut body = Writer::new();
    StoredFile {
        class: FileClass::Tree,
        ..tree.clone()
    }
    .encode(&mut body);
    parts.iter().for_each(|part| {
        body.plain(part);
    });
    RecordFile::DEFAULT.frame(CLIENT, &body.bytes)
}

#[test]
fn a_tree_references_its_parts() {
    let mut log = Log::new();
    let tree = a_file(b"tree");
    let missing = a_file(b"never stored").file;
    assert_eq!(
        log.apply(record_tree(&tree, &[missing])),
        RequestOutcome::UnknownFile { file: missing }
    );
    assert_eq!(
        log.apply(record_tree(&tree, &[tree.file])),
        RequestOutcome::UnknownFile { file: tree.file }
    );
    let (a, b) = (log.put(b"a"), log.put(b"b"));
    assert_eq!(log.apply(record_tree(&tree, &[b])), changed(1));
    assert_eq!(
        log.apply(record_tree(&tree, &[a, b, a])),
        changed(1),
        "the parts may arrive in several messages"
    );
    assert_eq!(log.apply(record_tree(&tree, &[a, b])), changed(0));
    log.submit(J1, &[tree.file]);
    assert_eq!(log.passes(IDLE), changed(0));
    log.apply(cancel(1, J1, 0, u32::MAX));
    assert_eq!(log.passes(IDLE), changed(1));
    assert!(
        !log.is_known(tree.file) && log.is_known(a),
        "parts are kept for another idle period"
    );
    assert_eq!(log.passes(IDLE), changed(2));
    log.put(b"a");
    log.put(b"b");
    assert_eq!(
        log.apply(record_tree(&tree, &[a, b])),
        changed(1),
        "the tree can be uploaded again"
    );
    assert_eq!(log.state.files.get(a).unwrap().needed_by, 1);
}

#[test]
fn a_drained_node_can_be_removed_when_its_files_have_other_replicas() {
    let mut log = Log::new();
    let (both, alone) = (log.put(b"both"), log.put(b"alone"));
    log.apply(record_with(&[STORAGE, W1], b"both"));
    assert_eq!(log.state.files.short, [alone].into());
    assert_eq!(log.change_node(STORAGE, NodeStep::Drain), changed(1));
    assert_eq!(log.change_node(STORAGE, NodeStep::Drain), changed(0));
    assert_eq!(
        log.state.files.short,
        [alone].into(),
        "with one remaining node, one replica is enough"
    );
    assert!(
        matches!(
            log.change_node(STORAGE, NodeStep::Forget { are_lost: false }),
            RequestOutcome::Refused(_)
        ),
        "the node has the only replica of a file"
    );
    log.apply(record_with(&[W1], b"alone"));
    assert!(log.state.files.short.is_empty());
    // A restarted node stays drained.
    log.apply(hello(1, &a_node(STORAGE, Role::Storage, 2)));
    assert_eq!(log.state.nodes[&STORAGE].state, NodeState::Draining);
    assert_eq!(
        log.change_node(STORAGE, NodeStep::Forget { are_lost: false }),
        changed(1)
    );
    assert!(!log.state.nodes.contains_key(&STORAGE));
    assert_eq!(
        log.state
            .files
            .record(both, AccountId::First)
            .map(|record| record.replicas),
        Some(1)
    );
    assert_eq!(
        log.change_node(STORAGE, NodeStep::Forget { are_lost: false }),
        changed(0),
        "a repetition changes nothing"
    );
    assert!(
        matches!(
            log.change_node(STORAGE, NodeStep::Drain),
            RequestOutcome::Refused(_)
        ),
        "it is unknown"
    );
}

#[test]
fn removing_a_node_with_the_only_replica_of_a_file_needs_a_flag() {
    let mut log = Log::new();
    let file = log.put(b"a");
    log.submit(J1, &[file]);
    assert!(matches!(
        log.change_node(STORAGE, NodeStep::Forget { are_lost: false }),
        RequestOutcome::Refused(_)
    ));
    assert_eq!(
        log.change_node(STORAGE, NodeStep::Forget { are_lost: true }),
        changed(1)
    );
    assert_eq!(
        log.state
            .files
            .record(file, AccountId::First)
            .map(|record| record.replicas),
        Some(0),
        "the file exists, because a job uses it"
    );
    log.put(b"a");
    assert_eq!(
        log.state
            .files
            .record(file, AccountId::First)
            .map(|record| record.replicas),
        Some(0),
        "receipts of a removed node are ignored"
    );
    log.apply(record_with(&[W1], b"a"));
    assert_eq!(
        log.state
            .files
            .record(file, AccountId::First)
            .map(|record| record.replicas),
        Some(1),
        "another node has a replica"
    );
    log.apply(hello(1, &a_node(STORAGE, Role::Storage, 2)));
    log.put(b"a");
    assert_eq!(
        log.state
            .files
            .record(file, AccountId::First)
            .map(|record| record.replicas),
        Some(2),
        "the node registered again"
    );
}

#[test]
fn replicas_on_an_undrained_node_count_again() {
    let mut log = Log::new();
    log.put(b"a");
    log.apply(record_with(&[STORAGE, W1], b"a"));
    log.apply(hello(1, &a_node(W2, Role::Storage, 1)));
    log.change_node(W1, NodeStep::Drain);
    assert_eq!(log.state.files.short.len(), 1);
    assert_eq!(log.change_node(W1, NodeStep::Undrain), changed(1));
    assert!(log.state.files.short.is_empty());
}
