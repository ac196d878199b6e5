//! The REST API of a live cluster: it offers everything that `zg` does, and requires a token.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use crate::containers::{an_image, can_run_containers};
use crate::dev::{Dev, cases, run, run_cases, until};
use crate::processes::{Process, address, processes_of};
use crate::{access, openapi, requests};

#[test]
fn on_one_cluster() {
    let cases = cases![
        // First, because it expects the ids of a cluster without jobs.
        an_image_is_registered_run_and_stopped_through_the_task_api,
        the_owner_of_a_task_refreshes_and_removes_it_and_others_see_its_runs,
        a_job_is_submitted_followed_and_read_through_the_api,
        other_machines_are_served_over_tls_and_an_interrupted_upload_resumes,
        a_proxy_serves_the_gateway_below_a_path,
        requests_without_a_token_or_from_another_origin_are_refused,
        the_sample_script_succeeds_only_if_every_run_does,
        openapi::every_option_of_a_job_is_a_field_of_its_request,
        openapi::all_lists_match_the_openapi_document,
        requests::a_printed_request_gives_the_same_job_by_zg_and_by_rest,
        requests::rest_submits_a_graph_once,
        requests::a_name_selects_a_job_in_every_verb,
        requests::accounts_have_ordinary_user_names,
        requests::every_option_of_a_graph_names_its_own_jobs_first,
        requests::the_stronger_of_two_spellings_of_an_option_counts,
        requests::braces_mean_the_same_in_inputs_outputs_and_results,
        access::a_token_allows_its_scope_until_it_is_revoked_or_expires,
        access::status_is_answered_while_storage_is_silent,
    ];
    run_cases(Dev::start(2), cases);
}

/// Sends requests to a gateway.
pub struct Http {
    pub address: String,
    pub token: String,
}

#[derive(Debug)]
pub struct Reply {
    pub status: u16,
    pub head: String,
    pub body: Vec<u8>,
}

impl Reply {
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|_| panic!("{self:?}"))
    }

    pub fn header(&self, name: &str) -> String {
        let value = |line: &str| {
            line.split_once(": ")
                .filter(|(known, _)| known.eq_ignore_ascii_case(name))
                .map(|(_, value)| value.to_owned())
        };
        self.head
            .lines()
            .find_map(value)
            .unwrap_or_else(|| panic!("no {name}: {self:?}"))
    }

    pub fn code(&self) -> String {
        self.json()["error"]["code"]
            .as_str()
            .unwrap_or_default()
            .to_owned()
    }
}

impl Http {
    /// Returns a client for the cluster's gateway, with the access token that `zg dev` created.
    pub fn of(dev: &Dev) -> Self {
        let read = |name: &str| std::fs::read_to_string(dev.cluster.join(name)).ok();
        let settings = read("gateway1/settings.toml").expect("it has settings");
        let line = settings
            .lines()
            .find_map(|line| line.strip_prefix("listen = "))
            .expect("it listens");
        let address = line.trim_matches('"').to_owned();
        // `zg dev` makes the token after the cluster is ready.
        let token = until(|| read("token"))
            .expect("there is a token")
            .trim()
            .to_owned();
        let http = Self { address, token };
        until(|| (http.get("/readyz").status == 200).then_some(())).expect("it answers");
        http
    }

    /// Creates an account, and returns a client that uses a token of that account.
    pub fn of_new_user(dev: &Dev, name: &str) -> Self {
        dev.zg(&["user", "add", name]).expect_success();
        let as_user = |words: &[&str]| {
            dev.zg(&[&["--cluster", name], words].concat())
                .expect_success()
        };
        as_user(&["login", &format!("{name}.invitation")]);
        Self {
            token: as_user(&["token", "new"]).text().trim().to_owned(),
            ..Self::of(dev)
        }
    }

    /// Finds the gateway's pid in `/proc`. The gateway is not a node of the cluster, so no command lists it.
    pub fn process(dev: &Dev) -> libc::pid_t {
        let settings = dev.cluster.join("gateway1/settings.toml");
        until(|| Some(processes_of(&settings).first()?.0)).expect("there is a gateway")
    }

    /// Sends an HTTP/1.0 request, and reads until the connection closes. Status 0 means that there was no response.
    pub fn send(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &[u8]) -> Reply {
        let mut head = format!(
            "{method} {path} HTTP/1.0\r\ncontent-length: {}\r\n",
            body.len()
        );
        if !headers.iter().any(|(name, _)| *name == "host") {
            head += &format!("host: {}\r\n", self.address);
        }
        headers
            .iter()
            .for_each(|(name, value)| head += &format!("{name}: {value}\r\n"));
        let Ok(mut stream) = TcpStream::connect(&self.address) else {
            return Reply {
                status: 0,
                head: String::new(),
                body: Vec::new(),
            };
        };
        let mut answer = Vec::new();
        // The gateway may respond, and close the connection, before it has read everything.
        let _ = stream.write_all(&[head.as_bytes(), b"\r\n", body].concat());
        let _ = stream.read_to_end(&mut answer);
        let end = answer
            .windows(4)
            .position(|bytes| bytes == b"\r\n\r\n")
            .unwrap_or(answer.len());
        let head = String::from_utf8_lossy(&answer[..end]).into_owned();
        let status = head
            .split(' ')
            .nth(1)
            .and_then(|status| status.parse().ok())
            .unwrap_or(0);
        Reply {
            status,
            head,
            body: answer.get(end + 4..).unwrap_or_default().to_vec(),
        }
    }

    /// Sends a request with the access token, and checks the response against the OpenAPI document.
    pub fn ask(&self, method: &str, path: &str, body: &[u8]) -> Reply {
        let send = |method, path, body| {
            self.send(
                method,
                path,
                &[("authorization", &format!("Bearer {}", self.token))],
                body,
            )
        };
        let reply = send(method, path, body);
        if reply.head.contains("content-type: application/json") && reply.status < 300 {
            let document =
                openapi::DOCUMENT.get_or_init(|| send("GET", "/openapi.json", b"").json());
            openapi::check_response(document, method, path, reply.status, &reply.json());
        }
        reply
    }

    pub fn get(&self, path: &str) -> Reply {
        self.ask("GET", path, b"")
    }

    pub fn post(&self, path: &str, body: &Value) -> Reply {
        self.ask("POST", path, body.to_string().as_bytes())
    }

    /// Repeats a GET request until the response satisfies `is_it`.
    pub fn wait(&self, path: &str, is_it: impl Fn(&Value) -> bool) -> Value {
        until(|| Some(self.get(path).json()).filter(&is_it))
            .unwrap_or_else(|| panic!("{:?}", self.get(path)))
    }
}

fn a_job_is_submitted_followed_and_read_through_the_api(dev: &Dev) {
    let http = Http::of(dev);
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

    let again = http.post(&format!("{path}/resubmit?state=failed"), &json!({}));
    assert_eq!(again.status, 201, "{again:?}");
    assert_eq!(
        dev.wait(&again.json()["number"].to_string())["chunks"]["finished"],
        2,
        "it has the earlier results"
    );
    let why = http.get(&format!("{path}/explain")).json();
    assert_eq!(
        (&why["reason"], &why["failures"][0]["count"]),
        (&Value::Null, &json!(1)),
        "{why}"
    );

    let long = http
        .post(
            "/api/v1/jobs",
            &json!({ "command": ["sleep", "60"], "hold": true }),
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

/// Runs curl and returns status and body of the response; `None` if curl fails.
fn curl(arguments: &[&str]) -> Option<(u16, String)> {
    let output = Command::new("curl")
        .args(["-sS", "--noproxy", "*", "-w", "\n%{http_code}"])
        .args(arguments)
        .output()
        .expect("it runs");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let (body, status) = text.rsplit_once('\n')?;
    output
        .status
        .success()
        .then(|| (status.parse().expect("a status"), body.to_owned()))
}

fn other_machines_are_served_over_tls_and_an_interrupted_upload_resumes(dev: &Dev) {
    if Command::new("openssl").arg("version").output().is_err() {
        return eprintln!("skipped: there is no openssl");
    }
    let token = Http::of(dev).token;
    let port = address("tls")
        .rsplit(':')
        .next()
        .expect("a port")
        .to_owned();
    let settings = format!(
        "cluster = '.'\nupload_dir = 'uploads'\nlisten = '0.0.0.0:{port}'\nnames = ['zg.example']\n"
    );
    let write = |text: &str| std::fs::write(dev.cluster.join("tls.toml"), text).expect("written");
    let start = || Process::start("zg-gateway", &dev.cluster, "tls.toml", &[]);
    write(&settings);
    let refused = start().last_words(&dev.cluster, "tls.toml");
    assert!(refused.contains("requires TLS"), "{refused}");

    let (certificate, key) = (dev.cluster.join("tls.pem"), dev.cluster.join("tls.key"));
    let [certificate, key] = [&certificate, &key].map(|path| path.to_str().expect("text"));
    let made = Command::new("openssl")
        .args([
            "req",
            "-x509",
            "-newkey",
            "ec",
            "-pkeyopt",
            "ec_paramgen_curve:prime256v1",
            "-nodes",
            "-days",
            "2",
        ])
        .args([
            "-subj",
            "/CN=zg.example",
            "-addext",
            "subjectAltName=DNS:zg.example",
        ])
        .args(["-keyout", key, "-out", certificate])
        .output()
        .expect("it runs");
    assert!(made.status.success(), "{made:?}");

    write(&format!(
        "{settings}certificate = 'tls.pem'\nkey = 'tls.key'\n"
    ));
    let gateway = start();
    let (bearer, way) = (
        format!("Authorization: Bearer {token}"),
        format!("zg.example:{port}:127.0.0.1"),
    );
    let ask = |path: &str, more: &[&str]| {
        let url = format!("https://zg.example:{port}{path}");
        curl(
            &[
                &[
                    "--cacert",
                    certificate,
                    "--resolve",
                    &way,
                    "-H",
                    &bearer,
                    &url,
                ],
                more,
            ]
            .concat(),
        )
    };

    let is_ready = || ask("/readyz", &[]).filter(|(status, _)| *status == 200);
    assert!(until(is_ready).is_some(), "{}", dev.logs());
    assert_eq!(
        ask("/api/v1/jobs", &[]).map(|(status, _)| status),
        Some(200)
    );
    assert_eq!(
        curl(&[
            "--resolve",
            &way,
            &format!("https://zg.example:{port}/readyz")
        ]),
        None,
        "curl does not trust the certificate"
    );
    assert_eq!(
        curl(&[
            "--resolve",
            &way,
            &format!("http://zg.example:{port}/readyz")
        ]),
        None,
        "only TLS is served"
    );

    let whole: Vec<u8> = (0..3_000_000_u32).flat_map(|at| at.to_le_bytes()).collect();
    let local = dev.write("whole", &whole);
    let local = local.to_str().expect("text");
    let (named, all) = (
        "Idempotency-Key: my upload",
        format!("Content-Range: bytes */{}", whole.len()),
    );
    let received = |(status, body): (u16, String)| {
        assert_eq!(status, 202, "{body}");
        serde_json::from_str::<Value>(&body).expect("JSON")["received"]
            .as_u64()
            .expect("a number")
    };
    let asked = || ask("/api/v1/files", &["-X", "POST", "-H", named, "-H", &all]);
    assert_eq!(asked().map(received), Some(0));

    // The sender is cut off in the middle.
    let sent = ask(
        "/api/v1/files",
        &[
            "-X",
            "POST",
            "-H",
            named,
            "-T",
            local,
            "--limit-rate",
            "4M",
            "--max-time",
            "2",
        ],
    );
    assert_eq!(sent, None);

    drop(gateway);
    let _gateway = start();
    assert!(until(is_ready).is_some(), "{}", dev.logs());
    let here = asked().map(received).expect("it answers");
    assert!(0 < here && here < whole.len() as u64, "{here}");
    let (status, stored) = ask(
        "/api/v1/files",
        &[
            "-X",
            "POST",
            "-H",
            named,
            "-C",
            &here.to_string(),
            "-T",
            local,
        ],
    )
    .expect("it answers");
    assert_eq!(status, 201, "{stored}");
    let file = serde_json::from_str::<Value>(&stored).expect("JSON")["id"]
        .as_str()
        .expect("a uuid")
        .to_owned();
    assert!(
        dev.zg(&["file", "cat", &file]).stdout == whole,
        "the stored file equals the original"
    );

    // A file that is stored already does not have to be sent.
    let path = format!("/api/v1/files/{file}");
    assert_eq!(
        ask(&path, &["-X", "PUT", "-H", &all]).map(|(status, _)| status),
        Some(200)
    );

    let left = std::fs::read_dir(dev.cluster.join("uploads/operator"))
        .expect("it is there")
        .flatten();
    let left: u64 = left
        .map(|file| file.metadata().expect("it is there").len())
        .sum();
    assert_eq!(
        left,
        file.len() as u64,
        "only the uuid is left, for a client that missed the response"
    );
}

/// Uses the nginx settings from the documentation.
fn a_proxy_serves_the_gateway_below_a_path(dev: &Dev) {
    let [inner, outer] = ["behind", "proxy"]
        .map(|name| address(name).rsplit(':').next().expect("a port").to_owned());
    let origin = format!("http://zg.example:{outer}");
    let settings = format!(
        "cluster = '.'\nupload_dir = 'uploads'\nlisten = '0.0.0.0:{inner}'\nproxy = '{origin}/zg'\n"
    );
    std::fs::write(dev.cluster.join("behind.toml"), settings).expect("written");
    let _gateway = Process::start("zg-gateway", &dev.cluster, "behind.toml", &[]);

    let location = include_str!("../../doc/nginx.conf").replace("7700", &inner);
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|kind| format!("{kind}_temp_path nginx;"))
        .concat();
    let server = format!("server {{ listen 127.0.0.1:{outer};\n{location}}}");
    dev.write(
        "nginx.conf",
        format!(
            "daemon off; master_process off; pid nginx.pid; events {{}} http {{ access_log off; {temporary} {server} }}"
        ),
    );

    let mut nginx = Command::new("setpriv");
    nginx
        .args([
            "--pdeathsig",
            "KILL",
            "/usr/sbin/nginx",
            "-e",
            "stderr",
            "-c",
            "nginx.conf",
            "-p",
        ])
        .arg(dev.folder());
    let mut nginx = nginx
        .spawn()
        .expect("nginx is installed: cargo xtask setup");

    let http = Http {
        address: format!("127.0.0.1:{outer}"),
        ..Http::of(dev)
    };
    let bearer = format!("Bearer {}", http.token);
    let from = |origin: &str, method: &str, path: &str, body: &[u8]| {
        http.send(
            method,
            path,
            &[
                ("authorization", &bearer),
                ("host", "zg.example"),
                ("origin", origin),
            ],
            body,
        )
    };
    let ask = |method: &str, path: &str, body: &[u8]| from(&origin, method, path, body);
    dev.wait_until("the proxy answers", || {
        ask("GET", "/zg/readyz", b"").status == 200
    });

    assert!(String::from_utf8_lossy(&ask("GET", "/zg/", b"").body).contains("page/main.js"));
    assert_eq!(
        ask("GET", "/zg/openapi.json", b"").json()["servers"][0]["url"],
        format!("{origin}/zg")
    );
    assert_eq!(
        from("http://evil.org", "POST", "/zg/session", b"").code(),
        "origin_refused"
    );
    assert_eq!(
        ask("POST", "/zg/api/v1/files", &vec![7; 3 << 20]).json()["length"],
        3 << 20
    );
    assert_eq!(ask("GET", "/zg/task", b"").header("location"), "/zg/task/");

    let job = ask(
        "POST",
        "/zg/api/v1/jobs",
        br#"{"command":["sh","-c","echo early; sleep 60"],"array":"1-2"}"#,
    );
    let job = job.header("location");
    let link = ask("GET", &format!("{job}/chunks?limit=1"), b"").header("link");
    assert_eq!(
        ask("GET", link.split(['<', '>']).nth(1).expect("a link"), b"").json()[0]["chunk"],
        2
    );

    // The first line of a log arrives while the program runs.
    let mut stream = TcpStream::connect(&http.address).expect("connected");
    write!(stream, "GET {job}/chunks/1/logs?follow=1 HTTP/1.0\r\nhost: zg.example\r\nauthorization: {bearer}\r\n\r\n")
        .expect("sent");
    stream
        .set_read_timeout(Some(std::time::Duration::from_secs(30)))
        .expect("set");
    assert!(
        BufReader::new(stream)
            .lines()
            .map_while(Result::ok)
            .any(|line| line == "early")
    );

    assert_eq!(
        ask("POST", &format!("{job}/cancel?chunks=2"), b"").json()["canceled"],
        1
    );
    assert_eq!(
        ask("POST", &format!("{job}/cancel"), b"").json()["canceled"],
        1
    );
    nginx.kill().and_then(|()| nginx.wait()).expect("it ends");
}

fn requests_without_a_token_or_from_another_origin_are_refused(dev: &Dev) {
    let http = Http::of(dev);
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
                &[("cookie", &format!("zg_session={}", http.token))],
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

    // A browser sends a cookie with every request, even from other pages and to other ports of this machine. So the
    // cookie alone allows only reading.
    let begun = with("POST", "/session", &[("authorization", &bearer)]);
    let cookie = begun
        .head
        .lines()
        .find_map(|line| line.strip_prefix("set-cookie: ")?.split(';').next());
    let cookie = cookie.unwrap_or_else(|| panic!("{begun:?}"));
    assert_eq!(with("GET", jobs, &[("cookie", cookie)]).status, 200);
    assert_eq!(with("POST", jobs, &[("cookie", cookie)]).status, 401);
    let (_, value) = cookie.split_once('=').expect("it has a name");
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

fn an_image_is_registered_run_and_stopped_through_the_task_api(dev: &Dev) {
    if !can_run_containers() {
        return;
    }
    let http = Http::of(dev);
    assert_eq!(
        (http.get("/task/").json(), http.get("/result/").json()),
        (json!([]), json!([]))
    );

    let put = |path: &Path| format!("file:{}", dev.put(path.to_str().expect("text")));
    let image = an_image(
        dev.folder(),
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

    // contracts.md E-58: run a task three times, then read the result.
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

    // E-59: CANCEL has no effect on a run that has started; only KILL ends it.
    http.post("/task/1/", &json!({ "command": ["sleep", "60"] }));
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

fn the_owner_of_a_task_refreshes_and_removes_it_and_others_see_its_runs(dev: &Dev) {
    if !can_run_containers() {
        return;
    }
    let (ann, bob) = (Http::of_new_user(dev, "ann"), Http::of_new_user(dev, "bob"));
    let [first, second] = ["first", "second"].map(|word| {
        let image = an_image(
            dev.folder(),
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

    let long = start(json!({ "command": ["sleep", "60"] }));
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
}

fn the_sample_script_succeeds_only_if_every_run_does(dev: &Dev) {
    let http = Http::of(dev);
    for (line, code, status) in [
        ("echo $ZG_CHUNK", 0, "COMPLETE"),
        ("[ $ZG_CHUNK != 3 ]", 1, "ERROR"),
    ] {
        dev.write(status, format!("#!/bin/sh\n{line}\n"));
        let mut sample = Command::new(concat!(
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
