//! Kills, stops, drains and replaces nodes in a cluster that survives the loss of one node of each
//! role.
//!
//! The simulator checks the guarantees under all kinds of faults, and `cargo xtask soak nemesis`
//! injects many more faults into real processes. These tests cover the commands that people use,
//! and check that no chunk runs twice.

use std::collections::BTreeMap;

use crate::support::{Dev, Gate, Mark, Process, signal};

const CHUNKS: u64 = 200;

fn all_are_up(dev: &Dev) {
    dev.wait_until("all nodes are up", || {
        let Some(nodes) = dev.zg(&["--json", "node", "list"]).list("nodes") else {
            return false;
        };
        let count = |state: &str| nodes.iter().filter(|node| node["state"] == state).count();
        count("up") == 9 && count("lost") == 0
    });
}

#[test]
fn every_chunk_runs_once_when_leader_load_balancer_and_storage_node_die() {
    rootless!();
    let dev = Dev::start_with(2, &["--phase", "3", "--no-gateway"]);
    let (journal, mark) = (dev.directory().join("journal"), Mark::new());
    // The last chunks wait for the file `journal.go`, so the job cannot end before the nodes die.
    let script = r#"echo "$ZG_CHUNK" >>"$0"; sleep 0.1; echo out
        until [ $ZG_CHUNK -lt 150 ] || [ -e "$0.go" ]; do sleep 0.1; done"#;
    let array = format!("1-{CHUNKS}");
    let words = [
        "--host-tmp",
        "--array",
        &array,
        "--env",
        mark.variable(),
        "--",
        "sh",
        "-c",
        script,
        &journal.to_string_lossy(),
    ];
    let job = dev.submit(&words);

    // Each chunk appends its number when it starts, so the file lists every start, even those that
    // the cluster did not record.
    let started = || std::fs::read_to_string(&journal).unwrap_or_default();
    dev.wait_until("a third of the chunks have started", || {
        started().lines().count() as u64 >= CHUNKS / 3
    });
    let victims = [
        dev.name_of("is_leader", true),
        dev.name_of("is_primary", true),
        "storage1".to_owned(),
    ];
    for pid in victims.map(|name| dev.pid(&name)) {
        signal(pid, libc::SIGKILL);
    }
    assert!(
        (started().lines().count() as u64) < CHUNKS,
        "they died too late to show anything"
    );
    dev.write("journal.go", "");
    let meanwhile = dev.submit(&["--", "true"]);

    dev.expect_finished(&job);
    dev.expect_finished(&meanwhile);

    let mut starts = BTreeMap::new();
    started()
        .lines()
        .for_each(|chunk| *starts.entry(chunk.to_owned()).or_insert(0) += 1);
    assert!(
        starts.len() as u64 == CHUNKS && starts.values().all(|count| *count == 1),
        "{starts:?}"
    );
    assert_eq!(
        dev.zg(&["job", "logs", &job]).expect_success().text(),
        "out\n".repeat(CHUNKS as usize)
    );
    mark.expect_gone();
    all_are_up(&dev);
}

#[test]
#[ignore = "ci"]
fn files_are_stored_and_read_while_a_storage_node_is_stopped() {
    as_root!();
    let dev = Dev::start_with(1, &["--phase", "3", "--no-gateway"]);
    dev.write("before", "before");
    dev.write("meanwhile", "meanwhile");
    let before = dev.put("before");
    dev.wait_until("the file has two copies", || dev.replicas(&before) == 2);

    dev.signal("storage2", libc::SIGSTOP);
    assert_eq!(
        dev.zg(&["file", "cat", &before]).expect_success().text(),
        "before"
    );
    let meanwhile = dev.put("meanwhile");
    let run = [
        "run",
        "--input",
        "before",
        "--input",
        "meanwhile",
        "--",
        "sh",
        "-c",
        "cat $ZG_INPUT_DIR/*",
    ];
    assert_eq!(dev.zg(&run).expect_success().text(), "beforemeanwhile");

    dev.signal("storage2", libc::SIGCONT);
    dev.wait_until("the new file has two copies", || {
        dev.replicas(&meanwhile) == 2
    });
}

#[test]
fn a_drained_worker_finishes_its_chunks_and_a_drained_primary_hands_over() {
    rootless!();
    let dev = Dev::start_with(2, &["--phase", "2", "--no-gateway"]);
    let gate = Gate::closed();
    let job = dev.submit(&["--array", "1-16", "--host-tmp", "--shell", &gate.wait()]);
    dev.wait_until("the worker runs chunks", || {
        dev.node("worker1")["chunks_running"].as_u64() > Some(0)
    });
    dev.zg(&["node", "drain", "worker1"]).expect_success();
    gate.open();
    dev.zg(&["node", "drain", "worker1", "--wait"])
        .expect_success();
    let worker = dev.node("worker1");
    assert_eq!(
        (&worker["state"], &worker["chunks_running"]),
        (&"draining".into(), &0.into())
    );

    let primary = dev.name_of("is_primary", true);
    dev.zg(&["node", "drain", &primary, "--wait"])
        .expect_success();
    assert_ne!(dev.name_of("is_primary", true), primary);

    dev.expect_finished(&job);
    assert!(
        dev.chunks(&job).iter().all(|chunk| chunk["attempt"] == 1),
        "{:?}",
        dev.chunks(&job)
    );
    let second = dev.submit(&["--array", "1-8", "--", "true"]);
    dev.expect_finished(&second);
    let other = dev.node("worker2")["id"].clone();
    assert!(
        dev.chunks(&second)
            .iter()
            .all(|chunk| chunk["node"] == other),
        "{:?}",
        dev.chunks(&second)
    );

    // A restart does not end the drain.
    dev.restart(&["worker1"]);
    assert_eq!(dev.node("worker1")["state"], "draining");
    for name in ["worker1", &primary] {
        dev.zg(&["node", "undrain", name]).expect_success();
    }
    dev.wait_until("the worker is up", || dev.node("worker1")["state"] == "up");

    dev.zg(&["node", "drain", "master1"])
        .expect_error(2, &["master1 is a master"]);
    dev.zg(&["node", "forget", "master1"])
        .expect_error(2, &["zg node remove-master"]);
    dev.zg(&["node", "forget", "worker1"])
        .expect_error(2, &["worker1 is running", "stop it first"]);
}

mod soak {
    use super::*;

    #[test]
    #[ignore = "soak"]
    fn files_of_a_forgotten_storage_node_are_copied_to_its_successor() {
        as_root!();
        let dev = Dev::start_with(1, &["--phase", "3", "--no-gateway"]);
        dev.write("kept", "kept");
        let file = dev.put("kept");
        dev.wait_until("the file has two copies", || dev.replicas(&file) == 2);

        let gone = dev.pid("storage1");
        dev.signal("storage1", libc::SIGSTOP);
        dev.wait_until("the storage node is lost", || {
            dev.node("storage1")["state"] == "lost"
        });
        dev.zg(&["node", "forget", "storage1"]).expect_success();
        assert_eq!(dev.replicas(&file), 1);

        dev.zg(&["invite", "storage"]).expect_success();
        let (invitation, dir) = (
            dev.directory().join("storage.invitation"),
            dev.directory().join("s3"),
        );
        let successor = Process::join("zg-storage", &invitation, &dir);
        dev.wait_until("the file has two copies again", || dev.replicas(&file) == 2);
        signal(gone, libc::SIGCONT);
        drop(successor);
    }
}
