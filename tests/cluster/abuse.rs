//! Tests the gateway with requests that are too large, too slow or random, and tests the web page in a browser.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::{Pid, Resource, Rlimit, prlimit};

use crate::containers::{an_image, can_run_containers};
use crate::dev::{Dev, SOON, cases, run, run_cases};
use crate::gateway::Http;
use crate::processes::signal;

/// The limit on open files that the test sets for the gateway. It then connects more silent clients than this.
const FILES_MAX: u64 = 200;
const SILENT: usize = 250;

/// A graph of three jobs.
const MAP: &str = r#"
name = "map"
job = [
    { name = "split", command = ["true"] },
    { name = "part", command = ["true"], array = "1-4", after = ["split"] },
    { name = "join", command = ["true"], after = ["part"] },
]
"#;

#[test]
fn on_one_cluster() {
    let dev = Dev::start(2);
    // Keep the gateway from asking a registry for images that do not exist.
    let settings = dev.cluster.join("gateway1/settings.toml");
    let text = std::fs::read_to_string(&settings).expect("it has settings");
    std::fs::write(
        &settings,
        format!("{text}upload_size_max = {}\nregistries = []\n", 64 << 20),
    )
    .expect("written");
    signal(Http::process(&dev), libc::SIGKILL);
    let cases = cases![
        // First, because it expects a cluster without jobs.
        the_web_page_registers_an_image_runs_it_submits_a_job_and_cancels_one,
        large_bodies_and_silent_clients_do_not_block_other_clients,
        the_api_matches_its_openapi_document,
    ];
    run_cases(dev, cases);
}

/// Tests the web page in a real browser, driven by `page.py`.
fn the_web_page_registers_an_image_runs_it_submits_a_job_and_cancels_one(dev: &Dev) {
    let http = Http::of(dev);
    // If the image path is empty, the script skips the steps that need an image.
    let image = if can_run_containers() {
        an_image(dev.folder(), "image", "{}", &[])
    } else {
        PathBuf::new()
    };
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/cluster/page.py");
    // Debian's own Python, which has selenium (`cargo xtask setup`).
    let mut person = Command::new("/usr/bin/python3");
    person.args([script, &format!("http://{}", http.address), &http.token]);
    person
        .arg(image)
        .arg(dev.folder().join("browser"))
        .arg(Http::process(dev).to_string());
    dev.write("map.toml", MAP);
    person
        .current_dir(dev.folder())
        .env("ZG", dev.command(&[]).get_program())
        .env("ZG_CLUSTER", &dev.cluster);
    let output = run(&mut person);
    assert_eq!(output.code, Some(0), "{}\n{}", output.stderr, dev.logs());
}

/// Looks at each view of the web page as a user and as an operator, driven by `page_views.py`.
#[test]
fn the_web_page_shows_each_person_their_view() {
    let dev = Dev::start(2);
    dev.configure(&["worker1"], |settings| {
        format!(
            "labels = {{ site = 'north' }}\ngpus = [{{ uuid = 'GPU-a', minor = 0 }}]\n{settings}"
        )
    });
    let (operator, ann) = (Http::of(&dev), Http::of_new_user(&dev, "ann"));
    let script = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../tests/cluster/page_views.py"
    );
    let mut person = Command::new("/usr/bin/python3");
    person.args([
        "-B",
        script,
        &format!("http://{}", operator.address),
        &operator.token,
        &ann.token,
    ]);
    person
        .current_dir(dev.folder())
        .env("ZG", dev.command(&[]).get_program())
        .env("ZG_CLUSTER", &dev.cluster);
    let output = run(&mut person);
    assert_eq!(output.code, Some(0), "{}\n{}", output.stderr, dev.logs());
}

/// Announces a body of 10 GiB, sends 2 MiB of it, and returns the status of the response.
fn response_to_a_large_body(http: &Http, line: &str, token: &str) -> String {
    let mut stream = TcpStream::connect(&http.address).expect("it listens");
    let length = 10_u64 << 30;
    let head = format!(
        "{line} HTTP/1.0\r\nhost: {}\r\nauthorization: Bearer {token}\r\ncontent-length: {length}\r\n\r\n",
        http.address
    );
    stream.write_all(head.as_bytes()).expect("sent");
    // This exceeds the limit for any body except a file. The gateway may close the connection during the write.
    let _ = stream.write_all(&[b' '; 2 << 20]);
    let mut answer = [0; 12];
    stream.set_read_timeout(Some(SOON)).expect("set");
    stream.read_exact(&mut answer).expect("it answers");
    String::from_utf8_lossy(&answer[9..]).into_owned()
}

fn large_bodies_and_silent_clients_do_not_block_other_clients(dev: &Dev) {
    let http = Http::of(dev);
    for (line, token, status) in [
        ("POST /api/v1/files", "wrong", "401"),
        ("POST /api/v1/files", &http.token, "413"),
        ("POST /api/v1/jobs", &http.token, "413"),
        ("POST /task/", &http.token, "413"),
    ] {
        assert_eq!(
            response_to_a_large_body(&http, line, token),
            status,
            "{line}"
        );
    }

    let gateway = Http::process(dev);
    let limit = Rlimit {
        current: Some(FILES_MAX),
        maximum: Some(FILES_MAX),
    };
    prlimit(Pid::from_raw(gateway), Resource::Nofile, limit).expect("the limit can be lowered");

    // A client that connected before the silent ones is still served.
    let mut first = TcpStream::connect(&http.address).expect("it listens");
    first
        .write_all(b"POST /api/v1/files HTTP/1.1\r\n")
        .expect("sent");
    let silent: Vec<TcpStream> = (0..SILENT)
        .filter_map(|_| TcpStream::connect(&http.address).ok())
        .collect();
    silent
        .iter()
        .for_each(|mut stream| drop(stream.write_all(b"GET / HTTP/1.1\r\nhost: ")));

    let rest = format!(
        "host: {}\r\nauthorization: Bearer {}\r\nconnection: close\r\ncontent-length: 3\r\n\r\nabc",
        http.address, http.token
    );
    first.write_all(rest.as_bytes()).expect("sent");
    let mut answer = String::new();
    first.read_to_string(&mut answer).expect("it answers");
    assert!(answer.starts_with("HTTP/1.1 201"), "{answer}");

    // The gateway eventually disconnects the silent clients, which makes room for new ones.
    // `Http::get` would open a second connection, which may still be refused.
    let token = format!("Bearer {}", http.token);
    let status = || {
        http.send("GET", "/api/v1/status", &[("authorization", &token)], b"")
            .status
    };
    dev.wait_until("another client is served", || status() == 200);
    assert_eq!(Http::process(dev), gateway, "the gateway was restarted");
    drop(silent);
    // Restart the gateway, so that the following cases run with the usual limits.
    signal(gateway, libc::SIGKILL);
}

/// schemathesis generates requests from the OpenAPI document, and checks the responses against the document.
fn the_api_matches_its_openapi_document(dev: &Dev) {
    let http = Http::of(dev);
    // `schemathesis.toml` refers to this file by its id, and to this job as `last`.
    assert_eq!(
        http.ask("POST", "/api/v1/files", b"hi\n").json()["id"],
        "0b8b6024-8fad-8ac6-9fac-221b7e01a8b9"
    );
    let job = dev.submit(&["--array", "1-2", "--", "echo", "hi"]);
    dev.wait(&job);

    let settings =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/cluster/schemathesis.toml");
    let programs = Path::new(env!("CARGO_BIN_EXE_zg"))
        .ancestors()
        .nth(2)
        .expect("cargo's target folder");
    let program = programs.join("schemathesis/bin/schemathesis");
    assert!(
        program.exists(),
        "{} is missing: cargo xtask setup",
        program.display()
    );
    let mut command = Command::new(program);
    command
        .arg("--config-file")
        .arg(settings)
        .args(["run", &format!("http://{}/openapi.json", http.address)]);
    let output = run(command
        .env("ZG_TOKEN", &http.token)
        .current_dir(dev.folder()));
    assert_eq!(output.code, Some(0), "{}\n{}", output.text(), output.stderr);

    // The cluster still runs jobs.
    assert_eq!(
        dev.zg(&["run", "--", "echo", "still here"]).text(),
        "still here\n"
    );
}
