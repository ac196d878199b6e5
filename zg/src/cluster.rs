//! `zg cluster`: creates the keys and settings for a cluster that spans several machines, and sets its pools.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use wire::Role;
use wire::quota::QuotaChange;

use super::context::{CommandResult, Context};
use super::failure::Failure;
use super::layout::{Layout, NodePlan, Place};
use super::limit;

#[derive(Subcommand)]
pub enum ClusterCommand {
    /// Create the keys and settings of a new cluster
    ///
    /// All files are written to DIR, which clients use as their cluster directory (ZG_CLUSTER=DIR). Copy each node's
    /// files to its machine: NAME.toml, NAME/ and keys/NAME.key_secret. Masters and storage nodes also need
    /// receipt.key, and masters need certificates/. One master is enough to start: all other nodes, including more
    /// masters, can join later with an invitation. See: zg invite --help
    Init {
        /// Directory to create
        dir: PathBuf,
        /// Name and address of a master, which uses PORT and PORT+1 [default port: 7001]
        #[arg(long = "master", value_name = "NAME=HOST[:PORT]", required = true,
              value_parser = |text: &str| Place::parse(Role::Master, text))]
        masters: Vec<Place>,
        #[command(flatten)]
        others: OtherPlaces,
    },
    /// Show or set the pools that all workers share, such as licences
    ///
    /// Jobs take from a pool with --resource NAME=N.
    Pool {
        /// Size of a pool, e.g. matlab=10; NAME=none removes it
        #[arg(value_name = "NAME=N", value_parser = limit::parse_pool)]
        changes: Vec<QuotaChange>,
    },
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
}

impl OtherPlaces {
    fn places(self) -> Vec<Place> {
        [self.load_balancers, self.storages, self.workers].concat()
    }
}

impl ClusterCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        match self {
            Self::Init { dir, masters, others } => init(context, dir, masters, others.places()),
            Self::Pool { changes } => limit::pools(&mut context.connect()?, &context.output, changes),
        }
    }
}

fn init(context: &Context, dir: PathBuf, masters: Vec<Place>, others: Vec<Place>) -> CommandResult {
    if masters.len().is_multiple_of(2) {
        let message = format!("{} masters tolerate no more failures than {}", masters.len(), masters.len() - 1);
        return Err(Failure::usage(message).hint("Use an odd number: 1, 3 or 5"));
    }
    let places = [masters, others].concat();
    for (position, place) in places.iter().enumerate() {
        let earlier = &places[..position];
        if earlier.iter().any(|other| other.name == place.name) {
            let message = format!("the name '{}' is used twice", place.name);
            return Err(Failure::usage(message).hint("Give each process its own name"));
        }
        let Some((host, port)) = &place.address else { continue };
        if earlier.iter().any(|other| other.address == place.address) {
            let message = format!("the address {host}:{port} is used twice");
            return Err(Failure::usage(message).hint("Give each process its own port: NAME=HOST:PORT"));
        }
    }
    let layout = Layout::init(&dir, places)?;
    let value = json!({ "dir": layout.dir, "nodes": to_json(&layout.nodes) });
    context.output.value("cluster", value, || {
        let steps: String = layout.nodes.iter().map(start_steps).collect();
        format!("created {}; clients set ZG_CLUSTER to this directory\n{steps}", layout.dir.display())
    });
    Ok(0)
}

fn to_json(nodes: &[NodePlan]) -> Value {
    nodes.iter().map(|node| json!({"name": node.name, "role": node.role.word(), "endpoint": node.bind})).collect()
}

/// Instructions for copying a node's files to its machine and starting it.
fn start_steps(node: &NodePlan) -> String {
    let NodePlan { name, role, bind, .. } = node;
    let more = match role {
        Role::Master => " certificates/ receipt.key",
        Role::Storage => " receipt.key",
        Role::LoadBalancer | Role::Worker | Role::Gateway | Role::Client => "",
    };
    format!(
        "{name}: copy {name}.toml {name}/ keys/{name}.key_secret{more} to the machine of {bind}, \
         and run there: zg-{} {name}.toml\n",
        role.word()
    )
}
