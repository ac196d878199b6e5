//! `zg cluster move`: gives the nodes and clients of this machine the new address of a master.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use clap::Args;
use client::Cluster;
use client::escape::quoted;
use client::report::Failure;
use node::HostAddress;
use node::directory::{SETTINGS, state_dir};
use serde_json::json;
use terminal::context::{CommandResult, Context};
use wire::{ClientKey, ErrorCode, MasterAddress, Role};

use super::known::known_clusters;

/// Point the nodes and clients on this machine to the new address of a restored master
///
/// `zg restore` prints the exact command to run. Running nodes do not need to be restarted.
#[derive(Args)]
pub struct MoveCommand {
    #[arg(value_name = "tcp://HOST:PORT", value_parser = parse_endpoint)]
    endpoint: String,
    /// Public key of the master
    #[arg(value_parser = parse_master_key)]
    key: wire::ClientKey,
    /// Directory of a node, a server or a client [default: all of your directories in the default
    /// locations]
    #[arg(long = "dir", value_name = "DIR")]
    dirs: Vec<PathBuf>,
}

impl MoveCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let Self {
            endpoint,
            key,
            dirs,
        } = self;
        let moved = &MasterAddress { endpoint, key };

        let mut changed = Vec::new();
        for dir in directories(context, dirs) {
            let client = Cluster::load(&dir)
                .ok()
                .filter(|it| it.masters.iter().any(|master| master.key == moved.key));
            if let Some(client) = &client {
                client.put_first(&moved.endpoint, moved.key)?;
            }
            if node::move_master(&dir, moved).map_err(|error| Failure::unwritable(&dir, &error))?
                || client.is_some()
            {
                changed.push((
                    dir,
                    client.is_some_and(|client| client.certificate.role() == Some(Role::Gateway)),
                ));
            }
        }

        if changed.is_empty() {
            let message = "no node or client of this user knows a master with that key";
            return Err(Failure::new(ErrorCode::NotFound, message)
                .hint("Name their directories with --dir"));
        }

        let line = |(dir, is_gateway): &(PathBuf, bool)| {
            format!(
                "told {}{}\n",
                quoted(dir),
                if *is_gateway {
                    "; restart this gateway"
                } else {
                    ""
                }
            )
        };
        let dirs = changed.iter().map(|(dir, _)| json!(dir)).collect();
        context
            .output
            .value("dirs", dirs, || changed.iter().map(line).collect());
        Ok(0)
    }
}

/// Parses the public key of a master, as `zg restore` prints it.
fn parse_master_key(text: &str) -> Result<ClientKey, Failure> {
    client::cluster::key::parse(text)
        .map(ClientKey)
        .ok_or_else(|| Failure::usage("expected the 64-digit key that zg restore printed"))
}

/// Parses the address of a master, as `zg restore` prints it.
fn parse_endpoint(text: &str) -> Result<String, Failure> {
    let is_valid = |address: HostAddress<'_>| {
        address.port().is_some() && address.hosts().all(|host| node::parse_host(host).is_ok())
    };
    if text.starts_with("tcp://") && HostAddress::split(text).is_some_and(is_valid) {
        Ok(text.into())
    } else {
        Err(Failure::usage("expected tcp://HOST:PORT"))
    }
}

/// The real paths of `dirs`, or of all of this user's directories if `dirs` is empty.
fn directories(context: &Context, dirs: Vec<PathBuf>) -> BTreeSet<PathBuf> {
    let mut dirs = if dirs.is_empty() {
        let known = known_clusters()
            .into_iter()
            .flat_map(|known| known.names().into_iter().map(move |it| known.path_of(&it)));
        children(&state_dir())
            .chain(known)
            .chain(Cluster::find(context.cluster.as_deref()))
            .collect()
    } else {
        dirs
    };
    // A server has a directory for each of its processes.
    dirs.extend(
        dirs.iter()
            .flat_map(|dir| children(dir))
            .filter(|dir| dir.join(SETTINGS).exists())
            .collect::<Vec<_>>(),
    );
    dirs.iter()
        .filter_map(|dir| dir.canonicalize().ok())
        .collect()
}

fn children(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
}
