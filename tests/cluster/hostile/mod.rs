//! An account that attacks the worker's machine and other accounts. These tests back the promises
//! of SECURITY.md.

mod accounts;
mod connections;
mod keys;
mod machine;
mod probe;
mod quota;

use serde_json::Value;

use crate::support::Dev;

const SECRET: &str = "only root knows this";

/// Starts a cluster with the victim `ann` and the attacker `mal`, who has the Unix user `nobody`.
fn with_attacker() -> Dev {
    with_attacker_and(&["--no-gateway"])
}

/// Like `with_attacker`, with these arguments for `zg dev`.
fn with_attacker_and(arguments: &[&str]) -> Dev {
    let accounts = ["--user", "ann", "--user", "mal", "--no-borrow"];
    let dev = Dev::start_with(1, &[&accounts, arguments].concat());
    dev.zg(&["user", "set-unix-user", "mal", "nobody:65534"])
        .expect_success();
    dev
}

fn json(dev: &Dev, who: &str, arguments: &[&str]) -> Value {
    serde_json::from_slice(
        &dev.zg_as(who, &[&["--json"], arguments].concat())
            .expect_success()
            .stdout,
    )
    .expect("JSON")
}
