//! The metrics that every process serves, and the alert rules that use them.

use std::collections::BTreeMap;
use std::fs;

use serde_json::Value;

use crate::support::{Dev, address_of, scrape, wait_until};

#[test]
fn every_role_serves_metrics_at_its_listed_address() {
    rootless!();
    let dev = Dev::start_with(1, &["--no-borrow", "--metrics", "--no-gateway"]);
    dev.write("a", [7; 5000]);
    dev.put("a");
    let job = dev.submit(&["--array", "1-5", "--", "sh", "-c", "exit $((ZG_CHUNK / 5))"]);
    dev.wait(&job);

    // Waits until each sample has at least the given value. Metrics may lag by up to a second.
    let expect = |node: &str, wanted: &[(&str, f64)]| {
        let address = &address_of(&dev, node);
        let is_met = |found: &BTreeMap<String, f64>| {
            wanted
                .iter()
                .all(|(name, least)| found.get(*name).is_some_and(|value| value >= least))
        };
        wait_until(&format!("{node} reports {wanted:?}"), || {
            is_met(&scrape(address))
        });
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
pub const RULES: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../doc/operations/alerts.yml"
);

#[test]
#[ignore = "ci"]
fn the_alert_rules_name_metrics_that_exist() {
    as_root!();
    let dev = Dev::start_with(1, &["--no-borrow", "--metrics", "--no-gateway"]);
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
