//! `zg cluster init`.

use std::path::PathBuf;

use clap::Args;
use client::report::Failure;
use launch::layout::{Layout, NodePlan, Place, PlaceKind};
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
              value_parser = |text: &str| Place::parse(Role::Master, text))]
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
          value_parser = |text: &str| Place::parse(Role::LoadBalancer, text))]
    load_balancers: Vec<Place>,
    /// Name and address of a storage node, which uses PORT and PORT+1 [default port: 7201]
    #[arg(long = "storage", value_name = "NAME=HOST[:PORT]",
          value_parser = |text: &str| Place::parse(Role::Storage, text))]
    storages: Vec<Place>,
    /// Name and address of a worker [default port: 7301]
    #[arg(long = "worker", value_name = "NAME=HOST[:PORT]",
          value_parser = |text: &str| Place::parse(Role::Worker, text))]
    workers: Vec<Place>,
    /// Name and address of a gateway; the host must be 127.0.0.1 [default port: 7700]
    #[arg(long = "gateway", value_name = "NAME=HOST[:PORT]", value_parser = |text: &str| Place::parse(Role::Gateway, text))]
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
