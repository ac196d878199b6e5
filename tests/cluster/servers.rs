//! Clusters that are made with `zg server init`, `zg invite` and `zg join`.

use std::fs;

use serde_json::Value;

use crate::support::{Operator, signal, wait_until};

#[test]
#[ignore = "ci"]
fn three_servers_survive_the_first_and_removed_nodes_stay_down() {
    as_root!();
    let me = Operator::new();
    me.zg("server run --dir a")
        .expect_error(2, &["has no server"]);
    let mut first = me.start("a", "server init --dir a --name a --address localhost");
    me.expect_up(3);

    me.zg("invite server --uses 2").expect_success();
    me.zg("invite worker").expect_success();
    me.zg("join server.invitation --label a=b")
        .expect_error(2, &["--label applies only to workers"]);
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
    before
        .iter()
        .for_each(|pid| signal(pid.as_i64().expect("a pid") as i32, libc::SIGHUP));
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
        wait_until(&format!("{line} succeeds"), || me.zg(line).code == Some(0));
    };
    succeeds("node remove-master c");
    me.expect_logged("c", "so it is not restarted");

    third.stop();
    for node in ["w", "c"] {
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
    me.zg("user set-operator ann")
        .expect_error(1, &["ask an operator"]);
    assert!(me.zg("--cluster a whoami").text().starts_with("operator\n"));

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
