//! `zg server init`.

use clap::Args;
use client::escape::quoted;
use client::report::Failure;
use launch::server::ServerDir;
use node::Announcer;
use node::directory::host_name;
use node::program::PlaceArguments;
use terminal::context::{CommandResult, Context};

use super::run::{prepare_server, run_server};
use crate::commands::cluster::known::use_new_cluster;

/// Create a cluster, and run its first server
///
/// A server runs a master, a load balancer, a storage node and a gateway. You become the operator,
/// and `zg` uses this cluster from now on. Add machines with `zg invite`; with three servers, the
/// cluster survives the failure of any one.
///
/// If the directory already contains a server, this command starts that server again.
#[derive(Args)]
pub struct InitCommand {
    #[command(flatten)]
    place: PlaceArguments,
    /// Install and start a systemd unit instead of running in the foreground
    #[arg(long)]
    service: bool,
}

impl InitCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let Self { place, service } = self;

        let server = prepare_server(place.dir.as_deref(), service)?;
        let is_new = !server.dir.is_initial_master() && !server.dir.has_joined();
        if is_new {
            create_cluster(context, &server.dir, &place)?;
        }
        run_server(server, place.address.as_deref(), is_new)
    }
}

/// Writes the files of a new cluster, and makes it the one that commands use.
fn create_cluster(
    context: &Context,
    server: &ServerDir,
    place: &PlaceArguments,
) -> Result<(), Failure> {
    let layout = server.create_cluster(place)?;
    let dir = &server.0;

    let master = &layout.nodes[0];
    let endpoint = Announcer::new(place.address.as_deref(), []).endpoint(None, &master.bind);
    context.output.note(&format!(
        "created a cluster in {}; other machines reach it at {endpoint}",
        quoted(dir)
    ));

    let name = place
        .name
        .clone()
        .unwrap_or_else(host_name)
        .replace('/', "-");
    use_new_cluster(context, &name, dir);
    context
        .output
        .note("to add machines: zg invite worker, or zg invite server --uses 2");
    Ok(())
}
