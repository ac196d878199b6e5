//! The errors that need no cluster.

use std::fs::File;

use insta::assert_snapshot;

use crate::zg::{command, transcript};

#[test]
fn a_near_miss_names_the_right_command() {
    let text = transcript(&[
        "worker list",
        "storage ls",
        "result list",
        "version",
        "--json version",
        "info 1",
        "rm 1",
        "workers",
        "lgos 1",
        "node hold",
    ]);
    assert_snapshot!(text);
}

#[test]
fn without_a_cluster_zg_says_how_to_start_one() {
    let text = transcript(&[
        "list",
        "logs 1",
        "cancel 1",
        "job ls",
        "node ls",
        "--cluster /nowhere status",
        "--json status",
    ]);
    assert_snapshot!(text);
}

#[test]
fn a_wrong_option_is_named_with_its_value() {
    let text = transcript(&[
        "submit --nonsense -- true",
        "submit --array 5-1 -- true",
        "submit --array= -- true",
        "submit --array -5-1 -- true",
        "submit --array 0-1099511627775 -- true",
        "submit --mem 4GB -- true",
        "submit --mem 4000 -- true",
        "submit --time-limit 0s -- true",
        "--json wait 5-1",
        "chunk list all",
    ]);
    assert_snapshot!(text);
}

#[test]
fn options_that_do_not_fit_together_are_refused() {
    let text = transcript(&[
        "run",
        "submit --label -- true",
        "run --merge -- true",
        "job ls 1 --all",
        "job ls --attempt 1",
        "logs 1 --follow --attempt 1",
        "dev --phase 3 --masters 1",
        "--json worker settings.toml",
    ]);
    assert_snapshot!(text);
}

#[test]
fn a_dry_run_reports_mistakes() {
    let text = transcript(&[
        "run --dry-run --param x=1,2 -- echo {}",
        "-q run --dry-run --param x=R&D -- sh -c {x}|wc",
        "run --dry-run --param seed=1 -- echo {sed}",
        "run --dry-run --name all -- true",
    ]);
    assert_snapshot!(text);
}

#[test]
fn a_failed_write_is_an_error_on_standard_output_but_not_on_standard_error() {
    let full = || {
        File::options()
            .write(true)
            .open("/dev/full")
            .expect("there is one")
    };
    let outcome = command("completions bash")
        .stdout(full())
        .output()
        .expect("it starts");
    assert_eq!(outcome.status.code(), Some(1));
    assert!(
        String::from_utf8_lossy(&outcome.stderr).contains("cannot print"),
        "{outcome:?}"
    );
    let status = command("--cluster /nowhere status")
        .stderr(full())
        .status()
        .expect("it starts");
    assert_eq!(
        status.code(),
        Some(1),
        "the exit code is that of the first error"
    );
}
