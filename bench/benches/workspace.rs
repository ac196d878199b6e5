//! What do a workspace and `--cache` cost when a job is repeated?
//!
//! Both sides run the same command in a project of many small files, which is already stored. The
//! baseline has no workspace, and gets the project as a plain input. The baseline for `--cache` is
//! the same job without that option.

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

    let with_workspace: &[&str] = &[];
    for (baseline, candidate) in [
        (
            ("plain input", &["--no-input", "--input=."][..]),
            ("workspace", with_workspace),
        ),
        (
            ("no cache", with_workspace),
            ("all run", &["--cache=refresh"]),
        ),
        (
            ("no cache", with_workspace),
            ("all are reused", &["--cache"]),
        ),
    ] {
        println!(
            "\n| | {} | {} | ratio |\n|---|---|---|---|",
            baseline.0, candidate.0
        );
        compare(&cluster, &project, baseline.1, candidate.1);
    }
}

/// Prints a row for each kind of job, which runs with both sets of options.
fn compare(cluster: &BenchCluster, project: &Path, baseline: &[&str], candidate: &[&str]) {
    for (title, chunks, command) in [
        ("one chunk", 1, READS),
        ("500 chunks that read a file", CHUNKS, READS),
        ("500 chunks that write one", CHUNKS, WRITES),
    ] {
        let array = format!("--array=1-{chunks}");
        let run_with = |options: &[&str]| {
            run(
                cluster,
                project,
                &[&[&array[..]], options].concat(),
                command,
            )
        };
        run_with(baseline);
        run_with(candidate);

        let pair = Pair::measure(|| run_with(baseline), || run_with(candidate));
        let times = [pair.baseline, pair.candidate].map(|time| time.as_secs_f64() * 1e3);
        let ratio = pair.speed_ratio();
        println!(
            "| {title} | {:.0} ms | {:.0} ms | {ratio:.2} |",
            times[0], times[1]
        );
    }
}
