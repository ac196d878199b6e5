//! `zg cluster use`.

use std::path::Path;

use clap::Args;
use client::cluster::known::DEV;
use client::report::Failure;
use terminal::context::{CommandResult, Context};
use wire::ErrorCode;

use super::known::{known_clusters, warn_of_variable};

/// Select the cluster that commands use by default
///
/// --cluster and ZG_CLUSTER override the selection, in that order of precedence, and also accept
/// cluster names. If none of these is set, commands use the running `zg dev`.
#[derive(Args)]
pub struct UseCommand {
    /// Name from `zg cluster list`, `dev` for the running zg dev, or a cluster directory to add to
    /// the list
    #[arg(value_name = "CLUSTER")]
    name: String,
}

impl UseCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let word = self.name.as_str();

        let known = known_clusters()?;
        let dir = Path::new(word);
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
            let message =
                format!("'{word}' is neither the name of a cluster nor a cluster directory");
            return Err(Failure::new(ErrorCode::NotFound, message).hint("See: zg cluster list"));
        };
        known.choose(&name).map_err(failed)?;
        warn_of_variable(context);
        context.output.value("cluster", name.clone().into(), || {
            format!("zg now uses the cluster {name}\n")
        });
        Ok(0)
    }
}
