//! Clusters that are made with `zg server init`, `zg invite` and `zg join`.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::dev::{CommandOutput, run, short_folder, until, zg};
use crate::processes::Process;

/// A person whose home is a temporary folder.
pub struct Operator(pub tempfile::TempDir);

impl Operator {
    /// Like a new `Operator`, but as root it moves the test into a network of its own. Other tests then cannot take the
    /// ports of a server while it is stopped.
    pub fn apart() -> Self {
        // SAFETY: the call has no arguments that point to memory.
        if unsafe { libc::unshare(libc::CLONE_NEWNET) } == 0 {
            run(Command::new("ip")
                .args(["link", "set", "lo", "up"])
                .env("PATH", crate::dev::PATH))
            .expect_success();
        }
        Self(short_folder())
    }

    pub fn home(&self) -> &Path {
        self.0.path()
    }

    pub fn command(&self, line: &str) -> Command {
        let mut command = zg(&line.split(' ').collect::<Vec<_>>());
        command.current_dir(self.home()).env("HOME", self.home());
        command
    }

    pub fn zg(&self, line: &str) -> CommandOutput {
        run(&mut self.command(line))
    }

    pub fn start(&self, log: &str, line: &str) -> Process {
        Process::of(
            &mut self.command(line),
            &self.home().join(format!("{log}.log")),
        )
    }

    pub fn log(&self, name: &str) -> String {
        fs::read_to_string(self.home().join(format!("{name}.log"))).unwrap_or_default()
    }

    /// Runs a command that must succeed, and returns what it prints.
    pub fn says(&self, line: &str) -> String {
        self.zg(line).expect_success().text()
    }

    /// Waits until a log has these words.
    pub fn expect_logged(&self, name: &str, words: &str) {
        assert!(
            until(|| self.log(name).contains(words).then_some(())).is_some(),
            "{words}: {}",
            self.log(name)
        );
    }

    pub fn nodes(&self) -> Vec<Value> {
        let answer: Value =
            serde_json::from_slice(&self.zg("--json node list").stdout).unwrap_or_default();
        answer["nodes"].as_array().cloned().unwrap_or_default()
    }

    pub fn expect_up(&self, count: usize) {
        let is_up = |node: &&Value| node["state"] == "up" && node["is_learner"] == false;
        let found = until(|| (self.nodes().iter().filter(is_up).count() == count).then_some(()));
        assert!(
            found.is_some(),
            "{}\n{}",
            self.zg("node list").text(),
            ["a", "b", "c"].map(|it| self.log(it)).concat()
        );
    }
}

#[test]
fn three_servers_survive_the_first_and_removed_nodes_stay_down() {
    let me = Operator(short_folder());
    me.zg("server run --dir a")
        .expect_error(2, &["has no server"]);
    let mut first = me.start("a", "server init --dir a --name a --address localhost");
    me.expect_up(3);

    me.zg("invite server --uses 2").expect_success();
    me.zg("invite worker").expect_success();
    me.zg("join server.invitation --label a=b")
        .expect_error(2, &["--label is for workers"]);
    me.zg("worker --join server.invitation --dir x")
        .expect_error(1, &["for a server", "zg join"]);
    let mut second = me.start("b", "join server.invitation --dir b --name b");
    me.expect_up(6);
    let mut third = me.start("c", "join server.invitation --dir c --name c");
    let mut worker = me.start(
        "w",
        "join worker.invitation --dir w --name w --label site=north",
    );
    me.expect_up(10);

    me.zg("join server.invitation --dir d")
        .expect_error(1, &["was used already"]);
    me.zg("server init --dir b --address 10.9.9.9")
        .expect_error(1, &["is running in"]);
    me.zg("join worker.invitation --dir w --address 10.9.9.9")
        .expect_error(1, &["is in use"]);
    let text = |path: &str| fs::read_to_string(me.home().join(path)).expect("it is there");
    assert!(!(text("b/master/settings.toml") + &text("w/settings.toml")).contains("10.9.9.9"));

    fs::create_dir_all(me.home().join("mine/jobs/1")).expect("made");
    me.zg("join worker.invitation --dir mine")
        .expect_error(1, &["mine is not empty"]);
    fs::write(
        me.home().join("w/other.toml"),
        text("w/settings.toml").replace("dir = \".\"", "dir = \"../mine\""),
    )
    .expect("written");
    me.zg("worker w/other.toml")
        .expect_error(1, &["would delete", "jobs"]);
    assert!(me.home().join("mine/jobs/1").exists());

    assert!(me.nodes().iter().any(|node| {
        node["endpoint"]
            .as_str()
            .is_some_and(|it| it.contains("//localhost:"))
    }));
    let key = |server: &str| {
        fs::read(me.home().join(server).join("gateway/accounts/gateway.key")).expect("a key")
    };
    assert_eq!(key("a"), key("c"));

    let pids = || {
        me.nodes()
            .iter()
            .map(|node| node["pid"].clone())
            .collect::<Vec<_>>()
    };
    let before = pids();
    before.iter().for_each(|pid| {
        crate::processes::signal(pid.as_i64().expect("a pid") as i32, libc::SIGHUP)
    });
    second.signal(libc::SIGHUP);
    assert_eq!(
        me.zg("run --require site=north -- echo one")
            .expect_success()
            .text(),
        "one\n"
    );
    assert_eq!(pids(), before);

    first.stop();
    assert_eq!(me.zg("run -- echo two").expect_success().text(), "two\n");
    let listed = fs::read_to_string(me.home().join("a/cluster.toml")).expect("it is there");
    let leader = me
        .nodes()
        .into_iter()
        .find(|node| node["is_leader"] == true)
        .expect("there is one");
    assert!(
        listed
            .lines()
            .nth(1)
            .expect("a master")
            .contains(leader["endpoint"].as_str().expect("text")),
        "{listed}"
    );

    let _first = me.start("a", "server init --dir a");
    me.expect_up(10);

    worker.signal(libc::SIGKILL);
    let succeeds = |line: &str| {
        assert!(
            until(|| me.zg(line).code.filter(|code| *code == 0)).is_some(),
            "{line}"
        )
    };
    succeeds("node remove-master c-master");
    assert!(
        until(|| me.log("c").contains("so it is not restarted").then_some(())).is_some(),
        "{}",
        me.log("c")
    );

    third.stop();
    for node in ["w", "c-loadbalancer", "c-storage"] {
        succeeds(&format!("node forget {node}"));
    }
    worker = me.start("w", "worker w/settings.toml");
    assert_eq!(worker.exit_code(), Some(78), "{}", me.log("w"));
    assert_eq!(
        me.start("c", "server run --dir c").exit_code(),
        Some(78),
        "{}",
        me.log("c")
    );

    me.zg("user add ann").expect_success();
    me.zg("login ann.invitation --name work").expect_success();
    assert!(me.zg("whoami").text().starts_with("ann\n"));
    me.zg("invite operator")
        .expect_error(1, &["only operators"]);
    assert!(
        me.zg("--cluster a whoami")
            .text()
            .starts_with("an operator\n")
    );

    me.zg("cluster use other")
        .expect_error(3, &["'other'", "zg cluster list"]);
    me.zg("cluster use a").expect_success();
    let clusters: Value =
        serde_json::from_slice(&me.zg("--json cluster list").stdout).expect("JSON");
    let used = |at: usize| {
        (
            clusters["clusters"][at]["name"].clone(),
            clusters["clusters"][at]["is_used"].clone(),
        )
    };
    assert_eq!(
        [used(0), used(1)],
        [("a".into(), true.into()), ("work".into(), false.into())]
    );
    second.stop();
}
