//! Backups and restores, on servers as an operator runs them.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use crate::support::{Operator, Process, connect, run, until};

/// A server in `a` with these lines at the top of its master's settings, a worker in `w`, and the
/// finished job 1.
fn a_cluster(settings: &str) -> (Operator, Process, Process) {
    let me = Operator::new();
    let mut server = me.start("a", "server init --dir a --name a --address 127.0.0.1");
    me.expect_up(3);
    server.stop();
    let path = me.home().join("a/master/settings.toml");
    fs::write(
        &path,
        settings.to_owned() + &fs::read_to_string(&path).expect("settings"),
    )
    .expect("written");
    let server = me.start("a", "server run --dir a");
    me.says("invite worker --uses 2");
    let worker = me.start("w", "join worker.invitation --dir w --name w");
    me.says("run --array 1-3 -- printenv ZG_CHUNK");
    (me, server, worker)
}

/// Runs a new job, and returns its number.
fn runs_a_job(me: &Operator) -> u64 {
    assert_eq!(me.says("run -- echo new"), "new\n");
    me.json("job info last")["job"]["number"]
        .as_u64()
        .expect("a number")
}

fn expect_job_1(me: &Operator) {
    assert_eq!(me.says("job logs 1"), "1\n2\n3\n");
}

#[test]
fn a_backup_is_restored_in_place_and_nodes_need_no_restart() {
    rootless!();
    let (me, mut server, _worker) = a_cluster("backup_dir = \"../../daily\"\n");
    me.says("user add bob");
    fs::write(me.home().join("mine"), "not a backup").expect("written");
    me.zg("backup mine").expect_error(2, &["is not a backup"]);
    me.zg("restore mine --dir a")
        .expect_error(1, &["not a backup"]);
    me.says("--cluster bob login bob.invitation");
    me.zg("--cluster bob backup stolen")
        .expect_error(1, &["only operators"]);

    me.says("backup saved");
    let daily = until("there is a daily backup", || {
        fs::read_dir(me.home().join("daily"))
            .ok()?
            .flatten()
            .find(|it| it.path().extension() == Some("backup".as_ref()))
    });
    for path in [me.home().join("saved"), daily.path()] {
        assert_eq!(
            fs::metadata(path).expect("it exists").permissions().mode() & 0o777,
            0o600
        );
    }

    let lost = runs_a_job(&me);
    me.says("user remove bob");
    me.says("ledger audit");
    let _late = me.start("late", "join worker.invitation --dir late --name late");
    me.expect_up(5);

    me.zg("restore saved --dir a")
        .expect_error(1, &["in use", "Stop the master"]);
    server.stop();
    let cut = fs::read(me.home().join("saved")).expect("read");
    fs::write(me.home().join("cut"), &cut[..cut.len() - 1]).expect("written");
    me.zg("restore cut --dir a")
        .expect_error(1, &["damaged or incomplete"]);

    let said = me.says("restore saved --dir a");
    assert!(
        said.contains("bob") && said.contains("is lost") && !said.contains("cluster move"),
        "{said}"
    );

    let mut server = me.start("a", "server run --dir a");
    me.expect_logged("w", "the cluster was restored: starting afresh");
    me.expect_logged("late", "needs a new invitation");
    expect_job_1(&me);
    me.zg(&format!("job info {lost}"))
        .expect_error(3, &["no job"]);
    let after = runs_a_job(&me);
    assert!(after > 1_000_000);

    me.zg("ledger audit")
        .expect_error(1, &["restored", "were lost", "--accept-restore"]);
    me.says("ledger audit --accept-restore");
    me.zg("--cluster a ledger audit")
        .expect_error(1, &["had verified them up to"]);
    run(me.command("ledger account issue bob").arg("1 ZIG")).expect_success();
    me.says("ledger audit");

    assert!(me.says("status").contains("resume-deletion"));
    me.zg("--cluster bob cluster resume-deletion")
        .expect_error(1, &["ask an operator"]);
    me.says("cluster resume-deletion");
    assert!(!me.says("status").contains("resume-deletion"));

    // The same backup again, in a new directory: no number is used twice.
    server.stop();
    let said = me.says("restore saved --dir b");
    let next = said
        .split_once("the next is job ")
        .and_then(|(_, rest)| rest.lines().next()?.parse::<u64>().ok());
    assert!(next > Some(after), "{said}");
}

#[test]
#[ignore = "ci"]
fn a_backup_with_files_moves_a_cluster_and_the_old_master_stops() {
    as_root!();
    let (me, mut old, _worker) =
        a_cluster("records = { journal_bytes = 200 }\nretention = { jobs_s = 99999999 }\n");
    fs::write(me.home().join("password"), "sesame").expect("written");
    run(me
        .command("secret set WORD")
        .stdin(fs::File::open(me.home().join("password")).expect("open")))
    .expect_success();

    let mut connection = connect(&me.home().join("a"));
    let has_journal = || {
        connection
            .ask(&wire::query::ReadJournal { position: 0 })
            .ok()?
            .file
    };
    until("the journal moves to a stored file", has_journal);

    me.says("backup bare");
    me.says("backup --files saved");

    // The old master keeps its port, so the new one gets another.
    let said = me.says("restore saved --dir b --address 127.0.0.1");
    assert!(
        fs::read_to_string(me.home().join("b/master/settings.toml"))
            .expect("read")
            .contains("99999999")
    );
    let _new = me.start("b", "server run --dir b");
    me.expect_logged(
        "a",
        "the cluster was restored, and continues without this master",
    );
    old.stop();

    let command = said
        .lines()
        .find_map(|line| line.split_once("each machine: zg "))
        .expect("it has moved")
        .1;
    me.says(&format!("{command} --dir w"));
    runs_a_job(&me);
    assert_eq!(
        me.says("run --secret WORD -- printenv WORD").trim(),
        "sesame"
    );

    me.says("node forget --force a");
    me.zg("restore --files bare")
        .expect_error(2, &["without --files"]);
    me.says("restore --files saved");
    expect_job_1(&me);
    assert_eq!(me.json("status")["status"]["files_lost"], 0);

    me.says("user add ann");
    me.says("--cluster ann login ann.invitation");
    run(me.command("ledger account issue ann").arg("1 ZIG")).expect_success();
    me.says("--cluster ann ledger audit --accept-restore");
}

mod soak {
    use super::*;

    #[test]
    #[ignore = "soak"]
    fn a_new_storage_node_takes_over_the_address_of_a_lost_one() {
        as_root!();
        let (me, mut server, _worker) = a_cluster("");
        let read = |path: &str| fs::read_to_string(me.home().join(path)).expect("settings");
        let is_bind = |line: &&str| line.contains("bind = ");
        let old = read("a/storage/settings.toml");

        me.says("invite storage");
        let mut new = me.start(
            "s",
            "storage --join storage.invitation --dir s --name s --address 127.0.0.1",
        );
        me.expect_up(5);
        new.stop();
        server.stop();

        fs::remove_dir_all(me.home().join("a/storage")).expect("removed");
        let new = read("s/settings.toml");
        let lines: Vec<&str> = old
            .lines()
            .filter(is_bind)
            .chain(new.lines().filter(|line| !is_bind(line)))
            .collect();
        fs::write(me.home().join("s/settings.toml"), lines.join("\n")).expect("written");

        let _processes = [
            me.start("s", "storage s/settings.toml"),
            me.start("a", "server run --dir a"),
        ];
        me.says(&format!("node forget --force {}", me.storage_of("a")));
        runs_a_job(&me);
    }

    #[test]
    #[ignore = "soak"]
    fn one_survivor_of_three_continues_and_an_operator_gets_a_new_key() {
        as_root!();
        let (me, mut first, _worker) = a_cluster("");
        me.says("invite server --uses 2");
        let mut second = me.start("b", "join server.invitation --dir b --name b");
        me.expect_up(7);
        let mut third = me.start("c", "join server.invitation --dir c --name c");
        me.expect_up(10);

        // This master has joined late, and still has the whole journal.
        first.stop();
        me.says("ledger audit");
        let kept = runs_a_job(&me);
        let poison = me.json("status")["status"]["commit_index"]
            .as_u64()
            .expect("an index")
            + 1;
        let dropped = runs_a_job(&me);
        third.stop();
        second.stop();

        me.zg("restore b --before 999999")
            .expect_error(1, &["not in the log"]);
        me.says(&format!("restore b --before {poison}"));
        let _second = me.start("b", "server run --dir b");
        let _others = [
            me.start("a", "server run --dir a"),
            me.start("c", "server run --dir c"),
        ];
        ["a", "c"]
            .iter()
            .for_each(|old| me.expect_logged(old, "master was removed from the cluster"));
        assert!(runs_a_job(&me) > 1_000_000);
        expect_job_1(&me);
        assert_eq!(me.says(&format!("job logs {kept}")), "new\n");
        me.zg(&format!("job info {dropped}"))
            .expect_error(3, &["no job"]);

        fs::remove_dir_all(me.home().join(".config")).expect("removed");
        me.zg("key recover --dir w")
            .expect_error(2, &["has no master"]);
        me.says("key recover --dir b");
        me.says("invite master");
        let _master = me.start("m", "join master.invitation --dir m --name m");
        me.expect_up(9);
    }
}
