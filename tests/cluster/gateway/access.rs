//! Access tokens, and the gateway's behavior while storage does not respond.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::Duration;

use serde_json::{Value, json};

use crate::support::{Dev, Http, SOON, signal};

/// Creates a token, and returns an HTTP client that uses it.
fn with_token(dev: &Dev, arguments: &[&str]) -> Http {
    let made = dev.json(&[&["token", "new"], arguments].concat());
    let token = made["token"]
        .as_str()
        .unwrap_or_else(|| panic!("{made}"))
        .to_owned();
    Http {
        token,
        ..Http::of(dev)
    }
}

#[test]
#[ignore = "ci"]
fn a_token_allows_its_scope_until_it_is_revoked_or_expires() {
    as_root!();
    let dev = Dev::with_gateway(1);
    let (reader, writer) = (with_token(&dev, &["read"]), with_token(&dev, &["write"]));
    let document = reader.get("/openapi.json").json();
    let (mut opened, mut closed) = (0, 0);
    for (path, methods) in document["paths"].as_object().expect("it has paths") {
        let path = path.replace(['{', '}'], "");
        for (method, operation) in methods.as_object().expect("it has methods") {
            let scopes = ["read", "write", "admin"];
            let scope = scopes
                .iter()
                .position(|scope| operation["x-scope"] == *scope)
                .expect("it has a scope");
            for (has, http) in [&reader, &writer].into_iter().enumerate() {
                if has < scope {
                    let reply = http.ask(&method.to_uppercase(), &path, b"{}");
                    assert_eq!(
                        (reply.status, reply.code().as_str()),
                        (403, "not_authorized"),
                        "{method} {path}"
                    );
                    closed += 1;
                } else if method == "get" {
                    let reply = http.get(&path);
                    assert!(![401, 403].contains(&reply.status), "{path}: {reply:?}");
                    opened += 1;
                }
            }
        }
    }
    assert!(opened > 80 && closed > 50, "{opened} {closed}");

    let shard = writer.get("/api/v1/contracts/jobs/shards/7");
    assert!(
        shard.status == 200 && shard.head.contains("application/octet-stream"),
        "{shard:?}"
    );

    // One token expires, and one is revoked while its user is receiving events.
    let guest = with_token(&dev, &["read", "--for", "10s", "--note", "a guest"]);
    assert_eq!(guest.get("/api/v1/jobs").status, 200);
    let bearer = format!("Bearer {}", reader.token);
    let rows = dev.list(&["token", "list"], "tokens");
    assert!(rows.iter().any(|row| row["note"] == "a guest"), "{rows:?}");
    let row = rows
        .iter()
        .find(|row| row["scope"] == "read" && row["note"] == "")
        .expect("it is listed");

    let mut events = TcpStream::connect(&reader.address).expect("it listens");
    events.set_read_timeout(Some(SOON)).expect("set");
    let headers = format!(
        "host: {}\r\nauthorization: {bearer}\r\naccept: text/event-stream",
        reader.address
    );
    write!(events, "GET /api/v1/events HTTP/1.0\r\n{headers}\r\n\r\n").expect("sent");
    let mut lines = BufReader::new(events)
        .lines()
        .map(|line| line.expect("the events go on or end"));
    assert_eq!(lines.next().as_deref(), Some("HTTP/1.0 200 OK"));
    for _ in 0..2 {
        assert!(lines.any(|line| line == "event: status"));
    }

    dev.zg(&["token", "revoke", "--", row["key"].as_str().expect("text")])
        .expect_success();
    dev.wait_until("the token is refused", || {
        reader.get("/api/v1/jobs").status == 401
    });
    dev.wait_until("the events end", || lines.next().is_none());

    dev.wait_until("the other token has expired", || {
        guest.get("/api/v1/jobs").status == 401
    });
    assert_eq!(writer.get("/api/v1/jobs").status, 200);
}

#[test]
fn requests_without_a_token_or_from_another_origin_are_refused() {
    rootless!();
    let dev = Dev::with_gateway(1);
    let http = Http::of(&dev);
    let before = dev.list(&["job", "list", "--all"], "jobs").len();
    let bearer = format!("Bearer {}", http.token);
    let with = |method: &str, path: &str, headers: &[(&str, &str)]| {
        http.send(method, path, headers, b"{}")
    };

    let document = http.get("/openapi.json").json();
    let paths = document["paths"].as_object().expect("it has paths");
    assert!(paths.len() > 60, "{}", paths.len());
    for path in paths.keys() {
        for method in ["GET", "POST", "PUT", "DELETE", "PATCH"] {
            let path = path.replace(['{', '}'], "");
            for headers in [
                &[][..],
                &[("authorization", "Bearer wrong")],
                &[("zg-session", &http.token)],
            ] {
                let status = with(method, &path, headers).status;
                assert!(
                    [401, 405].contains(&status),
                    "{method} {path} {headers:?}: {status}"
                );
            }
        }
    }

    let jobs = "/api/v1/jobs";
    assert_eq!(
        with(
            "POST",
            jobs,
            &[("authorization", &bearer), ("host", "evil")]
        )
        .code(),
        "origin_refused"
    );
    assert_eq!(
        with(
            "POST",
            jobs,
            &[("authorization", &bearer), ("origin", "http://evil.org")]
        )
        .code(),
        "origin_refused"
    );
    assert_eq!(with("GET", "/openapi.json", &[]).status, 401);

    // A browser sends a cookie with every request, even from other pages and to other ports of this
    // machine. So the cookie alone allows only reading.
    let begun = with("POST", "/session", &[("authorization", &bearer)]);
    let cookie = begun
        .head
        .lines()
        .find_map(|line| line.strip_prefix("set-cookie: ")?.split(';').next());
    let cookie = cookie.unwrap_or_else(|| panic!("{begun:?}"));
    assert_eq!(with("GET", jobs, &[("cookie", cookie)]).status, 200);
    assert_eq!(with("POST", jobs, &[("cookie", cookie)]).status, 401);
    let (name, value) = cookie.split_once('=').expect("it has a name");
    let forged = format!("{name}={}", http.token);
    assert_eq!(with("GET", jobs, &[("cookie", &forged)]).status, 401);
    assert_eq!(
        with(
            "GET",
            jobs,
            &[("authorization", &format!("Bearer {value}"))]
        )
        .status,
        401
    );

    assert_eq!(
        dev.list(&["job", "list", "--all"], "jobs").len(),
        before,
        "no request has submitted a job"
    );
}

/// Begins a session from a browser that has `cookie`, and returns its new cookie.
fn sign_in(http: &Http, cookie: &str) -> String {
    let bearer = format!("Bearer {}", http.token);
    let headers = [("authorization", &*bearer), ("cookie", cookie)];
    let set = http
        .send("POST", "/session", &headers, b"")
        .header("set-cookie");
    set.split(';').next().expect("a cookie").to_owned()
}

#[test]
fn signing_out_ends_that_session_for_good_and_no_other() {
    rootless!();
    let dev = Dev::with_gateway(1);
    let http = Http::of_new_user(&dev, "ann");
    let status =
        |method, path, cookie: &str| http.send(method, path, &[("cookie", cookie)], b"").status;
    let first = sign_in(&http, "");
    let reloaded = sign_in(&http, &first);
    let other_browser = sign_in(&http, "");
    let reads =
        || [&first, &reloaded, &other_browser].map(|cookie| status("GET", "/api/v1/jobs", cookie));
    assert_eq!(reads(), [200, 200, 200]);

    assert_eq!(status("DELETE", "/session", &reloaded), 204);
    assert_eq!(reads(), [401, 401, 200]);

    // A restarted gateway has no more state than any other gateway.
    let old = Http::process(&dev);
    signal(old, libc::SIGKILL);
    dev.restart(&["master1"]);
    dev.wait_until("the gateway is restarted", || {
        Http::process(&dev) != old && status("GET", "/readyz", "") == 200
    });
    assert_eq!(reads(), [401, 401, 200]);

    let again = sign_in(&http, &first);
    assert_eq!(status("GET", "/api/v1/jobs", &again), 200);
    assert_eq!(reads(), [401, 401, 200]);
}

#[test]
#[ignore = "ci"]
fn a_key_allows_changes_only_with_the_cookie_of_its_own_session() {
    rootless!();
    let dev = Dev::with_gateway(1);
    let [ann, bob] = ["ann", "bob"].map(|name| Http::of_new_user(&dev, name));
    let begin = |http: &Http| {
        let reply = http.ask("POST", "/session", b"");
        let set = reply.header("set-cookie");
        let cookie = set.split(';').next().expect("a cookie").to_owned();
        (cookie, String::from_utf8(reply.body).expect("text"))
    };
    let (cookie, key) = begin(&ann);
    let (cookie_of_bob, _) = begin(&bob);

    let send = |method, path, cookie: &str| {
        let headers = [("cookie", cookie), ("zg-session", &key)];
        let body = br#"{"noop": true, "wait_for_workers": true}"#;
        ann.send(method, path, &headers, body).status
    };
    let statuses =
        |cookie: &str| ["GET", "POST"].map(|method| send(method, "/api/v1/jobs", cookie));
    assert_eq!(statuses(&cookie), [200, 201]);
    assert_eq!(statuses(""), [401, 401]);
    assert_eq!(statuses(&cookie_of_bob), [401, 401]);
    assert_eq!(send("POST", "/session", &cookie), 401);

    assert_eq!(send("DELETE", "/session", &cookie), 204);
    assert_eq!(statuses(&cookie), [401, 401]);
}

mod soak {
    use super::*;

    #[test]
    #[ignore = "soak"]
    fn status_is_answered_while_storage_is_silent() {
        as_root!();
        let dev = Dev::with_gateway(1);
        let http = Http::of(&dev);
        let job = dev.submit(&[
            "--array",
            "1-3",
            "--",
            "sh",
            "-c",
            "echo $ZG_CHUNK > $ZG_OUTPUT_DIR/said",
        ]);
        dev.wait(&job);
        let outputs = || -> Vec<Value> {
            let chunks = http.get(&format!("/api/v1/jobs/{job}/chunks")).json();
            chunks
                .as_array()
                .unwrap_or_else(|| panic!("{chunks}"))
                .iter()
                .map(|chunk| chunk["outputs"].clone())
                .collect()
        };
        let are_listed = || outputs().iter().all(|outputs| outputs[0]["name"] == "said");
        assert!(are_listed(), "{:?}", outputs());

        dev.signal("storage1", libc::SIGSTOP);
        std::thread::scope(|scope| {
            // Send more requests than the gateway has connections to the masters.
            let waiting: Vec<_> = (0..12).map(|_| scope.spawn(outputs)).collect();
            std::thread::sleep(Duration::from_millis(500));

            for _ in 0..10 {
                assert_eq!(http.get("/api/v1/status").status, 200);
            }
            assert!(
                waiting.iter().all(|request| !request.is_finished()),
                "the status has waited for a request that needs storage"
            );

            for answer in waiting {
                assert_eq!(
                    answer.join().expect("it was answered"),
                    [json!(null), json!(null), json!(null)]
                );
            }
        });
        dev.signal("storage1", libc::SIGCONT);
        dev.wait_until("the outputs are listed again", are_listed);
    }
}
