//! Access tokens, and the gateway's behavior while storage does not respond.

use std::time::Duration;

use node::Clock;
use serde_json::{Value, json};

use crate::dev::Dev;
use crate::gateway::Http;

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

pub fn a_token_allows_its_scope_until_it_is_revoked_or_expires(dev: &Dev) {
    let (reader, writer) = (with_token(dev, &["read"]), with_token(dev, &["write"]));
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

    // One token expires, and one is revoked while its holder receives events.
    let guest = with_token(dev, &["read", "--for", "3s", "--note", "a guest"]);
    assert_eq!(guest.get("/api/v1/jobs").status, 200);
    let bearer = format!("Bearer {}", reader.token);
    let rows = dev.list(&["token", "list"], "tokens");
    assert!(rows.iter().any(|row| row["note"] == "a guest"), "{rows:?}");
    let row = rows
        .iter()
        .find(|row| row["scope"] == "read" && row["note"] == "")
        .expect("it is listed");
    let kinds = [
        ("authorization", bearer.as_str()),
        ("accept", "text/event-stream"),
    ];
    std::thread::scope(|scope| {
        let events = scope.spawn(|| reader.send("GET", "/api/v1/events", &kinds, b""));
        std::thread::sleep(Duration::from_secs(1));
        assert!(!events.is_finished());
        dev.zg(&["token", "revoke", row["key"].as_str().expect("text")])
            .expect_success();
        dev.wait_until("the token is refused", || {
            reader.get("/api/v1/jobs").status == 401
        });
        dev.wait_until("the events end", || events.is_finished());
        assert_eq!(events.join().expect("it was answered").status, 200);
    });
    dev.wait_until("the other token has expired", || {
        guest.get("/api/v1/jobs").status == 401
    });
    assert_eq!(writer.get("/api/v1/jobs").status, 200);
}

pub fn status_is_answered_while_storage_is_silent(dev: &Dev) {
    let http = Http::of(dev);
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
        let clock = Clock::new();
        let begun = clock.now();
        for _ in 0..10 {
            assert_eq!(http.get("/api/v1/status").status, 200);
        }
        let took = clock.now().since(begun);
        assert!(took < Duration::from_secs(2), "{took:?}");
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
