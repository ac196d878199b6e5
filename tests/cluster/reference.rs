//! Generates doc/reference/metrics.md. The other pages need no cluster: see tests/transcripts.

#[path = "../transcripts/page.rs"]
mod page;

use std::collections::BTreeMap;
use std::fmt::Write;

use crate::support::{Dev, Http, address_of, fetch, until};
use page::hold_equal;

#[test]
fn metrics() {
    let dev = Dev::start_with(1, &["--metrics"]);
    let roles = [
        ("Master", "master1"),
        ("Load balancer", "loadbalancer1"),
        ("Storage node", "storage1"),
        ("Worker", "worker1"),
    ];
    let served = |node: &str| {
        // The metrics of the role itself are missing while its loop is slow to answer.
        let text = until("the role reports its metrics", || {
            Some(fetch(&address_of(&dev, node))).filter(|text| text.contains("numbers_age"))
        });
        families(&text)
    };
    let mut groups: Vec<(&str, BTreeMap<String, String>)> =
        roles.map(|(role, node)| (role, served(node))).into();
    let mut common = groups[0].1.clone();
    common.retain(|name, _| groups.iter().all(|(_, own)| own.contains_key(name)));
    groups
        .iter_mut()
        .for_each(|(_, own)| own.retain(|name, _| !common.contains_key(name)));
    groups.insert(0, ("All four roles", common));
    groups.push((
        "Gateway",
        families(&String::from_utf8_lossy(
            &Http::of(&dev).get("/metrics").body,
        )),
    ));
    let mut text = String::from(
        "A process with the setting `metrics` serves these at `/metrics`. The gateway serves those of the whole cluster \
         on its own\nport, with an access token. The samples of a counter end in `_total`. See also \
         [Monitoring](../operations/maintenance.md#monitoring).\n",
    );
    for (heading, families) in groups {
        let _ = writeln!(
            text,
            "\n## {heading}\n\n| name | type | meaning |\n|---|---|---|"
        );
        families
            .iter()
            .for_each(|(name, cells)| text += &format!("| `{name}` | {cells} |\n"));
    }
    hold_equal("metrics", "Metrics", &text);
    dev.stop();
}

/// The type and the help of each metric, as two cells of a table.
fn families(text: &str) -> BTreeMap<String, String> {
    let comments = |kind: &'static str| {
        text.lines()
            .filter_map(move |line| line.strip_prefix(kind)?.split_once(' '))
    };
    comments("# TYPE ")
        .zip(comments("# HELP "))
        .map(|((name, kind), (_, help))| (name.into(), format!("{kind} | {help}")))
        .collect()
}
