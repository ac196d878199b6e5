//! `zg cluster`: chooses among clusters, sets the pools of one, and creates the files for processes that are started one by one.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use client::Cluster;
use client::cluster::CLUSTER_VARIABLE;
use client::known_clusters::{DEV, KnownClusters};
use serde_json::{Value, json};
use wire::quota::QuotaChange;
use wire::{ErrorCode, Role};

use super::context::{CommandResult, Context};
use super::failure::Failure;
use super::layout::{Layout, NodePlan, Place, PlaceKind};
use super::{limit, move_master};

#[derive(Subcommand)]
pub enum ClusterCommand {
    /// List your clusters
    List,
    /// Choose the cluster that commands use
    ///
    /// --cluster and ZG_CLUSTER override the choice, and take names too.
    Use {
        /// Name from `zg cluster list`, `dev` for the running zg dev, or a cluster directory to add to the list
        #[arg(value_name = "CLUSTER")]
        name: String,
    },
    /// Create the files of a new cluster whose processes you start one by one
    ///
    /// `zg server init` is the shorter way. This command writes DIR/NAME for each process: copy that directory to its
    /// machine. DIR itself is the operator's cluster directory (ZG_CLUSTER=DIR). One master is enough to start: all
    /// other processes can join later with an invitation. See: zg invite --help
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
    /// Tell the nodes and clients of this machine the new address of a restored master
    ///
    /// `zg restore` prints this command. Nodes that run need no restart.
    Move {
        #[arg(value_name = "tcp://HOST:PORT", value_parser = move_master::parse_endpoint)]
        endpoint: String,
        /// Public key of the master
        #[arg(value_parser = move_master::parse_master_key)]
        key: wire::ClientKey,
        /// Directory of a node, a server or a client [default: those of this user in their usual places]
        #[arg(long = "dir", value_name = "DIR")]
        dirs: Vec<PathBuf>,
    },
    /// Let the cluster delete old jobs and unused files again after a restore
    ///
    /// Storage nodes then also delete the files that were stored after the backup.
    ResumeDeletion,
    /// Switch all masters to the build that is installed on them, whether it is newer or older
    ///
    /// First install zg on each master and restart it; it goes on with the build that it had. `zg status` shows when all
    /// are ready. If the installed build cannot load the cluster's state, nothing changes. Running chunks go on.
    Upgrade,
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

impl ClusterCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        match self {
            Self::List => list(context),
            Self::Use { name } => choose(context, &name),
            Self::Init {
                dir,
                masters,
                others,
            } => init(context, dir, masters, others.places()),
            Self::Pool { changes } => {
                limit::pools(&mut context.connect()?, &context.output, changes)
            }
            Self::Move {
                endpoint,
                key,
                dirs,
            } => move_master::move_master(context, &wire::MasterAddress { endpoint, key }, dirs),
            Self::Upgrade => super::upgrade::upgrade(context),
            Self::ResumeDeletion => {
                let was_paused = context.connect()?.resume_deletion()?;
                let text = if was_paused {
                    "deletion is resumed"
                } else {
                    "deletion was not paused"
                };
                context
                    .output
                    .value("was_paused", was_paused.into(), || text.into());
                Ok(0)
            }
        }
    }
}

fn init(context: &Context, dir: PathBuf, masters: Vec<Place>, others: Vec<Place>) -> CommandResult {
    if masters.len().is_multiple_of(2) {
        let message = format!(
            "{} masters tolerate no more failures than {}",
            masters.len(),
            masters.len() - 1
        );
        return Err(Failure::usage(message).hint("Use an odd number: 1, 3 or 5"));
    }
    let places = [masters, others].concat();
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

fn to_json(nodes: &[NodePlan]) -> Value {
    nodes
        .iter()
        .map(|node| json!({"name": node.name, "role": node.role.word(), "endpoint": node.endpoint(&node.bind)}))
        .collect()
}

/// Instructions for copying a node's directory to its machine and starting it.
fn start_steps(node: &NodePlan) -> String {
    let (NodePlan { name, role, .. }, endpoint) = (node, node.endpoint(&node.bind));
    format!(
        "copy {name}/ to the machine of {endpoint}, and run there: zg-{role} {name}/settings.toml\n"
    )
}

pub fn known_clusters() -> Result<KnownClusters, Failure> {
    KnownClusters::of_user()
        .ok_or_else(|| Failure::usage("HOME is not set").hint("Name a directory with --cluster"))
}

fn list(context: &Context) -> CommandResult {
    let (known, used) = (
        known_clusters()?,
        Cluster::find(context.cluster.as_deref()).ok(),
    );
    let used = used.and_then(|dir| dir.canonicalize().ok());
    let mut clusters = Vec::new();
    for name in known.names().into_iter().chain([DEV.to_owned()]) {
        let Some(dir) = known.find(&name).and_then(|dir| dir.canonicalize().ok()) else {
            continue;
        };
        let masters = Cluster::load(&dir)
            .map(|cluster| cluster.masters)
            .unwrap_or_default();
        let masters: Vec<String> = masters.into_iter().map(|master| master.endpoint).collect();
        clusters.push((
            name,
            used.as_ref() == Some(&dir),
            masters,
            dir.display().to_string(),
        ));
    }
    let to_json = |(name, is_used, masters, dir): &_| json!({ "name": name, "is_used": is_used, "masters": masters, "dir": dir });
    context
        .output
        .value("clusters", clusters.iter().map(to_json).collect(), || {
            let row = |(name, is_used, masters, dir): (String, bool, Vec<String>, String)| {
                vec![
                    name,
                    if is_used { "yes" } else { "" }.into(),
                    masters.join(", "),
                    dir,
                ]
            };
            let rows: Vec<Vec<String>> = clusters.iter().cloned().map(row).collect();
            context
                .output
                .table(&["NAME", "USED", "MASTERS", "DIRECTORY"], &rows)
        });
    Ok(0)
}

fn choose(context: &Context, word: &str) -> CommandResult {
    let (known, dir) = (known_clusters()?, Path::new(word));
    let failed = |error| Failure::unwritable(&known.path_of(""), &error);
    let name = if word == DEV || known.find(word).is_some() {
        word.to_owned()
    } else if dir.join("cluster.toml").exists() {
        let real = dir
            .canonicalize()
            .map_err(|error| Failure::io(dir, &error))?;
        known
            .add(&real.file_name().unwrap_or_default().to_string_lossy(), dir)
            .map_err(failed)?
    } else {
        let message = format!("'{word}' is neither the name of a cluster nor a cluster directory");
        return Err(Failure::new(ErrorCode::NotFound, message).hint("See: zg cluster list"));
    };
    known.choose(&name).map_err(failed)?;
    warn_of_variable(context);
    context.output.value("cluster", name.clone().into(), || {
        format!("zg now uses the cluster {name}\n")
    });
    Ok(0)
}

/// Makes commands use the cluster in `dir`, or says how to.
pub fn use_new_cluster(context: &Context, name: &str, dir: &Path) {
    match known_clusters()
        .ok()
        .map(|known| known.add(name, dir).and_then(|name| known.choose(&name)))
    {
        Some(Ok(())) => warn_of_variable(context),
        Some(Err(_)) | None => context.output.note(&format!(
            "to use it: export ZG_CLUSTER={}",
            super::output::quoted(dir)
        )),
    }
}

/// Says so if a choice has no effect in this shell.
pub fn warn_of_variable(context: &Context) {
    if std::env::var_os(CLUSTER_VARIABLE).is_some_and(|dir| !dir.is_empty()) {
        context.output.note(&format!(
            "{CLUSTER_VARIABLE} is set, and overrides this choice: unset {CLUSTER_VARIABLE}"
        ));
    }
}
