//! `zg service extend`.

use clap::Args;
use ledger::Kind;
use serde_json::json;
use terminal::context::{CommandResult, Context};

use super::list::print_service;
use super::run::parse_seconds;
use crate::commands::ledger::contracts::signing_account::perform;

/// Extend the lifetime of a service
#[derive(Args)]
pub struct ExtendCommand {
    /// Number of the service
    service: u32,
    /// Time to add, e.g. 7d
    #[arg(value_parser = parse_seconds)]
    time: u64,
}

impl ExtendCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;
        let Self { service, time } = self;

        perform(
            connection,
            Kind::ExtendReservation,
            json!({ "reservation_id": service, "seconds": time }),
        )?;
        print_service(connection, output, service)
    }
}
