//! This version must restore the backup of every release, and then give the same responses as that
//! release did. It may add fields. The age of a backup does not matter, because a restored cluster
//! deletes nothing.
//!
//! A fresh record of this version is checked too. `cargo xtask release` sets `RECORD_RELEASE` to
//! the directory that keeps it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Map, Value, json};

use crate::support::{Operator, PATH, Process, run};

/// Commands that fill most tables. Their arguments are separated by `|`.
const HISTORY: &[&str] = &[
    "user|add|ann",
    "user|add|bob",
    "--cluster|ann|login|ann.invitation",
    "user|remove|bob",
    "user|quota|ann|--cpus|3",
    "cluster|pool|matlab=2",
    "budget|set|ann|1000|cpu-hours",
    "--cluster|ann|token|add|--for|never",
    "run|--no-input|--name|sweep|--param|x=1-12|--tag|kind=sweep|--shell|echo {x} >out; echo {x}",
    "--cluster|ann|run|--no-input|--cache|--resource|matlab=1|--mem|64M|--|echo|ann",
    "job|share|1|ann",
    "run|--no-input|--ignore-failures|--retries|1|--retry-wait|1ms|--shell|echo wrong >&2; exit 3",
    "submit|--no-input|--hold|--array|1-4|--time-limit|1h|--input|job:1|--secret|WORD|--shell|cat sweep/x=$ZG_CHUNK/out; echo $WORD",
    "submit|--no-input|--after|ok:4|--array|1-3|--|true",
    "job|cancel|5.2",
    "ledger|account|issue|ann|7 ZIG",
    "project|add|lab|--member|ann",
    "store|add|s3://lab",
    "submit|--no-input|--hold|--nodes|2|--wait-for-workers|--|true",
];
/// Later commands, whose jobs have the directory `notes` as their workspace.
const HISTORY_IN_NOTES: &[&str] = &[
    "run|--cache|--|cat|note",
    "submit|--hold|--project|lab|--preemptible|--|cat|note",
];
/// The files that the commands read, by their path in the home.
const FILES: &[(&str, &str)] = &[
    ("word", "sesame"),
    ("notes/note", "seen\n"),
    (
        ".aws/credentials",
        "[default]\naws_access_key_id=worthless\naws_secret_access_key=worthless\n",
    ),
];
/// The commands whose output is recorded.
const QUERIES: &[&str] = &[
    "job list --all --all-users",
    "job info 1",
    "job info 2",
    "job info 3",
    "job info 4",
    "job info 5",
    "job info 6",
    "job info 7",
    "job info 8",
    "chunk list 1",
    "chunk list 3",
    "chunk list 5",
    "job ls 1",
    "secret list",
    "store list",
    "project list",
    "cluster pool",
    "ledger statement ann",
];
/// Fields that depend on the time or the machine. Only their presence counts.
const CHANGING: &[&str] = &["status", "nodes"];

/// Fails unless `new` has all fields of `old`, with equal values unless `is_exact` is false.
fn expect_within(old: &Value, new: &Value, is_exact: bool, place: &str) {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => {
            for (key, value) in old {
                let found = new
                    .get(key)
                    .unwrap_or_else(|| panic!("{place}.{key} is missing"));
                expect_within(
                    value,
                    found,
                    is_exact && !CHANGING.contains(&&**key),
                    &format!("{place}.{key}"),
                );
            }
        }
        (Value::Array(old), Value::Array(new)) if !is_exact || old.len() == new.len() => {
            for (old, new) in old.iter().zip(new) {
                expect_within(old, new, is_exact, &format!("{place}[]"));
            }
        }
        _ => assert!(!is_exact || old == new, "{place} was {old}, and is {new}"),
    }
}

fn start_worker(me: &Operator, name: &str) -> Process {
    me.says("invite worker");
    me.start(
        name,
        &format!("join worker.invitation --dir {name} --name {name} --trust-all-accounts"),
    )
}

fn run_history(me: &Operator, history: &[&str], directory: &Path) {
    for line in history {
        let (first, rest) = line.split_once('|').expect("several words");
        // Jobs keep their environment, and this test's environment must not become part of a
        // release.
        let mut command = me.command(first);
        command
            .current_dir(directory)
            .env_clear()
            .env("HOME", me.home())
            .env("PATH", PATH)
            .env("XDG_RUNTIME_DIR", "/nonexistent");
        run(command.args(rest.split('|'))).expect_success();
    }
}

fn record(directory: &Path) {
    let me = Operator::new();
    let _server = me.start("a", "server init --dir a --name first --address 127.0.0.1");
    me.expect_up(3);
    let mut worker = start_worker(&me, "w");
    me.expect_up(4);

    for (name, content) in FILES {
        let path = me.home().join(name);
        fs::create_dir_all(path.parent().expect("it is in the home")).expect("made");
        fs::write(path, content).expect("written");
    }

    run(me
        .command("secret set WORD")
        .stdin(fs::File::open(me.home().join("word")).expect("open")))
    .expect_success();
    run_history(&me, HISTORY, me.home());
    run_history(&me, HISTORY_IN_NOTES, &me.home().join("notes"));

    me.says("node drain w --wait");
    worker.stop();
    let queries = QUERIES.iter().chain(&["status", "node list"]);
    let answers: Map<String, Value> = queries
        .map(|line| ((*line).to_owned(), me.json(line)))
        .collect();
    fs::write(
        directory.join("answers.json"),
        format!("{:#}\n", json!(answers)),
    )
    .expect("written");
    run(me
        .command("backup --files")
        .arg(directory.join("cluster.backup")))
    .expect_success();
}

fn check(directory: &Path) {
    let me = Operator::new();
    fs::copy(directory.join("cluster.backup"), me.home().join("saved")).expect("copied");
    me.says("restore saved --dir a --address 127.0.0.1");
    let _server = me.start("a", "server run --dir a");
    let host = node::directory::host_name();
    me.expect_logged("a", &format!("storage {host} registered"));
    let is_lost = |node: &Value| node["role"] == "storage" && node["name"] != host;
    let lost = me.nodes().into_iter().find(is_lost).expect("it is listed");
    let id = lost["id"].as_str().expect("an ID");
    me.says(&format!("node remove --force {id}"));
    me.says("restore --files saved");

    let answers: Map<String, Value> =
        serde_json::from_slice(&fs::read(directory.join("answers.json")).expect("read"))
            .expect("JSON");
    for (line, old) in &answers {
        expect_within(
            old,
            &me.json(line),
            true,
            &format!("{directory:?}: zg {line}: "),
        );
    }

    me.says("ledger audit --accept-restore");
    let _worker = start_worker(&me, "new");
    me.says("job release 4");
    me.says("job wait 4");
    assert_eq!(me.says("job logs 4.3"), "3\nsesame\n");

    me.says("job release 8");
    me.says("job wait 8");
    assert_eq!(me.says("job logs 8"), "seen\n");
}

#[test]
#[ignore = "ci"]
fn the_clusters_of_all_releases_continue() {
    let temporary = tempfile::tempdir().expect("created");
    let fresh = std::env::var_os("RECORD_RELEASE").map_or(temporary.path().into(), PathBuf::from);
    record(&fresh);
    check(&fresh);

    let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/releases");
    for entry in fs::read_dir(releases).expect("listed") {
        let directory = entry.expect("listed").path();
        if directory.is_dir() {
            check(&directory);
        }
    }
}

/// Lists everything below `dir` with the time of its last change.
fn change_times(dir: &Path) -> String {
    run(Command::new("find").arg(dir).args(["-printf", "%p %C@\n"]))
        .expect_success()
        .text()
}

#[test]
#[ignore = "ci"]
fn no_command_changes_a_server_in_an_older_format() {
    let me = Operator::new();
    let mut server = me.start("a", "server init --dir a --name a --address 127.0.0.1");
    me.expect_up(3);
    me.says("backup saved");
    me.says("invite storage");
    server.stop();

    let dir = me.home().join("a");
    for role in ["master", "storage"] {
        fs::remove_file(dir.join(role).join("FORMAT")).expect("removed");
    }
    let before = change_times(&dir);

    for line in [
        "server run --dir a",
        "server init --dir a --address 127.0.0.2",
        "dev --dir a",
        "master a/master/settings.toml",
        "join storage.invitation --dir a/storage --address 127.0.0.2",
        "restore a",
        "restore saved --dir a",
    ] {
        me.zg(line).expect_error(1, &["has format 1,"]);
        assert_eq!(change_times(&dir), before, "zg {line}");
    }
}
