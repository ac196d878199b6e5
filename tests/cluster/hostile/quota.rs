//! An account that tries to store more than its quota.

use std::fs;
use std::path::Path;
use std::thread;

use super::{json, with_attacker};
use crate::support::{Dev, Http};

const MIB: usize = 1 << 20;
const REFUSAL: &str = "the quota 'stored' of mal is 5";

fn limit(dev: &Dev) {
    dev.zg(&["user", "quota", "mal", "--stored", "5M"])
        .expect_success();
}

fn bytes_below(dir: &Path) -> usize {
    let mut bytes = 0;
    for entry in fs::read_dir(dir).expect("a directory").flatten() {
        bytes += match entry.metadata() {
            Ok(found) if found.is_dir() => bytes_below(&entry.path()),
            found => found.map_or(0, |found| found.len() as usize),
        };
    }
    bytes
}

/// The disk space used by the storage node's files, in whole MiB.
fn stored_mib(dev: &Dev) -> usize {
    bytes_below(&dev.cluster.join(dev.name_of("role", "storage"))) / MIB
}

#[test]
fn uploads_beyond_the_limit_never_reach_the_disk() {
    rootless!();
    let dev = with_attacker();
    limit(&dev);

    dev.write("large", vec![0; 20 * MIB]);
    dev.zg_as("mal", &["file", "put", "large"])
        .expect_error(1, &[REFUSAL, "zg user quota"]);
    dev.zg_as("mal", &["submit", "--input", "large", "--", "true"])
        .expect_error(1, &[REFUSAL]);
    assert_eq!(stored_mib(&dev), 0);

    // Each upload alone would fit the quota.
    thread::scope(|scope| {
        for number in 1..=4 {
            let dev = &dev;
            let name = format!("file{number}");
            dev.write(&name, vec![number; 3 * MIB]);
            scope.spawn(move || dev.zg_as("mal", &["file", "put", &name]));
        }
    });
    assert_eq!(stored_mib(&dev), 3);

    dev.zg_as("ann", &["file", "put", "large"]).expect_success();
}

#[test]
#[ignore = "ci"]
fn what_was_stored_of_a_refused_directory_can_be_deleted_to_make_space() {
    as_root!();
    let dev = with_attacker();
    limit(&dev);
    fs::create_dir(dev.directory().join("folder")).expect("made");
    for number in 1..=8 {
        dev.write(&format!("folder/{number}"), vec![number; 2 * MIB]);
    }
    dev.zg_as("mal", &["file", "put", "folder"])
        .expect_error(1, &[REFUSAL]);
    assert_eq!(stored_mib(&dev), 4);

    let files = json(&dev, "mal", &["file", "list", "--all"]);
    for file in files["files"].as_array().expect("a list") {
        let id = file["id"].as_str().expect("an id");
        dev.zg_as("mal", &["file", "remove", id]).expect_success();
    }
    dev.write("next", vec![0; 4 * MIB]);
    dev.zg_as("mal", &["file", "put", "next"]).expect_success();
}

#[test]
#[ignore = "ci"]
fn uploads_through_a_gateway_stay_within_the_limit() {
    as_root!();
    let dev = Dev::with_gateway(1);
    let http = Http::of_new_user(&dev, "mal");
    limit(&dev);
    let bearer = format!("Bearer {}", http.token);
    let post = |headers: &[(&str, &str)], body: &[u8]| {
        let headers = [&[("authorization", &*bearer)], headers].concat();
        http.send("POST", "/api/v1/files", &headers, body)
    };

    let first_byte = [
        ("idempotency-key", "k"),
        ("content-range", "bytes 0-0/20000000"),
    ];
    assert_eq!(post(&first_byte, b"a").status, 403);
    assert_eq!(post(&[], &vec![1; 3 * MIB]).status, 201);
    assert_eq!(post(&[], &vec![1; 3 * MIB]).status, 201, "it counts once");

    let refused = post(&[], &vec![2; 3 * MIB]);
    assert_eq!(refused.status, 403);
    assert!(refused.json().to_string().contains(REFUSAL), "{refused:?}");
    assert_eq!(stored_mib(&dev), 3);
}
