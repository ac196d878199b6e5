//! Each fault is kept in place until `zg doctor` reports it.

use std::fs;
use std::net::UdpSocket;
use std::process::Command;
use std::thread;

use crate::support::{
    Dev, Operator, Process, SmallDisk, command, run, shell, signal, wait_until, with_own_scratch,
    worker_of,
};

/// Waits until the doctor reports a problem, and its output contains all of `words`.
fn expect_named(mut doctor: impl FnMut() -> Command, words: &[&str]) {
    wait_until(&format!("the doctor prints {words:?}"), || {
        let output = run(&mut doctor());
        output.code == Some(1) && words.iter().all(|word| output.text().contains(word))
    });
}

#[test]
fn a_test_job_runs_on_a_busy_worker_and_is_removed() {
    rootless!();
    let dev = Dev::start_with(1, &["--cpus", "2", "--mem", "512M", "--no-gateway"]);
    let long = dev.submit(&["--cpus", "2", "--mem", "512M", "--", "sleep", "1h"]);
    dev.wait_until("the worker is full", || {
        dev.job(&long)["state"] == "running"
    });
    let waiting = dev.submit(&["--", "true"]);

    // Each worker gets one self-test at a time.
    let outputs = thread::scope(|scope| {
        [(); 3]
            .map(|()| scope.spawn(|| dev.zg(&["doctor"])))
            .map(|doctor| doctor.join().expect("it does not panic"))
    });
    for output in outputs {
        let said = output.text();
        assert!(said.contains("a test job succeeded on 1 worker"), "{said}");
    }

    assert_eq!(dev.list(&["job", "list", "--all"], "jobs").len(), 2);
    assert_eq!(dev.job(&waiting)["state"], "waiting");
}

#[test]
#[ignore = "ci"]
fn a_worker_on_which_jobs_fail_is_named() {
    as_root!();
    let dev = Dev::start(1);
    dev.zg(&["invite", "worker"]).expect_success();
    let mut without_shell = command("unshare");
    without_shell
        .args(["--mount", "sh", "-c"])
        .arg("mount --bind /bin/false /bin/sh && exec \"$0\" join worker.invitation --dir w --name bad")
        .arg("zg")
        .current_dir(dev.directory());
    let _worker = Process::of(&mut without_shell, &dev.directory().join("bad.log"));

    expect_named(
        || dev.command(&["doctor"]),
        &[
            "the test job failed on worker bad: exit 1",
            "succeeded on 1 worker",
        ],
    );
}

#[test]
#[ignore = "ci"]
fn a_wrong_address_is_named_until_it_is_corrected() {
    as_root!();
    let dev = Dev::start(1);
    let doctor = || dev.command(&["doctor"]);
    dev.configure(&["storage1"], |settings| {
        format!("endpoint = \"tcp://127.0.0.1:1\"\n{settings}")
    });
    expect_named(
        doctor,
        &[
            "cannot reach storage storage1 at tcp://127.0.0.1:1",
            "set address",
        ],
    );

    dev.configure(&["storage1"], |settings| {
        settings.split_once('\n').expect("two lines").1.into()
    });
    dev.wait_until("all is well", || dev.zg(&["doctor"]).code == Some(0));
}

mod soak {
    use super::*;

    #[test]
    #[ignore = "soak"]
    fn a_missing_backup_and_a_wrong_clock_are_named() {
        as_root!(Program("faketime"));
        // With a single master, the doctor cannot tell which of the two clocks is wrong.
        let dev = Dev::start_with(1, &["--masters", "3", "--no-gateway"]);
        let said = dev.zg(&["doctor"]).expect_success().text();
        assert!(
            ["no backup", "only one operator key", "no problems"]
                .iter()
                .all(|it| said.contains(it)),
            "{said}"
        );
        dev.zg(&["backup", "saved"]).expect_success();
        assert!(
            !dev.zg(&["doctor"])
                .expect_success()
                .text()
                .contains("backup")
        );

        let at = |offset: &str| {
            let mut command = command("faketime");
            command
                .args(["-f", offset])
                .arg("zg")
                .arg("doctor")
                .env("ZG_CLUSTER", &dev.cluster);
            command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
            command
        };
        expect_named(
            || at("+2d"),
            &["the clock of this machine is", "ahead", "timedatectl"],
        );
    }

    #[test]
    #[ignore = "soak"]
    fn the_worker_of_another_account_is_not_tried() {
        as_root!();
        let dev = Dev::start(1);
        shell(&dev, "add ann").expect_success();
        let _worker = worker_of(&dev, "ann");
        dev.wait_until("the doctor names it", || {
            let said = dev.zg(&["doctor"]).text();
            said.contains("no test job ran on worker ann/")
                && said.contains("serves another account")
        });
    }

    #[test]
    #[ignore = "soak"]
    fn a_worker_names_an_address_that_it_cannot_reach() {
        as_root!();
        let dev = Dev::start_with(1, &["--masters", "3", "--no-gateway"]);
        dev.configure(&["storage1"], |settings| {
            format!("endpoint = \"tcp://127.0.0.1:1\"\n{settings}")
        });

        let words = "cannot reach storage storage1 at 127.0.0.1:1: connection refused";
        expect_named(
            || dev.command(&["doctor"]),
            &[&format!("worker worker1 {words}")],
        );
        let log = fs::read_to_string(dev.cluster.join("worker1.log")).expect("a log");
        assert!(log.contains(words), "{log}");

        dev.restart(&[&dev.name_of("is_leader", true)]);
        dev.wait_until("the new leader knows it", || {
            let info = dev.zg(&["node", "info", "worker1"]).text();
            info.contains("127.0.0.1:1: connection refused")
        });
    }

    #[test]
    #[ignore = "soak"]
    fn a_silent_dns_server_is_named() {
        as_root!();
        let dev = Dev::start(1);
        dev.configure(&["storage1"], |settings| {
            format!("endpoint = \"tcp://storage.example:1\"\n{settings}")
        });

        let _silent = UdpSocket::bind("127.53.53.53:53").expect("the port is free");
        let servers = dev.write("resolv.conf", "nameserver 127.53.53.53\n");
        let without_dns = || {
            let mut command = command("unshare");
            command.args([
                "--mount",
                "sh",
                "-c",
                "mount --bind \"$0\" /etc/resolv.conf && exec \"$1\" doctor",
            ]);
            command
                .arg(&servers)
                .arg("zg")
                .env("ZG_CLUSTER", &dev.cluster);
            command
        };
        expect_named(
            without_dns,
            &["storage.example", "the DNS server is silent"],
        );
    }

    #[test]
    #[ignore = "soak"]
    fn dead_masters_are_named() {
        as_root!();
        let dev = Dev::start_with(1, &["--masters", "3", "--no-gateway"]);
        let doctor = || dev.command(&["doctor"]);
        let [first, second] = ["master1", "master2"].map(|name| dev.pid(name));
        signal(first, libc::SIGSTOP);
        expect_named(
            doctor,
            &[
                "master master1 does not answer",
                "zg node remove-master master1",
            ],
        );

        signal(second, libc::SIGSTOP);
        expect_named(doctor, &["no majority: 1 of 3", "zg restore"]);
        dev.zg(&["status"])
            .expect_error(1, &["no majority: 1 of 3"]);
        for (name, line) in [
            ("master3", "no master leads"),
            ("worker1", "no reachable leader"),
            ("storage1", "no reachable leader"),
        ] {
            let log = fs::read_to_string(dev.cluster.join(format!("{name}.log"))).expect("a log");
            assert!((1..=2).contains(&log.matches(line).count()), "{log}");
        }

        [first, second]
            .into_iter()
            .for_each(|pid| signal(pid, libc::SIGCONT));
        dev.wait_until("all is well", || dev.zg(&["doctor"]).code == Some(0));
    }

    #[test]
    #[ignore = "soak"]
    fn nodes_with_stalled_disks_take_no_work_and_are_named() {
        as_root!(Program("strace"));
        let dev = Dev::start_with(2, &["--phase", "3", "--no-gateway"]);
        // A node that saves a new list of masters meanwhile would hang, and count as lost instead.
        let contacts = |name: &str| {
            fs::read_to_string(dev.cluster.join(name).join("CONTACTS")).unwrap_or_default()
        };
        dev.wait_until("they know all masters", || {
            ["worker1", "storage1"]
                .iter()
                .all(|it| contacts(it).matches("master tcp").count() == 3)
        });

        let leader = dev.name_of("is_leader", true);
        let stall = |name: &str| {
            let mut strace = command("strace");
            strace.args([
                "-f",
                "-e",
                "trace=fsync,fdatasync",
                "-e",
                "inject=fsync,fdatasync:delay_enter=200s",
                "-p",
            ]);
            Process::of(
                strace.arg(dev.pid(name).to_string()),
                &dev.directory().join(format!("{name}.strace")),
            )
        };
        let stalls = [&*leader, "worker1", "storage1"].map(stall);
        let words = [
            &format!("master {leader}"),
            "worker worker1",
            "storage storage1",
        ]
        .map(|name| format!("the disk of {name} is stalled"));

        expect_named(|| dev.command(&["doctor"]), &[&words[1], &words[2]]);
        let job = dev.submit(&["--array", "1-8", "--", "echo", "ran"]);
        expect_named(|| dev.command(&["doctor"]), &[&words[0], "dmesg"]);
        dev.expect_finished(&job);
        assert_ne!(dev.name_of("is_leader", true), leader);
        let healthy = dev.node("worker2")["id"].clone();
        assert!(
            dev.chunks(&job)
                .iter()
                .all(|chunk| chunk["node"] == healthy),
            "{:?}",
            dev.chunks(&job)
        );

        drop(stalls);
        dev.wait_until("all is well", || dev.zg(&["doctor"]).code == Some(0));
    }

    #[test]
    #[ignore = "soak"]
    fn nodes_with_a_full_disk_start_serve_reads_and_are_named() {
        as_root!();
        let disk = SmallDisk::mount(400);
        let me = Operator::new();
        let _first = me.start("a", "server init --dir a --name a --address 127.0.0.1");
        me.expect_up(3);
        me.says("invite server --uses 2");
        me.says("invite worker");
        let _second = me.start("b", "join server.invitation --dir b --name b");
        me.expect_up(6);

        let start = |name: &str, kind: &str| {
            me.start(
                name,
                &format!(
                    "join {kind}.invitation --dir {} --name {name}",
                    disk.path(name).display()
                ),
            )
        };
        let mut small = [start("c", "server"), start("w", "worker")];
        me.expect_up(10);
        small[1].stop();
        let path = disk.path("w/settings.toml");
        let settings = fs::read_to_string(&path).expect("the worker has settings");
        fs::write(path, with_own_scratch(&settings)).expect("written");
        small[1] = start("w", "worker");
        me.says("run -- echo before");
        small.iter_mut().for_each(Process::stop);

        let zeros = || {
            std::io::copy(
                &mut std::io::repeat(0),
                &mut fs::File::create(disk.path("zeros"))?,
            )
        };
        let are_listed_as_full = || {
            let list = me.says("node list");
            let states = [" master:full,storage:full ", " full "];
            states.iter().all(|state| list.contains(state)) && !list.contains("lost")
        };
        for _ in 0..2 {
            fs::remove_file(disk.path("zeros")).ok();
            zeros().expect_err("the disk is full");
            small = [start("c", "server"), start("w", "worker")];
            let words = ["master c", "storage c", "worker w"]
                .map(|name| format!("the disk of {name} is full"));
            expect_named(
                || me.command("doctor"),
                &[&words[0], &words[1], &words[2], "df -h"],
            );
            wait_until("the nodes are listed as full", are_listed_as_full);
            assert_eq!(me.says("job logs 1"), "before\n");
            small.iter_mut().for_each(Process::stop);
        }

        // Nodes that have started on a full disk recover without another restart.
        let _small = [start("c", "server"), start("w", "worker")];
        wait_until("the nodes are listed as full", are_listed_as_full);
        fs::remove_file(disk.path("zeros")).expect("removed");
        assert_eq!(me.says("run -- echo after"), "after\n");
        wait_until("all is well", || me.zg("doctor").code == Some(0));
    }
}
