//! `zg completions`.

use clap::Args;
use terminal::context::CommandResult;
use terminal::output::print;

/// Print a shell completion script
#[derive(Args)]
#[command(after_help = "Example, for ~/.bashrc:\n  source <(zg completions bash)")]
pub struct CompletionsCommand {
    /// Shell to generate the script for
    shell: clap_complete::Shell,
}

impl CompletionsCommand {
    pub fn execute(self, mut tree: clap::Command) -> CommandResult {
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut tree, "zg", &mut script);
        print(String::from_utf8_lossy(&script).trim_end());
        Ok(0)
    }
}
