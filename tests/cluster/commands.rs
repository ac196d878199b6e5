//! Command lines: literal arguments, patterns, standard input, and the errors for commands that
//! cannot work.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;

use crate::support::{Dev, typed, wait_for};

#[test]
fn arguments_reach_the_program_as_they_were_typed() {
    rootless!();
    let dev = Dev::start(1);
    let printed = |line: &str| typed(&dev, line).expect_success().text();

    assert_eq!(
        printed(r"zg run -- find /etc/passwd -exec ls {} \;"),
        "/etc/passwd\n"
    );

    let words = "'{a:{}}' '{{#}}' '${#}' '%{nothing}' '100%' '$ZG_CHUNK' '' 'a  b'";
    let expected = "{a:{}}|{#}|${#}|%{nothing}|100%|$ZG_CHUNK||a  b|";
    assert_eq!(
        printed(&format!("zg run -- printf '%s|' {words}")),
        expected
    );
}

#[test]
fn a_placeholder_in_the_arguments_is_replaced_on_request() {
    rootless!(UserNamespaces);
    let dev = Dev::start(1);
    let sorted = |line: &str| {
        typed(&dev, &format!("set -o pipefail; {line} | sort"))
            .expect_success()
            .text()
    };
    let expected = "1 a.fa\n2 b.fa\n3 c.fa\n";
    assert_eq!(
        sorted("cd fa && ls *.fa | zg run --each-line /dev/stdin -I {} --input {} -- wc -l {}"),
        expected
    );
    // An input keeps its directory prefix. Without a workspace, it is the only file in that
    // directory.
    let line = "find . -name '[ab].fa' | zg run --no-input --each-line - -I {} --input {} -- sh -c 'wc -l {}; ls fa | wc -l'";
    assert_eq!(sorted(line), "1\n1\n1 ./fa/a.fa\n2 ./fa/b.fa\n");
    assert_eq!(
        sorted("zg run --array 5-6 -I @ -- echo @ {} x@@"),
        "5 {} x55\n6 {} x66\n"
    );
    assert_eq!(
        sorted("zg run --array 1-2 --label -- sh -c 'echo a; printf b'"),
        "1: a\n1: b\n2: a\n2: b\n"
    );

    typed(&dev, "zg run -I {} -- true")
        .expect_error(2, &["no argument and no input contains '{}'"]);
    assert_eq!(
        sorted("ls $PWD/fa/* | zg run --each-line - -I {} --input {} -- grep -c . {}"),
        "1\n2\n3\n"
    );
    typed(
        &dev,
        "echo none | zg run --each-line - -I {} --input {} -- cat {}",
    )
    .expect_error(3, &["no file none"]);
}

#[test]
#[ignore = "ci"]
fn standard_input_is_stored_on_request() {
    rootless!(UserNamespaces);
    let dev = Dev::start(1);
    let read = typed(&dev, "echo hello | zg run --stdin - -- cat").expect_success();
    assert_eq!(
        (read.text().as_str(), read.stderr.contains("--stdin")),
        ("hello\n", false),
        "{read:?}"
    );
    assert_eq!(
        typed(&dev, "zg run --stdin - -- cat < fa/b.fa")
            .expect_success()
            .text(),
        "1\n2\n"
    );
    typed(&dev, "zg run --stdin - --each-line - -- cat < fa/b.fa")
        .expect_error(2, &["--each-line and --stdin"]);

    // An inherited pipe that stays open and empty does not block the command.
    let mut command = dev.command(&["run", "--", "true"]);
    let mut child = command
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("it starts");
    let pipe = child.stdin.take();
    assert!(wait_for(&mut child).success());
    drop(pipe);
    let stderr = child.wait_with_output().expect("it has ended").stderr;
    assert_eq!(String::from_utf8_lossy(&stderr), "");
}

#[test]
#[ignore = "ci"]
fn a_pattern_is_expanded_if_quoted_and_explained_if_not() {
    rootless!();
    let dev = Dev::start(1);
    typed(&dev, "zg run --input fa/*.fa -- wc -l")
        .expect_error(2, &["to 3 files", "--input 'fa/*.fa' -- wc -l"]);
    typed(&dev, "cd fa && zg run --input *.fa wc -l").expect_error(2, &["--input '*.fa' -- wc -l"]);
    assert_eq!(
        typed(&dev, "zg run --input 'fa/*.fa:.' -- sh -c 'cat *.fa'")
            .expect_success()
            .text(),
        "1\n1\n2\n1\n2\n3\n"
    );
    typed(&dev, "zg run --input '*.bam' -- true").expect_error(3, &["no file matches '*.bam'"]);

    typed(&dev, "zg run --no-input -- cat fa/a.fa").expect_error(1, &["No such file"]);
    let sent = typed(
        &dev,
        "zg run --no-input --input fa/a.fa:fa/a.fa -- cat fa/a.fa",
    );
    assert_eq!(sent.expect_success().text(), "1\n");
}

#[test]
#[ignore = "ci"]
fn a_command_that_cannot_work_is_refused_with_its_cause() {
    rootless!();
    let dev = Dev::start(1);
    typed(&dev, "true").expect_success();
    let write = |name: &str, text: &str, mode| {
        let path = dev.directory().join("typed").join(name);
        fs::write(&path, text).expect("written");
        fs::set_permissions(&path, Permissions::from_mode(mode)).expect("ours");
    };
    write("crlf.sh", "#!/bin/sh\r\necho hi\r\n", 0o755);
    typed(&dev, "zg run ./crlf.sh").expect_error(
        2,
        &["Windows line endings (CRLF)", r"sed -i 's/\r$//' ./crlf.sh"],
    );

    write("plain.sh", "#!/bin/sh\n#SBATCH --mem=4G\necho hi\n", 0o644);
    typed(&dev, "zg run $PWD/plain.sh")
        .expect_error(2, &["plain.sh is not executable", "chmod +x /"]);
    let foreign = typed(&dev, "zg run ./plain.sh").expect_success();
    assert_eq!(foreign.text(), "hi\n");
    assert!(
        foreign
            .stderr
            .contains("./plain.sh:2: #SBATCH lines are ignored; write options as #ZG"),
        "{foreign:?}"
    );

    typed(&dev, "zg run ./fa/a.fa").expect_error(2, &["./fa/a.fa is not a program", "chmod +x"]);
    typed(&dev, "zg run 'echo $ZG_CHUNK'")
        .expect_error(2, &["no program is named", "--shell 'echo $ZG_CHUNK'"]);

    write("tool", "#!/bin/sh\necho hi\n", 0o755);
    typed(&dev, "zg run tool").expect_error(
        127,
        &["tool is not installed on the worker", "write ./tool"],
    );
    let ended = typed(&dev, "zg run -- sh -c 'exit 127'");
    assert_eq!(
        (ended.code, ended.stderr.contains("not installed")),
        (Some(127), false),
        "{ended:?}"
    );
    write("interpreted", "#!/opt/no-such-interpreter\n", 0o755);
    typed(&dev, "zg run ./interpreted").expect_error(127, &["needs /opt/no-such-interpreter"]);
}

#[test]
fn stdout_and_stderr_can_be_redirected_to_files_on_the_worker() {
    rootless!();
    let dev = Dev::start(1);
    let line =
        "zg run --array 1-2 --stdout 'out-{#}%' --stderr err -- sh -c 'echo $ZG_CHUNK; echo e >&2'";
    let output = typed(&dev, line).expect_success();
    assert_eq!(
        (output.text().as_str(), output.stderr.contains("e\n")),
        ("", false),
        "{output:?}"
    );
    let read = |name: &str| {
        fs::read_to_string(dev.directory().join("typed").join(name)).expect("it is there")
    };
    assert_eq!(
        [read("out-1%"), read("out-2%"), read("err")],
        ["1\n", "2\n", "e\ne\n"]
    );
    typed(&dev, "zg run --stdout 'out-{zg.number}' -- true")
        .expect_error(2, &["{zg.number}", "{#}"]);
}

#[test]
fn the_sandbox_of_nodes_and_chunks_is_shown() {
    rootless!(UserNamespaces);
    let dev = Dev::start(1);
    let level = dev.node("worker1")["sandbox"].clone();
    assert_eq!(level, "user");
    assert!(dev.node("master1")["sandbox"].is_null());
    let info = dev.zg(&["node", "info", "worker1"]).expect_success().text();
    assert!(
        info.lines().any(|line| line
            .split_whitespace()
            .eq(["sandbox", level.as_str().expect("a word")])),
        "{info}"
    );

    let level_of_run = |flags: &[&str]| {
        dev.zg(&[&["run"], flags, &["--", "true"]].concat())
            .expect_success();
        dev.chunks("last")[0]["sandbox"].clone()
    };
    assert_eq!(
        (level_of_run(&[]), level_of_run(&["--no-sandbox"])),
        (level, "none".into())
    );
    let info = dev.zg(&["chunk", "info", "last.0"]).expect_success().text();
    assert!(
        info.lines()
            .any(|line| line.split_whitespace().eq(["sandbox", "none"])),
        "{info}"
    );
}
