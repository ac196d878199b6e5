//! The people who use a cluster: their shells, accounts and workers.

use std::fs;

use super::command::{CommandOutput, role_command, run};
use super::dev::Dev;
use super::processes::Process;

/// Runs a command line in bash, in a directory that initially holds only `fa/a.fa`, `fa/b.fa` and
/// `fa/c.fa`.
pub fn typed(dev: &Dev, line: &str) -> CommandOutput {
    let directory = dev.directory().join("typed");
    if !directory.exists() {
        fs::create_dir_all(directory.join("fa")).expect("made");
        for (name, lines) in [("a.fa", "1\n"), ("b.fa", "1\n2\n"), ("c.fa", "1\n2\n3\n")] {
            fs::write(directory.join("fa").join(name), lines).expect("written");
        }
    }

    let mut shell = dev.machine.command("bash");
    shell
        .args(["-c", line])
        .env("ZG_CLUSTER", &dev.cluster)
        .current_dir(directory);
    run(&mut shell)
}

/// Runs a line of a shell. `by NAME ARGUMENTS` runs `zg` with the login in the directory NAME, and
/// `add NAME` makes one for a new person with 10 ZIG.
pub fn shell(dev: &Dev, line: &str) -> CommandOutput {
    let functions = r#"by() { zg --cluster "$@"; }
        add() { zg user add $1; by $1 login $1.invitation; rm $1.invitation; zg ledger account issue $1 '10 ZIG'; } >&2"#;
    typed(dev, &format!("set -e\n{functions}\n{line}"))
}

pub fn balance(dev: &Dev, account: &str) -> String {
    dev.json(&["ledger", "account", "balances", account])["balances"][0]["balance"]
        .as_str()
        .expect("a balance")
        .into()
}

/// Starts a worker that `owner` invites, and that has the name `OWNER-pc`. It ends when the result
/// is dropped.
pub fn worker_of(dev: &Dev, owner: &str) -> Process {
    let invitation = format!("{owner}.worker");
    shell(
        dev,
        &format!("by {owner} invite worker; mv worker.invitation ../{invitation}"),
    )
    .expect_success();
    let (name, dir) = (
        format!("{owner}-pc"),
        dev.directory().join(format!("{owner}-pc")),
    );
    let mut command = role_command("zg-worker");
    command
        .arg("--join")
        .arg(dev.directory().join(invitation))
        .arg("--dir")
        .arg(&dir)
        .args(["--name", &name]);
    let worker = Process::of(&mut command, &dir.with_extension("log"));
    dev.wait_until("it is up", || {
        dev.nodes()
            .iter()
            .any(|node| node["name"] == name && node["state"] == "up")
    });
    worker
}

/// Starts a cluster of one worker with two accounts, whose logins are in the directories `ann` and
/// `bob`. Ann's is made by `zg dev`, and Bob's from `bob.invitation`.
pub fn with_ann_and_bob(arguments: &[&str]) -> Dev {
    let dev = Dev::start_with(1, &[&["--user", "ann"], arguments].concat());

    dev.zg(&["user", "add", "bob"]).expect_success();
    dev.zg(&["--cluster", "bob", "login", "bob.invitation"])
        .expect_success();
    dev
}
