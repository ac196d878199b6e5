//! A data directory in a format that this version does not know is left as it is.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::support::{Operator, run};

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
