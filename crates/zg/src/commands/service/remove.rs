//! `zg service remove`.

use clap::Args;
use client::Connection;
use client::report::Failure;
use ledger::Kind;
use serde_json::json;
use terminal::context::{CommandResult, Context};

use super::list::print_service;
use crate::commands::ledger::contracts::signing_account::perform;

/// Stop a service, delete its volume, and refund the remaining time
#[derive(Args)]
pub struct RemoveCommand {
    /// Number of the service
    service: u32,
}

impl RemoveCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;

        stop(connection, self.service.into())?;
        print_service(connection, output, self.service)
    }
}

pub fn stop(connection: &mut Connection, id: u64) -> Result<(), Failure> {
    perform(
        connection,
        Kind::SignDelete,
        json!({ "reservation_id": id }),
    )
    .map(drop)
}
