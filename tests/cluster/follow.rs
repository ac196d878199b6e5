//! Output is read while a chunk runs: every byte once and in order, even if nodes die meanwhile.

use std::io::{BufRead, BufReader, Lines};
use std::ops::Range;
use std::process::{Child, ChildStdout, Stdio};

use crate::support::{Dev, until, wait_for};

/// Writes a line every 200 ms until the file `$0` exists.
const SCRIPT: &str = r#"i=0; while [ ! -e "$0" ]; do i=$((i+1)); echo "line $i"; sleep 0.2; done; echo end; echo told >&2"#;

/// Writes each of 20 lines once the directory `$0` has a file with its number. So all attempts have
/// the same output, however late the test reads it.
const STEPPED_SCRIPT: &str = r#"for i in $(seq 20); do until [ -e "$0/$i" ]; do sleep 0.05; done; echo "line $i"; done; echo end"#;

/// A command whose output is read line by line.
struct Reader {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Reader {
    fn start(dev: &Dev, arguments: &[&str]) -> Reader {
        let mut child = dev
            .command(arguments)
            .stdout(Stdio::piped())
            .spawn()
            .expect("it starts");
        let lines = BufReader::new(child.stdout.take().expect("piped")).lines();
        Reader { child, lines }
    }

    /// Reads `line N` for each number in the range.
    fn expect_lines(&mut self, numbers: Range<usize>) {
        numbers.for_each(|number| {
            assert_eq!(
                self.lines.next().expect("there is more").expect("text"),
                format!("line {number}")
            );
        });
    }

    /// Reads to the end, and asserts that no line from number `first` on is missing or repeated.
    fn expect_rest(mut self, first: usize) {
        let rest: Vec<String> = self.lines.map(|line| line.expect("text")).collect();
        let (end, lines) = rest.split_last().expect("it ends");
        assert_eq!(end, "end");
        let expected: Vec<String> = (first..first + lines.len())
            .map(|number| format!("line {number}"))
            .collect();
        assert_eq!(lines, expected);
        assert!(wait_for(&mut self.child).success());
    }
}

#[test]
fn followers_read_lines_as_they_are_written() {
    rootless!();
    let dev = Dev::start(1);
    let go = dev.directory().join("end of lines");
    let path = go.to_string_lossy().into_owned();
    let mut run = Reader::start(
        &dev,
        &[
            "run",
            "--host-tmp",
            "--no-input",
            "--",
            "sh",
            "-c",
            SCRIPT,
            &path,
        ],
    );

    // The program only ends once `go` exists, so these lines arrive while it is running.
    run.expect_lines(1..4);
    let mut logs = Reader::start(&dev, &["job", "logs", "last", "--follow"]);
    logs.expect_lines(1..3);
    // Without --follow the command prints the output so far.
    let now = dev.zg(&["job", "logs", "last"]).expect_success().text();
    assert!(
        now.starts_with("line 1\nline 2\nline 3\n") && !now.contains("end"),
        "{now}"
    );

    std::fs::write(&go, "").expect("written");
    run.expect_rest(4);
    logs.expect_rest(3);

    let submitted = dev
        .zg(&[
            "submit",
            "--follow",
            "--host-tmp",
            "--no-input",
            "--",
            "sh",
            "-c",
            SCRIPT,
            &path,
        ])
        .expect_success();
    assert!(
        submitted.text() == "job 2\nend\n" && submitted.stderr.contains("told\n"),
        "{submitted:?}"
    );
}

#[test]
#[ignore = "ci"]
fn followers_miss_no_line_when_leader_load_balancer_and_worker_die() {
    as_root!();
    let dev = Dev::start_with(2, &["--phase", "3", "--no-gateway"]);
    let mut run = Reader::start(
        &dev,
        &[
            "run",
            "--host-tmp",
            "--no-input",
            "--",
            "sh",
            "-c",
            STEPPED_SCRIPT,
            &dev.directory().to_string_lossy(),
        ],
    );
    let release = |numbers: Range<usize>| {
        for number in numbers {
            dev.write(&number.to_string(), "");
        }
    };
    release(1..2);
    run.expect_lines(1..2);

    let chunk = || dev.chunks("last")[0].clone();
    let victims = [
        dev.name_of("is_leader", true),
        dev.name_of("is_primary", true),
    ];
    victims
        .iter()
        .for_each(|name| dev.signal(name, libc::SIGKILL));
    release(2..10);
    run.expect_lines(2..10);

    // The next attempt writes the same lines again.
    let worker = until("it runs", || chunk()["node"].as_str().map(str::to_owned));
    dev.signal(&dev.name_of("id", worker), libc::SIGKILL);
    until("it runs again", || (chunk()["attempt"] == 2).then_some(()));
    release(10..20);
    run.expect_lines(10..20);

    release(20..21);
    run.expect_rest(20);
    assert_eq!(chunk()["attempt"], 2);
}
