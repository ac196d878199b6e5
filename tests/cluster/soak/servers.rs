//! Tests with outside programs: nginx, promtool and schemathesis.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use crate::gateway::abuse::with_strict_gateway;
use crate::monitoring::RULES;
use crate::support::{Dev, Http, Process, SOON, ZG, free_port, run_within};

/// Uses the nginx settings from the documentation.
#[test]
#[ignore = "soak"]
fn a_proxy_serves_the_gateway_below_a_path() {
    as_root!(Program("/usr/sbin/nginx"));
    let dev = Dev::with_gateway(1);
    let inner = free_port();
    let outer = inner + 1;
    let origin = format!("http://zg.example:{outer}");
    let settings = format!(
        "cluster = '.'\nupload_dir = 'uploads'\nlisten = '0.0.0.0:{inner}'\nproxy = '{origin}/zg'\n"
    );
    std::fs::write(dev.cluster.join("behind.toml"), settings).expect("written");
    let _gateway = Process::start("zg-gateway", &dev.cluster, "behind.toml", &[]);

    let location =
        include_str!("../../../doc/operations/nginx.conf").replace("7700", &inner.to_string());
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
        .arg(dev.directory());
    let _nginx = Process::of(&mut nginx, &dev.cluster.join("nginx.log"));

    let http = Http {
        address: format!("127.0.0.1:{outer}"),
        ..Http::of(&dev)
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

    assert!(String::from_utf8_lossy(&ask("GET", "/zg/", b"").body).contains("dashboard/main.js"));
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
}

#[test]
#[ignore = "soak"]
fn alerts_fire_when_they_should() {
    xtask::needs!(Program("promtool"));
    let promtool = |arguments: &[&str]| {
        let done = Command::new("promtool")
            .args(arguments)
            .output()
            .expect("promtool is installed: cargo xtask soak servers");
        assert!(
            done.status.success(),
            "{}{}",
            utf8(&done.stdout),
            utf8(&done.stderr)
        );
    };
    promtool(&["check", "rules", RULES]);
    promtool(&[
        "test",
        "rules",
        concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../tests/cluster/alerts.yml"
        ),
    ]);
}

fn utf8(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// schemathesis generates requests from the OpenAPI document, and checks the responses against the
/// document.
#[test]
#[ignore = "soak"]
fn the_api_matches_its_openapi_document() {
    as_root!();
    let dev = with_strict_gateway();
    let http = Http::of(&dev);
    // `schemathesis.toml` refers to this file by its id, and to this job as `last`.
    assert_eq!(
        http.ask("POST", "/api/v1/files", b"hi\n").json()["id"],
        "0b8b6024-8fad-8ac6-9fac-221b7e01a8b9"
    );
    let job = dev.submit(&["--array", "1-2", "--", "echo", "hi"]);
    dev.wait(&job);

    let settings =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/cluster/schemathesis.toml");
    let programs = Path::new(ZG)
        .ancestors()
        .nth(2)
        .expect("cargo's target directory");
    let program = programs.join("schemathesis/bin/schemathesis");
    assert!(
        program.exists(),
        "{} is missing: cargo xtask soak servers",
        program.display()
    );
    let mut command = Command::new(program);
    command
        .arg("--config-file")
        .arg(settings)
        .args(["run", &format!("http://{}/openapi.json", http.address)]);
    command
        .env("ZG_TOKEN", &http.token)
        .current_dir(dev.directory());

    // schemathesis needs almost three minutes on two idle cores.
    let output = run_within(12 * SOON, &mut command);
    assert_eq!(output.code, Some(0), "{}\n{}", output.text(), output.stderr);

    // The cluster still runs jobs.
    assert_eq!(
        dev.zg(&["run", "--", "echo", "still here"]).text(),
        "still here\n"
    );
}
