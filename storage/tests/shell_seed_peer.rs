//! A Python client that implements only the original protocol (message kinds 1 to 4) fetches files
//! from a storage node.

use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use content::Source;
use wire::limit::MIB;
use wire::{FileClass, FileId};

use crate::process::{Running, Site, bytes};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Runs `seed_peer.py` with the system's Python.
fn peer(arguments: &[&str]) -> Output {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/seed_peer.py");
    Command::new("/usr/bin/python3")
        .arg(script)
        .args(arguments)
        .output()
        .expect("python3")
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a UTF-8 path")
}

/// Creates a certificate with pyzmq, and admits it to the cluster. It has none of our metadata.
fn admit(site: &Site, name: &str) {
    let made = peer(&["make", text(site.dir.path()), name]);
    assert!(
        made.status.success(),
        "{}",
        String::from_utf8_lossy(&made.stderr)
    );
    std::fs::copy(
        site.path(&format!("{name}.key")),
        site.path(&format!("keys/{name}.key")),
    )
    .expect("copied");
}

fn fetch(site: &Site, running: &Running, file: FileId, more: &[&str]) -> (Option<i32>, String) {
    let server = site.path("s1.key");
    let mine = site.path("seed.key_secret");
    let output = site.path("output");
    let _ = std::fs::remove_file(&output);
    let file = file.to_string();
    let mut arguments = vec![
        "fetch",
        &running.control,
        text(&server),
        text(&mine),
        &file,
        text(&output),
    ];
    arguments.extend(more);
    let fetched = peer(&arguments);
    let printed = String::from_utf8_lossy(&fetched.stdout).into_owned();
    assert!(
        fetched.stderr.is_empty(),
        "{}",
        String::from_utf8_lossy(&fetched.stderr)
    );
    (fetched.status.code(), printed)
}

#[test]
fn a_client_of_the_original_protocol_can_fetch_files() {
    xtask::needs!(PythonModule("zmq"));
    let site = Site::new();
    admit(&site, "seed");
    let running = site.start("tcp://127.0.0.1:*");
    let mut replica = site.connect(&running);
    for length in [0, 5, 2 * MIB + 1] {
        let content = bytes(length);
        let stored = replica
            .put(
                &mut Source::of_bytes(content.clone()),
                FileClass::Input,
                TIMEOUT,
            )
            .expect("stored");
        for socket in ["dealer", "req"] {
            let (status, printed) = fetch(&site, &running, stored.file, &[socket]);
            assert_eq!(status, Some(0), "{printed}");
            assert!(
                printed.contains(&format!("\"file\": \"{}\"", stored.file)),
                "{printed}"
            );
            assert!(
                printed.contains(&format!("\"file_length\": {length}}}")),
                "{printed}"
            );
            assert!(std::fs::read(site.path("output")).expect("written") == content);
        }
    }
}

#[test]
fn a_client_of_the_original_protocol_gets_readable_errors() {
    xtask::needs!(PythonModule("zmq"));
    let site = Site::new();
    admit(&site, "seed");
    let running = site.start("tcp://127.0.0.1:*");
    let (status, printed) = fetch(&site, &running, FileId([7; 16]), &[]);
    assert_eq!(status, Some(3), "{printed}");
    assert!(
        printed.contains("\"type\": 5") && printed.contains("no file 07070707-0707"),
        "{printed}"
    );
}
