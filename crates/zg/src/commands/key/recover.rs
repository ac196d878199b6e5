//! `zg key recover`.

use clap::Args;
use client::{Cluster, Connection};
use launch::restore::master_dir::{endpoints_of, load_master, master_in, no_master};
use node::directory::default_dir;
use node::settings::Server;
use terminal::context::{CommandResult, Context};
use wire::{AccountId, Duration, Role};

use crate::commands::login::log_in;

/// Create a new operator key if yours is lost
///
/// Run this on a master's machine, as root or as the user who runs the master. Then revoke the lost
/// key.
#[derive(Args)]
pub struct RecoverCommand {
    /// Directory of the master or server [default: as for zg server]
    #[arg(long, value_name = "DIR")]
    dir: Option<std::path::PathBuf>,
}

impl RecoverCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let Self { dir } = self;

        let defaults = ["server", "master"].map(default_dir);
        let dirs = dir.map_or(defaults.to_vec(), |dir| vec![dir]);
        let settings = dirs.iter().find_map(|dir| master_in(dir));
        let settings = settings.ok_or_else(|| {
            no_master(&dirs[0]).hint("Run this as the user of a master, or use --dir")
        })?;
        let (config, certificate, node) = load_master(&settings)?;
        let [endpoint, _] = endpoints_of(&config);
        let masters = vec![Server {
            endpoint,
            key: certificate.public,
        }];
        let mut connection = Connection::open(Cluster {
            via: node::Via::default(),
            dir: config.dir,
            masters,
            certificate,
            node,
        })?;
        let invitation =
            connection.invite(Role::Client, AccountId::First, 1, Duration::from_secs(600))?;
        log_in(context, &invitation, None, &node::Via::default())
    }
}
