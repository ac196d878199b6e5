//! What does a view cost a job that is repeated?
//!
//! Both sides run the same command in a project of many small files, which is stored already. The
//! baseline has no view, and gets the project as a plain input, as jobs of release 0.1 did.

use std::fs;
use std::path::Path;

use bench::{BenchCluster, Pair};

const FILES: usize = 2_000;
const CHUNKS: usize = 500;

const READS: &[&str] = &["cat", "0/0"];
const WRITES: &[&str] = &["cp", "0/0", "copy"];

fn run(cluster: &BenchCluster, project: &Path, options: &[&str], command: &[&str]) {
    let mut zg = cluster.zg();
    zg.current_dir(project);
    zg.env("HOME", project.parent().expect("it is in the home"));

    let status = zg.arg("run").args(options).arg("--").args(command).status();
    assert!(status.expect("zg run starts").success(), "the job failed");
}

fn main() {
    let home = tempfile::tempdir().expect("a directory");
    let project = home.path().join("project");
    for number in 0..FILES {
        let directory = project.join((number % 40).to_string());
        fs::create_dir_all(&directory).expect("made");
        fs::write(
            directory.join(number.to_string()),
            format!("{number:04000}"),
        )
        .expect("written");
    }
    let cluster = BenchCluster::start(&["--phase", "1", "--workers", "1"]);

    println!("| | plain input | view | ratio |\n|---|---|---|---|");
    for (title, chunks, command) in [
        ("one chunk", 1, READS),
        ("500 chunks that read a file", CHUNKS, READS),
        ("500 chunks that write one", CHUNKS, WRITES),
    ] {
        let array = format!("--array=1-{chunks}");
        let plain = || {
            run(
                &cluster,
                &project,
                &[&array, "--no-input", "--input=."],
                command,
            )
        };
        let view = || run(&cluster, &project, &[&array], command);
        plain();
        view();

        let pair = Pair::measure(plain, view);
        let [plain, view] = [pair.baseline, pair.candidate].map(|time| time.as_secs_f64() * 1e3);
        let ratio = pair.speed_ratio();
        println!("| {title} | {plain:.0} ms | {view:.0} ms | {ratio:.2} |");
    }
}
