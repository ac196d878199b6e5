//! Identifies the record that this build cannot read in a state written by another build.

use std::collections::BTreeMap;

use wire::record::NodeRecord;
use wire::{JobId, NodeId, Reader, Record};

use super::{AcceptedJob, JobGraph, State};

/// The tables of `State` whose records have names, with the records as bytes.
#[derive(bilrost::Message)]
struct NamedRecords<'a> {
    #[bilrost(tag(11), encoding(map<general, plainbytes>))]
    nodes: BTreeMap<NodeId, &'a [u8]>,
    #[bilrost(tag(15), encoding(map<general, plainbytes>))]
    jobs: BTreeMap<JobId, &'a [u8]>,
    #[bilrost(tag(16), encoding(map<general, plainbytes>))]
    graphs: BTreeMap<JobId, &'a [u8]>,
}

/// The fields of `State` that users know by a name.
const TABLES: [(u64, &str); 9] = [
    (12, "the accounts and keys"),
    (13, "the audit log"),
    (14, "the stored files"),
    (22, "the quotas and pools"),
    (24, "the secrets"),
    (25, "the meter"),
    (26, "the usage and budgets"),
    (27, "the projects"),
    (30, "the history of restores"),
];

impl State {
    /// Names the first record that makes `decode` fail, such as `job 14`.
    pub fn unreadable_record(bytes: &[u8]) -> Option<String> {
        let mut from = Reader::new(bytes);
        let record = from.string().ok()?;
        let NamedRecords {
            nodes,
            jobs,
            graphs,
        } = Record::from_record_lenient(record).ok()?;

        if let Some((id, job)) = jobs.iter().find(|(_, job)| !is_readable_job(job)) {
            let number = AcceptedJob::from_record_lenient(job)
                .map_or(id.to_string(), |job| job.number.to_string());
            return Some(format!("job {number}"));
        }
        if let Some((id, graph)) = graphs
            .iter()
            .find(|(_, graph)| JobGraph::from_record(graph).is_err())
        {
            let number = JobGraph::from_record_lenient(graph)
                .map_or(id.to_string(), |graph| graph.number.to_string());
            return Some(format!("graph {number}"));
        }
        if let Some((id, node)) = nodes
            .iter()
            .find(|(_, node)| NodeRecord::from_record(node).is_err())
        {
            return Some(format!(
                "node {}",
                NodeRecord::from_record_lenient(node).map_or(id.to_string(), |it| it.name)
            ));
        }

        if let Some(number) = first_unreadable_field(record) {
            let name = TABLES.iter().find(|(of, _)| *of == number);
            return Some(
                name.map_or(format!("field {number} of the state"), |(_, name)| {
                    (*name).to_owned()
                }),
            );
        }

        let ledger = from
            .plain::<wire::Hash>()
            .ok()
            .and_then(|_| from.string().ok())?;
        (!ledger.is_empty() && ledger::Ledger::decode(ledger).is_none())
            .then(|| "the ledger".to_owned())
    }
}

fn is_readable_job(bytes: &[u8]) -> bool {
    AcceptedJob::from_record(bytes).is_ok_and(|mut job| job.restore().is_ok())
}

/// The number of the first field of the state that cannot be read by itself.
fn first_unreadable_field(record: &[u8]) -> Option<u64> {
    use bilrost::encoding::opaque::OpaqueMessage;
    let fields = OpaqueMessage::from_record_lenient(record).ok()?;
    let mut numbers: Vec<u32> = fields.iter().map(|(number, _)| *number).collect();
    numbers.dedup();
    let is_unreadable = |number: &u32| {
        let alone: OpaqueMessage<'_> = fields
            .iter()
            .filter(|(of, _)| *of == number)
            .map(|(of, value)| (*of, value.borrow()))
            .collect();
        State::from_record(&alone.to_record()).is_err()
    };
    numbers.into_iter().find(is_unreadable).map(u64::from)
}
