//! The workloads of reservations with all their fields, and the resources they need
//! (ledger-rules.md, "Reservation fields").

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::{Value, json};

use super::reservation_data::{Category, Shape, Workload};
use super::reservations::Reservation;

/// Resources of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize)]
pub(crate) struct NodeCapacity {
    pub(crate) cpu: u64,
    /// Memory in MiB.
    pub(crate) memory: u64,
    /// Disk space for volumes, in GiB.
    pub(crate) disk: u64,
}

impl NodeCapacity {
    pub(crate) fn plus(self, other: Self) -> Self {
        let [cpu, memory] = [self.cpu + other.cpu, self.memory + other.memory];
        Self {
            cpu,
            memory,
            disk: self.disk + other.disk,
        }
    }

    /// Describes the first resource for which `asked` exceeds `self`, with both amounts.
    pub(crate) fn shortage(self, asked: Self) -> Option<String> {
        let pairs = [
            ("CPUs", asked.cpu, self.cpu),
            ("MiB of memory", asked.memory, self.memory),
            ("GiB of volumes", asked.disk, self.disk),
        ];
        let short = pairs.into_iter().find(|(_, asked, there)| asked > there);
        short.map(|(what, asked, there)| {
            format!("reservations would total {asked} {what}, but the node offers only {there}")
        })
    }
}

impl Reservation {
    /// Parses the signed JSON text.
    pub(crate) fn data_json(&self) -> Value {
        serde_json::from_str(&self.json).unwrap_or_default()
    }

    /// The selected workloads with all their fields.
    pub(crate) fn contents(
        &self,
        is_wanted: impl Fn(&Workload) -> bool,
    ) -> Vec<(&Workload, Value)> {
        let wanted: Vec<&Workload> = self
            .data
            .workloads
            .iter()
            .filter(|workload| is_wanted(workload))
            .collect();
        // Most reservations have no workload for a given node, and need not be parsed.
        if wanted.is_empty() {
            return Vec::new();
        }

        let data = self.data_json();
        let lists = Category::ALL
            .iter()
            .filter_map(|category| data[category.field().0].as_array());
        let by_id: BTreeMap<Option<u64>, &Value> = lists
            .flatten()
            .map(|it| (it["workload_id"].as_u64(), it))
            .collect();
        let content = |workload: &Workload| {
            let (_, shape) = workload.category.field();
            complete(by_id.get(&Some(workload.id.into())).copied(), shape, "")
        };
        wanted
            .into_iter()
            .map(|workload| (workload, content(workload)))
            .collect()
    }

    /// The resources that the selected workloads need on each node.
    pub(crate) fn needs(
        &self,
        is_wanted: impl Fn(&Workload, &str) -> bool,
    ) -> BTreeMap<String, NodeCapacity> {
        let mut needs = BTreeMap::<String, NodeCapacity>::new();
        let contents =
            self.contents(|workload| workload.nodes.iter().any(|node| is_wanted(workload, node)));
        for (workload, content) in contents {
            for node in workload
                .nodes
                .iter()
                .filter(|node| is_wanted(workload, node))
            {
                let sum = needs.entry(node.clone()).or_default();
                *sum = sum.plus(needed(workload.category, &content));
            }
        }
        needs
    }
}

/// The resources that a workload needs on each node.
fn needed(category: Category, content: &Value) -> NodeCapacity {
    let number = |value: &Value| value.as_u64().unwrap_or(0);
    let size = number(&content["size"]);
    let capacity = &content["capacity"];
    match category {
        Category::Container => NodeCapacity {
            cpu: number(&capacity["cpu"]),
            memory: number(&capacity["memory"]),
            ..NodeCapacity::default()
        },
        Category::Volume | Category::Zdb => NodeCapacity {
            disk: size,
            ..NodeCapacity::default()
        },
        Category::Network | Category::Kubernetes => NodeCapacity::default(),
    }
}

/// Adds the default of every missing field. `path` is the path of `given` in its workload.
fn complete(given: Option<&Value>, shape: &Shape, path: &str) -> Value {
    match (given, shape) {
        (_, Shape::Object(fields)) => {
            let field = |name: &str, shape| {
                complete(
                    given.and_then(|it| it.get(name)),
                    shape,
                    &format!("{path}/{name}"),
                )
            };
            fields
                .iter()
                .map(|(name, _, shape)| (*name, field(name, shape)))
                .collect()
        }
        (Some(Value::Array(items)), Shape::List(of)) => items
            .iter()
            .map(|it| complete(Some(it), of, path))
            .collect(),
        (Some(Value::String(word)), Shape::Word(_)) => word.to_ascii_uppercase().into(),
        (Some(given), _) => given.clone(),
        (None, _) => default(shape, path),
    }
}

fn default(shape: &Shape, path: &str) -> Value {
    match path {
        "/interactive" => true.into(),
        "/capacity/cpu" => 1.into(),
        "/capacity/memory" => 512.into(),
        "/iprange" => "10.10.0.0/16".into(),
        "/network_resources/iprange" => "10.10.10.0/24".into(),
        "/network_resources/peers/iprange" => "10.10.11.0/24".into(),
        _ => match shape {
            Shape::Number(..) => 0.into(),
            Shape::Text(_) | Shape::Address | Shape::Range => "".into(),
            Shape::Flag => false.into(),
            Shape::Word(words) => words[0].into(),
            Shape::List(_) => json!([]),
            Shape::Object(_) | Shape::Texts => json!({}),
        },
    }
}
