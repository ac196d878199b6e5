//! The short helps. The long ones of all commands are in doc/reference/commands.md.

use insta::assert_snapshot;

use crate::zg::transcript;

#[test]
fn zg() {
    let text = transcript(&["--help"]);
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
