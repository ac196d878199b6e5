//! `zg cluster move`: gives the nodes and clients of this machine the new address of a master.

use std::fs;
use std::path::PathBuf;

use client::Cluster;
use node::directory::{SETTINGS, state_dir};
use serde_json::json;
use wire::{ClientKey, ErrorCode, MasterAddress, Role};

use super::cluster::known_clusters;
use super::context::{CommandResult, Context};
use super::failure::Failure;
use super::output::quoted;

/// Changes the directories `dirs`, or all of this user if there is none.
pub fn move_master(context: &Context, moved: &MasterAddress, dirs: Vec<PathBuf>) -> CommandResult {
    let children = |dir: &PathBuf| {
        fs::read_dir(dir)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path())
    };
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
            .flat_map(children)
            .filter(|dir| dir.join(SETTINGS).exists())
            .collect::<Vec<_>>(),
    );
    let dirs: std::collections::BTreeSet<PathBuf> = dirs
        .iter()
        .filter_map(|dir| dir.canonicalize().ok())
        .collect();
    let mut changed = Vec::new();
    for dir in dirs {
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
        return Err(
            Failure::new(ErrorCode::NotFound, message).hint("Name their directories with --dir")
        );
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

/// Parses the public key of a master, as `zg restore` prints it.
pub fn parse_master_key(text: &str) -> Result<ClientKey, String> {
    client::key::parse(text)
        .map(ClientKey)
        .ok_or_else(|| "expected the 64 digits that zg restore has printed".into())
}

/// Parses the address of a master, as `zg restore` prints it.
pub fn parse_endpoint(text: &str) -> Result<String, String> {
    let address = text
        .strip_prefix("tcp://")
        .and_then(|address| address.rsplit_once(':'));
    let is_valid =
        |(host, port): (&str, &str)| node::parse_host(host).is_ok() && port.parse::<u16>().is_ok();
    if address.is_some_and(is_valid) {
        Ok(text.into())
    } else {
        Err("expected tcp://HOST:PORT".into())
    }
}
