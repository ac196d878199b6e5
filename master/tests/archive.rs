//! Archiving of ended chunks, which is invisible to clients.

use std::collections::BTreeMap;

use content::segment::Segment;
use master::core::entry::{ArchivedSegment, EpochGrant};
use master::core::state::{AcceptedJob, RequestOutcome, State};
use master::core::{Event, log};
use proptest::prelude::*;
use wire::job::{Invocation, JobSpec, RetryPolicy};
use wire::query::{ListChunks, ListQuery, ListSegments, Paging};
use wire::record::{ChunkRecord, StoredFile};
use wire::result::Bundle;
use wire::{
    ChunkRange, ChunkState, Duration, FileClass, FileId, FixedPart, LeaseRequest, PeerId, Role,
    WallTime,
};

use crate::scenario::frames::*;
use crate::scenario::*;

const STORAGE_PEER: PeerId = PeerId(9);
/// Longer than any delay after a failed upload.
const LONG: Duration = Duration::from_secs(60);

/// A state, and the stored files.
#[derive(Clone, Default)]
struct Replica {
    state: State,
    stored: BTreeMap<FileId, Vec<u8>>,
}

/// A state with epoch 1 and a job.
fn a_replica(spec: JobSpec) -> Replica {
    let mut replica = Replica::default();
    let grant = EpochGrant {
        load_balancer: BALANCER,
        boot: boot(1),
        epoch: 1,
    };
    replica.apply(grant.frame());
    replica.apply(submit(1, J1, &spec));
    replica
}

impl Replica {
    fn apply(&mut self, request: Vec<u8>) -> RequestOutcome {
        let index = self.state.index + 1;
        let entry = log::encode_entry(WallTime(index * 1_000), [&request[..]]);
        let outcome = self.state.apply(index, &entry).outcomes.remove(0);
        self.state.check_invariants();
        outcome
    }

    fn job(&self) -> &AcceptedJob {
        &self.state.jobs[&J1]
    }

    /// Stores the segment of these chunks and returns the request to archive it.
    fn archived(&mut self, first: u32, count: u32) -> ArchivedSegment {
        let range = ChunkRange::new(first, count);
        let bytes = self
            .job()
            .segment(range)
            .expect("the chunks have ended")
            .encode();
        let file = a_segment_file(&bytes);
        self.stored.insert(file.file, bytes);
        ArchivedSegment {
            job: J1,
            range,
            file,
        }
    }

    /// The record of an ended chunk, from memory or storage.
    fn record(&self, chunk: u32) -> Option<ChunkRecord> {
        let job = self.job();
        job.ended_state(chunk)?;
        let Some((range, file)) = job.segments.with(chunk) else {
            return Some(job.ended_record(chunk, job.results.read(ChunkRange::one(chunk)).first()));
        };
        let segment = Segment::decode(&self.stored[&file]).expect("a valid segment");
        assert_eq!((segment.job, segment.range()), (J1, range));
        Some(segment.records[(chunk - range.first) as usize].clone())
    }

    fn records(&self) -> Vec<Option<ChunkRecord>> {
        self.job()
            .range()
            .chunks()
            .map(|chunk| self.record(chunk))
            .collect()
    }
}

fn a_segment_file(bytes: &[u8]) -> StoredFile {
    StoredFile {
        class: FileClass::Segment,
        ..a_file(bytes)
    }
}

/// A job of eight chunks, four of which have ended: finished, failed, lost, and canceled while
/// running.
fn a_replica_with_ends() -> Replica {
    let mut replica = a_replica(JobSpec {
        retry: RetryPolicy {
            crash_limit: 1,
            ..a_spec(8).retry
        },
        ..a_spec(8)
    });
    let file = a_file(b"outputs");
    let bundle = Bundle {
        file: file.file,
        stdout_length: 7,
        ..Bundle::default()
    };
    let written = wire::result::ChunkResult {
        bundle: Some(bundle),
        ..a_result()
    };
    replica.apply(
        succeeded(W1, J1, &[a_run(0, &[written])])
            .file(file)
            .frame(),
    );
    replica.apply(failed(W2, J1, 1, &[a_run(1, &[exit(3)])]).frame());
    replica.apply(lost(
        1,
        (boot(1), 1),
        (W1, boot(1)),
        &[an_item(J1, 2, 1, 1)],
    ));
    replica.apply(cancel_running(3, 1, &[running(3, 1, 1, W2, 77)]));
    replica
}

#[test]
fn archived_chunks_keep_their_records_and_use_no_memory() {
    let mut replica = a_replica_with_ends();
    let before = replica.records();
    assert!(before[..4].iter().all(Option::is_some) && before[4..].iter().all(Option::is_none));
    assert!(replica.state.record_bytes > 0);
    let archived = replica.archived(0, 4);
    assert_eq!(
        replica.apply(archived.frame()),
        RequestOutcome::Changed { changed: 1 }
    );
    assert_eq!(replica.records(), before);
    assert_eq!(replica.state.record_bytes, 0);
    let counts = replica.job().counts();
    assert_eq!(
        (
            counts.finished,
            counts.failed,
            counts.canceled,
            counts.waiting
        ),
        (1, 2, 1, 4)
    );
    assert_eq!(
        replica.state.files.get(archived.file.file).unwrap().class,
        FileClass::Segment
    );

    let read = State::decode(&replica.state.encode()).expect("a valid snapshot");
    assert!(read == replica.state, "a snapshot contains the whole state");
}

#[test]
fn archiving_a_segment_again_changes_nothing() {
    let mut replica = a_replica_with_ends();
    let archived = replica.archived(0, 4);
    replica.apply(archived.frame());
    let before = replica.state.clone();
    assert_eq!(
        replica.apply(archived.frame()),
        RequestOutcome::Changed { changed: 0 }
    );
    assert!(replica.state.jobs == before.jobs && replica.state.files == before.files);
    // A leader with other settings may propose a range that overlaps a segment.
    let other = ArchivedSegment {
        range: ChunkRange::new(3, 1),
        ..archived
    };
    assert!(matches!(
        replica.apply(other.frame()),
        RequestOutcome::Refused(_)
    ));
    assert!(replica.state.jobs == before.jobs);
}

#[test]
fn a_segment_that_differs_from_the_state_is_refused() {
    let mut replica = a_replica_with_ends();
    let archived = replica.archived(0, 4);
    let before = replica.state.clone();
    let range = |first, count| ChunkRange::new(first, count);
    let file = |bytes: &[u8]| a_segment_file(bytes);

    let wrong = [
        ArchivedSegment {
            file: file(b"something else"),
            ..archived.clone()
        },
        ArchivedSegment {
            file: StoredFile {
                length: 3,
                ..archived.file.clone()
            },
            ..archived.clone()
        },
        ArchivedSegment {
            range: range(0, 3),
            ..archived.clone()
        },
        ArchivedSegment {
            range: range(0, 5),
            ..archived.clone()
        },
        ArchivedSegment {
            range: range(0, 0),
            ..archived.clone()
        },
        ArchivedSegment {
            range: range(0, u32::MAX),
            ..archived.clone()
        },
        ArchivedSegment {
            range: range(u32::MAX, u32::MAX),
            ..archived.clone()
        },
        ArchivedSegment {
            file: StoredFile {
                file: FileId([1; 16]),
                ..archived.file.clone()
            },
            ..archived.clone()
        },
    ];

    for wrong in wrong {
        let outcome = replica.apply(wrong.frame());
        assert!(
            matches!(outcome, RequestOutcome::Refused(_)),
            "{wrong:?}: {outcome:?}"
        );
        assert!(
            replica.state.jobs == before.jobs && replica.state.files == before.files,
            "{wrong:?}"
        );
    }

    let unknown = ArchivedSegment {
        job: J2,
        ..archived.clone()
    };
    assert_eq!(
        replica.apply(unknown.frame()),
        RequestOutcome::UnknownJob { job: J2 }
    );
    assert_eq!(
        replica.apply(archived.frame()),
        RequestOutcome::Changed { changed: 1 }
    );
}

#[test]
fn late_requests_do_not_change_archived_chunks() {
    let mut replica = a_replica_with_ends();
    let archived = replica.archived(0, 4);
    replica.apply(archived.frame());
    let (mut jobs, records) = (replica.state.jobs.clone(), replica.records());
    for late in [
        succeeded(
            W2,
            J1,
            &[a_run(0, &[a_result(), a_result(), a_result(), a_result()])],
        )
        .frame(),
        failed(W2, J1, 1, &[a_run(0, &[exit(1), exit(1)])]).frame(),
        lost(2, (boot(1), 1), (W1, boot(1)), &[an_item(J1, 0, 4, 1)]),
        cancel(2, J1, 0, 4),
    ] {
        assert_eq!(replica.apply(late), RequestOutcome::Changed { changed: 0 });
        // The runs of another worker are still metered.
        jobs.get_mut(&J1).expect("it exists").used = replica.state.jobs[&J1].used;
        assert!(replica.state.jobs == jobs);
    }
    // Canceling the rest of the job does not affect archived chunks.
    assert_eq!(
        replica.apply(cancel(3, J1, 0, u32::MAX)),
        RequestOutcome::Changed { changed: 4 }
    );
    assert_eq!(replica.records()[..4], records[..4]);
    assert!(!replica.job().is_live());
    assert_eq!(
        replica.record(7).map(|record| record.state),
        Some(ChunkState::Canceled)
    );
}

/// A master with a storage node and segments of this size.
fn a_master_with_storage(segment_chunks: u32) -> Scenario {
    let mut master = a_master()
        .limits(|limits| limits.segment_chunks = segment_chunks)
        .build();
    master.registers(STORAGE_PEER, &a_node(STORAGE, Role::Storage, 1));
    master
}

fn a_tick(master: &mut Scenario) {
    master.wait(Duration::from_millis(30));
}

/// Confirms that the oldest segment is stored.
fn stores(master: &mut Scenario) -> Segment {
    let (ticket, bytes) = master.segments.pop_front().expect("a pending upload");
    let file = a_segment_file(&bytes);
    master.step(Event::SegmentStored {
        ticket,
        file: &file,
    });
    master.tick();
    Segment::decode(&bytes).expect("a valid segment")
}

fn ends(
    master: &mut Scenario,
    job: wire::JobId,
    batch: u64,
    first: u32,
    count: u32,
) -> Vec<String> {
    let run = a_run(first, &vec![a_result(); count as usize]);
    master.receives(W1_PEER, succeeded(W1, job, &[run]).number(batch).frame())
}

fn archived(master: &Scenario, job: wire::JobId) -> Vec<(u32, u32)> {
    master.core.state().jobs[&job]
        .segments
        .iter()
        .map(|(range, _)| (range.first, range.count))
        .collect()
}

#[test]
fn a_segment_is_archived_when_all_its_chunks_have_ended() {
    let mut master = a_master_with_storage(4);
    master.receives(CLIENT_PEER, submit(1, J1, &a_spec(10)));
    ends(&mut master, J1, 1, 0, 3);
    a_tick(&mut master);
    assert!(master.segments.is_empty(), "one chunk has not ended");
    ends(&mut master, J1, 2, 3, 3);
    a_tick(&mut master);
    assert_eq!(stores(&mut master).range(), ChunkRange::new(0, 4));
    assert_eq!(archived(&master, J1), [(0, 4)]);
    // The last segment of a job may be smaller.
    ends(&mut master, J1, 3, 6, 4);
    for expected in [(4, 4), (8, 2)] {
        a_tick(&mut master);
        assert_eq!(master.segments.len(), 1, "one upload at a time");
        a_tick(&mut master);
        assert_eq!(master.segments.len(), 1, "no second upload");
        let range = stores(&mut master).range();
        assert_eq!((range.first, range.count), expected);
    }
    a_tick(&mut master);
    assert!(master.segments.is_empty() && master.core.state().record_bytes == 0);
}

#[test]
fn segments_without_records_are_not_archived() {
    let mut master = a_master_with_storage(4);
    master.receives(CLIENT_PEER, submit(1, J1, &a_spec(1_000_000_000)));
    ends(&mut master, J1, 1, 6, 2);
    master.receives(CLIENT_PEER, cancel(2, J1, 0, u32::MAX));
    a_tick(&mut master);
    assert_eq!(stores(&mut master).range(), ChunkRange::new(4, 4));
    a_tick(&mut master);
    assert!(
        master.segments.is_empty(),
        "the other chunks have no records"
    );
}

#[test]
fn a_small_job_is_not_archived() {
    let mut master = a_master_with_storage(4);
    master.receives(CLIENT_PEER, submit(1, J1, &a_spec(3)));
    ends(&mut master, J1, 1, 0, 3);
    master.wait(LONG);
    assert!(master.segments.is_empty());
}

#[test]
fn a_failed_upload_is_repeated_and_delays_no_results() {
    let mut master = a_master_with_storage(4);
    master.receives(CLIENT_PEER, submit(1, J1, &a_spec(8)));
    assert_eq!(ends(&mut master, J1, 1, 0, 4), ["3: confirmed 1"]);
    for _ in 0..20 {
        master.wait(LONG);
        let (ticket, _) = master.segments.pop_front().expect("the upload is repeated");
        master.step(Event::SegmentNotStored { ticket });
        a_tick(&mut master);
        assert!(master.segments.is_empty(), "the retry is delayed");
    }
    assert_eq!(ends(&mut master, J1, 2, 4, 4), ["3: confirmed 2"]);
    master.wait(LONG);
    stores(&mut master);
    a_tick(&mut master);
    stores(&mut master);
    assert_eq!(archived(&master, J1), [(0, 4), (4, 4)]);
}

#[test]
fn a_segment_without_a_receipt_is_not_archived() {
    let mut master = a_master_with_storage(4);
    master.receives(CLIENT_PEER, submit(1, J1, &a_spec(4)));
    ends(&mut master, J1, 1, 0, 4);
    a_tick(&mut master);
    let (ticket, bytes) = master.segments.pop_front().expect("a pending upload");
    let file = StoredFile {
        receipts: Vec::new(),
        ..a_segment_file(&bytes)
    };
    master.step(Event::SegmentStored {
        ticket,
        file: &file,
    });
    master.tick();
    assert_eq!(archived(&master, J1), []);
    master.wait(LONG);
    stores(&mut master);
    assert_eq!(archived(&master, J1), [(0, 4)]);
}

/// A master with little memory for records.
fn a_master_with_little_space(segment_chunks: u32, record_bytes_max: u64) -> Scenario {
    let limit = |limits: &mut master::Limits| {
        (limits.segment_chunks, limits.record_bytes_max) = (segment_chunks, record_bytes_max);
    };
    let mut master = a_master().limits(limit).build();
    master.registers(STORAGE_PEER, &a_node(STORAGE, Role::Storage, 1));
    master
}

fn memory_reports(master: &mut Scenario) -> Vec<bool> {
    let lines = std::mem::take(&mut master.log).into_iter();
    let reports = lines.filter(|line| line.contains("bytes of records of ended chunks"));
    reports
        .map(|line| line.contains("refusing results"))
        .collect()
}

#[test]
fn results_wait_while_the_memory_for_records_is_full() {
    // Records take 64 bytes for each run of consecutive results, plus a few bytes per result.
    let mut master = a_master_with_little_space(4, 170);
    for (request, job) in [(1, J1), (2, J2)] {
        master.receives(CLIENT_PEER, submit(request, job, &a_spec(3)));
    }
    let busy = "too many results are waiting to be archived";
    let apart = |master: &mut Scenario, job, batch, chunk| {
        let result = wire::result::ChunkResult {
            duration_us: u64::from(chunk),
            ..a_result()
        };
        let worker = if chunk == 1 { W2 } else { W1 };
        master.receives(
            W1_PEER,
            succeeded(worker, job, &[a_run(chunk, &[result])])
                .number(batch)
                .frame(),
        )
    };
    assert_eq!(apart(&mut master, J1, 1, 0), ["3: confirmed 1"]);
    assert_eq!(apart(&mut master, J1, 2, 1), ["3: confirmed 2"]);
    assert_eq!(memory_reports(&mut master), [false; 0]);
    assert_eq!(
        apart(&mut master, J1, 3, 2),
        ["3: confirmed 3"],
        "accepted, because the memory was not full before"
    );
    assert_eq!(
        memory_reports(&mut master),
        [true],
        "{}",
        master.core.state().record_bytes
    );
    for batch in 4..7 {
        assert_eq!(
            apart(&mut master, J2, batch, 0),
            [format!("3: error busy #{batch}: {busy}")]
        );
    }
    assert_eq!(
        apart(&mut master, J1, 3, 2),
        ["3: confirmed 3"],
        "known results are confirmed again"
    );
    assert_eq!(
        master.receives(CLIENT_PEER, cancel(9, J2, 1, 1)),
        ["1: committed #9 changed 1"]
    );
    assert_eq!(memory_reports(&mut master), [false; 0], "logged once");

    // Now small jobs are archived too.
    a_tick(&mut master);
    let segment = stores(&mut master);
    assert_eq!((segment.job, segment.range()), (J1, ChunkRange::new(0, 3)));
    assert_eq!(memory_reports(&mut master), [false]);
    assert_eq!(apart(&mut master, J2, 7, 0), ["3: confirmed 7"]);
}

#[test]
fn retries_use_no_memory_for_records() {
    let mut master = a_master_with_little_space(4, 170);
    master.receives(
        CLIENT_PEER,
        submit(
            1,
            J1,
            &JobSpec {
                retry: RetryPolicy {
                    count: 1,
                    ..a_spec(20).retry
                },
                ..a_spec(20)
            },
        ),
    );
    // The failures are not adjacent, and open chunks cannot be archived.
    for chunk in (0..20).step_by(2) {
        let batch = u64::from(chunk) + 1;
        let again = failed(W1, J1, 1, &[a_run(chunk, &[exit(3)])])
            .number(batch)
            .frame();
        assert_eq!(
            master.receives(W1_PEER, again),
            [format!("3: confirmed {batch}")]
        );
    }
    assert_eq!(ends(&mut master, J1, 99, 0, 1), ["3: confirmed 99"]);
    assert_eq!(memory_reports(&mut master), [false; 0]);
}

#[test]
fn with_little_memory_small_jobs_and_then_parts_of_segments_are_archived() {
    let mut master = a_master_with_little_space(100, 400);
    for (request, job, count) in [(1, J1, 2), (2, J2, 50), (3, wire::JobId([3; 16]), 99)] {
        master.receives(CLIENT_PEER, submit(request, job, &a_spec(count)));
    }
    let varied = |count: u64| -> Vec<_> {
        (0..count)
            .map(|n| wire::result::ChunkResult {
                cpu_us: n,
                ..a_result()
            })
            .collect()
    };
    let end = |master: &mut Scenario, job, batch, first, count| {
        let runs = [a_run(first, &varied(count))];
        assert_eq!(
            master.receives(W1_PEER, succeeded(W1, job, &runs).number(batch).frame()),
            [format!("3: confirmed {batch}")]
        );
    };
    let third = wire::JobId([3; 16]);
    end(&mut master, third, 1, 0, 3);
    end(&mut master, third, 2, 10, 20);
    end(&mut master, J1, 3, 0, 2);
    end(&mut master, J2, 4, 0, 50);
    let mut gone = Vec::new();
    for _ in 0..4 {
        a_tick(&mut master);
        if !master.segments.is_empty() {
            let segment = stores(&mut master);
            gone.push((segment.job, segment.range().first, segment.range().count));
        }
    }
    assert_eq!(gone[..2], [(J2, 0, 50), (J1, 0, 2)], "{gone:?}");
    assert_eq!(
        gone[2..],
        [(third, 10, 20)],
        "then memory is free: {}",
        master.core.state().record_bytes
    );
}

#[test]
fn a_small_job_that_ends_after_its_last_chunk_is_archived() {
    let mut master = a_master_with_little_space(4, 100);
    master.receives(CLIENT_PEER, submit(1, J1, &a_spec(2)));
    master.runs(J1, 0, 2, W1);

    // A canceled job ends only when its worker reports that the programs have stopped.
    master.receives(CLIENT_PEER, cancel(2, J1, 0, 2));
    assert!(master.core.state().jobs[&J1].is_live());
    let holds_nothing = LeaseRequest {
        request: 1,
        boot: boot(1),
        ..LeaseRequest::DEFAULT
    };
    master.receives_frames(&[(W1_PEER, holds_nothing.frame(W1, &[]))]);
    assert!(!master.core.state().jobs[&J1].is_live());
    assert!(master.segments.is_empty());

    a_tick(&mut master);
    assert_eq!(stores(&mut master).range(), ChunkRange::new(0, 2));
    assert_eq!(master.core.state().record_bytes, 0);
}

#[test]
fn chunks_that_end_during_an_upload_are_archived_next() {
    let mut master = a_master_with_little_space(16, 290);
    master.receives(CLIENT_PEER, submit(1, J1, &a_spec(16)));
    let varied: Vec<_> = (0..12)
        .map(|n| wire::result::ChunkResult {
            cpu_us: n,
            ..a_result()
        })
        .collect();
    master.receives(
        W1_PEER,
        succeeded(W1, J1, &[a_run(1, &varied)]).number(1).frame(),
    );
    a_tick(&mut master);
    assert_eq!(
        master.segments.len(),
        1,
        "memory is short: {}",
        master.core.state().record_bytes
    );
    assert_eq!(ends(&mut master, J1, 2, 0, 1), ["3: confirmed 2"]);
    assert_eq!(ends(&mut master, J1, 3, 13, 3), ["3: confirmed 3"]);
    for _ in 0..3 {
        stores(&mut master);
        a_tick(&mut master);
    }
    assert_eq!(archived(&master, J1), [(0, 1), (1, 12), (13, 3)]);
    assert_eq!(master.core.state().record_bytes, 0);
}

/// Returns the items of a page, and the key of the next page (0 if there is none).
fn ask<Q: ListQuery>(master: &mut Scenario, query: Q) -> (Vec<Q::Item>, u64) {
    let page = master.asks(query).expect("a page");
    (page.items, page.next.unwrap_or(0))
}

#[test]
fn queries_list_segments_separately_from_chunks() {
    let mut master = a_master_with_storage(4);
    master.receives(CLIENT_PEER, submit(1, J1, &a_spec(14)));
    ends(&mut master, J1, 1, 4, 8);
    for _ in 0..2 {
        a_tick(&mut master);
        stores(&mut master);
    }

    let mut chunks = |after, limit| {
        let (records, next) = ask(
            &mut master,
            ListChunks {
                job: J1,
                page: Paging::new(after, limit),
            },
        );
        (
            records
                .iter()
                .map(|record| record.chunk)
                .collect::<Vec<_>>(),
            next,
        )
    };

    assert_eq!(chunks(0, 100), (vec![0, 1, 2, 3, 12, 13], 0));
    assert_eq!(chunks(0, 3), (vec![0, 1, 2], 3));
    assert_eq!(chunks(0, 4), (vec![0, 1, 2, 3], 12));
    assert_eq!(chunks(3, 2), (vec![3, 12], 13));
    assert_eq!(chunks(5, 1), (vec![12], 13));
    assert_eq!(chunks(13, 1), (vec![13], 0));
    assert_eq!(chunks(14, 1), (vec![], 0));

    let (segments, next) = ask(
        &mut master,
        ListSegments {
            job: J1,
            wants_all: false,
            page: Paging::new(0, 100),
        },
    );
    let known = &master.core.state().jobs[&J1].segments;
    assert!(
        segments
            .iter()
            .map(|segment| (segment.range, segment.file))
            .eq(known.iter())
            && next == 0
    );
    for segment in &segments {
        let file = master.core.state().files.get(segment.file).unwrap();
        assert_eq!((segment.hash, segment.length), (file.hash, file.length));
    }

    let (first, next) = ask(
        &mut master,
        ListSegments {
            job: J1,
            wants_all: false,
            page: Paging::new(0, 1),
        },
    );
    assert_eq!((first.as_slice(), next), (&segments[..1], 8));
    let (rest, next) = ask(
        &mut master,
        ListSegments {
            job: J1,
            wants_all: false,
            page: Paging::new(9, 1),
        },
    );
    assert_eq!((rest.as_slice(), next), (&segments[1..], 0));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn archiving_does_not_change_any_record(
        steps in proptest::collection::vec((a_request(24), proptest::option::of((0u32..24, 1u32..9))), 1..60),
        max_fails in proptest::option::of(6u32..24),
    ) {
        let spec = JobSpec { retry: RetryPolicy { count: 2, max_fails, ..a_spec(24).retry }, ..a_spec(24) };
        let (mut replica, mut model) = (a_replica(spec.clone()), a_replica(spec));
        for (request, range) in steps {
            let (outcome, expected) = (replica.apply(request.clone()), model.apply(request));
            prop_assert_eq!(outcome, expected);
            if let Some((first, count)) = range {
                let range = ChunkRange::new(first, count);
                let before = replica.state.record_bytes;
                match replica.job().segment(range) {
                    Ok(_) => {
                        let archived = replica.archived(first, count);
                        prop_assert_eq!(replica.apply(archived.frame()), RequestOutcome::Changed { changed: 1 });
                        prop_assert!(replica.state.record_bytes <= before + 2 * 64 + 2 * 48);
                    }
                    // Some chunks have not ended, or are archived already.
                    Err(_) => {
                        let archived = ArchivedSegment { job: J1, range, file: a_segment_file(b"") };
                        let is_known = replica.job().segments.iter().any(|(known, _)| known == range);
                        prop_assert!(matches!(replica.apply(archived.frame()), RequestOutcome::Refused(_)) || is_known);
                    }
                }
                model.apply(Vec::new());
            }
            prop_assert_eq!(replica.records(), model.records());
            let of = |replica: &Replica| (replica.job().counts(), replica.job().started_at, replica.job().finished_at);
            prop_assert_eq!(of(&replica).0, of(&model).0);
            prop_assert_eq!(of(&replica).1, of(&model).1);
            let read = State::decode(&replica.state.encode()).expect("a valid snapshot");
            prop_assert!(read == replica.state, "a snapshot contains the whole state");
        }
    }
}

#[test]
fn old_definitions_move_to_files() {
    let mut master = a_master()
        .limits(|limits| limits.definition_bytes_max = 0)
        .build();
    master.registers(STORAGE_PEER, &a_node(STORAGE, Role::Storage, 1));
    let environment = [(b"MODE".to_vec(), b"fast".to_vec())].into();
    master.receives(
        CLIENT_PEER,
        submit(
            1,
            J1,
            &JobSpec {
                command: Invocation {
                    environment,
                    ..a_spec(1).command
                },
                ..a_spec(1)
            },
        ),
    );
    let definition = master.core.state().jobs[&J1]
        .definition()
        .expect("it is new")
        .to_vec();
    master.wait(Duration::from_secs(1));
    assert!(master.segments.is_empty(), "the job is live");
    master.receives(CLIENT_PEER, cancel(2, J1, 0, u32::MAX));
    master.wait(Duration::from_secs(1));
    let (ticket, bytes) = master.segments.pop_front().expect("an upload");
    assert_eq!(bytes, definition);
    let file = a_file(&bytes);
    master.step(master::core::Event::SegmentStored {
        ticket,
        file: &file,
    });
    master.wait(Duration::from_secs(1));
    let state = master.core.state();
    let job = &state.jobs[&J1];
    assert_eq!(
        (job.definition(), job.definition_file),
        (None, Some(file.file))
    );
    state.check_invariants();
    assert!(
        State::decode(&state.encode())
            .expect("a valid snapshot")
            .encode()
            == state.encode()
    );
    assert!(master.segments.is_empty(), "it is stored once");
}
