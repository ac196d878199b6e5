//! One request for `zg` and REST, and one selector for every verb.

use serde_json::{Value, json};

use crate::support::{Dev, Http};

#[test]
#[ignore = "ci"]
fn a_printed_request_gives_the_same_job_by_zg_and_by_rest() {
    rootless!();
    let dev = Dev::with_gateway(1);
    let http = Http::of(&dev);
    for name in ["a.txt", "b.txt"] {
        dev.write(name, name);
    }
    dev.write("lines", "one\nzwölf\n");
    let parent = dev.submit(&["--hold", "--", "sh", "-c", "echo 1 > $ZG_OUTPUT_DIR/x"]);
    let line = "--each-line lines --input {a,b}.txt --input /bin/true --input job:last/x --env HOME \
        --stdin lines --mem 1G --retry-on oom --output {c,d} --name again --hold -- true";
    // This time of day does not pass while the test runs.
    let begin = chrono::Local::now() + chrono::TimeDelta::hours(12);
    let line = format!("--begin {} {line}", begin.format("%H:%M"));
    let first = dev.submit(&line.split(' ').collect::<Vec<_>>());
    let printed = dev.job(&first)["spec"].clone();
    assert_eq!(
        printed["input"].as_array().map(Vec::len),
        Some(5 + usize::from(std::path::Path::new("/bin").is_symlink())),
        "the results, the layers, and the fingerprint of an input behind a symlink: {printed}"
    );

    // The meaning of a printed request does not change when the jobs that it names end.
    dev.zg(&["job", "release", &parent]).expect_success();
    dev.expect_finished(&parent);
    let by_rest = http
        .post(
            "/api/v1/jobs",
            &json!({ "command": ["true"], "hold": true }),
        )
        .json()["number"]
        .to_string();

    for printed in [printed, dev.job(&by_rest)["spec"].clone()] {
        dev.write("printed.json", printed.to_string());
        for job in [
            dev.submit(&["--file", "printed.json"]),
            http.post("/api/v1/jobs", &printed).json()["number"].to_string(),
        ] {
            let mut again = dev.job(&job)["spec"].clone();
            if let Some(source) = again.pointer_mut("/inherited/values_of") {
                *source = printed["inherited"]["values_of"].clone();
            }
            assert_eq!(again, printed);
            dev.zg(&["job", "cancel", &job]).expect_success();
        }
    }
    dev.zg(&["job", "cancel", &format!("{first},{by_rest}")])
        .expect_success();

    for (field, value) in [("mem", "4"), ("redundancy", "1"), ("output", "[")] {
        let refused = http
            .post(
                "/api/v1/jobs",
                &json!({ "command": ["true"], field: value }),
            )
            .json();
        let why = refused["error"]["message"]
            .as_str()
            .and_then(|text| text.strip_prefix(&format!("{field}: ")));
        dev.zg(&["submit", &format!("--{field}"), value, "true"])
            .expect_error(2, &[why.expect("it names the field")]);
    }
}

#[test]
fn rest_submits_a_graph_once() {
    rootless!();
    let dev = Dev::with_gateway(1);
    let http = Http::of(&dev);
    let graph = json!({ "name": "pair", "idempotency_key": "pair", "env": { "WORD": "hi" }, "job": [
        { "name": "read", "input": ["job:write/x"], "command": ["cat", "x"] },
        { "name": "write", "command": ["sh", "-c", "echo $WORD > $ZG_OUTPUT_DIR/x"] },
    ] });
    let [first, second]: [Value; 2] = [(); 2].map(|()| http.post("/api/v1/graphs", &graph).json());
    assert_eq!(first, second);
    dev.zg(&["job", "wait", "pair"]).expect_success();
    assert_eq!(dev.zg(&["job", "logs", "pair"]).text(), "hi\n");
    assert_eq!(http.get("/api/v1/jobs/pair").json()["jobs"], 2);
    let wrong = http.post(
        "/api/v1/graphs",
        &json!({ "job": [{ "name": "a", "command": ["true"], "mem": 4 }] }),
    );
    assert!(
        wrong.status == 400
            && wrong.json()["error"]["message"]
                .to_string()
                .contains("job 'a': mem"),
        "{wrong:?}"
    );
}

#[test]
fn a_name_selects_a_job_in_every_verb() {
    rootless!();
    let dev = Dev::start(1);
    let run = |line: &str| dev.zg(&line.split(' ').collect::<Vec<_>>());
    dev.zg(&[
        "run",
        "--name",
        "idx.v2",
        "--",
        "sh",
        "-c",
        "echo made; echo 7 > x",
    ])
    .expect_success();
    assert_eq!(run("job logs idx.v2").text(), "made\n");
    assert_eq!(
        run("run --after idx.v2 --input job:idx.v2/x -- cat x")
            .expect_success()
            .text(),
        "7\n"
    );
    assert_eq!(
        run("run --input job:name:idx.v2/x:y -- cat y")
            .expect_success()
            .text(),
        "7\n"
    );

    assert!(
        run("job resubmit idx.v2.0 --follow --get again")
            .expect_success()
            .text()
            .contains("made\n")
    );
    assert!(dev.directory().join("again/x").exists());
    run("run -- false").expect_error(1, &[]);
    run("job resubmit last.failed --wait").expect_error(1, &["1 failed"]);

    let twins = [(); 2].map(|()| dev.submit(&["--name", "twin", "--hold", "true"]));
    run("job cancel twin").expect_error(2, &[&twins.join(",")]);
    assert_eq!(dev.job("twin")["number"].to_string(), twins[1]);
    run(&format!("job cancel {}", twins[0])).expect_success();
    run("job release twin").expect_success();
    dev.expect_finished(&twins[1]);

    let jobs = "[[job]]\nname = 'one'\ncommand = ['sh', '-c', 'echo 1; echo a > a']\n\
        [[job]]\nname = 'two'\nafter = 'one'\ncommand = ['sh', '-c', 'echo 2; echo b > b']";
    dev.write("two.toml", jobs);
    assert_eq!(run("run --file two.toml").expect_success().text(), "1\n2\n");
    run("job get last").expect_success();
    assert!(
        ["two/one/a", "two/two/b"]
            .iter()
            .all(|path| dev.directory().join(path).exists())
    );
    run("run --after last -- true").expect_success();
}

#[test]
#[ignore = "ci"]
fn accounts_have_ordinary_user_names() {
    rootless!();
    let dev = Dev::with_gateway(1);
    for name in ["user7", "john_doe", "maximilian.mueller"] {
        let http = Http::of_new_user(&dev, name);
        let job = http
            .post("/api/v1/jobs", &json!({ "command": ["true"] }))
            .json()["number"]
            .to_string();
        assert_eq!(dev.wait(&job)["owner"], name);
        dev.zg(&["--cluster", name, "ledger", "account", "info"])
            .expect_success();
        dev.zg(&["ledger", "account", "issue", name, "5.0000 ZIG"])
            .expect_success();
        assert!(
            dev.zg(&["ledger", "account", "balances", name])
                .text()
                .contains("5.0000 ZIG")
        );
    }
}

#[test]
#[ignore = "ci"]
fn every_option_of_a_graph_names_its_own_jobs_first() {
    rootless!();
    let dev = Dev::start(1);
    let run = |text: &str| {
        dev.write("own.toml", text);
        dev.zg(&["run", "--file", "own.toml"])
            .expect_success()
            .text()
    };
    for name in ["prep", "prep.v2"] {
        dev.zg(&["run", "--name", name, "--", "sh", "-c", "echo old > v"])
            .expect_success();
    }
    dev.write(
        "use.sh",
        "#!/bin/sh\n#ZG --name use --input job:prep:p\ncat p/v\n",
    );

    let jobs = "[[job]]\ncommand = ['./use.sh']\n[[job]]\ncommand = ['./use.sh']\n\
                [[job]]\nname = 'prep'\ncommand = ['sh', '-c', 'echo new > v']\n\
                [[job]]\nafter = 'prep'\ninput = 'job:prep.v2/v'\ncommand = ['cat', 'v']\n\
                [[job]]\nafter = 'fail:prep'\ncommand = ['false']";
    let printed = run(jobs);
    assert_eq!(
        (
            printed.matches("new").count(),
            printed.matches("old").count()
        ),
        (2, 1),
        "{printed}"
    );
    dev.zg(&["job", "get", "last/*/v", "some"])
        .expect_error(2, &["is a graph"]);
}

#[test]
#[ignore = "ci"]
fn the_stronger_of_two_spellings_of_an_option_counts() {
    rootless!();
    let dev = Dev::start(1);
    dev.write(
        "show.sh",
        "#!/bin/sh\n#ZG --each-line shared --env A=script\necho $ZG_ENTRY $A\n",
    );
    dev.write("shared", "one\ntwo\n");
    dev.write("show.toml", "entries = ['own']\ncommand = ['./show.sh']");
    assert_eq!(
        dev.zg(&["run", "--env", "A=flag", "--file", "show.toml"])
            .text(),
        "own flag\n"
    );
    for both in [
        "entries = ['a']\neach_line = 'shared'",
        "time_limit = '1h'\ntime-limit = '1s'",
        "idempotency_key = ''",
    ] {
        dev.write("both.toml", format!("command = ['true']\n{both}"));
        dev.zg(&["submit", "--file", "both.toml"])
            .expect_error(2, &["both.toml"]);
    }
}

#[test]
#[ignore = "ci"]
fn braces_mean_the_same_in_inputs_outputs_and_results() {
    rootless!();
    let dev = Dev::start(1);
    let pattern = "{.h,e/a,[b]}.csv";
    std::fs::create_dir(dev.directory().join("e")).expect("made");
    for name in [".h.csv", "e/a.csv", "b.csv", "other.csv"] {
        dev.write(name, name);
    }
    let listed = |input: &str| {
        dev.zg(&["run", "--no-input", "--input", input, "--", "ls", "-A"])
            .expect_success()
            .text()
    };
    assert_eq!(listed(pattern), ".h.csv\na.csv\nb.csv\n");
    let make = "mkdir e; touch .h.csv e/a.csv b.csv other.csv";
    dev.zg(&[
        "run", "--name", "braces", "--output", pattern, "--", "sh", "-c", make,
    ])
    .expect_success();
    assert_eq!(
        listed("job:braces/{e/a,.h,b}.csv"),
        ".h.csv\na.csv\nb.csv\n"
    );
}
