//! `zg cluster init`.

use std::path::PathBuf;

use clap::Args;
use client::report::Failure;
use launch::layout::{Layout, NodePlan, Place, PlaceKind};
use node::settings::file::default_port;
use serde_json::{Value, json};
use terminal::context::{CommandResult, Context};
use wire::Role;

/// Create the files for a new cluster whose processes you start individually
///
/// For most setups, `zg server init` is simpler. This command writes a directory DIR/NAME for each
/// process, which you copy to that process's machine. DIR itself is the operator's cluster
/// directory (ZG_CLUSTER=DIR).
///
/// One master is enough to start: all other processes can join later with an invitation. See: zg
/// invite --help
#[derive(Args)]
pub struct InitCommand {
    /// Directory to create
    dir: PathBuf,
    /// Name and address of a master, which uses PORT and PORT+1 [default port: 7001]
    #[arg(long = "master", value_name = "NAME=HOST[:PORT]", required = true,
              value_parser = |text: &str| parse_place(Role::Master, text))]
    masters: Vec<Place>,
    #[command(flatten)]
    others: OtherPlaces,
}

impl InitCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let Self {
            dir,
            masters,
            others,
        } = self;

        if masters.len().is_multiple_of(2) {
            let message = format!(
                "{} masters tolerate no more failures than {}",
                masters.len(),
                masters.len() - 1
            );
            return Err(Failure::usage(message).hint("Use an odd number: 1, 3 or 5"));
        }

        let places = [masters, others.places()].concat();
        for (position, place) in places.iter().enumerate() {
            let earlier = &places[..position];
            if earlier.iter().any(|other| other.name == place.name) {
                let message = format!("the name '{}' is used twice", place.name);
                return Err(Failure::usage(message).hint("Give each process its own name"));
            }

            let PlaceKind::At { host, port } = &place.location else {
                continue;
            };
            if earlier.iter().any(|other| other.location == place.location) {
                let message = format!("the address {host}:{port} is used twice");
                return Err(
                    Failure::usage(message).hint("Give each process its own port: NAME=HOST:PORT")
                );
            }
        }

        let layout = Layout::init(&dir, places, None)?;
        let value = json!({ "dir": layout.dir, "nodes": to_json(&layout.nodes) });
        context.output.value("cluster", value, || {
            let steps: String = layout.nodes.iter().map(start_steps).collect();
            format!(
                "created {}; clients set ZG_CLUSTER to this directory\n{steps}",
                layout.dir.display()
            )
        });
        Ok(0)
    }
}

/// The names and addresses of the nodes other than masters.
#[derive(Args)]
pub struct OtherPlaces {
    /// Name and address of a load balancer [default port: 7101]
    #[arg(long = "loadbalancer", value_name = "NAME=HOST[:PORT]",
          value_parser = |text: &str| parse_place(Role::LoadBalancer, text))]
    load_balancers: Vec<Place>,
    /// Name and address of a storage node, which uses PORT and PORT+1 [default port: 7201]
    #[arg(long = "storage", value_name = "NAME=HOST[:PORT]",
          value_parser = |text: &str| parse_place(Role::Storage, text))]
    storages: Vec<Place>,
    /// Name and address of a worker [default port: 7301]
    #[arg(long = "worker", value_name = "NAME=HOST[:PORT]",
          value_parser = |text: &str| parse_place(Role::Worker, text))]
    workers: Vec<Place>,
    /// Name and address of a gateway; the host must be 127.0.0.1 [default port: 7700]
    #[arg(long = "gateway", value_name = "NAME=HOST[:PORT]", value_parser = |text: &str| parse_place(Role::Gateway, text))]
    gateways: Vec<Place>,
}

impl OtherPlaces {
    fn places(self) -> Vec<Place> {
        [
            self.load_balancers,
            self.storages,
            self.workers,
            self.gateways,
        ]
        .concat()
    }
}

/// Parses `NAME=HOST[:PORT]`.
fn parse_place(role: Role, text: &str) -> Result<Place, Failure> {
    let invalid = |why: String| {
        Failure::usage(format!(
            "{why} expected NAME=HOST or NAME=HOST:PORT, e.g. m1=10.0.0.1:7001"
        ))
    };

    let (name, address) = text
        .split_once('=')
        .ok_or_else(|| invalid(format!("'{text}':")))?;
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    if name.is_empty()
        || name.starts_with('.')
        || ["keys", "accounts", "lock"].contains(&name)
        || !name.chars().all(is_allowed)
    {
        return Err(invalid(format!(
            "invalid node name '{name}': use letters, digits, '.', '_' and '-';"
        )));
    }

    let (host, port) = match address.rsplit_once(':') {
        Some((host, port)) if !host.contains(':') || host.ends_with(']') => (
            host,
            port.parse()
                .map_err(|_| invalid(format!("invalid port '{port}':")))?,
        ),
        _ => (address, default_port(role)),
    };
    let host = node::parse_host(host)
        .map_err(|_| invalid(format!("other machines cannot connect to host '{host}':")))?;

    if role == Role::Gateway && host != "127.0.0.1" {
        return Err(Failure::usage(format!(
            "a gateway needs TLS to listen on '{host}': use 127.0.0.1, and change its settings"
        )));
    }
    // The second socket uses the next port.
    if port == 0 || port == u16::MAX {
        return Err(invalid(format!("port {port} cannot be used:")));
    }
    Ok(Place::new(name, role, PlaceKind::At { host, port }))
}

fn to_json(nodes: &[NodePlan]) -> Value {
    nodes
        .iter()
        .map(|node| {
            json!({
                "name": node.name,
                "role": node.role.word(),
                "endpoint": node.endpoint(&node.bind),
            })
        })
        .collect()
}

/// Instructions for copying a node's directory to its machine and starting it.
fn start_steps(node: &NodePlan) -> String {
    let NodePlan { name, role, .. } = node;
    let endpoint = node.endpoint(&node.bind);
    format!(
        "copy {name}/ to the machine of {endpoint}, and run there: zg {role} {name}/settings.toml\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_a_name_and_an_address() {
        let endpoints = |text| parse_place(Role::Master, text).map(|place| place.location);
        let at = |host: &str, port| PlaceKind::At {
            host: host.into(),
            port,
        };

        assert_eq!(endpoints("m1=10.0.0.1").unwrap(), at("10.0.0.1", 7001));
        assert_eq!(
            endpoints("m-1=host.example:99").unwrap(),
            at("host.example", 99)
        );
        assert_eq!(endpoints("m1=[::1]:99").unwrap(), at("::1", 99));

        for (text, value) in [
            ("m1", "'m1'"),
            ("=h", "''"),
            ("a/b=h", "'a/b'"),
            ("..=h", "'..'"),
            ("m1=", "''"),
            ("m1=h:x", "'x'"),
            ("m1=h:0", "port 0"),
            ("m1=h:65535", "port 65535"),
            ("m1=tcp://h", "'//h'"),
            ("m1=0.0.0.0", "'0.0.0.0'"),
        ] {
            let refused = endpoints(text).expect_err(text).message;
            assert!(
                refused.contains(value) && refused.contains("m1=10.0.0.1:7001"),
                "{text}: {refused}"
            );
        }
    }
}
