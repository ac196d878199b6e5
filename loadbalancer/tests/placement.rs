//! Placement by data: chunks go to the workers that were given their inputs before.

use crate::scenario::*;
use wire::credit::JobCredit;
use wire::event::LogEvent;
use wire::job::{Dependency, FactorRows, Input, JobBody, JobSpec, ResultInput, TableFactor};
use wire::owner::JobOwner;
use wire::{
    ArraySpec, ChunkRange, ChunkState, DependencyKind, FileId, FixedPart, JobId, JobState,
    Resources, SubmitJob, WallTime,
};

const MIB: u64 = 1 << 20;

/// A job to submit.
struct JobBuilder {
    spec: JobSpec,
    files: Vec<FileId>,
}

fn a_job(array: &str) -> JobBuilder {
    let array = ArraySpec::parse(array).expect("valid");
    JobBuilder {
        spec: JobSpec {
            array,
            ..JobSpec::of_command(["true"])
        },
        files: Vec::new(),
    }
}

impl JobBuilder {
    fn with_input(mut self, file: u8, input: Input) -> Self {
        self.files.push(FileId([file; 16]));
        self.spec.inputs.files.push(input);
        self
    }

    fn with_file(self, file: u8, file_length: u64) -> Self {
        self.with_input(
            file,
            Input {
                file_length,
                path: vec![b'a' + file].into(),
                ..Input::default()
            },
        )
    }

    fn with_tree(self, file: u8, path: &[u8], length: u64) -> Self {
        let tree = Input {
            file_length: 100,
            is_tree: true,
            parts_length: Some(length),
            ..Input::default()
        };
        self.with_input(
            file,
            Input {
                path: path.into(),
                ..tree
            },
        )
    }

    /// Gives each chunk a file of its own.
    fn with_chunk_files(self) -> Self {
        let length = 4 * MIB * self.spec.array.count();
        self.with_tree(20, b".zg/chunks", length)
    }

    /// Makes each chunk read the results of its counterpart in `job`.
    fn reading(mut self, job: JobId) -> Self {
        self.spec.inputs.results.push(ResultInput {
            chunks: wire::job::ResultChunks::Same,
            ..ResultInput::new(job, b"results")
        });
        self.spec.inputs.uses.push(job);
        self
    }

    fn after_each(mut self, job: JobId) -> Self {
        self.spec
            .start
            .after
            .push(Dependency::on(DependencyKind::Each, job));
        self.reading(job)
    }
}

/// A load balancer and its workers, numbered from 1. The test controls when each worker has one
/// free CPU.
struct Cluster {
    balancer: Scenario,
    workers: Vec<Worker>,
}

fn a_cluster(workers: u8) -> Cluster {
    let mut balancer = a_load_balancer();
    let mut workers: Vec<Worker> = (1..=workers).map(Worker::number).collect();
    for worker in &mut workers {
        worker.credit = 0;
        balancer.join(worker);
    }
    Cluster { balancer, workers }
}

impl Cluster {
    /// Returns the assignments among `lines`, such as `w1 j1 0+1`. Their workers accept them and
    /// are then full.
    fn accept(&mut self, lines: Vec<String>) -> Vec<String> {
        let mut assigned = Vec::new();
        for line in lines {
            let words: Vec<&str> = line
                .split([' ', ':', '#'])
                .filter(|word| !word.is_empty())
                .collect();
            let [name, "assign", sequence, job, range, ..] = words[..] else {
                continue;
            };
            let number: usize = name.trim_start_matches('w').parse().expect("a worker");
            self.workers[number - 1].seen = sequence.parse().expect("a number");
            self.workers[number - 1].credit = 0;
            assigned.push(format!("{name} {job} {range}"));
        }
        assigned
    }

    fn submit(&mut self, job: JobId, JobBuilder { spec, files }: JobBuilder) -> Vec<String> {
        let chunk_count = spec.array.count() as u32;
        let num_input_files = files.len() as u64;
        let fixed = SubmitJob {
            job_uuid: job,
            chunk_count,
            num_input_files,
            ..SubmitJob::DEFAULT
        };
        let frame = fixed.frame(US, &JobBody::encode(b"", &files, &spec)).into();
        let number = self.balancer.index();
        let owner = JobOwner::default();
        self.log(LogEvent::JobAccepted {
            number,
            owner,
            frame,
        })
    }

    fn log(&mut self, event: LogEvent<'_>) -> Vec<String> {
        let lines = self.balancer.log(&[event]);
        self.accept(lines)
    }

    fn set_free_cpus(&mut self, worker: usize, cpus: u32) -> Vec<String> {
        self.workers[worker - 1].credit = cpus;
        let lines = self.balancer.heartbeat(&self.workers[worker - 1]);
        self.accept(lines)
    }

    /// Frees one CPU on each of these workers in turn.
    fn free(&mut self, workers: &[usize]) -> Vec<String> {
        workers
            .iter()
            .flat_map(|worker| self.set_free_cpus(*worker, 1))
            .collect()
    }

    /// Runs a job to its end, each chunk on the worker that is listed for it.
    fn run(&mut self, job: JobId, builder: JobBuilder, workers: &[usize]) {
        self.submit(job, builder);
        assert_eq!(self.free(workers).len(), workers.len());
        self.balancer
            .end(job, r(0, workers.len() as u32), ChunkState::Finished);
        self.log(LogEvent::JobEnded {
            job,
            state: JobState::Finished,
            at: WallTime(0),
        });
    }

    fn release(&mut self, job: JobId, range: ChunkRange) -> Vec<String> {
        self.log(LogEvent::ChunksReleased {
            job,
            ranges: vec![range],
        })
    }

    fn fail(&mut self, worker: usize, job: JobId, chunk: u32) -> Vec<String> {
        let Worker {
            node: worker, boot, ..
        } = self.workers[worker - 1];
        let lines = self.balancer.log(&[
            LogEvent::HolderFreed {
                job,
                worker,
                boot,
                attempt_max: 1,
                ranges: vec![r(chunk, 1)],
            },
            LogEvent::ChunksWaiting {
                job,
                attempt: 2,
                wait_ms: 0,
                ranges: vec![r(chunk, 1)],
            },
        ]);
        self.accept(lines)
    }
}

/// Returns where `second` starts after `first` has run on worker 2, when worker 1 is the better
/// fit.
fn worker_after(first: JobBuilder, second: JobBuilder) -> Vec<String> {
    let mut cluster = a_cluster(2);
    cluster.run(j(1), first, &[2]);
    cluster.set_free_cpus(1, 1);
    cluster.set_free_cpus(2, 4);
    cluster.submit(j(2), second)
}

#[test]
fn more_than_a_mebibyte_of_data_outweighs_the_better_fit() {
    let reading = |length| a_job("0").with_file(1, length);
    assert_eq!(
        worker_after(reading(MIB + 1), reading(MIB + 1)),
        ["w2 j2 0+1"]
    );
    assert_eq!(worker_after(reading(MIB), reading(MIB)), ["w1 j2 0+1"]);
    assert_eq!(
        worker_after(reading(8 * MIB), a_job("0").with_file(2, 8 * MIB)),
        ["w1 j2 0+1"]
    );
}

#[test]
fn a_tree_counts_with_its_contents() {
    let in_environment = || a_job("0").with_tree(1, b"venv", 500 * MIB);
    assert_eq!(
        worker_after(in_environment(), in_environment()),
        ["w2 j2 0+1"]
    );
}

#[test]
fn the_worker_that_lacks_the_fewest_bytes_wins_unless_the_difference_is_small() {
    for (length, expected) in [(10 * MIB, "w2 j3 0+1"), (9 * MIB, "w1 j3 0+1")] {
        let mut cluster = a_cluster(2);
        cluster.run(j(1), a_job("0").with_file(1, 8 * MIB), &[1]);
        cluster.run(j(2), a_job("0").with_file(2, length), &[2]);
        cluster.set_free_cpus(1, 1);
        cluster.set_free_cpus(2, 4);
        assert_eq!(
            cluster.submit(j(3), a_job("0").with_file(1, 8 * MIB).with_file(2, length)),
            [expected]
        );
    }
}

#[test]
fn a_retry_avoids_the_worker_on_which_it_failed_although_that_has_the_data() {
    let mut cluster = a_cluster(2);
    cluster.submit(j(1), a_job("0").with_file(1, 8 * MIB).with_chunk_files());
    assert_eq!(cluster.free(&[1, 1, 2]), ["w1 j1 0+1"]);
    assert_eq!(cluster.fail(1, j(1), 0), ["w2 j1 0+1"]);
}

#[test]
fn a_shared_file_leaves_no_cpu_idle_and_decides_no_range() {
    let mut cluster = a_cluster(3);
    cluster.run(j(1), a_job("0-2").with_file(1, 900 * MIB), &[3, 3, 3]);
    cluster.free(&[1, 2, 3]);
    let assigned = cluster.submit(j(2), a_job("0-2").with_file(1, 900 * MIB));
    assert_eq!(assigned, ["w3 j2 0+1", "w1 j2 1+1", "w2 j2 2+1"]);
}

#[test]
fn a_worker_first_gets_the_chunks_that_it_had() {
    for array in ["0-5", "10-20:2"] {
        let mut cluster = a_cluster(2);
        cluster.run(j(1), a_job(array).with_chunk_files(), &[1, 2, 2, 1, 2, 1]);
        cluster.submit(
            j(2),
            a_job(array).with_chunk_files().with_file(1, 900 * MIB),
        );
        assert_eq!(
            cluster.free(&[2, 2, 2]),
            ["w2 j2 1+1", "w2 j2 2+1", "w2 j2 4+1"]
        );
        assert_eq!(
            cluster.set_free_cpus(1, 3),
            ["w1 j2 0+1", "w1 j2 3+1", "w1 j2 5+1"]
        );
    }
}

#[test]
fn the_rows_of_a_table_stay_with_their_workers_if_one_of_their_files_changes() {
    let with_tree = |tree| {
        let mut job = a_job("1-4").with_tree(tree, b".zg/chunks", 16 * MIB);
        let values = vec![b"1-4".to_vec()];
        job.spec.table.factors.push(TableFactor {
            columns: vec!["file".into()],
            rows: FactorRows::Values { values },
        });
        job.spec.command.submit_dir = Some("/home/ann".into());
        job
    };

    let mut cluster = a_cluster(2);
    cluster.run(j(1), with_tree(20), &[1, 2, 1, 2]);
    cluster.submit(j(2), with_tree(21));
    assert_eq!(cluster.free(&[2, 2]), ["w2 j2 1+1", "w2 j2 3+1"]);
}

#[test]
fn a_worker_without_chunks_of_its_own_takes_new_ones_and_then_the_slowest_workers_chunks() {
    let mut cluster = a_cluster(3);
    cluster.run(j(1), a_job("0-5").with_chunk_files(), &[1, 2, 3, 1, 2, 1]);
    cluster.submit(j(2), a_job("0-6").with_chunk_files());
    assert_eq!(cluster.free(&[1, 3]), ["w1 j2 0+1", "w3 j2 2+1"]);
    assert_eq!(cluster.free(&[3, 3]), ["w3 j2 6+1", "w3 j2 1+1"]);
    assert_eq!(
        cluster.free(&[2, 1, 1]),
        ["w2 j2 4+1", "w1 j2 3+1", "w1 j2 5+1"]
    );
}

#[test]
fn a_chunk_goes_to_the_worker_that_ran_the_parents_chunk_with_its_number() {
    let mut cluster = a_cluster(2);
    cluster.run(j(1), a_job("1-4"), &[1, 1, 2, 1]);
    cluster.free(&[1, 2]);
    assert_eq!(
        cluster.submit(j(2), a_job("3-4").reading(j(1))),
        ["w1 j2 1+1", "w2 j2 0+1"]
    );
}

#[test]
fn in_a_pipeline_a_worker_runs_the_earlier_stage_rather_than_fetch_the_results_of_another() {
    let mut cluster = a_cluster(2);
    cluster.submit(j(1), a_job("0-3"));
    cluster.submit(j(2), a_job("0-3").after_each(j(1)));
    assert_eq!(
        cluster.free(&[1, 2, 1]),
        ["w1 j1 0+1", "w2 j1 1+1", "w1 j1 2+1"]
    );
    // The parent holds resources and its child none, so the child is first in order.
    let held = Resources {
        cpus_milli: 1_000,
        ..Resources::default()
    };
    cluster.workers[0].jobs = vec![JobCredit {
        job: j(1),
        holding: 1,
        held,
        ..JobCredit::default()
    }];
    cluster.set_free_cpus(1, 0);
    cluster.release(j(2), r(0, 1));
    assert_eq!(cluster.free(&[2]), ["w2 j1 3+1"]);
    assert_eq!(
        cluster.free(&[2]),
        ["w2 j2 0+1"],
        "there is nothing else to run"
    );
}

#[test]
fn in_a_pipeline_every_worker_continues_with_its_own_results() {
    let mut cluster = a_cluster(2);
    cluster.submit(j(1), a_job("0-9"));
    cluster.submit(j(2), a_job("0-9").after_each(j(1)));
    cluster.free(&[1, 2, 1]);
    let held = Resources {
        cpus_milli: 1_000,
        ..Resources::default()
    };
    cluster.workers[0].jobs = vec![JobCredit {
        job: j(1),
        holding: 1,
        held,
        ..JobCredit::default()
    }];
    cluster.release(j(2), r(0, 2));
    assert_eq!(cluster.free(&[1]), ["w1 j2 0+1"]);
    // Both jobs hold resources now, so the parent is first in order.
    assert_eq!(cluster.free(&[2, 2]), ["w2 j2 1+1", "w2 j1 3+1"]);
}

#[test]
fn chunks_that_are_released_in_any_order_find_their_worker() {
    let mut cluster = a_cluster(2);
    cluster.submit(j(1), a_job("0-3"));
    cluster.submit(j(2), a_job("0-3").after_each(j(1)));
    cluster.free(&[2, 1, 2, 1]);
    cluster.release(j(2), r(3, 1));
    assert_eq!(cluster.free(&[1]), ["w1 j2 3+1"]);
    cluster.release(j(2), r(0, 3));
    assert_eq!(cluster.free(&[1]), ["w1 j2 1+1"]);
}

#[test]
fn a_queue_of_short_chunks_is_filled_with_the_workers_own_only() {
    let mut cluster = a_cluster(2);
    cluster.run(
        j(1),
        a_job("0-7").with_chunk_files(),
        &[1, 2, 1, 2, 1, 2, 2, 2],
    );
    cluster.submit(j(2), a_job("0-7").with_chunk_files());
    assert_eq!(cluster.free(&[1]), ["w1 j2 0+1"]);
    let held = Resources {
        cpus_milli: 1_000,
        ..Resources::default()
    };
    let running = JobCredit {
        job: j(2),
        holding: 1,
        held,
        chunk_time_us: Some(1_000),
        ..JobCredit::default()
    };
    cluster.workers[0].jobs = vec![running];
    assert_eq!(cluster.set_free_cpus(1, 0), ["w1 j2 2+1", "w1 j2 4+1"]);
}

#[test]
#[ignore = "ci"]
fn the_cost_of_a_range_does_not_grow_with_the_array() {
    let steps_per_chunk = |count: usize| {
        let job = || {
            a_job(&format!("1-{count}"))
                .with_chunk_files()
                .with_file(1, 8 * MIB)
        };
        let mut cluster = a_cluster(3);
        cluster.run(j(1), job(), &[1, 2, 3].repeat(count / 3));
        cluster.submit(j(2), job());
        let before = cluster.balancer.core.steps();
        // One worker runs all of its own chunks, and then the other workers' chunks.
        assert_eq!(cluster.free(&vec![3; count]).len(), count);
        (cluster.balancer.core.steps() - before) / count as u64
    };
    let short = steps_per_chunk(600);
    let long = steps_per_chunk(1_800);
    assert!(long <= short + short / 10, "{short} and {long} steps");
}
