//! The API of tasks and their results.

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use crate::support::{Dev, Http, an_image, check_all_lists, command, run};

#[test]
#[ignore = "ci"]
fn an_image_is_registered_run_and_stopped_through_the_task_api() {
    as_root!(Program("crun"), Program("/bin/busybox"));
    let dev = Dev::with_gateway(1);
    let http = Http::of(&dev);
    assert_eq!(
        (http.get("/task/").json(), http.get("/result/").json()),
        (json!([]), json!([]))
    );

    let put = |path: &Path| format!("file:{}", dev.put(path.to_str().expect("text")));
    let image = an_image(
        dev.directory(),
        "hello",
        r#"{"Cmd":["sh","-c","echo $MODE $ZG_CHUNK"]}"#,
        &[],
    );
    let repository = put(&image);
    let created = http.post(
        "/task/",
        &json!({ "repository": repository, "name": "Prüfung Ω", "status": "READY" }),
    );
    assert_eq!(
        (created.status, created.json()),
        (201, json!({ "task_id": 1 })),
        "{created:?}"
    );
    assert!(created.head.contains("location: /task/1/"), "{created:?}");
    let task = http.wait("/task/1/", |task| {
        task["status"] == "READY" || task["status"] == "ERROR"
    });
    assert_eq!(
        (&task["available"], &task["name"], &task["error"]),
        (&json!(true), &json!("Prüfung Ω"), &Value::Null)
    );

    // Run a task three times, then read the result.
    let run = http.post(
        "/task/1/",
        &json!({ "operation": "RUN", "times": 3, "parameters": { "MODE": "fast" } }),
    );
    assert_eq!(
        (run.status, run.json()),
        (200, json!({ "result_id": 1 })),
        "{run:?}"
    );
    let result = http.wait("/result/1/", |result| !result["end"].is_null());
    assert_eq!(
        (&result["status"], &result["counts"]["COMPLETE"]),
        (&json!("COMPLETE"), &json!(3)),
        "{result}"
    );

    let details = http.get("/result/1/detail/").json();
    let ids: Vec<&Value> = details
        .as_array()
        .expect("a list")
        .iter()
        .map(|detail| &detail["detail_id"])
        .collect();
    assert_eq!(ids, [1, 2, 3]);
    assert_eq!(dev.zg(&["job", "logs", "1.1"]).text(), "fast 1\n");

    http.post("/task/1/", &json!({ "command": "sh -c 'exit 3'" }));
    let result = http.wait("/result/2/", |result| !result["end"].is_null());
    assert_eq!(result["status"], "ERROR");
    let detail = http.get("/result/2/detail/4/").json();
    assert_eq!(
        (&detail["exit_code"], &detail["error"]),
        (&json!(3), &json!("exit code 3"))
    );

    // CANCEL has no effect on a run that has started; only KILL ends it.
    http.post("/task/1/", &json!({ "command": ["sleep", "1000"] }));
    http.wait("/result/3/", |result| result["counts"]["RUNNING"] == 1);
    assert_eq!(
        http.post("/result/3/", &json!({ "operation": "CANCEL" }))
            .json()["affected"],
        0
    );
    assert_eq!(
        http.post("/result/3/detail/5/", &json!({ "operation": "CANCEL" }))
            .code(),
        "detail_not_queued"
    );

    let killed = http
        .post("/result/3/", &json!({ "operation": "KILL" }))
        .json();
    assert_eq!(
        (&killed["affected"], &killed["status"]),
        (&json!(1), &json!("KILLED")),
        "{killed}"
    );
    assert_eq!(
        http.post("/result/3/", &json!({ "operation": "KILL" }))
            .code(),
        "result_finished"
    );

    // Filters are applied before the page limit.
    let ids = |path: &str| -> Vec<Value> {
        http.get(path)
            .json()
            .as_array()
            .expect("a list")
            .iter()
            .map(|result| result["id"].clone())
            .collect()
    };
    assert_eq!(ids("/result/?status=ERROR&limit=1"), [2]);
    assert_eq!(ids("/result/?last=1&limit=2"), [3, 2]);
    assert_eq!(ids("/result/?last=1&limit=2&after=2"), [1]);

    // An archive that is not an image is refused, and can be registered again.
    let mut bytes = vec![0; 1024];
    bytes[257..262].copy_from_slice(b"ustar");
    let wrong = json!({ "repository": put(&dev.write("wrong.tar", bytes)), "name": "wrong" });
    assert_eq!(http.post("/task/", &wrong).status, 201);
    let task = http.wait("/task/2/", |task| task["status"] == "ERROR");
    assert!(
        task["error"]
            .as_str()
            .is_some_and(|error| !error.is_empty()),
        "{task}"
    );
    assert_eq!(http.post("/task/2/", &json!({})).code(), "task_not_ready");
    assert_eq!(http.post("/task/", &wrong).status, 200);

    expect_invalid_requests_refused(&http, &repository);
    check_all_lists(&dev);
}

/// Sends invalid requests to a cluster that has run task 1, which was made from `repository`.
fn expect_invalid_requests_refused(http: &Http, repository: &str) {
    for (path, body, status, code) in [
        ("/task/", json!({}), 400, "repository_missing"),
        (
            "/task/",
            json!({ "repository": "Redis::" }),
            400,
            "repository_invalid",
        ),
        (
            "/task/",
            json!({ "repository": "redis", "name": "" }),
            400,
            "name_invalid",
        ),
        (
            "/task/",
            json!({ "repository": repository }),
            409,
            "repository_exists",
        ),
        (
            "/task/",
            json!({ "repository": "redis", "name": "Prüfung Ω" }),
            409,
            "name_exists",
        ),
        (
            "/task/1/",
            json!({ "operation": "STOP" }),
            400,
            "operation_invalid",
        ),
        ("/task/1/", json!({ "task_id": 2 }), 400, "task_id_mismatch"),
        ("/task/1/", json!({ "times": 0 }), 400, "times_invalid"),
        ("/task/1/", json!({ "times": "3" }), 400, "times_invalid"),
        (
            "/task/1/",
            json!({ "times": 1_000_001 }),
            400,
            "times_invalid",
        ),
        (
            "/task/1/",
            json!({ "command": "echo 'a" }),
            400,
            "command_invalid",
        ),
        (
            "/task/1/",
            json!({ "parameters": { "ZG_X": "1" } }),
            400,
            "parameter_invalid",
        ),
        ("/task/9/", json!({}), 404, "task_unknown"),
        (
            "/result/9/",
            json!({ "operation": "KILL" }),
            404,
            "result_unknown",
        ),
        (
            "/result/1/detail/9/",
            json!({ "operation": "KILL" }),
            404,
            "detail_unknown",
        ),
    ] {
        let reply = http.post(path, &body);
        assert_eq!(
            (reply.status, reply.code().as_str()),
            (status, code),
            "{path} {body}"
        );
    }
}

#[test]
#[ignore = "ci"]
fn the_owner_of_a_task_refreshes_and_removes_it_and_others_see_its_runs() {
    as_root!(Program("crun"), Program("/bin/busybox"));
    let dev = Dev::with_gateway(1);
    let (ann, bob) = (
        Http::of_new_user(&dev, "ann"),
        Http::of_new_user(&dev, "bob"),
    );
    let [first, second] = ["first", "second"].map(|word| {
        let image = an_image(
            dev.directory(),
            word,
            &format!(r#"{{"Cmd":["sh","-c","echo {word}"]}}"#),
            &[],
        );
        let packed = run(Command::new("gzip").arg("--stdout").arg(image))
            .expect_success()
            .stdout;
        ann.ask("POST", "/api/v1/files", &packed).json()["id"]
            .as_str()
            .expect("a uuid")
            .to_owned()
    });

    let image = |file: &str| json!({ "repository": format!("file:{file}") });
    let id = ann.post("/task/", &image(&first)).json()["task_id"].clone();
    let (path, refresh) = (format!("/task/{id}/"), format!("/task/{id}/refresh/"));
    let start = |body: Value| {
        let task = ann.wait(&path, |task| task["status"] == "READY");
        assert_eq!(
            (&task["owner"], &task["error"]),
            (&json!("ann"), &Value::Null)
        );
        format!("/result/{}/", ann.post(&path, &body).json()["result_id"])
    };
    let output = || {
        ann.get(&format!(
            "/api/v1/jobs/{}/chunks/0/logs?follow=1",
            ann.get(&start(json!({}))).json()["job"]
        ))
        .body
    };
    let needed_by =
        |file: &str| ann.get(&format!("/api/v1/files/{file}/info")).json()["needed_by"].clone();

    assert_eq!(output(), b"first\n");

    assert_eq!(bob.post(&refresh, &json!({})).status, 403);
    assert_eq!(bob.ask("DELETE", &path, b"").status, 403);
    assert_eq!(
        ann.post(&refresh, &image(&second)).json()["available"],
        false
    );
    assert_eq!(output(), b"second\n");
    dev.wait_until("only the new image is referenced", || {
        needed_by(&first) == 0 && needed_by(&second) == 1
    });

    dev.zg(&[
        "--cluster",
        "bob",
        "task",
        "run",
        &id.to_string(),
        "--times",
        "2",
        "--",
        "echo",
        "none",
    ])
    .expect_success();
    let runs = bob.get(&format!("/result/?task_id={id}")).json();
    assert_eq!(runs[2]["command"], json!(["echo", "none"]), "{runs}");

    let long = start(json!({ "command": ["sleep", "1000"] }));
    bob.wait(&long, |result| result["status"] == "RUNNING");
    assert_eq!(
        bob.get(&format!("/result/?task_id={id}"))
            .json()
            .as_array()
            .map(Vec::len),
        Some(4)
    );
    assert_eq!(bob.post(&long, &json!({ "operation": "KILL" })).status, 404);

    assert_eq!(ann.ask("DELETE", &path, b"").status, 200);
    assert_eq!(ann.get(&path).code(), "task_unknown");
    assert_eq!(
        ann.post(&long, &json!({ "operation": "KILL" })).json()["status"],
        "KILLED"
    );
    dev.wait_until("the image is released", || needed_by(&second) == 0);

    check_all_lists(&dev);
}

#[test]
#[ignore = "ci"]
fn the_sample_script_succeeds_only_if_every_run_does() {
    as_root!(Program("curl"));
    let dev = Dev::with_gateway(1);
    let http = Http::of(&dev);
    for (line, code, status) in [
        ("echo $ZG_CHUNK", 0, "COMPLETE"),
        ("[ $ZG_CHUNK != 3 ]", 1, "ERROR"),
    ] {
        dev.write(status, format!("#!/bin/sh\n{line}\n"));
        let mut sample = command(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../actors/sample_submit.sh"
        ));
        sample.arg(format!("file:{}", dev.put(status)));
        let outcome = run(sample
            .env("ZG_URL", format!("http://{}", http.address))
            .env("ZG_TOKEN", &http.token));
        assert_eq!(outcome.code, Some(code), "{outcome:?}");
        assert!(
            outcome.text().contains(&format!("\"status\":\"{status}\"")),
            "{outcome:?}"
        );
    }
}
