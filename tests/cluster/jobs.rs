//! Jobs of every kind, from submit to their outputs.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read};
use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;

use serde_json::{Value, json};

use crate::support::{CommandOutput, Dev, Gate, Mark, command_lines, run, signal, until, wait_for};

#[test]
fn lists_and_status_show_the_state_of_the_cluster() {
    rootless!();
    let dev = Dev::start(2);
    let nodes = dev.nodes();
    let names: BTreeSet<&str> = nodes
        .iter()
        .filter_map(|node| node["name"].as_str())
        .collect();
    assert!(
        names
            .into_iter()
            .eq(["loadbalancer1", "master1", "storage1", "worker1", "worker2"]),
        "{nodes:?}"
    );
    assert!(
        nodes
            .iter()
            .all(|node| node["state"] == "up" && node["pid"].as_u64() > Some(1)),
        "{nodes:?}"
    );
    assert_eq!(dev.node("master1")["is_leader"], true);
    assert_eq!(dev.node("loadbalancer1")["is_primary"], true);

    dev.zg(&["run", "--", "true"]).expect_success();
    dev.zg(&["submit", "--wait", "--", "false"])
        .expect_error(1, &["1 failed"]);
    assert_eq!(
        dev.list(&["job", "list", "--filter", "failed"], "jobs")
            .len(),
        1
    );
    assert_eq!(dev.json(&["job", "list"])["jobs"], json!([]));

    for verbs in [
        &["node", "list"][..],
        &["status"],
        &["job", "info", "1"],
        &["chunk", "list", "1"],
        &["file", "ls"],
    ] {
        assert!(!dev.zg(verbs).expect_success().stdout.is_empty());
    }
    assert_eq!(dev.json(&["status"])["status"]["jobs"]["total"], 2);
}

/// `cargo xtask test` requires that this test has passed, so it must never be skipped.
#[test]
fn a_job_runs_on_any_machine() {
    rootless!();
    let dev = Dev::start(1);
    let outcome = dev.zg(&["run", "--", "sh", "-c", "echo out; echo err >&2; exit 7"]);
    assert_eq!((outcome.code, outcome.text().as_str()), (Some(7), "out\n"));
    assert!(outcome.stderr.contains("err\n"), "{outcome:?}");
    let job = dev.job("last");
    assert_eq!(
        (&job["state"], &job["exit"], &job["chunks"]["failed"]),
        (&json!("failed"), &json!(1), &json!(1))
    );

    let outcome = dev.zg(&["--quiet", "run", "--", "sh", "-c", "kill -9 $$"]);
    assert_eq!(outcome.code, Some(137));
    let chunks = dev.chunks("last");
    assert_eq!(
        (&chunks[0]["signal"], &chunks[0]["cause"]),
        (&json!(9), &json!("signal"))
    );
    assert_eq!(
        (&chunks[0]["exit_code"], &chunks[0]["stdout"]),
        (&Value::Null, &Value::Null)
    );
    dev.zg(&["run", "--ignore-failures", "--", "false"])
        .expect_success();

    let outcome = dev.zg(&["run", "--", "no-such-program-anywhere", "x"]);
    outcome.expect_error(
        127,
        &["no-such-program-anywhere is not installed on the worker"],
    );
    dev.zg(&["run", "./no-such-program"])
        .expect_error(127, &["./no-such-program"]);
    dev.zg(&["run", "--", "/etc/passwd"])
        .expect_error(2, &["/etc/passwd is not executable"]);
    dev.zg(&["run", "--", "/etc"]).expect_error(126, &["/etc"]);
}

#[test]
fn an_array_gives_each_chunk_its_number_and_its_logs_are_in_order() {
    rootless!();
    let dev = Dev::start(1);
    let script = "echo $ZG_CHUNK $0 $ZG_ATTEMPT";
    let outcome = dev
        .zg(&[
            "run", "--array", "3-30:3,1", "-I", "{}", "--", "sh", "-c", script, "{}",
        ])
        .expect_success();
    let expected: String = (1..=10)
        .map(|i| i * 3)
        .chain([1])
        .map(|n| format!("{n} {n} 1\n"))
        .collect();

    // `run` prints chunks in the order in which they end.
    let sorted = |text: &str| text.lines().map(str::to_owned).collect::<BTreeSet<_>>();
    assert_eq!(
        (sorted(&outcome.text()), outcome.text().len()),
        (sorted(&expected), expected.len())
    );
    assert_eq!(dev.zg(&["job", "logs", "last"]).text(), expected);
    assert_eq!(
        dev.zg(&["job", "logs", "last.[9,12]"]).text(),
        "9 9 1\n12 12 1\n"
    );

    let numbers: Vec<u64> = dev
        .chunks("last")
        .iter()
        .filter_map(|chunk| chunk["chunk"].as_u64())
        .collect();
    assert_eq!(numbers, [3, 6, 9, 12, 15, 18, 21, 24, 27, 30, 1]);
    dev.zg(&["job", "logs", "last.2"])
        .expect_error(3, &["chunk 2"]);
}

#[test]
fn names_with_spaces_newlines_and_umlauts_reach_the_program_unchanged() {
    rootless!(UserNamespaces);
    let dev = Dev::start(1);
    let name = "häuser und\nwege";
    dev.write(name, "content\n");
    let script = r#"cat "$ZG_INPUT_DIR/$1" "$ZG_INPUT_DIR/dir/$1"; printf '%s|' "$@" "$K"
        printf made >"$ZG_OUTPUT_DIR/$1"; printf kept >"matched $1.txt"; printf no >ignored"#;
    let renamed = format!("{name}:dir/{name}");
    let arguments = [
        "--input",
        name,
        "--input",
        &renamed,
        "--env",
        "K=v w\nü",
        "--output",
        "matched*.txt",
    ];
    let tail = ["--", "sh", "-c", script, "sh", name, "a  b", ""];
    let outcome = dev
        .zg(&[&["run"], &arguments[..], &tail].concat())
        .expect_success();
    assert_eq!(
        outcome.text(),
        format!("content\ncontent\n{name}|a  b||v w\nü|")
    );
    assert_eq!(outcome.stderr, "");
    dev.zg(&["submit", "--input", "no\n\x1b(2J", "--", "true"])
        .expect_error(3, &["no file no\u{fffd}\u{fffd}(2J. See"]);

    let chunks = dev.chunks("last");
    let outputs = chunks[0]["outputs"]
        .as_array()
        .expect("a list")
        .iter()
        .map(|output| {
            let file = output["file"].as_str().expect("an address");
            (
                output["name"].as_str().expect("a name").to_owned(),
                dev.zg(&["file", "cat", file]).text(),
            )
        });
    let expected = [
        (name.to_owned(), "made".to_owned()),
        (format!("matched {name}.txt"), "kept".to_owned()),
    ];
    assert_eq!(outputs.collect::<BTreeSet<_>>(), BTreeSet::from(expected));
}

#[test]
#[ignore = "ci"]
fn outputs_of_one_job_are_inputs_of_the_next() {
    rootless!();
    let dev = Dev::start(1);
    let script = "seq $ZG_CHUNK > $ZG_OUTPUT_DIR/numbers; echo chunk $ZG_CHUNK of $ZG_CHUNK_COUNT";
    let map = dev.submit(&["--array", "1-4", "--", "sh", "-c", script]);
    dev.expect_finished(&map);
    let mut arguments = vec!["run".to_owned()];
    for (index, chunk) in dev.chunks(&map).iter().enumerate() {
        let file = chunk["outputs"][0]["file"].as_str().expect("an address");
        arguments.extend(["--input".to_owned(), format!("{file}:n{index}")]);
        let stdout = chunk["stdout"].as_str().expect("an address");
        assert_eq!(
            dev.zg(&["file", "cat", stdout]).text(),
            format!("chunk {} of 4\n", index + 1)
        );
    }
    arguments.extend(["--", "sh", "-c", "cat $ZG_INPUT_DIR/n* | wc -l"].map(str::to_owned));
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    assert_eq!(dev.zg(&arguments).expect_success().text().trim(), "10");
}

#[test]
fn a_script_is_sent_along_with_its_flags() {
    rootless!();
    let dev = Dev::start(1);
    let script = "#!/bin/sh\n#ZG --name 'my job' --array 1-2 --env GREETING=hello\necho $GREETING $ZG_CHUNK \"$@\"\n";
    dev.write("job.sh", script);
    let outcome = dev
        .zg(&["run", "--env", "GREETING=hi", "./job.sh", "--flag"])
        .expect_success();
    assert_eq!(
        outcome.text().lines().collect::<BTreeSet<_>>(),
        BTreeSet::from(["hi 1 --flag", "hi 2 --flag"])
    );
    assert_eq!(dev.job("last")["name"], "my job");

    // A program too large for the request is sent as a file.
    let large = format!("#!/bin/sh\nwc -c < \"$0\"\nexit\n{}", "#".repeat(2 << 20));
    dev.write("large.sh", &large);
    let outcome = dev.zg(&["run", "./large.sh"]).expect_success();
    assert_eq!(outcome.text().trim(), large.len().to_string());
}

#[test]
fn lines_and_standard_input_reach_the_chunks() {
    rootless!();
    let dev = Dev::start(1);
    let input = "one\ntwo words\n\nfour\n";
    dev.write("lines", input);
    let script = "printf '%s:%s:' {#} \"$ZG_ENTRY\"; cat";
    dev.zg(&[
        "run",
        "--each-line",
        "lines",
        "--stdin",
        "lines",
        "--",
        "sh",
        "-c",
        script,
    ])
    .expect_success();
    let outcome = dev.zg(&["job", "logs", "last"]).expect_success();
    assert_eq!(
        outcome.text(),
        format!("1:one:{input}2:two words:{input}3:four:{input}")
    );
}

#[test]
fn a_failure_is_retried_according_to_the_retry_flags() {
    rootless!();
    let dev = Dev::start(1);
    let script = "[ $ZG_ATTEMPT = 3 ]";
    let job = dev.submit(&[
        "--retries",
        "2",
        "--retry-on",
        "exit=1",
        "--",
        "sh",
        "-c",
        script,
    ]);
    dev.expect_finished(&job);
    assert_eq!(dev.chunks(&job)[0]["attempt"], 3);

    let job = dev.submit(&[
        "--array",
        "1-1000",
        "--max-fails",
        "3",
        "--retries",
        "2",
        "--retry-on",
        "signal",
        "--",
        "false",
    ]);
    assert_eq!(dev.wait(&job)["state"], "aborted");
    assert_eq!(dev.chunks(&job)[0]["attempt"], 1);
}

#[test]
fn the_same_submit_twice_is_one_job() {
    rootless!();
    let dev = Dev::start(1);
    let key = "01927a3e-0000-7000-8000-000000000001";
    let first = dev.json(&["submit", "--idempotency-key", key, "--", "echo", "once"]);
    assert_eq!(first["job"]["id"], key);
    assert_eq!(
        dev.json(&["submit", "--idempotency-key", key, "--", "echo", "once"]),
        first
    );
    let other = dev.zg(&[
        "--json",
        "submit",
        "--idempotency-key",
        key,
        "--",
        "echo",
        "twice",
    ]);
    other.expect_error(1, &["exists_different"]);
    assert_eq!(dev.job("01927a")["id"], key, "a unique prefix names a job");
}

#[test]
fn a_canceled_job_leaves_nothing_running() {
    rootless!();
    let dev = Dev::start(1);
    let mark = Mark::new();
    let job = dev.submit(&[
        "--array",
        "1-50",
        "--env",
        mark.variable(),
        "--",
        "sh",
        "-c",
        "setsid sleep 1000 & wait",
    ]);
    mark.wait_for(2);
    dev.zg(&["job", "wait", &job, "--timeout", "100ms"])
        .expect_error(124, &["has not ended"]);
    dev.zg(&["job", "cancel", &job]).expect_success();
    let record = dev.wait(&job);
    assert_eq!(
        (&record["state"], &record["chunks"]["canceled"]),
        (&json!("canceled"), &json!(50))
    );
    mark.expect_gone();
}

/// Starts `zg run` with these options, and presses Ctrl-C when the masters know that a chunk runs.
/// Its process exists earlier, and Ctrl-C then cancels even a job of one chunk.
fn interrupt_a_run(dev: &Dev, options: &[&str]) -> CommandOutput {
    let mark = Mark::new();
    let words = [
        &["run", "--env", mark.variable()],
        options,
        &["--", "sleep", "1000"],
    ];
    let mut command = dev.command(&words.concat());
    let thread = std::thread::spawn(move || run(&mut command));

    mark.wait_for(1);
    dev.wait_until("a chunk runs", || {
        dev.chunks("last")[0]["state"] == "running"
    });

    let is_run = |words: &[String]| {
        ["run", mark.variable()]
            .iter()
            .all(|word| words.iter().any(|it| it == word))
    };
    let zg = until("zg runs", || {
        command_lines().find(|(_, words)| is_run(words))
    });
    signal(zg.0, libc::SIGINT);

    let output = thread.join().expect("no panic");
    mark.expect_gone();
    output
}

#[test]
fn interrupting_a_run_of_several_chunks_cancels_its_job() {
    rootless!();
    let dev = Dev::start(1);

    interrupt_a_run(&dev, &["--array", "1-2"]).expect_error(130, &["Job 1 was canceled"]);
    assert_eq!(dev.wait("last")["state"], "canceled");
}

#[test]
#[ignore = "ci"]
fn interrupting_a_run_whose_job_has_ended_cancels_nothing() {
    rootless!();
    let dev = Dev::start(1);

    // The output is larger than a pipe buffer and a block, so `zg` is still printing when the
    // signal arrives.
    let mut command = dev.command(&["run", "--", "head", "-c", "16777216", "/dev/zero"]);
    let mut child = command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("it starts");
    let mut printed = child.stdout.take().expect("piped");
    printed.read_exact(&mut [0]).expect("printing has begun");
    dev.zg(&["wait", "last"]).expect_success();
    signal(child.id() as libc::pid_t, libc::SIGINT);
    std::io::copy(&mut printed, &mut std::io::sink()).expect("read to its end");
    let output = child.wait_with_output().expect("it ends");
    let told = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.signal(), Some(libc::SIGINT), "{told}");
    let job = dev.job("last");
    assert!(
        told.contains(&format!("Job {} had already ended", job["number"]))
            && !told.contains("was canceled"),
        "{told}"
    );
    assert_eq!(job["state"], "finished");
}

#[test]
fn a_run_prints_a_chunk_as_soon_as_it_has_ended() {
    rootless!();
    let dev = Dev::start(1);

    let gate = Gate::closed();
    let script = format!(
        "[ $ZG_CHUNK != 1 ] || {}; echo chunk $ZG_CHUNK",
        gate.wait()
    );
    let words = [
        "run",
        "--host-tmp",
        "--cpus",
        "0.1",
        "--array",
        "1-3",
        "--",
        "sh",
        "-c",
        &script,
    ];

    let mut child = dev
        .command(&words)
        .stdout(Stdio::piped())
        .spawn()
        .expect("it starts");
    let mut printed = BufReader::new(child.stdout.take().expect("piped"))
        .lines()
        .map(|line| line.expect("text"));

    let early: BTreeSet<String> = printed.by_ref().take(2).collect();
    assert!(early.iter().eq(["chunk 2", "chunk 3"]), "{early:?}");
    gate.open();
    assert_eq!(printed.collect::<Vec<_>>(), ["chunk 1"]);
    assert!(wait_for(&mut child).success());
}

#[test]
#[ignore = "ci"]
fn errors_of_jobs_are_json_if_asked_for() {
    rootless!();
    let dev = Dev::start(1);
    let told = |arguments: &[&str], code: i32| {
        let outcome = dev.zg(&[&["--json"], arguments].concat());
        assert_eq!(outcome.code, Some(code), "{outcome:?}");
        let error: Value =
            serde_json::from_str(&outcome.stderr).expect("one value, and nothing else");
        assert_eq!(error["error"]["code"], "chunks_failed", "{error}");
        assert!(
            error["error"]["hint"]
                .as_str()
                .is_some_and(|hint| hint.contains("zg chunk list")),
            "{error}"
        );
        error["error"]["message"]
            .as_str()
            .expect("a message")
            .to_owned()
    };

    assert!(
        told(&["run", "--", "sh", "-c", "exit 3"], 3).contains("chunk 0 ended with exit code 3")
    );
    assert!(
        told(&["run", "--", "sh", "-c", "kill -9 $$"], 137)
            .contains("chunk 0 was killed by signal 9")
    );
    assert!(
        told(&["run", "--array", "7-8", "--", "false"], 1).contains("2 of 2 chunks did not finish")
    );
    let last = dev.job("last")["number"].as_u64().expect("a number");
    assert!(told(&["job", "wait", "last"], 1).contains(&format!("job {last} failed")));
    dev.zg(&["--json", "run", "--ignore-failures", "--", "false"])
        .expect_success();

    let numbers = |selector: &str| -> Vec<u64> {
        dev.list(&["job", "info", selector], "jobs")
            .iter()
            .filter_map(|job| job["number"].as_u64())
            .collect()
    };
    assert_eq!(
        (numbers("all"), numbers(&format!("1,{last}-9999"))),
        ((1..=last + 1).collect(), vec![1, last, last + 1])
    );
    dev.zg(&["job", "info", "1,9999"])
        .expect_error(3, &["'9999'", "zg job list --all"]);
    dev.zg(&["job", "wait", "1,9999"])
        .expect_error(3, &["'9999'"]);
}

mod soak {
    use super::*;

    #[test]
    #[ignore = "soak"]
    fn every_chunk_of_a_job_without_a_program_is_recorded() {
        as_root!();
        let dev = Dev::start(1);
        dev.zg(&["submit", "--wait", "--noop", "--array", "5-20004"])
            .expect_success();
        let chunks = dev.chunks("last");
        let numbers: Vec<u64> = chunks
            .iter()
            .filter_map(|chunk| chunk["chunk"].as_u64())
            .collect();
        assert!(numbers.into_iter().eq(5..20_005));
        for chunk in &chunks {
            assert_eq!(
                (&chunk["state"], &chunk["exit_code"], &chunk["attempt"]),
                (&json!("finished"), &json!(0), &json!(1))
            );
            assert!(
                chunk["started_at"].is_string() && chunk["started_at"] == chunk["finished_at"],
                "{chunk}"
            );
        }

        let job = dev.job("last");
        assert_eq!(
            (&job["state"], &job["command"]),
            (&json!("finished"), &json!(":noop"))
        );

        // With --noop a command is recorded, but does not run.
        dev.zg(&["run", "--noop", "--", "sh", "-c", "exit 3"])
            .expect_success();
        dev.zg(&["submit"]).expect_error(2, &["COMMAND"]);
    }
}
