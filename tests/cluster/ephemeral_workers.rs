//! Ephemeral workers, and `zg alloc` with a back end of local processes. `tests/deploy` has a real
//! Slurm and Kubernetes.

use std::fs;

use serde_json::Value;

use crate::support::{CommandOutput, Dev, Process, run};

const LOCAL: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../examples/alloc/local.toml"
);

/// Starts a cluster with the account `ann`. The cluster removes an unresponsive ephemeral worker
/// after five seconds.
fn with_short_ephemeral_timeout() -> Dev {
    let dev = Dev::start_with(1, &["--user", "ann", "--no-gateway"]);
    dev.configure(&["master1"], |settings| {
        format!("{settings}[timings]\nephemeral_silence_ms = 5000\n")
    });

    // The restarted master refuses no job until a worker has connected to it.
    dev.zg(&["run", "--", "true"]).expect_success();
    dev
}

fn ephemeral_workers(dev: &Dev) -> Vec<Value> {
    dev.nodes()
        .into_iter()
        .filter(|node| node["role"] == "worker" && node["name"] != "worker1")
        .collect()
}

#[test]
#[ignore = "ci"]
fn a_worker_in_a_slurm_job_is_an_ephemeral_worker_with_the_size_and_the_end_of_the_job() {
    as_root!();
    let dev = with_short_ephemeral_timeout();
    dev.zg(&["invite", "worker", "--uses", "3"])
        .expect_success();
    let keys = || dev.list(&["key", "list"], "keys").len();
    let (parent, keys_before) = (dev.directory().join("scratch"), keys());
    let start = |id: &str, idle: &str| {
        let end = node::Clock.wall().0 / 1_000_000 + 3_600;
        let mut command = dev.command(&["join", "worker.invitation", "--idle", idle]);
        command.envs([
            ("SLURM_JOB_ID", id),
            ("SLURM_CPUS_ON_NODE", "1"),
            ("SLURM_MEM_PER_NODE", "500"),
        ]);
        command
            .env("SLURM_JOB_END_TIME", end.to_string())
            .env("TMPDIR", &parent);
        Process::of(&mut command, &dev.cluster.join(format!("guest{id}.log")))
    };

    let (mut stopped, killed) = (start("71", "never"), start("72", "never"));
    dev.wait_until("both are up", || ephemeral_workers(&dev).len() == 2);
    let ephemeral_worker = ephemeral_workers(&dev).into_iter().find(|node| {
        node["name"]
            .as_str()
            .is_some_and(|name| name.ends_with("-71"))
    });
    let ephemeral_worker = ephemeral_worker.expect("it is named after its job");
    assert_eq!(
        (
            ephemeral_worker["cpus"].as_f64(),
            ephemeral_worker["memory_bytes"].as_u64()
        ),
        (Some(1.0), Some(500 << 20)),
        "{ephemeral_worker}"
    );

    let name = ephemeral_worker["name"].as_str().expect("a name");
    dev.zg(&["run", "--node", name, "--time-limit", "55m", "--", "true"])
        .expect_success();
    dev.zg(&["run", "--node", name, "--time-limit", "59m", "--", "true"])
        .expect_error(2, &["left before its end"]);

    stopped.stop();
    drop(killed);
    assert_eq!(start("73", "2s").exit_code(), Some(0));
    dev.wait_until("the masters have forgotten all three", || {
        ephemeral_workers(&dev).is_empty() && keys() <= keys_before
    });
    assert_eq!(
        fs::read_dir(parent).expect("it exists").count(),
        0,
        "the last guest has removed what the killed left"
    );
}

/// Starts `zg alloc` as Ann, and waits until it is ready.
fn start_allocator(dev: &Dev, more: &[&str]) -> Process {
    let queue = dev.directory().join("queue");
    let options = "--cluster cluster/users/ann alloc --cpus 6 --mem 1G --time-limit 1h --max 2 --idle 4s --log-dir logs";
    let mut command = dev.command(&options.split(' ').collect::<Vec<_>>());
    command
        .args(more)
        .args([LOCAL, "--"])
        .arg(queue)
        .env("TMPDIR", dev.directory());
    let allocator = Process::of(&mut command, &dev.cluster.join("alloc.log"));
    dev.wait_until("the allocator is ready", || {
        allocator_log(dev).contains("ready:")
    });
    allocator
}

fn allocator_log(dev: &Dev) -> String {
    fs::read_to_string(dev.cluster.join("alloc.log")).unwrap_or_default()
}

fn as_ann(dev: &Dev, line: &str) -> CommandOutput {
    dev.zg(&format!("--cluster cluster/users/ann {line}")
        .split(' ')
        .collect::<Vec<_>>())
}

fn stop(mut allocator: Process) {
    allocator.signal(libc::SIGINT);
    assert_eq!(allocator.exit_code(), Some(0));
}

#[test]
#[ignore = "ci"]
fn an_allocator_starts_workers_for_waiting_jobs_and_survives_its_death() {
    as_root!();
    let dev = with_short_ephemeral_timeout();
    as_ann(&dev, "submit --cpus 3 -- true").expect_error(2, &["no worker has 3 cpus"]);

    let allocator = start_allocator(&dev, &[]);
    as_ann(&dev, "submit --cpus 7 -- true").expect_error(2, &["no worker has 7 cpus"]);
    as_ann(&dev, "submit --cpus 3 --time-limit 1h -- true")
        .expect_error(2, &["left before its end"]);

    as_ann(
        &dev,
        "submit --name wide --cpus 3 --array 1-8 -- sleep 1000",
    )
    .expect_success();
    dev.wait_until("two workers are up", || ephemeral_workers(&dev).len() == 2);
    let explain = || as_ann(&dev, "job explain wide").text();
    dev.wait_until("explain names the allocator", || {
        explain().contains("has its maximum of 2 allocations")
    });

    drop(allocator);
    let allocator = start_allocator(&dev, &[]);
    dev.wait_until("it has found both", || {
        allocator_log(&dev).matches("runs the worker").count() == 2
    });

    as_ann(&dev, "job cancel wide").expect_success();
    let output = as_ann(&dev, "run --cpus 3 --array 1-200 -- echo x").expect_success();
    assert_eq!(output.text(), "x\n".repeat(200));
    dev.wait_until("both have left", || {
        allocator_log(&dev).matches("has ended").count() == 2 && ephemeral_workers(&dev).is_empty()
    });
    assert!(
        !allocator_log(&dev).contains("submitted"),
        "{}",
        allocator_log(&dev)
    );

    stop(allocator);
    as_ann(&dev, "submit --cpus 3 -- true").expect_error(2, &["no worker has 3 cpus"]);
}

mod soak {
    use super::*;

    #[test]
    #[ignore = "soak"]
    fn an_allocator_with_gpus_counts_only_jobs_with_gpus() {
        as_root!();
        let dev = with_short_ephemeral_timeout();
        // No worker ever registers, so the demand remains.
        let allocator = start_allocator(&dev, &["--gpus", "1", "--program", "/nowhere/zg"]);
        let mut ann = crate::support::connect(&dev.cluster.join("users/ann"));
        let name = ann.allocators(None).expect("a list").remove(0).plan.name;

        as_ann(&dev, "submit --cpus 3 -- true").expect_error(2, &["no worker has 3 cpus"]);
        as_ann(&dev, "submit --cpus 3 --wait-for-workers -- true").expect_success();
        dev.wait_until("explain promises no allocation", || {
            as_ann(&dev, "job explain last")
                .text()
                .contains("no worker has 3 cpus")
        });
        assert_eq!(ann.worker_demand(&name).expect("a demand").workers, 0);

        as_ann(&dev, "submit --gpus 1 -- true").expect_success();
        assert_eq!(ann.worker_demand(&name).expect("a demand").workers, 1);
        stop(allocator);
    }

    #[test]
    #[ignore = "soak"]
    fn an_allocator_reports_failures_and_refuses_our_own_sbatch() {
        as_root!();
        let dev = with_short_ephemeral_timeout();
        let allocator = start_allocator(&dev, &["--program", "/nowhere/zg"]);
        as_ann(&dev, "submit --name stuck --cpus 3 -- true").expect_success();
        dev.wait_until("it has failed twice", || {
            allocator_log(&dev).contains("before its worker registered; pausing for 10 s")
        });
        assert!(
            allocator_log(&dev).contains("/nowhere/zg: "),
            "{}",
            allocator_log(&dev)
        );
        dev.wait_until("the job names its allocator", || {
            as_ann(&dev, "job explain stuck")
                .text()
                .contains("zg alloc local")
        });

        stop(allocator);
        let ann = dev
            .list(&["user", "list"], "users")
            .into_iter()
            .find(|user| user["name"] == "ann")
            .expect("listed");
        assert_eq!(
            (
                ann["open_invitations"].as_u64(),
                ann["keys"].as_array().map(Vec::len)
            ),
            (Some(0), Some(1))
        );

        let links = dev.zg(&["slurm", "links"]).expect_success().text();
        let mut command = dev.command(&[
            "alloc",
            "slurm",
            "--cpus",
            "1",
            "--mem",
            "1G",
            "--time-limit",
            "1h",
        ]);
        run(command.env("PATH", links.trim()))
            .expect_error(2, &["sbatch in PATH is a symlink to zg"]);
    }
}
