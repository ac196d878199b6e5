//! `zg file pin`.

use clap::Args;
use client::quantity::parse_duration_ms;
use client::{Connection, json};
use terminal::context::{CommandResult, Context};
use terminal::output::{Output, local_time};
use wire::FileId;

use super::record::unknown;

/// Keep a stored file for some time, even if unused
#[derive(Args)]
pub struct PinCommand {
    /// UUID of the file
    file: FileId,
    /// How long to keep the file, starting now
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration_ms, default_value = "7d")]
    pin: u64,
}

impl PinCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;

        set_pin(connection, output, self.file, self.pin.div_ceil(1_000))
    }
}

pub fn set_pin(
    connection: &mut Connection,
    output: &Output,
    file: FileId,
    seconds: u64,
) -> CommandResult {
    match seconds {
        0 => connection.unpin_file(file)?,
        _ => connection.pin_file(file, seconds, None)?,
    }
    let record = connection.file(file)?.ok_or_else(|| unknown(file))?;
    output.value("file", json::file(&record).into(), || {
        match record.pinned_until {
            Some(until) => format!(
                "{file} is kept until {}, or longer if in use",
                local_time(until)
            ),
            None => format!("{file} is kept until one day after its last use"),
        }
    });
    Ok(0)
}
