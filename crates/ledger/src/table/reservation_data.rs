//! The signed JSON of a reservation: its fields, and the workloads that nodes have to provide
//! (ledger-rules.md, "Reservation fields").

use std::collections::BTreeSet;
use std::net::IpAddr;

use borsh::{BorshDeserialize, BorshSerialize};
use serde_json::Value;

use crate::Result;
use crate::reply::{ensure, reject};
use crate::repository::whole_repository;
use crate::word::worded;

/// The type of a field.
pub(crate) enum Shape {
    /// An integer in this inclusive range.
    Number(u64, u64),
    /// A string of at most this many bytes.
    Text(usize),
    Flag,
    /// One of the listed keywords, case-insensitive.
    Word(&'static [&'static str]),
    /// An IP address.
    Address,
    /// An IP address with an optional prefix length.
    Range,
    List(&'static Shape),
    Object(&'static [JsonField]),
    /// An object with arbitrary keys and string values.
    Texts,
}

/// A field's name, whether the field is required, and its type.
pub(crate) type JsonField = (&'static str, bool, Shape);

use Shape::{Address, Flag, List, Number, Object, Range, Text, Texts, Word};

/// The fields that hold names of secrets, at any depth.
const SECRET_FIELDS: [&str; 4] = ["secret_environment", "password", "cluster_secret", "secret"];

/// Maximum time that an order may wait for its signatures, in seconds.
const PROVISIONING_MAX_S: u64 = 7 * 24 * 3600;

const ANY: usize = usize::MAX;
const TID: Shape = Number(0, u32::MAX as u64);
const EPOCH: Shape = Number(0, u64::MAX);
const SIZE: Shape = Number(1, u32::MAX as u64);
const PORT: Shape = Number(0, u16::MAX as u64);
const DISKS: Shape = Word(&["HDD", "SSD"]);
const AGGREGATOR: Shape = Object(&[
    ("addr", false, Text(ANY)),
    ("port", false, PORT),
    ("secret", false, Text(ANY)),
]);
const SIGNING: Shape = Object(&[("signers", false, List(&TID)), ("quorum_min", false, TID)]);
const CONTAINER: Shape = Object(&[
    ("workload_id", true, TID),
    ("node_id", false, Text(ANY)),
    ("farmer_tid", false, TID),
    ("stats_aggregator", false, List(&AGGREGATOR)),
    ("flist", true, Text(ANY)),
    ("hub_url", false, Text(ANY)),
    ("environment", false, Texts),
    ("secret_environment", false, Texts),
    ("entrypoint", false, Text(ANY)),
    ("interactive", false, Flag),
    (
        "volumes",
        false,
        List(&Object(&[
            ("volume_id", true, Text(ANY)),
            ("mountpoint", true, Text(ANY)),
        ])),
    ),
    (
        "network_connection",
        false,
        List(&Object(&[
            ("network_id", true, Text(ANY)),
            ("ipaddress", false, Address),
            ("public_ip6", false, Flag),
        ])),
    ),
    (
        "capacity",
        false,
        Object(&[("cpu", false, SIZE), ("memory", false, SIZE)]),
    ),
]);
const VOLUME: Shape = Object(&[
    ("workload_id", true, TID),
    ("node_id", false, Text(ANY)),
    ("farmer_tid", false, TID),
    ("stats_aggregator", false, List(&AGGREGATOR)),
    ("size", true, SIZE),
    ("type", false, DISKS),
]);
const ZDB: Shape = Object(&[
    ("workload_id", true, TID),
    ("node_id", false, Text(ANY)),
    ("farmer_tid", false, TID),
    ("stats_aggregator", false, List(&AGGREGATOR)),
    ("size", true, SIZE),
    ("mode", false, Word(&["SEQ", "USER"])),
    ("password", false, Text(ANY)),
    ("disk_type", false, DISKS),
    ("public", false, Flag),
]);
const PEER: Shape = Object(&[
    ("public_key", false, Text(ANY)),
    ("allowed_iprange", false, List(&Range)),
    ("endpoint", false, Text(ANY)),
    ("iprange", false, Range),
]);
const RESOURCE: Shape = Object(&[
    ("node_id", false, Text(ANY)),
    ("wireguard_private_key_encrypted", false, Text(ANY)),
    ("wireguard_public_key", false, Text(ANY)),
    ("wireguard_listen_port", false, PORT),
    ("iprange", false, Range),
    ("peers", false, List(&PEER)),
]);
const NETWORK: Shape = Object(&[
    ("workload_id", true, TID),
    ("farmer_tid", false, TID),
    ("stats_aggregator", false, List(&AGGREGATOR)),
    ("name", true, Text(ANY)),
    ("iprange", false, Range),
    ("network_resources", true, List(&RESOURCE)),
]);
const KUBERNETES: Shape = Object(&[
    ("workload_id", true, TID),
    ("node_id", false, Text(ANY)),
    ("farmer_tid", false, TID),
    ("stats_aggregator", false, List(&AGGREGATOR)),
    ("size", true, Number(1, 2)),
    ("network_id", false, Text(ANY)),
    ("ipaddress", false, Address),
    ("cluster_secret", false, Text(ANY)),
    ("master_ips", false, List(&Address)),
    ("ssh_keys", false, List(&Text(ANY))),
]);
const RESERVATION: Shape = Object(&[
    ("description", false, Text(1024)),
    ("signing_request_provision", false, SIGNING),
    ("signing_request_delete", false, SIGNING),
    ("containers", false, List(&CONTAINER)),
    ("volumes", false, List(&VOLUME)),
    ("zdbs", false, List(&ZDB)),
    ("networks", false, List(&NETWORK)),
    ("kubernetes", false, List(&KUBERNETES)),
    ("expiration_provisioning", false, EPOCH),
    ("expiration_reservation", false, EPOCH),
    ("cluster_id", false, Text(ANY)),
]);

worded!(
    /// The kind of a workload.
    Category { Zdb = "ZDB", Container = "CONTAINER", Network = "NETWORK", Volume = "VOLUME", Kubernetes = "KUBERNETES" }
);

impl Category {
    /// Returns the field that lists the workloads of this category, and the shape of each workload.
    pub(crate) fn field(self) -> (&'static str, &'static Shape) {
        match self {
            Category::Zdb => ("zdbs", &ZDB),
            Category::Container => ("containers", &CONTAINER),
            Category::Network => ("networks", &NETWORK),
            Category::Volume => ("volumes", &VOLUME),
            Category::Kubernetes => ("kubernetes", &KUBERNETES),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub struct Workload {
    /// Workloads of a reservation are numbered from 1, over all categories.
    pub id: u32,
    pub category: Category,
    /// The nodes that provide the workload. Only a network has several nodes.
    pub nodes: Vec<String>,
    pub(crate) farmer_tid: u32,
}

/// The allowed signers, and the number of signatures required.
#[derive(Clone, PartialEq, Eq, Debug, Default, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub struct SigningRequest {
    pub signers: BTreeSet<u32>,
    pub quorum_min: u32,
}

/// The parts of a reservation's JSON that the ledger acts on.
#[derive(Clone, PartialEq, Eq, Debug, Default, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub struct ReservationData {
    pub workloads: Vec<Workload>,
    pub provision: SigningRequest,
    pub delete: SigningRequest,
    /// The time by which provisioning must be complete, in seconds since 1970.
    pub expiration_provisioning: u64,
    /// The time at which the reservation expires, in seconds since 1970.
    pub expiration_reservation: u64,
    pub(crate) cluster_id: Option<String>,
}

impl ReservationData {
    /// Parses and checks the JSON. `epoch` is the current time.
    pub(crate) fn parse(json: &str, epoch: u64) -> Result<Self> {
        let json = crate::json::parse(json)?;
        expect_known(&json, &RESERVATION, "")?;
        expect_shape(&json, &RESERVATION, "")?;
        list(&json, "containers")
            .iter()
            .try_for_each(expect_container)?;

        let of = |category: Category| {
            list(&json, category.field().0)
                .iter()
                .map(move |it| workload(category, it))
        };
        let mut workloads: Vec<Workload> = Category::ALL.into_iter().flat_map(of).collect();
        workloads.sort_by_key(|workload| workload.id);

        let count = workloads.len();
        ensure!(
            count > 0,
            "workloads_empty",
            "the reservation has no workloads"
        );
        let are_numbered = workloads
            .iter()
            .map(|workload| workload.id)
            .eq(1..=count as u32);
        ensure!(
            are_numbered,
            "workload_ids_invalid",
            "workload ids must be 1 to {count}, without duplicates"
        );

        let ends =
            ["expiration_provisioning", "expiration_reservation"].map(|name| json[name].as_u64());
        let [Some(expiration_provisioning), Some(expiration_reservation)] = ends else {
            reject!(
                "expiration_missing",
                "expiration_provisioning and expiration_reservation are required"
            );
        };
        let are_ordered =
            epoch < expiration_provisioning && expiration_provisioning <= expiration_reservation;
        ensure!(
            are_ordered,
            "expiration_invalid",
            "expiration_provisioning must be in the future and not after expiration_reservation"
        );
        ensure!(
            expiration_provisioning - epoch <= PROVISIONING_MAX_S,
            "expiration_invalid",
            "expiration_provisioning must be at most a week ahead"
        );

        let has_nodes =
            |it: &Workload| !it.nodes.is_empty() && !it.nodes.iter().any(String::is_empty);
        ensure!(
            workloads.iter().all(has_nodes),
            "node_missing",
            "every workload needs a node_id"
        );
        expect_volumes(&json, &workloads)?;

        Ok(Self {
            workloads,
            provision: signing_request(&json["signing_request_provision"]),
            delete: signing_request(&json["signing_request_delete"]),
            expiration_provisioning,
            expiration_reservation,
            cluster_id: json["cluster_id"].as_str().map(str::to_owned),
        })
    }
}

/// The values of an order that must be names of secrets, each with the name of its field. The order
/// may have any shape, because a password in a malformed one must not become public either.
pub(crate) fn secret_fields(order: &Value) -> Vec<(String, String)> {
    let mut fields = Vec::new();
    let mut open = vec![("", order, false)];
    while let Some((field, value, is_secret)) = open.pop() {
        match value {
            Value::Array(items) => open.extend(items.iter().map(|item| (field, item, is_secret))),
            Value::Object(members) if is_secret => {
                open.extend(members.values().map(|it| (field, it, true)))
            }
            Value::Object(members) => {
                let members = members.iter().filter(|(name, _)| *name != "environment");
                open.extend(
                    members.map(|(name, it)| (name.as_str(), it, SECRET_FIELDS.contains(&&**name))),
                );
            }
            Value::String(text) if is_secret && !text.is_empty() => {
                fields.push((field.to_owned(), text.clone()))
            }
            Value::Number(number) if is_secret => {
                fields.push((field.to_owned(), number.to_string()))
            }
            Value::String(_) | Value::Number(_) | Value::Bool(_) | Value::Null => {}
        }
    }
    fields
}

/// Returns the list in the field `name`, or an empty list if the field is missing.
fn list<'a>(json: &'a Value, name: &str) -> &'a [Value] {
    json[name].as_array().map_or(&[], Vec::as_slice)
}

fn workload(category: Category, json: &Value) -> Workload {
    let node = |json: &Value| json["node_id"].as_str().unwrap_or_default().to_owned();
    let nodes = match category {
        Category::Network => list(json, "network_resources").iter().map(node).collect(),
        Category::Zdb | Category::Container | Category::Volume | Category::Kubernetes => {
            vec![node(json)]
        }
    };
    Workload {
        id: number(&json["workload_id"]),
        category,
        nodes,
        farmer_tid: number(&json["farmer_tid"]),
    }
}

fn signing_request(json: &Value) -> SigningRequest {
    SigningRequest {
        signers: list(json, "signers").iter().map(number).collect(),
        quorum_min: number(&json["quorum_min"]),
    }
}

/// Reads a number whose range was already checked. Returns zero if the number is missing.
fn number(json: &Value) -> u32 {
    json.as_u64().unwrap_or(0) as u32
}

/// Checks a container's image.
fn expect_container(json: &Value) -> Result<()> {
    if let Err(why) = whole_repository(json["flist"].as_str().unwrap_or_default()) {
        reject!("field_invalid", "/containers/flist: {}", why.message);
    }
    Ok(())
}

/// Checks that a mount of volume `-k` refers to volume k of the same reservation.
fn expect_volumes(json: &Value, workloads: &[Workload]) -> Result<()> {
    let volumes = workloads
        .iter()
        .filter(|workload| workload.category == Category::Volume);
    let volumes: BTreeSet<String> = volumes.map(|volume| format!("-{}", volume.id)).collect();
    let mounts = list(json, "containers")
        .iter()
        .flat_map(|container| list(container, "volumes"));
    for mount in mounts.filter_map(|mount| mount["volume_id"].as_str()) {
        let is_known = !mount.starts_with('-') || volumes.contains(mount);
        ensure!(
            is_known,
            "volume_unknown",
            "'{mount}' is not a volume of this reservation"
        );
    }
    Ok(())
}

/// Rejects unknown fields.
fn expect_known(json: &Value, shape: &Shape, path: &str) -> Result<()> {
    match (json, shape) {
        (Value::Array(items), List(shape)) => items
            .iter()
            .try_for_each(|item| expect_known(item, shape, path)),
        (Value::Object(members), Object(fields)) => {
            members.iter().try_for_each(|(name, member)| {
                let path = format!("{path}/{name}");
                match fields.iter().find(|(known, ..)| known == name) {
                    Some((_, _, shape)) => expect_known(member, shape, &path),
                    None => reject!("field_unknown", "unknown field {path}"),
                }
            })
        }
        _ => Ok(()),
    }
}

/// Rejects values of the wrong type and missing required fields.
fn expect_shape(json: &Value, shape: &Shape, path: &str) -> Result<()> {
    let is_range = |text: &str| {
        let (address, length) = text.split_once('/').unwrap_or((text, "0"));
        let bits = address.parse().map_or(0, |address| {
            if matches!(address, IpAddr::V4(_)) {
                32
            } else {
                128
            }
        });
        bits > 0 && length.parse::<u8>().is_ok_and(|length| length <= bits)
    };

    let is_valid = match (json, shape) {
        (Value::Number(number), Number(min, max)) => number
            .as_u64()
            .is_some_and(|it| (*min..=*max).contains(&it)),
        (Value::String(text), Text(max)) => text.len() <= *max && !text.contains('\0'),
        (Value::String(text), Word(words)) => {
            words.iter().any(|word| word.eq_ignore_ascii_case(text))
        }
        (Value::String(text), Address) => text.parse::<IpAddr>().is_ok(),
        (Value::String(text), Range) => is_range(text),
        (Value::Bool(_), Flag) => true,
        (Value::Array(items), List(shape)) => {
            return items
                .iter()
                .try_for_each(|item| expect_shape(item, shape, path));
        }
        (Value::Object(members), Texts) => members.values().all(Value::is_string),
        (Value::Object(members), Object(fields)) => {
            for (name, is_required, shape) in *fields {
                let path = format!("{path}/{name}");
                match members.get(*name) {
                    Some(member) => expect_shape(member, shape, &path)?,
                    None => ensure!(!*is_required, "field_invalid", "{path} is missing"),
                }
            }
            true
        }
        _ => false,
    };

    ensure!(
        is_valid,
        "field_invalid",
        "{path} has an invalid type or value"
    );
    Ok(())
}
