//! Graphs of jobs from files, and inputs that do not exist when their job is submitted.

use crate::support::Dev;

fn submit_file(dev: &Dev, arguments: &[&str]) -> String {
    dev.json(&[&["submit", "--file"], arguments].concat())["job"]["number"].to_string()
}

#[test]
fn jobs_of_a_graph_run_in_dependency_order_and_pass_on_results() {
    rootless!();
    let dev = Dev::start(1);
    dev.write("words", "one two three\n");
    dev.write(
        "graph.toml",
        r#"
name = "count"
env = { LANG = "C" }
input = ["words"]
command = ["sh", "-c", "echo $ZG_CHUNK: $(cat length)"]

[[job]]
name = "sum"
input = ["job:part", "job:split/list:all"]
command = ["sh", "-c", "cat part/*/length | sort -n | tr '\n' ' '; wc -l < all"]

[[job]]
name = "part"
array = "1-3"
input = ["job:split/list"]
command = ["sh", "-c", "sed -n ${ZG_CHUNK}p list | tr -d '\n' | wc -c > $ZG_OUTPUT_DIR/length"]

[[job]]
name = "next"
array = "1-3"
input = ["job:part.{#}/length"]

[[job]]
name = "split"
output = ["list"]
command = ["sh", "-c", "tr ' ' '\n' < words > list"]

[[job]]
name = "rescue"
after = ["fail:split"]
command = ["false"]
"#,
    );

    let graph = submit_file(
        &dev,
        &[
            "graph.toml",
            "--idempotency-key",
            "0192aaaa-0000-7000-8000-000000000001",
        ],
    );
    let waited = dev.zg(&["job", "wait", &graph, "--timeout", "60s"]);
    let info = dev.zg(&["job", "info", &graph]).text();
    assert_eq!(waited.code, Some(0), "{waited:?}\n{info}");

    let job = |position: u64| (graph.parse::<u64>().expect("a number") + position).to_string();
    let record = dev.job(&graph);
    assert_eq!(
        (record["jobs"].as_u64(), record["state"].as_str()),
        (Some(5), Some("finished")),
        "{record}"
    );

    // The jobs are numbered in dependency order, not in the order of the file, so look them up by
    // name.
    let named = |name: &str| {
        let numbers = (1..=5).map(job);
        numbers
            .into_iter()
            .find(|number| dev.job(number)["name"] == name)
            .expect("a job with this name")
    };
    assert_eq!(dev.zg(&["job", "logs", &named("sum")]).text(), "3 3 5 3\n");
    assert_eq!(
        dev.zg(&["job", "logs", &named("next")]).text(),
        "1: 3\n2: 3\n3: 5\n"
    );
    assert_eq!(dev.job(&named("rescue"))["state"], "aborted");
    assert_eq!(
        dev.job(&named("next"))["after"][0],
        format!("each:{}", named("part"))
    );

    // The list has one line for the graph.
    let list = dev.zg(&["job", "list", "--all"]).text();
    assert!(
        list.contains("5 jobs") && !list.contains("rescue"),
        "{list}"
    );
    assert!(info.contains("rescue") && info.contains("split"), "{info}");

    let again = submit_file(
        &dev,
        &[
            "graph.toml",
            "--idempotency-key",
            "0192aaaa-0000-7000-8000-000000000001",
        ],
    );
    assert_eq!(again, graph, "the same graph");
    assert!(
        dev.zg(&["job", "logs", &graph])
            .text()
            .contains("3 3 5 3\n")
    );
    dev.zg(&["chunk", "list", &graph])
        .expect_error(2, &["is a graph", &job(1), &job(5)]);
}

#[test]
#[ignore = "ci"]
fn an_invalid_graph_file_submits_nothing() {
    rootless!();
    let dev = Dev::start(1);
    let before = dev.submit(&["--noop"]);
    let cases = [
        ("[[job]]\ncommand = ['true']\ncpu = 2", "unknown field cpu"),
        (
            "[[job]]\nname = 'a'\nafter = 'b'\ncommand = ['x']\n[[job]]\nname = 'b'\nafter = 'a'\ncommand = ['x']",
            "wait for each other",
        ),
        ("[[job]]\ncommand = 'make all'", "expected a sequence"),
        ("[[job]]\nname = 'a'", "no command"),
        ("name = 'a'", "no command"),
        (
            "[[job]]\ncommand = ['true']\n[[job]]\ncommand = ['true']\nafter = '99999'",
            "99999",
        ),
        (
            "[[job]]\ncommand = ['true']\n[[job]]\ncommand = ['true']\ncpus = 9999",
            "9999",
        ),
        ("[[job]\n", "TOML"),
    ];

    for (text, word) in cases {
        dev.write("wrong.toml", text);
        let output = dev.zg(&["submit", "--file", "wrong.toml"]);
        assert!(
            output.code != Some(0) && output.stderr.contains(word),
            "{text}: {output:?}"
        );
    }
    dev.zg(&["submit", "--file", "nowhere.toml"])
        .expect_error(3, &["nowhere.toml"]);

    let after = dev.submit(&["--noop"]);
    assert_eq!(
        after.parse::<u64>().ok(),
        before.parse::<u64>().ok().map(|number| number + 1),
        "no number was used"
    );
}

#[test]
#[ignore = "ci"]
fn a_canceled_graph_starts_nothing() {
    rootless!();
    let dev = Dev::start(1);
    let jobs = "[[job]]\nname = 'a'\nhold = true\ncommand = ['true']\n\
                [[job]]\nafter = 'any:a'\ncommand = ['true']\n[[job]]\nafter = 'fail:a'\ncommand = ['true']\n";
    dev.write("held.toml", jobs);
    let graph = submit_file(&dev, &["held.toml"]);
    assert_eq!(dev.job(&graph)["chunks"]["waiting"], 3);
    dev.zg(&["job", "cancel", &graph]).expect_success();
    let counts = dev.job(&graph)["chunks"].clone();
    assert_eq!(
        (counts["canceled"].as_u64(), counts["finished"].as_u64()),
        (Some(3), Some(0)),
        "{counts}"
    );
    dev.zg(&["job", "forget", &graph]).expect_success();
    dev.zg(&["job", "info", &graph]).expect_error(3, &[&graph]);
}

#[test]
fn a_job_waits_for_the_one_that_makes_its_inputs() {
    rootless!();
    let dev = Dev::start(1);
    let first = dev.submit(&[
        "--hold",
        "--output",
        "made",
        "--",
        "sh",
        "-c",
        "echo yes > made; : > $ZG_OUTPUT_DIR/empty",
    ]);
    let input = format!("job:{first}");
    let file = dev.submit(&["--input", &format!("{input}/made"), "--", "cat", "made"]);
    let all = dev.submit(&[
        "--input",
        &format!("{input}:all"),
        "--",
        "sh",
        "-c",
        "ls all; cat all/made all/empty",
    ]);
    let missing = dev.submit(&["--input", &format!("{input}/other"), "--", "true"]);
    let matched = dev.submit(&["--input", &format!("{input}/m*"), "--", "cat", "made"]);
    assert_eq!(dev.job(&file)["reason"], "dependency");

    dev.zg(&["job", "release", &first]).expect_success();
    dev.expect_finished(&file);
    dev.expect_finished(&all);
    assert_eq!(dev.zg(&["job", "logs", &file]).text(), "yes\n");
    assert_eq!(dev.zg(&["job", "logs", &all]).text(), "empty\nmade\nyes\n");
    dev.expect_finished(&matched);
    assert_eq!(dev.zg(&["job", "logs", &matched]).text(), "yes\n");
    assert_eq!(dev.wait(&missing)["state"], "failed");
    assert_eq!(dev.chunks(&missing)[0]["cause"], "input_missing");
}

#[test]
#[ignore = "ci"]
fn a_resubmitted_job_reruns_its_aborted_dependents() {
    rootless!();
    let dev = Dev::start(1);
    let marker = dev.directory().join("fixed");
    let script = format!(
        "[ $ZG_CHUNK = 1 ] || [ -e '{}' ] && echo $ZG_CHUNK > number",
        marker.display()
    );
    let first = dev.submit(&[
        "--hold",
        "--array",
        "1-3",
        "--no-sandbox",
        "--no-input",
        "--",
        "sh",
        "-c",
        &script,
    ]);
    let each = dev.submit(&[
        "--array",
        "1-3",
        "--after",
        &format!("each:{first}"),
        "--",
        "true",
    ]);
    let last = dev.submit(&["--after", &each, "--", "true"]);
    let sum = [
        "--",
        "sh",
        "-c",
        "cat all/*/number | tr '\\n' ' '; cat third",
    ];
    let inputs = [
        format!("job:{first}:all"),
        format!("job:{first}.3/number:third"),
    ];
    let sum = dev.submit(&[&["--input", &inputs[0], "--input", &inputs[1]], &sum[..]].concat());

    dev.zg(&["job", "release", &first]).expect_success();
    assert_eq!(
        (&dev.wait(&last)["state"], &dev.wait(&sum)["state"]),
        (&"aborted".into(), &"aborted".into())
    );
    dev.zg(&["job", "resubmit", &sum])
        .expect_error(2, &["--with-dependents"]);

    dev.write("fixed", "");
    let again = dev.json(&[
        "job",
        "resubmit",
        &format!("{first}.failed"),
        "--with-dependents",
    ])["job"]["number"]
        .to_string();
    let record = dev.wait(&again);
    assert_eq!(
        (record["jobs"].as_u64(), record["state"].as_str()),
        (Some(4), Some("finished")),
        "{record}"
    );

    // The new jobs are whole: they include the chunks that had finished.
    assert_eq!(record["chunks"]["total"], 8);
    // The resubmitted `sum` job reads both the old and the new results.
    let sum = record["number"].as_u64().expect("a number") + 4;
    assert_eq!(
        dev.zg(&["job", "logs", &sum.to_string()]).text(),
        "1 2 3 3\n"
    );
}

#[test]
fn the_definition_of_a_job_is_shown_and_can_be_submitted_again() {
    rootless!();
    let dev = Dev::start(1);
    let options = [
        "--mem",
        "64M",
        "--env",
        "A=b c",
        "--retries",
        "2",
        "--retry-on",
        "exit=7",
        "--time-limit",
        "90s",
    ];
    let job = dev.submit(
        &[
            &["--cpus", "0.5", "--array", "2-3"],
            &options[..],
            &["--", "sh", "-c", "echo $A"],
        ]
        .concat(),
    );
    dev.expect_finished(&job);

    let text = dev.zg(&["job", "info", &job]).text();
    for word in ["A=b c", "exit=7", "90s", "64.0 MiB", "0.5"] {
        assert!(text.contains(word), "{word}: {text}");
    }

    dev.write("job.json", dev.job(&job)["spec"].to_string());
    let again = submit_file(&dev, &["job.json"]);
    dev.expect_finished(&again);
    let mut expected = dev.job(&job)["spec"].clone();
    expected["inherited"]["values_of"] = dev.job(&again)["id"].clone();
    assert_eq!(dev.job(&again)["spec"], expected);
    assert_eq!(dev.zg(&["job", "logs", &again]).text(), "b c\nb c\n");
}

#[test]
fn the_time_limit_of_a_running_chunk_is_changed() {
    rootless!();
    let dev = Dev::start(1);
    let job = dev.submit(&["--time-limit", "1h", "--", "sleep", "1000"]);
    dev.wait_until("the chunk runs", || dev.job(&job)["chunks"]["running"] == 1);
    dev.zg(&["job", "set", &job, "--time-limit", "1s"])
        .expect_success();
    assert_eq!(dev.wait(&job)["state"], "failed");
    assert_eq!(dev.chunks(&job)[0]["cause"], "timeout");
}

#[test]
#[ignore = "ci"]
fn a_chunk_that_runs_out_of_memory_is_retried_with_more() {
    as_root!(Cgroups);
    let dev = Dev::start(1);
    let script = "echo $ZG_MEM; head -c 60M /dev/zero | tail -c 60M > /dev/null";
    let job = dev.submit(&[
        "--mem",
        "32M",
        "--retries",
        "3",
        "--retry-wait",
        "0s",
        "--",
        "sh",
        "-c",
        script,
    ]);
    let record = dev.wait(&job);
    assert_ne!(record["memory_bytes"], 32 << 20, "{record}");
    assert_eq!(record["state"], "finished", "{record}");
    let given: u64 = dev
        .zg(&["job", "logs", &job])
        .text()
        .trim()
        .parse()
        .expect("a number");
    assert!(given >= 64 << 20, "{given}");
}
