//! Every error is clear: it names the value, exits nonzero, and leaves nothing half-done.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

use serde_json::Value;

use crate::support::Dev;

const UNKNOWN: &str = "ffffffff-ffff-8fff-bfff-ffffffffffff";

#[test]
fn a_refused_submission_leaves_no_job() {
    rootless!();
    let dev = Dev::start(1);
    let jobs_and_files = || {
        [
            dev.list(&["job", "list", "--all"], "jobs").len(),
            dev.list(&["file", "ls", "--all"], "files").len(),
        ]
    };
    let before = jobs_and_files();
    let refused =
        |code, arguments: &[&str], words: &[&str]| dev.zg(arguments).expect_error(code, words);
    refused(
        3,
        &["submit", "--input", "missing file.txt", "--", "true"],
        &["missing file.txt"],
    );
    refused(
        3,
        &["submit", "--stdin", "/no/such/input", "--", "true"],
        &["/no/such/input"],
    );
    std::fs::create_dir(dev.directory().join("folder")).expect("made");
    refused(
        2,
        &["submit", "--stdin", "folder", "--", "cat"],
        &["folder is a directory", "--input"],
    );
    refused(
        3,
        &["submit", "--input", UNKNOWN, "--", "true"],
        &[UNKNOWN, "zg file list"],
    );

    refused(
        2,
        &["submit", "--cwd", "x/{zg.jbo}", "--", "true"],
        &["{zg.jbo}", "{zg.job}"],
    );
    refused(
        2,
        &["submit", "--cpus", "4000", "--", "true"],
        &["4000 cpus", "worker"],
    );
    refused(
        2,
        &[
            "submit", "--cpus", "4000", "--input", "dev.log", "--", "true",
        ],
        &["4000 cpus", "worker"],
    );
    refused(
        2,
        &["submit", "--output", "[", "--", "true"],
        &["'['", "--output", "unclosed"],
    );
    refused(
        2,
        &["submit", "--env", "", "--", "true"],
        &["no name", "NAME=VALUE"],
    );
    refused(
        2,
        &["submit", "--input", "dev.log:../x", "--", "true"],
        &["../x"],
    );

    let large = dev.write("arguments", "");
    refused(
        2,
        &["submit", "--each-line", "arguments", "--", "echo"],
        &["arguments", "no lines"],
    );
    File::create(&large)
        .and_then(|file| file.set_len(3 << 30))
        .expect("a sparse file");
    refused(
        2,
        &["submit", "--each-line", "arguments", "--", "echo"],
        &["3221225472 bytes", "the limit for a table"],
    );

    let long = "x".repeat(100_000);
    let words: Vec<&str> = ["submit", "--", "echo"]
        .into_iter()
        .chain([long.as_str(); 12])
        .collect();
    refused(2, &words, &["1200017 bytes", "the limit is 1048576"]);
    assert_eq!(jobs_and_files(), before);
}

#[test]
fn errors_name_the_missing_job_node_or_file() {
    rootless!();
    let dev = Dev::start(1);
    dev.zg(&["job", "info", "7777"])
        .expect_error(3, &["7777", "zg job list --all"]);
    dev.zg(&["chunk", "list", "7777"])
        .expect_error(3, &["7777"]);
    dev.zg(&["node", "info", "worker9"])
        .expect_error(3, &["no machine or node 'worker9'", "zg node list"]);
    dev.zg(&["file", "stat", UNKNOWN])
        .expect_error(3, &[UNKNOWN]);
    dev.zg(&["file", "cat", UNKNOWN])
        .expect_error(3, &[UNKNOWN]);
    dev.zg(&["file", "get", UNKNOWN, "got"])
        .expect_error(3, &[UNKNOWN]);
    assert!(
        !dev.directory().join("got").exists(),
        "nothing half-done is left"
    );
    dev.zg(&["file", "put", "no such file"])
        .expect_error(3, &["no such file", "ls -la"]);

    let outcome = dev.zg(&["--json", "job", "info", "7777"]);
    let error: Value = serde_json::from_str(&outcome.stderr).expect("an error is JSON too");
    assert_eq!(error["error"]["code"], "unknown_job");
}

#[test]
#[ignore = "ci"]
fn a_closed_pipe_ends_a_list_without_an_error() {
    rootless!();
    let dev = Dev::start(1);
    for _ in 0..10 {
        dev.submit(&["--noop"]);
    }

    let mut command = dev.command(&["job", "list", "--all"]);
    let mut child = command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("starts");
    let mut line = String::new();
    BufReader::new(child.stdout.take().expect("piped"))
        .read_line(&mut line)
        .expect("a title");
    let output = child.wait_with_output().expect("ends");
    assert!(line.contains("STATE"), "{line}");
    assert_eq!(String::from_utf8_lossy(&output.stderr), "");
}
