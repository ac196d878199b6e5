//! Resources on real workers: GPUs, labels, pools, shared memory, account quotas, and the reasons
//! for waiting.
//!
//! The order and the times of starts are tested in `crates/sim/tests/scheduling.rs`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use serde_json::{Value, json};

use crate::support::{
    Dev, PATH, Process, an_image, command, reserve_zeromq, role_command, run, until,
};

/// The UUID and the minor number of each GPU, in the order of their indexes. The three orders
/// differ.
const GPUS: [(&str, u32); 6] = [
    ("GPU-f", 2),
    ("GPU-a", 5),
    ("GPU-e", 0),
    ("GPU-b", 4),
    ("GPU-d", 3),
    ("GPU-c", 1),
];

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

fn submit_as(dev: &Dev, who: &str, arguments: &[&str]) -> String {
    dev.zg_as(who, &[&["--quiet", "submit"], arguments].concat())
        .expect_success()
        .text()
        .trim()
        .to_owned()
}

fn until_running(dev: &Dev, job: &str, count: u64) {
    dev.wait_until(&format!("{count} chunks of job {job} run"), || {
        dev.job(job)["chunks"]["running"] == count
    });
}

fn until_explained(dev: &Dev, job: &str, part: &str) -> String {
    let explain = || dev.zg(&["job", "explain", job]).text();
    until(&format!("explain prints '{part}'"), || {
        Some(explain()).filter(|text| text.contains(part))
    })
}

fn cancel_all(dev: &Dev) {
    for job in dev.list(&["job", "list", "--all-users"], "jobs") {
        dev.zg(&["job", "cancel", &job["number"].to_string()])
            .expect_success();
    }
    dev.wait_until("the workers are idle", || {
        dev.nodes().iter().all(|node| node["held"]["cpus"] == 0.0)
    });
}

/// Adds a worker with a label, further settings, arguments and environment variables.
fn add_worker(
    dev: &Dev,
    label: &str,
    settings: &str,
    arguments: &[&str],
    variables: &[(&str, &str)],
) -> Process {
    let (invitation, dir) = (
        dev.directory().join("worker.invitation"),
        dev.directory().join(label),
    );
    if !dir.exists() {
        dev.zg(&["invite", "worker"]).expect_success();
        reserve_zeromq();
        let place = node::program::PlaceArguments {
            dir: Some(dir.clone()),
            address: None,
            name: None,
        };
        let load = || node::invitation::InvitationFile::load(Some(&invitation));
        let path = place
            .settle(wire::Role::Worker, &node::Via::default(), load)
            .expect("it joins");
        fs::remove_file(invitation).expect("removed");
        let written = fs::read_to_string(&path).expect("written");
        let others: Vec<&str> = written
            .lines()
            .filter(|line| !line.starts_with("name ="))
            .collect();
        fs::write(
            path,
            format!(
                "name = '{label}'\nslots = 4\n{settings}\n{}\n",
                others.join("\n")
            ),
        )
        .expect("written");
    }

    let mut command = role_command("zg-worker");
    command
        .arg(dir.join("settings.toml"))
        .args(arguments)
        .envs(variables.iter().copied());
    let worker = Process::of(&mut command, &dev.cluster.join(format!("{label}.log")));
    dev.wait_until("the worker is up", || {
        dev.nodes()
            .iter()
            .any(|node| node["name"] == label && node["state"] == "up")
    });
    worker
}

#[test]
#[ignore = "ci"]
fn jobs_choose_workers_by_label_name_and_pool() {
    as_root!();
    let dev = Dev::start(2);
    dev.configure(&["worker1"], |settings| {
        format!("labels = {{ site = 'north' }}\nresources = {{ fpga = 1 }}\n{settings}")
    });
    dev.zg(&["slurm", "bin"]).expect_success();

    let on = |options: &str| {
        let job = dev.submit(&words(&format!("--array 1-6 {options} -- true")));
        dev.expect_finished(&job);
        let mut names: Vec<Value> = dev
            .chunks(&job)
            .iter()
            .map(|chunk| chunk["node"].clone())
            .collect();
        names.dedup();
        names
    };

    let [one, two] = ["worker1", "worker2"].map(|name| [dev.node(name)["id"].clone()]);
    assert_eq!(on("--require site=north"), one);
    assert_eq!(on("--resource fpga=1"), one);
    assert_eq!(on("--node worker2"), two);
    assert_eq!(on("--node worker2 --cpus 0.001"), two);
    assert_eq!(on("--exclude-node worker1 --exclusive"), two);

    for (options, why) in [
        ("--gpus 1", "no worker has 1 gpus"),
        (
            "--node worker1,worker9",
            "no machine has the name 'worker9'",
        ),
        ("--require site=south", "the label site=south"),
        ("--resource fpga=2", "largest: worker1, 1"),
        (
            "--node worker2 --resource fpga=1",
            "no worker that the job allows",
        ),
    ] {
        let refused = dev.zg(&words(&format!("submit {options} -- true")));
        assert!(
            refused.stderr.contains(why) && refused.stderr.contains("--wait-for-workers"),
            "{refused:?}"
        );
    }

    let waiting = dev.submit(&words("--require site=south --wait-for-workers -- true"));
    until_explained(&dev, &waiting, "no worker has the label site=south");
    let mut worker = add_worker(&dev, "south", "", &["--label", "site=south"], &[]);
    dev.expect_finished(&waiting);
    worker.stop();

    let mut sbatch = command(dev.directory().join("bin/sbatch"));
    let options =
        "--parsable -C north -N 1 -w worker[1-2] --gres fpga --exclusive -o /dev/null --wrap true";
    let job = run(sbatch
        .args(words(options))
        .env("ZG_CLUSTER", &dev.cluster)
        .current_dir("/"))
    .expect_success()
    .text();
    dev.expect_finished(job.trim());
    assert_eq!(dev.chunks(job.trim())[0]["node"], one[0]);
}

#[test]
fn a_pool_of_the_cluster_is_shared_by_all_workers() {
    rootless!();
    let dev = Dev::start_with(2, &["--user", "ann", "--no-gateway"]);
    dev.zg_as("ann", &words("cluster pool matlab=30"))
        .expect_error(1, &["ask an operator"]);
    dev.zg(&words("cluster pool matlab=3")).expect_success();
    let job = dev.submit(&words("--array 1-9 --resource matlab=1 -- sleep 1000"));
    until_running(&dev, &job, 3);
    until_explained(&dev, &job, "chunks hold 3 of the 3 in the pool 'matlab'");
    assert_eq!(
        dev.json(&["cluster", "pool"])["pools"],
        json!({ "matlab": { "size": 3, "held": 3 } })
    );
    dev.zg(&words("cluster pool matlab=4")).expect_success();
    until_running(&dev, &job, 4);
    cancel_all(&dev);
}

#[test]
fn an_account_is_held_to_its_quotas() {
    rootless!();
    let dev = Dev::start_with(2, &["--user", "ann", "--user", "mal", "--no-gateway"]);
    let ann = |line: &str| dev.zg_as("ann", &words(line));
    ann("user quota ann --cpus 100").expect_error(1, &["ask an operator"]);
    ann("submit --urgent -- true").expect_error(1, &["--urgent"]);

    dev.zg(&words("user quota default --time-limit 1h"))
        .expect_success();
    dev.zg(&words("user quota ann --cpus 1 --jobs 1"))
        .expect_success();
    ann("submit --cpus 2 -- true").expect_error(1, &["the quota 'cpus' of ann is 1"]);
    ann("submit --time-limit 2h -- true").expect_error(1, &["the quota 'time' of ann"]);

    let job = submit_as(
        &dev,
        "ann",
        &words("--priority 9 --array 1-4 -- sleep 1000"),
    );
    until_explained(&dev, &job, "the quota 'cpus' of ann is 1");
    until_running(&dev, &job, 1);
    ann("submit -- true").expect_error(1, &["the quota 'jobs' of ann is 1"]);
    let own: Value = serde_json::from_slice(&ann("--json whoami").stdout).expect("JSON");
    assert_eq!(
        own["caller"]["quotas"]["jobs"],
        json!({ "used": 1, "limit": 1 })
    );
    assert!(
        dev.zg(&["job", "info", &job]).text().contains("3600s"),
        "it has the time limit of its account"
    );

    dev.zg(&words("user quota ann --cpus default --jobs none"))
        .expect_success();
    until_running(&dev, &job, 4);
    cancel_all(&dev);

    dev.zg(&words("user quota default --time-limit none"))
        .expect_success();
    dev.zg(&words("user quota mal --stored 100K"))
        .expect_success();
    let big = "head -c 200000 /dev/urandom > out";
    dev.zg_as("mal", &["run", "--", "sh", "-c", big])
        .expect_success();
    dev.zg_as("mal", &words("submit -- true"))
        .expect_error(1, &["the quota 'stored' of mal"]);
    dev.zg(&words("user quota mal --stored none"))
        .expect_success();
}

/// Makes device files that act like `/dev/null`, a CDI file for them, and a program `nvidia-smi`
/// that lists them.
fn make_gpus(dev: &Dev) -> tempfile::TempDir {
    // Programs have a `/tmp` of their own.
    let dir = tempfile::Builder::new()
        .prefix("zg-test-")
        .tempdir_in("/dev")
        .expect("a directory");
    fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).expect("it is ours");
    let (mut report, mut devices) = (String::new(), Vec::new());
    for (index, (uuid, minor)) in GPUS.into_iter().enumerate() {
        report += &format!(
            "GPU 0:{index}\n  Product Name : NVIDIA A100\n  GPU UUID : {uuid}\n  Minor Number : {minor}\n"
        );
        let node = json!({ "path": format!("/dev/nvidia{minor}"), "hostPath": dir.path().join(format!("nvidia{minor}")) });
        devices.push(
            json!({ "name": index.to_string(), "containerEdits": { "deviceNodes": [node] } }),
        );
    }

    for name in GPUS
        .map(|(_, minor)| minor.to_string())
        .iter()
        .map(String::as_str)
        .chain(["ctl", "-uvm"])
    {
        run(Command::new("mknod")
            .args(["-m", "666"])
            .arg(dir.path().join(format!("nvidia{name}")))
            .args(["c", "1", "3"]))
        .expect_success();
    }

    let library = json!({ "hostPath": dev.write("libcuda.so", "driver\n"), "containerPath": "/lib/libcuda.so", "options": ["ro", "bind"] });
    let spec = json!({ "kind": "nvidia.com/gpu", "devices": devices, "containerEdits": { "mounts": [library] } });
    fs::write(dir.path().join("nvidia.json"), spec.to_string()).expect("written");
    fs::write(dir.path().join("other.yaml"), "not a CDI file").expect("written");

    fs::create_dir(dev.directory().join("bin")).expect("made");
    let smi = dev.write(
        "bin/nvidia-smi",
        format!("#!/bin/sh\ncat <<END\n{report}END\n"),
    );
    fs::set_permissions(smi, fs::Permissions::from_mode(0o755)).expect("it is ours");
    dir
}

#[test]
#[ignore = "ci"]
fn a_chunk_gets_only_its_own_gpus() {
    as_root!(Program("crun"), Program("/bin/busybox"));
    let dev = Dev::start_with(1, &["--user", "ann", "--user", "mal", "--no-gateway"]);
    let devices = make_gpus(&dev);
    let dir = devices.path().display();
    let path = format!("{}:{PATH}", dev.directory().join("bin").display());
    let settings = format!("allow_root = true\ngpu_device_dir = '{dir}'\ncdi_dirs = ['{dir}']");
    let mut worker = add_worker(
        &dev,
        "gpu",
        &settings,
        &[],
        &[("PATH", &path), ("CUDA_VISIBLE_DEVICES", "4,5")],
    );
    assert_eq!(
        (&dev.node("gpu")["gpus"], &dev.node("gpu")["labels"]),
        (&json!(2), &json!({ "gpu": "a100" }))
    );

    let look = |dir: &str| {
        let open = "(true < $n) 2> /dev/null && echo ${n#nvidia}";
        format!(
            "cd {dir}; echo [$CUDA_VISIBLE_DEVICES] $(for n in nvidia-* nvidia[0-9c]*; do {open}; done)"
        )
    };
    let script = look(&dir.to_string());
    let sees = |who: &str, options: &str| {
        let arguments = [
            &["run", "--node", "gpu"],
            &words(options)[..],
            &["--", "sh", "-c", &script],
        ]
        .concat();
        dev.zg_as(who, &arguments).expect_success().text()
    };

    assert_eq!(sees("ann", "--gpus 2"), "[0,1] -uvm 1 3 ctl\n");
    let line = "run --gpus 2 --no-sandbox --env ALL={zg.gpus} -- printenv CUDA_VISIBLE_DEVICES ALL";
    assert_eq!(
        dev.zg(&words(line)).expect_success().text(),
        "GPU-d,GPU-c\n4,5\n"
    );
    assert_eq!(sees("ann", "--env CUDA_VISIBLE_DEVICES=0"), "[]\n");

    let quarter = submit_as(&dev, "ann", &words("--gpus 0.25 -- sleep 1000"));
    until_running(&dev, &quarter, 1);
    assert_eq!(sees("ann", "--gpus 0.5"), "[0] -uvm 3 ctl\n");
    assert_eq!(
        sees("mal", "--gpus 0.5"),
        "[0] -uvm 1 ctl\n",
        "a device serves one account"
    );
    let both = submit_as(&dev, "mal", &words("--gpus 2 -- true"));
    until_explained(&dev, &both, "lack free GPUs");
    dev.zg(&["job", "cancel", &both]).expect_success();

    an_image(dev.directory(), "cuda", r#"{"Env":["PATH=/bin"]}"#, &[]);
    let script = format!("cat /lib/libcuda.so; {}", look("/dev"));
    let output = dev.zg(&[
        "run", "--image", "cuda.tar", "--gpus", "1", "--", "sh", "-c", &script,
    ]);
    assert_eq!(output.expect_success().text(), "driver\n[0] 1\n");

    // The driver could create this file while the chunk runs.
    fs::remove_file(devices.path().join("nvidia3")).expect("it is ours");
    assert_eq!(sees("mal", "--gpus 1"), "[GPU-c] -uvm 1 ctl\n");
    cancel_all(&dev);
    worker.stop();
}

#[test]
#[ignore = "ci"]
fn a_chunk_without_a_limit_cannot_take_reserved_memory() {
    as_root!(Cgroups, Program("/usr/bin/python3"));
    let dev = Dev::start_with(1, &["--user", "ann", "--user", "mal", "--no-gateway"]);
    let settings = format!("memory = {}\ndefault_memory = {}", 400 << 20, 50 << 20);
    let mut worker = add_worker(&dev, "small", &settings, &[], &[]);

    let takes = |mib: u32| {
        format!(
            "import time; held = b'x' * ({mib} << 20); print('taken', flush=True); time.sleep(1000)"
        )
    };
    let start = |who: &str, options: &str, mib: u32| {
        let script = takes(mib);
        submit_as(
            &dev,
            who,
            &[
                &["--node", "small"],
                &words(options)[..],
                &["--", "/usr/bin/python3", "-c", &script],
            ]
            .concat(),
        )
    };
    let has_taken = |job: &str| {
        dev.wait_until("it has its memory", || {
            dev.zg(&["job", "logs", job]).text() == "taken\n"
        })
    };

    let ann = start("ann", "--mem 300M", 200);
    has_taken(&ann);
    let mal = start("mal", "", 240);
    assert_eq!(dev.wait(&mal)["state"], "failed");
    assert_eq!(dev.chunks(&mal)[0]["cause"], "oom");
    assert_eq!(
        (&dev.job(&ann)["state"], &dev.chunks(&ann)[0]["attempt"]),
        (&json!("running"), &json!(1))
    );
    cancel_all(&dev);

    // In the other order, the reservation waits for the memory that is in use.
    let mal = start("mal", "", 240);
    has_taken(&mal);
    let ann = start("ann", "--mem 300M", 200);
    until_explained(&dev, &ann, "lack free memory");
    dev.zg(&["job", "cancel", &mal]).expect_success();
    has_taken(&ann);
    cancel_all(&dev);
    worker.stop();
}

mod soak {
    use super::*;

    #[test]
    #[ignore = "soak"]
    fn lists_and_explain_show_which_chunks_run_and_what_they_use() {
        as_root!();
        let dev = Dev::start(2);
        let busy = dev.submit(&[
            "--cpus",
            "2",
            "--time-limit",
            "1h",
            "--",
            "sh",
            "-c",
            "while :; do :; done",
        ]);
        until_running(&dev, &busy, 1);
        let narrow = dev.submit(&words("--array 1-1 --time-limit 10m -- sleep 1000"));
        until_running(&dev, &narrow, 1);

        let wide = dev.submit(&words("--array 1-3 --cpus 2 -- sleep 1000"));
        let later = dev.submit(&words("-- sleep 1000"));
        let text = until_explained(
            &dev,
            &wide,
            "worker reserved for it while it is first in the queue: worker",
        );
        assert!(
            [
                "lack free CPUs",
                "queue position: first",
                "expected start: in 10 min"
            ]
            .iter()
            .all(|part| text.contains(part)),
            "{text}"
        );
        until_explained(&dev, &later, "is reserved for an earlier job");
        assert_eq!(
            [&wide, &later].map(|job| dev.job(job)["state"].clone()),
            ["waiting", "waiting"]
        );

        dev.zg(&words("run --time-limit 1m -- true"))
            .expect_success();

        dev.wait_until("its use is measured", || {
            dev.chunks(&busy)[0]["load"]["cpus"].as_f64() > Some(0.05)
        });
        assert!(dev.zg(&["chunk", "list", &busy]).text().contains("/2 "));
        cancel_all(&dev);
    }

    #[test]
    #[ignore = "soak"]
    fn a_program_cannot_take_more_cpus_by_its_affinity() {
        as_root!(Cgroups);
        let dev = Dev::start(1);
        let spin = "taskset -c 0-63 timeout 2 sh -c 'while :; do :; done'";
        let job = dev.submit(&["--", "sh", "-c", &format!("{spin} & {spin}; wait")]);
        dev.expect_finished(&job);
        let chunk = &dev.chunks(&job)[0];
        assert!(
            chunk["cpu_us"]
                .as_u64()
                .is_some_and(|used| used < 2_600_000),
            "{chunk}"
        );
    }

    #[test]
    #[ignore = "soak"]
    fn a_chunk_fails_after_the_third_end_of_a_worker() {
        as_root!();
        let dev = Dev::start(1);
        let job = dev.submit(&words("--node brief --wait-for-workers -- sleep 1000"));
        let too_long = dev.submit(&words(
            "--node brief --wait-for-workers --time-limit 1m -- true",
        ));
        while dev.job(&job)["state"] != "failed" {
            let _worker = add_worker(&dev, "brief", "", &["--until", "4s"], &[]);
            dev.wait_until("it has left", || {
                dev.nodes().iter().all(|node| node["name"] != "brief")
            });
        }
        let chunk = &dev.chunks(&job)[0];
        assert_eq!(
            (&chunk["attempt"], &chunk["cause"]),
            (&json!(3), &json!("worker_ended"))
        );
        until_explained(&dev, &job, "enough time left");
        assert_eq!(dev.job(&too_long)["state"], "waiting");
        cancel_all(&dev);
    }

    #[test]
    #[ignore = "soak"]
    fn a_worker_that_fails_several_jobs_is_suspect() {
        as_root!();
        let dev = Dev::start(2);
        let script = format!(
            "[ $ZG_NODE_ID != {} ] && sleep 0.3",
            dev.node("worker2")["id"].as_str().expect("an id")
        );
        let array = ["--array", "1-20", "--", "sh", "-c", &script];

        let first = dev.submit(&array);
        assert!(dev.wait(&first)["chunks"]["finished"].as_u64() >= Some(10));
        until_explained(&dev, &first, "worker2");

        // The next job loses only the chunks that probe the worker.
        let second = dev.submit(&array);
        assert!(dev.wait(&second)["chunks"]["finished"].as_u64() >= Some(17));

        dev.wait_until("it is suspect", || {
            dev.zg(&["node", "list"]).text().contains("suspect")
        });
        assert_eq!(
            [
                dev.node("worker1")["is_suspect"].clone(),
                dev.node("worker2")["is_suspect"].clone()
            ],
            [false, true]
        );
    }
}
