//! `zg ui`.

mod serve;

use clap::Args;
use terminal::context::{CommandResult, Context};

/// Open the dashboard, and serve the REST API until Ctrl-C
///
/// The server listens only on this machine's loopback address, and acts with your key. The printed
/// address contains a random token, which is valid until this command exits. For the REST API, send
/// that token in the header `Authorization: Bearer TOKEN`, or keep it in the path.
#[derive(Args)]
pub struct UiCommand {
    /// Job to show first
    job: Option<String>,
    /// Serve on a private Unix socket until standard input ends, for the Python package
    #[arg(long, hide = true, conflicts_with = "job")]
    socket: bool,
}

impl UiCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        if self.socket {
            serve::on_socket(context)
        } else {
            serve::on_loopback(context, self.job.as_deref())
        }
    }
}
