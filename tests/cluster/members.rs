//! Masters that are replaced while jobs run, and processes that join with an invitation.

use std::fs;
use std::path::Path;

use serde_json::Value;

use crate::support::{Dev, Process, free_port, run, short_directory, typed, until, wait_until, zg};

fn expect_runs(dev: &Dev) {
    let job = dev.submit(&["--array", "0-3", "--", "true"]);
    dev.expect_finished(&job);
}

/// Returns the id of the node that keeps its files in `dir`, or `None` if it has not joined yet.
fn node_in(dir: &Path) -> Option<String> {
    let settings = fs::read_to_string(dir.join("settings.toml")).ok()?;
    settings.lines().find_map(|line| {
        Some(
            line.strip_prefix("node = \"")?
                .strip_suffix('"')?
                .to_owned(),
        )
    })
}

#[test]
fn a_cluster_grows_from_one_master_with_one_command_per_process() {
    rootless!();
    let directory = short_directory();
    let dir = directory.path().join("c");
    let zg = |arguments: &[&str]| run(zg(arguments).current_dir(directory.path()));

    // A master that is given a host name listens on all addresses.
    let first = format!("m1=localhost:{}", free_port());
    let output = zg(&["cluster", "init", "c", "--master", &first])
        .expect_success()
        .text();
    assert!(output.contains("zg master m1/settings.toml"), "{output}");

    zg(&["cluster", "init", "c", "--master", &first])
        .expect_error(2, &["already contains a cluster"]);
    zg(&["cluster", "init", "d", "--master", "m1"]).expect_error(2, &["'m1'", "NAME=HOST"]);
    zg(&["cluster", "init", "d", "--master", "a=h", "--master", "b=h"])
        .expect_error(2, &["2 masters"]);
    zg(&[
        "cluster",
        "init",
        "d",
        "--master",
        "a=h",
        "--storage",
        "a=g",
    ])
    .expect_error(2, &["'a' is used twice"]);
    zg(&[
        "cluster",
        "init",
        "d",
        "--master",
        "a=h",
        "--storage",
        "b=h:7001",
    ])
    .expect_error(2, &["h:7001"]);

    let _master = Process::start("zg-master", &dir, "m1/settings.toml", &[]);
    let zg = |arguments: &[&str]| zg(&[&["--cluster", "c"][..], arguments].concat());
    let has = |id: &str, state: &str| {
        let nodes = until("the master answers", || {
            zg(&["--json", "node", "list"]).list("nodes")
        });
        nodes
            .iter()
            .any(|node| node["id"] == *id && node["state"] == *state)
    };

    let mut processes = Vec::new();
    for role in ["storage", "loadbalancer", "worker"] {
        wait_until("the master invites", || {
            zg(&["invite", role]).code == Some(0)
        });
        let invitation = directory.path().join(format!("{role}.invitation"));
        let data = directory.path().join(role);
        processes.push(Process::join(&format!("zg-{role}"), &invitation, &data));
        until("the node is up", || {
            node_in(&data).filter(|id| has(id, "up"))
        });
        // Each invitation admits one node.
        let other = directory.path().join("other");
        let refused = Process::join(&format!("zg-{role}"), &invitation, &other)
            .last_words(directory.path(), "other");
        assert!(refused.contains("was used already"), "{refused}");
        fs::remove_dir_all(other).expect("it has a key, but no settings");
    }

    assert_eq!(
        zg(&["run", "--no-input", "--", "echo", "hello"])
            .expect_success()
            .text(),
        "hello\n"
    );
    let events = zg(&["events"]).text();
    assert!(
        events.contains("invite 1 nodes with role storage"),
        "{events}"
    );

    // A worker that exits while idle is listed neither as up nor as lost. It can restart without
    // its invitation.
    let worker = processes.pop().expect("it was started last");
    let data = directory.path().join("worker");
    let id = node_in(&data).expect("it has joined");
    worker.signal(libc::SIGTERM);
    wait_until("the worker has left", || {
        !has(&id, "up") && !has(&id, "unready") && !has(&id, "lost")
    });

    let settings = data.join("settings.toml");
    let start = |masters: &str| {
        let variables = [("ZG_MASTERS", masters)];
        Process::start_in(&variables, "zg-worker", &data, "settings.toml", &[])
    };
    let output = start("tcp://127.0.0.1:1").last_words(&data, "settings.toml");
    assert!(
        output.contains("'tcp://127.0.0.1:1' is not a master address"),
        "{output}"
    );

    let text = fs::read_to_string(settings).expect("it is there");
    let value = |name: &str| {
        text.lines()
            .rev()
            .find_map(|line| line.strip_prefix(name))
            .expect("a master")
            .trim_matches('"')
    };
    let _worker = start(&format!("{} {}", value("endpoint = "), value("key = ")));
    wait_until("the worker is back", || has(&id, "up"));
    drop(worker);
}

mod soak {
    use super::*;

    #[test]
    #[ignore = "soak"]
    fn every_initial_master_is_replaced_while_jobs_run_even_one_that_lost_its_log() {
        as_root!();
        let dev = Dev::start_with(2, &["--masters", "3"]);
        let masters = || {
            let nodes = until("the masters answer", || {
                dev.zg(&["--json", "node", "list"]).list("nodes")
            });
            nodes
                .into_iter()
                .filter(|node| node["role"] == "master")
                .collect::<Vec<_>>()
        };

        let before = dev.submit(&["--array", "0-9", "--", "true"]);
        typed(&dev, "echo old | zg secret set KEY").expect_success();
        fs::remove_dir_all(dev.cluster.join("master2/log")).expect("it is removed");
        dev.signal("master2", libc::SIGKILL);
        dev.wait_until("master2 refuses to start", || {
            dev.logs().contains("zg node remove-master")
        });

        dev.zg(&["invite", "master", "--uses", "3"])
            .expect_success();
        let invitation = dev.directory().join("master.invitation");
        let mut successors = Vec::new();
        for n in [2, 1, 3] {
            let dir = dev.directory().join(format!("new{n}"));
            successors.push(Process::join("zg-master", &invitation, &dir));
            dev.wait_until("the new master has caught up", || {
                let Some(id) = node_in(&dir) else {
                    return false;
                };
                let is_member = |node: &Value| node["is_learner"] == false && node["state"] == "up";
                masters()
                    .iter()
                    .any(|node| node["id"] == *id && is_member(node))
            });
            expect_runs(&dev);
            // If this master is the leader, it hands over the leadership before it is removed.
            dev.zg(&["node", "remove-master", &format!("master{n}")])
                .expect_success();
            expect_runs(&dev);
        }

        // All masters listed in the other nodes' settings have been replaced.
        let host = node::directory::host_name();
        assert!(masters().iter().all(|node| node["name"] == host));
        dev.expect_finished(&before);
        assert_eq!(
            dev.chunks(&before).len(),
            10,
            "the initial masters' state is preserved"
        );
        assert_eq!(
            dev.zg(&["run", "--secret", "KEY", "--", "printenv", "KEY"])
                .expect_success()
                .text(),
            "old\n"
        );

        assert!(
            dev.logs().contains("removed from the group"),
            "a removed master ends: {}",
            dev.logs()
        );
        dev.wait_until("it stays down", || {
            dev.logs()
                .contains("master3 was removed from the cluster, so it is not")
        });

        // Nodes remember the new masters.
        for node in ["worker1", "loadbalancer1", "storage1"] {
            dev.signal(node, libc::SIGKILL);
        }
        dev.write("input", "data");
        dev.wait_until("jobs with inputs run again", || {
            dev.zg(&["run", "--input", "input", "--", "true"]).code == Some(0)
        });
    }
}
