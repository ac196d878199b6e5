//! `zg login`.

use std::path::{Path, PathBuf};

use clap::Args;
use client::Connection;
use client::admin::account;
use client::cluster::known::DEV;
use client::escape::quoted;
use client::report::Failure;
use node::invitation::InvitationFile;
use node::{HostAddress, Invitation, Via};
use submit::environment::consent;
use terminal::context::{CommandResult, Context};
use wire::Role;

use super::cluster::known::{known_clusters, warn_of_variable};
use super::ledger::contracts::signing_account::register_person;
use crate::ui::sharing;

/// Accept an invitation, and use this cluster from now on
///
/// This registers a new key and saves it under ~/.config/ziggurat, or in the directory given with
/// --cluster. To switch between clusters, run: zg cluster use
#[derive(Args)]
pub struct LoginCommand {
    /// Invitation file written by `zg user add`; - reads standard input
    invitation: PathBuf,
    /// Name for this cluster in `zg cluster list` [default: the host of one of its masters]
    #[arg(long, value_parser = parse_cluster_name)]
    name: Option<String>,
    /// Use ssh to this host for addresses that cannot be reached directly
    ///
    /// All commands then share one ssh connection, which is reopened when needed.
    #[arg(long, value_name = "HOST", value_parser = node::ssh::parse_destination)]
    via: Option<String>,
}

impl LoginCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let invitation = InvitationFile::load(Some(&self.invitation))
            .and_then(|file| file.for_role(Role::Client));
        let invitation = invitation.map_err(|error| Failure::usage(error.to_string()))?;
        log_in(context, &invitation, self.name, &Via::new(self.via))
    }
}

fn parse_cluster_name(text: &str) -> Result<String, Failure> {
    let is_allowed =
        |character: char| character.is_ascii_alphanumeric() || "._-".contains(character);
    let is_valid =
        text.starts_with(char::is_alphanumeric) && text.chars().all(is_allowed) && text != DEV;
    if is_valid {
        Ok(text.into())
    } else {
        Err(Failure::usage(
            "use letters, digits, '.', '_' and '-', but not the name dev",
        ))
    }
}

/// Accepts an invitation, and selects its cluster. `name` is the cluster's name on this machine.
pub fn log_in(
    context: &Context,
    invitation: &node::Invitation,
    name: Option<String>,
    via: &Via,
) -> CommandResult {
    let (dir, listed) = match &context.cluster {
        Some(dir) => (dir.clone(), None),
        None => {
            let known = known_clusters()?;
            let name = name.unwrap_or_else(|| known.free_name(&default_name(invitation)));
            (known.path_of(&name), Some((known, name)))
        }
    };

    let cluster = account::accept(invitation, &dir, via)?;
    if let Some((known, name)) = listed {
        known
            .choose(&name)
            .map_err(|error| Failure::unwritable(&dir, &error))?;
        warn_of_variable(context);
    }

    // An answer to this request proves that the key works.
    let mut connection = Connection::open(cluster)?;
    let own = connection.own_account()?;
    register_person(&mut connection, own);

    let name = Some(&*invitation.account).filter(|name| !name.is_empty());
    context.output.value("account", name.into(), || {
        logged_in(&own.to_string(), &dir, context)
    });
    sharing::announce(&mut connection, &context.output);
    consent::ask_early(&mut connection, &context.output);
    Ok(0)
}

/// The host of an invitation's first master.
fn default_name(invitation: &Invitation) -> String {
    HostAddress::split(&invitation.masters[0].endpoint)
        .and_then(|address| parse_cluster_name(address.first_host()).ok())
        .unwrap_or_else(|| "cluster".into())
}

fn logged_in(account: &str, dir: &Path, context: &Context) -> String {
    let use_it = match context.cluster {
        Some(_) => format!(". To use it: export ZG_CLUSTER={}", quoted(dir)),
        None => String::new(),
    };
    format!("you are {account} on this cluster{use_it}\n")
}
