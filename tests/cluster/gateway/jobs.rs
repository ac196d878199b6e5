//! Files and jobs through the REST API.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use serde_json::{Value, json};

use crate::support::{Dev, Http, curl};

#[test]
#[ignore = "ci"]
fn an_upload_is_checked_against_its_id_and_a_form_is_refused() {
    rootless!(Program("curl"));
    let dev = Dev::with_gateway(1);
    let http = Http::of(&dev);
    let put = http.ask("POST", "/api/v1/files", b"what is told\n");
    assert_eq!(put.status, 201, "{put:?}");
    let file = put.json()["id"].as_str().expect("a uuid").to_owned();
    assert_eq!(
        http.ask("PUT", &format!("/api/v1/files/{file}"), b"what is told\n")
            .status,
        200
    );
    assert_eq!(
        http.ask("PUT", &format!("/api/v1/files/{file}"), b"something else")
            .code(),
        "hash_mismatch"
    );

    let (local, header) = (
        dev.write("form.txt", "a\nb\n"),
        format!("Authorization: Bearer {}", http.token),
    );
    let local = local.to_str().expect("text");
    for form in [
        ["-F", &format!("file=@{local}")],
        ["-d", &format!("@{local}")],
    ] {
        let url = format!("http://{}/api/v1/files", http.address);
        let (status, body) =
            curl(&[&["-H", &header, &url][..], &form].concat()).expect("a response");
        assert!(
            status == 415 && body.contains("-T FILE"),
            "{form:?}: {body}"
        );
    }
}

#[test]
fn a_job_is_submitted_followed_and_read_through_the_api() {
    rootless!();
    let dev = Dev::with_gateway(1);
    let http = Http::of(&dev);
    let file = http.ask("POST", "/api/v1/files", b"what is told\n").json()["id"].clone();
    let job = json!({
        "command": ["sh", "-c", "cat; echo chunk @N of $WHO; exit $((ZG_CHUNK / 3))"],
        "replace": "@N", "array": "1-3", "stdin": file, "env": { "WHO": "é" }, "name": "<b>",
    });
    let submitted = http.post("/api/v1/jobs", &job);
    assert_eq!(submitted.status, 201, "{submitted:?}");
    let path = format!("/api/v1/jobs/{}", submitted.json()["number"]);
    let inputs = json!([{ "path": ".zg/stdin", "file": file, "length": 13, "is_tree": false }]);
    assert_eq!(http.get(&format!("{path}/inputs")).json(), inputs);

    let logs = http.get(&format!("{path}/chunks/2/logs?follow=1"));
    assert_eq!(
        String::from_utf8_lossy(&logs.body),
        "what is told\nchunk 2 of é\n"
    );
    assert_eq!(
        http.get(&format!("{path}/chunks/2/logs?offset=13")).body,
        "chunk 2 of é\n".as_bytes()
    );

    let ended = http.wait(&path, |job| !job["exit"].is_null());
    assert_eq!(
        (&ended["name"], &ended["chunks"]["finished"], &ended["exit"]),
        (&json!("<b>"), &json!(2), &json!(1))
    );
    assert_eq!(http.get(&format!("{path}/inputs")).json(), inputs);
    assert_eq!(http.get(&format!("{path}/states")).body, [2, 2, 3]);

    let page = http.get(&format!("{path}/chunks?limit=2"));
    assert!(page.head.contains("rel=\"next\""), "{page:?}");
    let rest = http.get(&format!("{path}/chunks?limit=2&after=2")).json();
    assert_eq!(
        (
            &rest[0]["chunk"],
            &rest[0]["exit_code"],
            rest.as_array().unwrap().len()
        ),
        (&json!(3), &json!(1), 1)
    );

    assert_eq!(http.get(&format!("{path}/chunks/3")).json(), rest[0]);
    let failed = http.get(&format!("{path}/chunks?state=failed")).json();
    assert_eq!(
        (
            &failed,
            http.get(&format!("{path}/chunks?state=waiting")).json()
        ),
        (&rest, json!([]))
    );

    let stdout = rest[0]["stdout"].as_str().expect("it wrote something");
    let part = http.send(
        "GET",
        &format!("/api/v1/files/{stdout}"),
        &[
            ("authorization", &format!("Bearer {}", http.token)),
            ("range", "bytes=5-6"),
        ],
        b"",
    );
    assert_eq!((part.status, &part.body[..]), (206, &b"is"[..]));

    // `zg` prints the same.
    let told = dev.job(&submitted.json()["number"].to_string());
    assert_eq!(told, http.get(&path).json());
    assert_eq!(http.get("/api/v1/jobs?last=1").json()[0]["id"], told["id"]);

    let bearer = format!("Bearer {}", http.token);
    let keyed = |path: &str, key: &str, body: Value| {
        let reply = http.send(
            "POST",
            path,
            &[("authorization", &bearer), ("idempotency-key", key)],
            body.to_string().as_bytes(),
        );
        assert_eq!(reply.status, 201, "{reply:?}");
        reply.json()["number"].clone()
    };
    let later = |key| {
        keyed(
            "/api/v1/jobs",
            key,
            json!({ "noop": true, "name": "n", "begin": "1h", "after": ["singleton"] }),
        )
    };
    let (first, second) = (later("Schlüssel"), later("another one"));
    assert!(first != second && later("Schlüssel") == first);
    assert_eq!(
        dev.zg(&["-q", "submit", "--noop", "--idempotency-key", "another one"])
            .code,
        Some(1),
        "the same job"
    );

    for (query, status) in [("?chunks=", 400), ("?chunk=0", 400), ("", 200)] {
        assert_eq!(
            http.post(&format!("/api/v1/jobs/{first}/cancel{query}"), &json!({}))
                .status,
            status
        );
    }
    let resubmit = || keyed(&format!("{path}/resubmit"), "once", json!({}));
    assert_eq!(resubmit(), resubmit());

    let repair = || {
        keyed(
            &format!("{path}/resubmit?state=failed"),
            "repair",
            json!({}),
        )
    };
    let again = repair();
    assert_eq!(repair(), again);
    assert_eq!(
        dev.wait(&again.to_string())["chunks"]["finished"],
        2,
        "it has the earlier results"
    );
    assert_eq!(repair(), again);
    let why = http.get(&format!("{path}/explain")).json();
    assert_eq!(
        (&why["reason"], &why["failures"][0]["count"]),
        (&Value::Null, &json!(1)),
        "{why}"
    );
}

#[test]
#[ignore = "ci"]
fn a_job_is_held_released_and_canceled() {
    rootless!();
    let dev = Dev::with_gateway(1);
    let http = Http::of(&dev);
    let long = http
        .post(
            "/api/v1/jobs",
            &json!({ "command": ["sleep", "1000"], "hold": true }),
        )
        .json();

    let path = format!("/api/v1/jobs/{}", long["id"].as_str().unwrap());
    assert_eq!(
        http.get(&format!("{path}/explain")).json()["reason"],
        "held"
    );
    assert_eq!(
        http.post(&format!("{path}/release"), &json!({})).json()["reason"],
        Value::Null
    );
    assert_eq!(http.post(&format!("{path}/hold"), &json!({})).status, 200);
    assert_eq!(
        http.post(&format!("{path}/cancel"), &json!({})).json()["canceled"],
        1
    );
}

#[test]
#[ignore = "ci"]
fn the_event_stream_reports_the_end_of_the_oldest_of_60_jobs() {
    rootless!();
    let dev = Dev::with_gateway(1);
    let http = Http::of(&dev);
    for _ in 0..60 {
        let reply = http.post("/api/v1/jobs", &json!({ "noop": true, "hold": true }));
        assert_eq!(reply.status, 201, "{reply:?}");
    }

    let mut events = TcpStream::connect(&http.address).expect("it listens");
    let headers = format!("host: localhost\r\nauthorization: Bearer {}", http.token);
    let request = "GET /api/v1/events HTTP/1.0\r\naccept: text/event-stream";
    write!(events, "{request}\r\n{headers}\r\n\r\n").expect("sent");
    let mut lines = BufReader::new(events).lines().map_while(Result::ok);
    assert!(lines.any(|line| line == "event: jobs"));

    http.post("/api/v1/jobs/1/cancel", &json!({}));
    // There is a status of three lines in each second.
    let mut data = lines
        .take(180)
        .filter_map(|line| serde_json::from_str::<Value>(line.strip_prefix("data: ")?).ok());
    assert!(data.any(|job| job["number"] == 1 && job["state"] == "canceled"));
}

#[test]
fn malformed_requests_are_refused_with_a_code() {
    rootless!();
    let dev = Dev::with_gateway(1);
    let http = Http::of(&dev);
    let jobs = "/api/v1/jobs";
    for (body, code) in [
        (&b"{"[..], "json_malformed"),
        (b"[]", "json_malformed"),
        (br#"{"command":["a"],"command":["b"]}"#, "json_malformed"),
        (br#"{"colour":1}"#, "field_unknown"),
        (br#"{"command":"echo"}"#, "field_invalid"),
        (br#"{"command":["echo"],"array":"9-1"}"#, "field_invalid"),
        (
            br#"{"command":["echo"],"stdin":"/etc/passwd"}"#,
            "field_invalid",
        ),
        (
            br#"{"command":["echo"],"researcher":"nobody"}"#,
            "invalid_request",
        ),
        (&[b' '; 2 << 20], "body_too_large"),
    ] {
        let start = String::from_utf8_lossy(&body[..body.len().min(50)]);
        assert_eq!(http.ask("POST", jobs, body).code(), code, "{start}");
    }

    assert_eq!(http.get("/api/v1/jobs/%2e%2e/%2e%2e").status, 404);
    assert_eq!(http.get("/nowhere").code(), "path_unknown");
    let moved = http.get("/task?limit=1");
    assert!(
        moved.status == 308 && moved.head.contains("location: /task/?limit=1"),
        "{moved:?}"
    );
}
