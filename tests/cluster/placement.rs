//! Chunks are placed near their data, as measured by the bytes that workers fetch. No worker reads
//! a storage node's directory.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::time::UNIX_EPOCH;

use crate::support::{Dev, Gate, sample};

const MIB: u64 = 1 << 20;
const WORKERS: [&str; 4] = ["worker1", "worker2", "worker3", "worker4"];

/// The size of an array. `soak/slow.rs` has the full size.
#[derive(Clone, Copy)]
pub struct ArraySize {
    pub chunks: u64,
    /// Bytes that each chunk reads or writes.
    pub length: u64,
}

const SMALL: ArraySize = ArraySize {
    chunks: 80,
    length: 5 * MIB / 4,
};

/// Starts a cluster with four workers of one CPU.
pub fn with_four_workers() -> Dev {
    Dev::start_with(4, &["--cpus", "1", "--no-borrow", "--no-gateway"])
}

/// Writes a file whose bytes depend on its name.
fn write(dev: &Dev, name: &str, length: u64) {
    let seed = u64::from_le_bytes(
        *content::hash_bytes(name.as_bytes())
            .0
            .first_chunk()
            .expect("32 bytes"),
    );
    let word = |at: u64| {
        (at ^ seed)
            .wrapping_mul(0x9e37_79b9_7f4a_7c15)
            .to_le_bytes()
    };
    dev.write(name, (0..length / 8).flat_map(word).collect::<Vec<u8>>());
}

/// The bytes that all workers fetch while `run` runs. They report them with their results.
fn fetched_by(dev: &Dev, run: impl FnOnce()) -> u64 {
    let fetched = || -> u64 {
        WORKERS
            .iter()
            .filter_map(|it| dev.inputs_of(it)["bytes_fetched"].as_u64())
            .sum()
    };
    let before = fetched();
    run();
    fetched() - before
}

/// Runs a job without the project directory, and returns its number.
fn run(dev: &Dev, options: &[&str], script: &str) -> String {
    let job = submit(dev, options, script);
    dev.expect_finished(&job);
    job
}

fn submit(dev: &Dev, options: &[&str], script: &str) -> String {
    dev.submit(&[&["--no-input"], options, &["--", "sh", "-c", script]].concat())
}

fn workers_of(dev: &Dev, job: &str) -> BTreeSet<String> {
    dev.chunks(job)
        .iter()
        .map(|chunk| chunk["node"].as_str().expect("it has run").to_owned())
        .collect()
}

#[test]
#[ignore = "ci"]
fn a_job_goes_to_the_worker_that_has_its_input() {
    as_root!();
    let dev = with_four_workers();
    for worker in WORKERS {
        write(&dev, &format!("for-{worker}"), 8 * MIB);
        run(
            &dev,
            &["--node", worker, "--input", &format!("for-{worker}:in")],
            "cksum in",
        );
    }

    for worker in WORKERS {
        let fetched = fetched_by(&dev, || {
            drop(run(
                &dev,
                &["--input", &format!("for-{worker}:in")],
                "cksum in",
            ))
        });
        assert!(
            fetched < MIB,
            "{fetched} bytes were fetched, although {worker} has them"
        );
    }

    let inputs = dev.inputs_of("worker1");
    assert!(inputs["cache_bytes"].as_u64() >= Some(8 * MIB), "{inputs}");
    assert_eq!(inputs["hit_rate"], 0.5, "{inputs}");
    let text = dev.zg(&["node", "info", "worker1"]).expect_success().text();
    assert!(
        text.contains("50 % of opens") && text.contains("MiB of "),
        "{text}"
    );
}

#[test]
#[ignore = "ci"]
fn one_hot_file_still_uses_all_workers() {
    as_root!();
    let dev = with_four_workers();
    write(&dev, "hot", 16 * MIB);
    run(&dev, &["--input", "hot"], "cksum hot");
    let gate = Gate::closed();
    let options = ["--array", "1-8", "--input", "hot", "--host-tmp"];
    let job = submit(&dev, &options, &format!("cksum hot; {}", gate.wait()));
    dev.wait_until("four chunks run", || {
        dev.job(&job)["chunks"]["running"] == 4
    });
    gate.open();
    dev.expect_finished(&job);
    assert_eq!(workers_of(&dev, &job).len(), 4);
}

pub fn run_array_twice(dev: &Dev, ArraySize { chunks, length }: ArraySize) {
    fs::create_dir(dev.directory().join("table")).expect("made");
    (0..chunks).for_each(|chunk| write(dev, &format!("table/{chunk}"), length));
    let run_array = || {
        drop(run(
            dev,
            &["--each-file", "table/*"],
            "cksum {file}; sleep 0.12",
        ))
    };
    let (first, second) = (fetched_by(dev, run_array), fetched_by(dev, run_array));
    eprintln!("the first run has fetched {first} bytes, and the second {second}");
    assert!(first >= chunks * length && second < first / 10);
}

/// Runs a second stage while the first one runs, and another one after its end.
pub fn run_pipeline(dev: &Dev, ArraySize { chunks, length }: ArraySize) {
    let array = format!("1-{chunks}");
    let first = submit(
        dev,
        &["--hold", "--array", &array],
        &format!("head -c {length} /dev/urandom > o; sleep 0.1"),
    );
    let options = [
        "--array",
        &array,
        "--input",
        &format!("job:{first}.{{#}}/o"),
    ];
    let second = submit(dev, &options, "cksum o; sleep 0.1");

    let meanwhile = fetched_by(dev, || {
        dev.zg(&["job", "release", &first]).expect_success();
        dev.expect_finished(&second);
    });
    let afterwards = fetched_by(dev, || drop(run(dev, &options, "cksum o; sleep 0.1")));
    let outputs = chunks * length;
    eprintln!(
        "of {outputs} bytes, a second stage has fetched {meanwhile} meanwhile, and {afterwards} afterwards"
    );
    assert!(meanwhile < outputs / 5 && afterwards < outputs / 5);
}

#[test]
fn a_worker_does_not_fetch_what_it_has_made() {
    rootless!();
    let dev = with_four_workers();
    run(&dev, &["--node", "worker2"], "head -c 9M /dev/urandom > o");
    assert_eq!(
        fetched_by(&dev, || drop(run(
            &dev,
            &["--node", "worker2", "--input", "job:last/o"],
            "cksum o"
        ))),
        0
    );
}

#[test]
#[ignore = "ci"]
fn the_second_run_repairs_the_only_copy() {
    as_root!();
    let dev = Dev::start_with(1, &["--no-borrow", "--no-gateway"]);
    let lost = || dev.json(&["status"])["status"]["files_lost"].clone();
    // A small file is fetched when it is opened, and a large one while it is read.
    for (name, length) in [("small", 2 * MIB), ("large", 12 * MIB)] {
        write(&dev, name, length);
        let path = dev.path_in("storage1", &dev.put(name));
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).expect("it is ours");
        let stored = fs::File::options()
            .write(true)
            .open(&path)
            .expect("it is there");
        stored
            .write_all_at(b"damaged", length / 2)
            .expect("written");
        // Damage below the file system leaves the metadata as it was.
        stored
            .set_modified(UNIX_EPOCH + content::SEALED_AT)
            .expect("set");
        stored
            .set_permissions(fs::Permissions::from_mode(0o444))
            .expect("set");

        let script = format!("cksum {name}");
        let job = submit(&dev, &["--input", name], &script);
        assert_eq!(dev.wait(&job)["state"], "failed");
        let explanation = dev.zg(&["job", "explain", &job]).text();
        assert!(
            explanation.contains("wrong data") && explanation.contains("asked to check"),
            "{explanation}"
        );
        dev.wait_until("the file counts as lost", || lost() == 1);
        run(&dev, &["--input", name], &script);
        assert_eq!(lost(), 0);
    }
}

pub fn read_from_two_storage_nodes(length: u64) {
    let dev = Dev::start_with(
        1,
        &["--phase", "3", "--no-borrow", "--no-gateway", "--metrics"],
    );
    write(&dev, "large", length);
    let file = dev.put("large");
    dev.wait_until("there are two copies", || dev.replicas(&file) == 2);
    run(&dev, &["--input", &format!("{file}:in")], "cksum in");

    let sent = || {
        ["storage1", "storage2"].map(|it| {
            sample(
                &dev,
                it,
                "ziggurat_sent_bytes_total{kind=\"file_response\"}",
            )
        })
    };
    dev.wait_until("the metrics are up to date", || {
        sent().iter().sum::<f64>() >= length as f64
    });
    let [one, other] = sent();
    eprintln!("the storage nodes have sent {one} and {other} bytes");
    assert!(one.max(other) <= 0.6 * (one + other));
}

mod soak {
    use super::*;

    #[test]
    #[ignore = "soak"]
    fn an_array_fetches_little_when_it_runs_again() {
        as_root!();
        let dev = with_four_workers();
        run_array_twice(&dev, SMALL);
    }

    #[test]
    #[ignore = "soak"]
    fn a_later_stage_fetches_little() {
        as_root!();
        let dev = with_four_workers();
        run_pipeline(&dev, SMALL);
    }

    #[test]
    #[ignore = "soak"]
    fn deleted_files_leave_the_caches() {
        as_root!();
        let dev = Dev::start_with(1, &["--no-borrow", "--no-gateway"]);
        let is_cached = |file: &str| dev.path_in("worker1/cache", file).exists();
        let read = |name: &str| {
            write(&dev, name, 2 * MIB);
            let file = dev.put(name);
            let job = run(
                &dev,
                &["--node", "worker1", "--input", &format!("{file}:in")],
                "cat in > out; date +%N >> out",
            );
            let result = dev.chunks(&job)[0]["outputs"][0]["file"]
                .as_str()
                .expect("an output")[..36]
                .to_owned();
            assert!(is_cached(&file) && is_cached(&result));
            (file, job, result)
        };

        let (kept, _, kept_result) = read("kept");
        for (name, is_restarted) in [("before", true), ("after", false)] {
            let (file, job, result) = read(name);
            dev.zg(&["job", "forget", &job]).expect_success();
            dev.zg(&["file", "rm", &file]).expect_success();
            if is_restarted {
                dev.restart(&["worker1"]);
            }
            dev.wait_until("both files have left the cache", || {
                !is_cached(&file) && !is_cached(&result)
            });
            assert!(is_cached(&kept) && is_cached(&kept_result));
            if is_restarted {
                dev.configure(&["worker1"], |settings| {
                    format!("sweep_interval_ms = 1000\n{settings}")
                });
            }
        }
    }

    #[test]
    #[ignore = "soak"]
    fn neither_of_two_storage_nodes_sends_most_of_a_file() {
        as_root!();
        read_from_two_storage_nodes(64 * MIB);
    }
}
