//! The metrics that every process serves, and the alert rules that use them.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;

use serde_json::Value;

use crate::dev::{Dev, until};

/// Fetches the OpenMetrics text that a process serves.
pub fn fetch(address: &str) -> String {
    let mut stream = TcpStream::connect(address).expect("it listens");
    stream
        .write_all(b"GET /metrics HTTP/1.1\r\nhost: x\r\n\r\n")
        .expect("sent");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("it answers");
    let (head, text) = answer.split_once("\r\n\r\n").expect("it has a head");
    assert!(
        head.starts_with("HTTP/1.1 200") && head.contains("openmetrics-text; version=1.0.0"),
        "{head}"
    );
    text.to_owned()
}

/// The samples in that text.
fn scrape(address: &str) -> BTreeMap<String, f64> {
    let text = fetch(address);
    let lines = text
        .strip_suffix("# EOF\n")
        .expect("it is whole")
        .lines()
        .filter(|line| !line.starts_with('#'));
    let sample = |line: &str| {
        let (name, value) = line.rsplit_once(' ').expect("a name and a value");
        (
            name.to_owned(),
            value
                .parse()
                .unwrap_or_else(|_| panic!("{line} has no value")),
        )
    };
    lines.map(sample).collect()
}

/// The current value of a sample of a node; 0 if there is none.
pub fn sample(dev: &Dev, node: &str, name: &str) -> f64 {
    scrape(&address_of(dev, node))
        .get(name)
        .copied()
        .unwrap_or(0.0)
}

pub fn address_of(dev: &Dev, node: &str) -> String {
    let list = fs::read(dev.cluster.join("metrics.json")).expect("it is there");
    let list: Value = serde_json::from_slice(&list).expect("it is JSON");
    let target = list
        .as_array()
        .expect("a list")
        .iter()
        .find(|target| target["labels"]["node"] == node);
    target.expect("it is listed")["targets"][0]
        .as_str()
        .expect("an address")
        .to_owned()
}

pub fn every_role_serves_metrics_at_its_listed_address(dev: &Dev) {
    dev.write("a", [7; 5000]);
    dev.put("a");
    let job = dev.submit(&["--array", "1-5", "--", "sh", "-c", "exit $((ZG_CHUNK / 5))"]);
    dev.wait(&job);

    // Waits until each sample has at least the given value. Metrics may lag by up to a second.
    let expect = |node: &str, wanted: &[(&str, f64)]| {
        let address = &address_of(dev, node);
        let is_met = |found: &BTreeMap<String, f64>| {
            wanted
                .iter()
                .all(|(name, least)| found.get(*name).is_some_and(|value| value >= least))
        };
        let found = until(|| Some(scrape(address)).filter(is_met));
        assert!(
            found.is_some(),
            "{node} does not report {wanted:?}: {:#?}",
            scrape(address)
        );
    };

    expect(
        "master1",
        &[
            ("ziggurat_master_is_leader", 1.0),
            ("ziggurat_master_jobs{state=\"ended\"}", 1.0),
            ("ziggurat_chunks_ended_total{outcome=\"finished\"}", 4.0),
            ("ziggurat_chunks_ended_total{outcome=\"failed\"}", 1.0),
            ("ziggurat_chunk_run_seconds_count", 5.0),
            ("ziggurat_chunk_wait_seconds_count", 5.0),
            ("ziggurat_master_log_write_seconds_count", 3.0),
            ("ziggurat_messages_received_total{kind=\"submit_job\"}", 1.0),
            ("process_resident_memory_bytes", 1e6),
        ],
    );

    let outcomes = ["finished", "failed"]
        .map(|outcome| format!("ziggurat_worker_chunks_ended_total{{outcome=\"{outcome}\"}}"));
    expect("worker1", &[(&outcomes[0], 4.0), (&outcomes[1], 1.0)]);
    expect(
        "loadbalancer1",
        &[
            ("ziggurat_loadbalancer_is_primary", 1.0),
            ("ziggurat_loadbalancer_workers", 1.0),
        ],
    );
    let received = "ziggurat_received_bytes_total{kind=\"put_block\"}";
    expect(
        "storage1",
        &[("ziggurat_storage_file_bytes", 5000.0), (received, 5000.0)],
    );
}

/// The alert rules that are shipped to operators.
const RULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../doc/alerts.yml");

#[test]
fn alerts_fire_when_they_should() {
    let promtool = |arguments: &[&str]| {
        let done = Command::new("promtool")
            .args(arguments)
            .output()
            .expect("promtool is installed: cargo xtask setup");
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

pub fn the_alert_rules_name_metrics_that_exist(dev: &Dev) {
    let list: Value =
        serde_json::from_slice(&fs::read(dev.cluster.join("metrics.json")).expect("it is there"))
            .expect("JSON");
    let targets = list.as_array().expect("a list").iter();
    let found: Vec<String> = targets
        .filter_map(|target| target["targets"][0].as_str())
        .flat_map(|address| scrape(address).into_keys())
        .collect();

    let rules = fs::read_to_string(RULES).expect("it is there");
    let words = rules.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    for name in words
        .filter(|word| word.starts_with("ziggurat_"))
        .collect::<std::collections::BTreeSet<_>>()
    {
        assert!(
            found
                .iter()
                .any(|known| known.split('{').next() == Some(name)),
            "no process reports {name}"
        );
    }
}
