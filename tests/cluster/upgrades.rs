//! Upgrades and downgrades, as an operator does them by the manual. The second build is this one
//! with a suffix.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use serde_json::Value;

use crate::support::{
    Operator, Process, ZG, command_lines, copy_program, descendants, run, signal, try_signal,
    until, wait_until,
};

/// The machines of an operator. Each has its program in `bin-NAME/zg`.
struct Site(Operator);

impl Site {
    /// Creates the programs `old` and `new`.
    fn new() -> Self {
        let me = Operator::new();
        for name in ["old", "new"] {
            copy_program(ZG, me.home().join(name));
            let append = format!("printf '\\nbuild suffix: {name}' >> {name}");
            run(Command::new("sh")
                .args(["-c", &append])
                .current_dir(me.home()))
            .expect_success();
        }
        Self(me)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.home().join(name)
    }

    /// Replaces the file, as a package manager does.
    fn install(&self, machine: &str, build: &str) {
        let path = self.path(&format!("bin-{machine}/zg"));
        fs::create_dir_all(path.parent().expect("a directory")).expect("created");
        let _ = fs::remove_file(&path);
        fs::hard_link(self.path(build), path).expect("linked");
    }

    fn command(&self, machine: &str, line: &str) -> Command {
        let (usual, mut command) = (
            self.0.command(line),
            Command::new(self.path(&format!("bin-{machine}/zg"))),
        );
        command
            .args(usual.get_args())
            .current_dir(self.0.home())
            .env_clear();
        command.envs(
            usual
                .get_envs()
                .filter_map(|(name, value)| Some((name, value?))),
        );
        command
    }

    fn start(&self, machine: &str, line: &str) -> Process {
        Process::of(
            &mut self.command(machine, line),
            &self.path(&format!("{machine}.log")),
        )
    }

    fn expect_status(&self, words: &str) {
        wait_until(&format!("the status has '{words}'"), || {
            self.0.zg("status").text().contains(words)
        });
    }

    /// Waits until `count` nodes are up, and all nodes of the machine `name` run this build.
    fn expect_running(&self, name: &str, count: usize, build: &str) {
        let build_of = |node: &Value| {
            let printed = Command::new(format!("/proc/{}/exe", node["pid"]))
                .args(["master", "--build"])
                .output();
            printed
                .map(|it| String::from_utf8_lossy(&it.stdout).trim().to_owned())
                .unwrap_or_default()
        };
        let builds = || {
            let is_chosen = |node: &&Value| node["name"] == name;
            self.0
                .nodes()
                .iter()
                .filter(is_chosen)
                .map(build_of)
                .collect::<Vec<_>>()
        };
        until(&format!("{name} runs {build}"), || {
            Some(builds())
                .filter(|all| all.len() == count && all.iter().all(|it| it.ends_with(build)))
        });
    }

    fn prepend(&self, name: &str, line: &str) -> String {
        let text = fs::read_to_string(self.path(name)).expect("read");
        fs::write(self.path(name), format!("{line}\n{text}")).expect("written");
        text
    }
}

#[test]
#[ignore = "ci"]
fn three_servers_are_upgraded_and_downgraded_while_a_chunk_runs() {
    let site = Site::new();
    let me = &site.0;
    for machine in ["a", "b", "c", "w"] {
        site.install(machine, "old");
    }

    let mut servers = vec![site.start("a", "server init --dir a --name a --address 127.0.0.1")];
    me.expect_up(3);
    me.says("invite server --uses 2");
    me.says("invite worker");
    for (name, up) in [("b", 6), ("c", 9)] {
        servers.push(site.start(
            name,
            &format!("join server.invitation --dir {name} --name {name}"),
        ));
        me.expect_up(up);
    }

    let _worker = site.start("w", "join worker.invitation --dir w --name w --cpus 2");
    me.says("run --array 1-3 -- printenv ZG_CHUNK");
    run(me
        .command("submit -- sh -c")
        .arg("trap 'echo $ZG_ATTEMPT; exit' USR1; while :; do sleep 0.1; done"))
    .expect_success();
    me.zg("cluster upgrade")
        .expect_error(1, &["no other build is ready"]);

    let mut install = |position: usize, build: &str| {
        let name = ["a", "b", "c"][position];
        site.install(name, build);
        servers[position].stop();
        servers[position] = site.start(name, &format!("server run --dir {name}"));
    };

    install(1, "new");
    site.expect_status("is ready on 1 of 3 masters");
    let refused = me.zg("cluster upgrade");
    refused.expect_error(1, &["is not ready on"]);
    let said = refused.stderr;
    assert!(
        said.contains("on a, c:") || said.contains("on c, a:"),
        "{said}"
    );
    site.expect_running("b", 3, ".old");
    install(0, "new");
    install(2, "new");
    site.expect_status("is ready on 3 of 3 masters");

    me.says("user add bob");
    me.says("--cluster bob login bob.invitation");
    me.zg("--cluster bob cluster upgrade")
        .expect_error(1, &["ask an operator"]);
    me.zg("--cluster bob node restart --all")
        .expect_error(1, &["ask an operator"]);

    assert!(me.says("cluster upgrade").contains(".old to "));
    for server in ["a", "b", "c"] {
        site.expect_running(server, 3, ".new");
    }
    assert_eq!(me.says("run -- echo new"), "new\n");

    for position in 0..3 {
        install(position, "old");
    }
    site.expect_status("is ready on 3 of 3 masters");
    me.says("cluster upgrade");
    for server in ["a", "b", "c"] {
        site.expect_running(server, 3, ".old");
    }
    assert_eq!(me.says("job logs 1"), "1\n2\n3\n");
    assert!(!me.says("ledger audit").contains("only hashes"));

    site.install("w", "new");
    me.zg("node restart a")
        .expect_error(2, &["a has no worker", "zg node info a"]);
    me.zg(&format!("node restart {}", me.storage_of("a")))
        .expect_error(1, &["not a worker"]);
    me.says("node restart w");
    me.says("node undrain w");
    assert_eq!(me.says("run -- echo still"), "still\n");

    me.says("node restart --all");
    assert!(me.says("node list").contains("restarting"));
    me.says("submit -- echo later");
    site.expect_running("w", 1, ".old");

    let worker = me
        .nodes()
        .into_iter()
        .find(|node| node["name"] == "w")
        .expect("the worker");
    let chunk = descendants(worker["pid"].as_i64().expect("a pid") as i32);
    let is_script = |(pid, words): &(i32, Vec<String>)| {
        chunk.contains(pid) && words.iter().any(|it| it.starts_with("trap"))
    };
    for (pid, _) in command_lines().filter(is_script) {
        try_signal(pid, libc::SIGUSR1);
    }
    me.says("job wait 2");
    assert_eq!(me.says("job logs 2"), "1\n");

    site.expect_running("w", 1, ".new");
    me.says("job wait last");

    // Programs that do not start.
    for (program, why) in [
        (&b""[..], "does not start"),
        (b"#!/bin/sh\nkill -SEGV $$", "SIGSEGV"),
    ] {
        fs::write(site.path("broken"), program).expect("written");
        fs::set_permissions(
            site.path("broken"),
            std::os::unix::fs::PermissionsExt::from_mode(0o755),
        )
        .expect("changed");
        site.install("w", "broken");
        me.zg("node restart w --wait")
            .expect_error(1, &["runs its old program", why]);
    }

    assert!(me.zg("doctor").text().contains("runs its old program"));
    assert_eq!(me.says("run -- echo alive"), "alive\n");
    site.install("w", "old");
    assert!(me.says("node restart w --wait").contains("has restarted"));
    site.expect_running("w", 1, ".old");
}

#[test]
#[ignore = "ci"]
fn a_master_needs_the_program_of_its_log() {
    let site = Site::new();
    let me = &site.0;
    let start = |line: &str| {
        let mut command = site.command("a", line);
        Process::of(command.env_remove("ZG_LINK_PROGRAM"), &site.path("a.log"))
    };
    fs::create_dir(site.path("bin-a")).expect("created");
    // This overwrites the file in place.
    let install = |build: &str| copy_program(site.path(build), site.path("bin-a/zg"));

    install("old");
    let mut server = start("server init --dir a --name a --address 127.0.0.1");
    me.expect_up(3);
    me.says("user add bob");
    server.stop();
    install("new");

    for role in ["master", "storage"] {
        let settings = format!("a/{role}/settings.toml");
        let text = site.prepend(&settings, "colour = 1");
        let line = if role == "master" {
            "master a/master/settings.toml"
        } else {
            "server run --dir a"
        };
        run(&mut site.command("a", line)).expect_error(1, &["colour"]);
        fs::write(site.path(&settings), text).expect("written");
    }
    run(&mut site.command("a", "restore a")).expect_error(1, &["only build", ".old"]);

    let programs = || {
        fs::read_dir(site.path("a/master/programs"))
            .expect("listed")
            .flatten()
            .map(|it| it.path())
    };
    let kept = |build: &str| {
        programs()
            .find(|path| path.to_string_lossy().ends_with(build))
            .expect("it is kept")
    };
    let old = kept(".old");
    fs::rename(&old, site.path("away")).expect("moved");
    let mut server = start("server run --dir a");
    me.expect_logged("a", "this master waits, because it needs build");
    server.stop();

    // A program that may not be executed where it is, as on a file system with `noexec`.
    fs::rename(site.path("away"), &old).expect("moved");
    fs::set_permissions(&old, std::os::unix::fs::PermissionsExt::from_mode(0o600))
        .expect("changed");
    let mut server = start("server run --dir a");
    site.expect_status("is ready on 1 of 1 masters");
    site.expect_running("a", 3, ".old");

    site.prepend("a/storage/settings.toml", "colour = 1");
    let storage = me
        .nodes()
        .into_iter()
        .find(|node| node["role"] == "storage")
        .expect("it runs");
    signal(
        storage["pid"].as_i64().expect("a pid") as i32,
        libc::SIGTERM,
    );
    me.expect_logged("a", "does not know the setting colour");
    let text = fs::read_to_string(site.path("a/storage/settings.toml")).expect("read");
    fs::write(
        site.path("a/storage/settings.toml"),
        text.replace("colour = 1\n", ""),
    )
    .expect("written");

    let new = kept(".new");
    fs::rename(&new, site.path("away")).expect("moved");
    me.zg("cluster upgrade")
        .expect_error(1, &["nothing has changed", "cannot run"]);
    me.says("user add ann");
    fs::rename(site.path("away"), &new).expect("moved");

    // A master that joins with the next build follows when the others have switched.
    site.install("m", "new");
    me.says("invite master");
    let mut joiner = site.start(
        "m",
        "master --join master.invitation --dir m --name m --address 127.0.0.1",
    );
    me.expect_logged("m", "because it needs build");
    me.says("cluster upgrade");
    site.expect_running("a", 3, ".new");
    me.expect_up(4);

    joiner.stop();
    server.stop();
    let backup = fs::read_dir(site.path("a/master/switches"))
        .expect("listed")
        .flatten()
        .next()
        .expect("a backup");
    let said = run(site.command("a", "restore --dir a").arg(backup.path()))
        .expect_success()
        .text();
    assert!(said.contains("ann") && said.contains("bob"), "{said}");
    let _server = start("server run --dir a");
    me.expect_up(3);
    me.says("ledger audit --accept-restore");
}

#[test]
fn zg_dev_switches_by_itself() {
    let site = Site::new();
    for (build, output) in [("old", "old\n"), ("new", "old\nnew\n")] {
        site.install("a", build);
        let log = site.path(&format!("{build}.log"));
        let mut dev = Process::of(
            &mut site.command("a", "dev --dir d --workers 1 --masters 3 --no-gateway"),
            &log,
        );
        site.0.expect_logged(build, "ready: ");
        assert!(
            site.0
                .says("--cluster d status")
                .contains(&format!(".{build}\n")),
            "{}",
            site.0.log(build)
        );
        site.0.says(&format!("--cluster d run -- echo {build}"));
        let logs: String = (1..=output.lines().count())
            .map(|job| site.0.says(&format!("--cluster d job logs {job}")))
            .collect();
        assert_eq!(logs, output);
        dev.stop();
    }
}
