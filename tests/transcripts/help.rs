//! The short help texts. The long help of all commands is in doc/reference/commands.md.

use std::os::unix::process::CommandExt;

use insta::assert_snapshot;

use crate::zg::{command, transcript};

#[test]
fn zg() {
    let text = transcript(&["--help", "help --all"]);
    assert_snapshot!(text);
}

#[test]
fn run() {
    let text = transcript(&["run -h"]);
    assert_snapshot!(text);
}

#[test]
fn submit() {
    let text = transcript(&["submit -h"]);
    assert_snapshot!(text);
}

#[test]
fn nouns() {
    let text = transcript(&["job -h", "file -h", "node -h", "task -h"]);
    assert_snapshot!(text);
}

#[test]
fn every_role_is_a_command_of_zg_and_runs_under_its_own_name() {
    for role in ["master", "loadbalancer", "storage", "worker", "gateway"] {
        for option in ["-h", "--help", "-V", "--version"] {
            let alone = command(option)
                .arg0(format!("zg-{role}"))
                .output()
                .expect("it exists");
            let inside = command(role).arg(option).output().expect("it exists");
            assert!(
                alone.status.success() && alone.stderr.is_empty(),
                "{role} {option}: {alone:?}"
            );
            assert!(
                String::from_utf8_lossy(&alone.stdout).contains(&format!("zg-{role} ")),
                "{alone:?}"
            );
            assert_eq!(alone, inside);
        }
    }
}
