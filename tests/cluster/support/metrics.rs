//! Reads the metrics of a cluster that was started with `--metrics`.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;

use serde_json::Value;

use super::dev::Dev;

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

/// Fetches the metrics of a process, and parses their samples.
pub fn scrape(address: &str) -> BTreeMap<String, f64> {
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
