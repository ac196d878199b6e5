//! `zg ledger info`.

use clap::Args;
use terminal::context::{CommandResult, Context};

use crate::ui::json_text;

/// Show the height and the hash of the ledger
///
/// The hash covers every record in the ledger's history.
#[derive(Args)]
pub struct InfoCommand;

impl InfoCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let ledger = context.connect()?.view("ledger")?.body;
        context
            .output
            .value("ledger", ledger.clone(), || json_text::lines(&ledger));
        Ok(0)
    }
}
