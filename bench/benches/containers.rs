//! What does a container cost, compared with `crun run` in a shell loop?
//!
//! Both sides run `/bin/true` in the same image with the same settings, which are copied from a
//! container of the worker. For each container, the baseline mounts a new root over the image, runs
//! it, unmounts the root and deletes it. There is one loop per slot.

#![allow(clippy::disallowed_methods)]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use bench::{BenchCluster, Pair};
use serde_json::{Value, json};

const SLOTS: usize = 2;
const CHUNKS: usize = 300;
/// Installed by Debian's package busybox-static.
const BUSYBOX: &str = "/bin/busybox";
/// Time limit for the start of the first container.
const PATIENCE: Duration = Duration::from_secs(30);

/// The baseline's loop. It hides the cgroups, as a worker does, because crun refuses to run on
/// machines that mount both cgroup versions.
const LOOP: &str = "set -e
mount -t tmpfs none /sys/fs/cgroup
for run in $(seq $1); do
    mkdir upper work
    mount -t overlay overlay -o lowerdir=lower:points,upperdir=upper,workdir=work root
    crun --cgroup-manager=disabled --root=state run --bundle=. $2
    umount root
    rm -r upper work
done";

/// Creates an image archive with busybox, as `docker save` does.
fn make_image(directory: &Path) -> PathBuf {
    let script = "set -e; mkdir -p root/bin; cp $1 root/bin/true; cp $1 root/bin/sleep; tar -cf layer.tar -C root .
        hash=$(sha256sum layer.tar | cut -d ' ' -f 1)
        echo \"{\\\"os\\\":\\\"linux\\\",\\\"config\\\":{},\\\"rootfs\\\":{\\\"diff_ids\\\":[\\\"sha256:$hash\\\"]}}\" > config.json
        echo '[{\"Config\":\"config.json\",\"Layers\":[\"layer.tar\"]}]' > manifest.json
        tar -cf image.tar config.json layer.tar manifest.json";
    let status = Command::new("sh")
        .args(["-c", script, "sh", BUSYBOX])
        .current_dir(directory)
        .status();
    assert!(
        status.expect("sh starts").success(),
        "cannot make an image of {BUSYBOX}"
    );
    directory.join("image.tar")
}

fn run(cluster: &BenchCluster, image: &Path, chunks: usize) {
    let mut zg = cluster.zg();
    zg.args([
        "submit",
        "--array",
        &format!("1-{chunks}"),
        "--wait",
        "--no-input",
        "--image",
    ])
    .arg(image)
    .args(["--", "/bin/true"]);
    let status = zg.status().expect("zg submit starts");
    assert!(status.success(), "the job failed: {status}");
}

/// Copies the settings and files of a running container of the worker.
fn copy_bundle(cluster: &BenchCluster, image: &Path, to: &Path) {
    let mut zg = cluster.zg();
    let status = zg
        .args(["submit", "--no-input"])
        .arg("--image")
        .arg(image)
        .args(["--", "/bin/sleep", "2"])
        .status();
    assert!(status.expect("zg submit starts").success());

    let from = cluster.dir().join("worker1/slot/0/container");
    let began = Instant::now();
    while !from.join("state/chunk").exists() {
        assert!(
            began.elapsed() < PATIENCE,
            "no container runs in {}",
            from.display()
        );
        thread::sleep(Duration::from_millis(10));
    }

    let mut settings: Value = serde_json::from_slice(
        &fs::read(from.join("config.json")).expect("the container has settings"),
    )
    .expect("its settings are JSON");

    // The worker mounts a container's cgroup inside the container. The baseline has no cgroup.
    let mounts = settings["mounts"].as_array_mut().expect("it has mounts");
    mounts.retain(|mount| mount["source"] != json!(from.join("groups")));

    for slot in 0..SLOTS {
        let bundle = to.join(slot.to_string());
        fs::create_dir_all(bundle.join("root")).expect("made");
        for part in ["lower", "points"] {
            let copied = Command::new("cp")
                .args(["-a", "-H"])
                .args([from.join(part), bundle.join(part)])
                .status();
            assert!(copied.expect("cp starts").success());
        }

        settings["process"]["args"] = json!(["/bin/true"]);
        settings["root"]["path"] = json!(bundle.join("root"));
        fs::write(bundle.join("config.json"), settings.to_string()).expect("written");
    }
}

fn run_by_hand(bundles: &Path, chunks: usize) {
    let each = (chunks / SLOTS).to_string();
    let start = |slot: usize| {
        let mut shell = Command::new("unshare");
        shell.args([
            "--mount",
            "sh",
            "-c",
            LOOP,
            "sh",
            &each,
            &format!("bench{slot}"),
        ]);
        shell
            .current_dir(bundles.join(slot.to_string()))
            .spawn()
            .expect("unshare starts")
    };
    let loops: Vec<_> = (0..SLOTS).map(start).collect();
    for mut running in loops {
        assert!(
            running.wait().expect("it is our child process").success(),
            "crun failed"
        );
    }
}

fn main() {
    let directory = tempfile::tempdir().expect("a directory");
    let image = make_image(directory.path());
    let cluster = BenchCluster::start(&["--phase", "1", "--workers", "1"]);
    copy_bundle(&cluster, &image, directory.path());
    let pair = Pair::measure(
        || run_by_hand(directory.path(), CHUNKS),
        || run(&cluster, &image, CHUNKS),
    );
    let per_second = |total: Duration| CHUNKS as f64 / total.as_secs_f64();
    println!("| | containers/s | ratio | target |\n|---|---|---|---|");
    println!(
        "| `crun run` in a shell loop | {:.0} | 1 | |",
        per_second(pair.baseline)
    );
    println!(
        "| `zg submit --image --wait`, phase 1 | {:.0} | {:.2} | >= 0.8 |",
        per_second(pair.candidate),
        pair.speed_ratio()
    );
    println!("\nslowest/fastest round of `zg submit`: {:.2}", pair.spread);
}
