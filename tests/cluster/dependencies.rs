//! Jobs that wait: `--after`, `--hold`, `--begin` and `zg job explain`. Jobs that run again:
//! `zg job resubmit`.

use crate::support::{Dev, Gate, run};

fn reason(dev: &Dev, job: &str) -> (String, String) {
    let value = dev.json(&["job", "explain", job]);
    let text = |key: &str| value["job"][key].as_str().unwrap_or_default().to_owned();
    (text("reason"), text("detail"))
}

#[test]
fn a_job_starts_when_its_dependencies_have_ended() {
    rootless!();
    let dev = Dev::start(1);
    let gate = Gate::closed();
    let script = format!("[ $ZG_CHUNK = 1 ] || {}", gate.wait());
    let first = dev.submit(&["--array", "1-2", "--host-tmp", "--", "sh", "-c", &script]);
    let each = dev.submit(&[
        "--array",
        "1-2",
        "--after",
        &format!("each:{first}"),
        "--",
        "true",
    ]);
    let all = dev.submit(&["--after", &format!("{first},any:{each}"), "--", "true"]);

    dev.wait_until("the chunk after the ended one finishes", || {
        dev.job(&each)["chunks"]["finished"] == 1
    });
    assert_eq!(dev.job(&each)["chunks"]["waiting"], 1);
    let (code, detail) = reason(&dev, &all);
    assert!(
        code == "dependency" && detail.contains(&first) && detail.contains(&each),
        "{code}: {detail}"
    );

    gate.open();
    dev.expect_finished(&all);
    dev.expect_finished(&each);
    assert_eq!(reason(&dev, &all).0, "");

    let refused = dev.zg(&[
        "submit",
        "--array",
        "1-3",
        "--after",
        &format!("each:{first}"),
        "--",
        "true",
    ]);
    refused.expect_error(2, &["--after", "same array"]);
    dev.zg(&["submit", "--after", "99999", "--", "true"])
        .expect_error(3, &["99999"]);
}

#[test]
#[ignore = "ci"]
fn a_job_that_can_never_start_is_aborted_with_the_cause() {
    rootless!();
    let dev = Dev::start(1);
    let failed = dev.submit(&["--", "false"]);
    let after =
        |kind: &str, job: &str| dev.submit(&["--after", &format!("{kind}:{job}"), "--", "true"]);
    let (ok, fail) = (after("ok", &failed), after("fail", &failed));
    let next = after("ok", &ok);
    dev.expect_finished(&fail);
    assert_eq!(
        (
            dev.wait(&ok)["state"].as_str(),
            dev.wait(&next)["state"].as_str()
        ),
        (Some("aborted"), Some("aborted"))
    );

    let ran = dev.zg(&["run", "--after", &failed, "--", "true"]);
    assert!(
        ran.code == Some(1)
            && ran
                .stderr
                .contains(&format!("aborted: it needs job {failed}")),
        "{ran:?}"
    );
    let (code, detail) = reason(&dev, &next);
    assert!(
        code == "dependency" && detail.contains(&format!("job {ok},")),
        "{code}: {detail}"
    );
}

#[test]
fn a_held_job_starts_when_it_is_released() {
    rootless!();
    let dev = Dev::start(1);
    let job = dev.submit(&["--hold", "--", "true"]);
    assert_eq!(reason(&dev, &job).0, "held");
    dev.zg(&["job", "set", &job, "--priority", "3", "-j", "2"])
        .expect_success();
    assert_eq!(dev.job(&job)["state"], "waiting");
    dev.zg(&["job", "release", &job]).expect_success();
    dev.expect_finished(&job);
    dev.zg(&["job", "hold", &job])
        .expect_error(1, &["has already ended"]);
}

#[test]
#[ignore = "ci"]
fn a_job_waits_for_its_begin_time() {
    rootless!();
    let dev = Dev::start(1);
    dev.zg(&["submit", "--begin", "99999999999h", "--", "true"])
        .expect_error(2, &["99999999999h", "ten years"]);
    let waited = dev
        .zg(&["run", "--begin", "3s", "--", "true"])
        .expect_success();
    assert!(waited.stderr.contains("it begins at"), "{waited:?}");
    let job = dev.submit(&["--begin", "1h", "--", "true"]);
    assert_eq!(reason(&dev, &job).0, "begin");
    dev.zg(&["job", "set", &job, "--begin", "1s"])
        .expect_success();
    dev.expect_finished(&job);
}

#[test]
fn failed_chunks_run_again_with_their_numbers_and_lines() {
    rootless!();
    let dev = Dev::start(1);
    dev.write("names", "ann\nbob\neve\n");
    let marker = dev.directory().join("repaired");
    let script = format!(
        "echo {{#}} $ZG_ENTRY $GREETING; [ $ZG_ENTRY = ann ] || [ -e '{}' ]",
        marker.display()
    );
    let each = ["--each-line", "names", "--env", "GREETING=hi", "--host-tmp"];
    let job = dev.submit(&[&each[..], &["--", "sh", "-c", &script]].concat());
    assert_eq!(dev.wait(&job)["chunks"]["failed"], 2);

    dev.write("repaired", "");
    let again =
        dev.json(&["job", "resubmit", &format!("{job}.failed")])["job"]["number"].to_string();
    dev.expect_finished(&again);
    assert_eq!(
        dev.zg(&["job", "logs", &again]).text(),
        "1 ann hi\n2 bob hi\n3 eve hi\n"
    );
    dev.zg(&["job", "resubmit", &format!("{again}.failed")])
        .expect_error(3, &["no failed chunks"]);

    let whole = dev.json(&["job", "resubmit", &job])["job"]["number"].to_string();
    assert_eq!(dev.wait(&whole)["chunks"]["finished"], 3);
}

#[test]
fn some_chunks_of_a_job_are_canceled() {
    rootless!();
    let dev = Dev::start(1);
    let job = dev.submit(&["--array", "1-9", "--hold", "--", "true"]);
    assert_eq!(
        dev.zg(&["job", "cancel", &format!("{job}.[2-4,7]")]).text(),
        format!("job {job}: 4 chunks canceled\n")
    );
    dev.zg(&["job", "release", &job]).expect_success();
    let counts = dev.wait(&job)["chunks"].clone();
    assert_eq!(
        (counts["finished"].as_u64(), counts["canceled"].as_u64()),
        (Some(5), Some(4))
    );
}

#[test]
#[ignore = "ci"]
fn lists_have_local_times_and_a_timeline_shows_where_chunks_ran() {
    rootless!();
    let dev = Dev::start(1);
    let job = dev.submit(&["--array", "1-3", "--", "sleep", "0.05"]);
    dev.expect_finished(&job);
    let hour = |zone: &str| {
        let output = run(dev.command(&["job", "info", &job]).env("TZ", zone)).text();
        let line = output
            .lines()
            .find(|line| line.starts_with("submitted"))
            .expect("a time")
            .to_owned();
        line.rsplit(' ')
            .next()
            .and_then(|time| time.split(':').next()?.parse::<u32>().ok())
            .expect("an hour")
    };
    assert_eq!((hour("UTC0") + 9) % 24, hour("JST-9"));

    let trace: serde_json::Value =
        serde_json::from_str(&dev.zg(&["job", "timeline", &job]).text()).expect("JSON");
    let events = trace["traceEvents"].as_array().expect("events").clone();
    let bars: Vec<_> = events.iter().filter(|event| event["ph"] == "X").collect();
    assert!(
        bars.len() == 3 && bars.iter().all(|bar| bar["dur"].as_u64() >= Some(50_000)),
        "{trace}"
    );
    assert!(events.iter().any(|event| {
        event["args"]["name"]
            .as_str()
            .is_some_and(|name| name.starts_with("worker"))
    }));
}
