//! `zg cluster pool`.

use clap::Args;
use client::json;
use client::report::Failure;
use client::request::PoolAmount;
use serde_json::json;
use terminal::context::{CommandResult, Context};
use wire::quota::QuotaChange;

/// Show or set cluster-wide resource pools, such as software licenses
///
/// Jobs use a pool with --resource NAME=N.
#[derive(Args)]
pub struct PoolCommand {
    /// Size of a pool, e.g. matlab=10; NAME=none removes it
    #[arg(value_name = "NAME=N", value_parser = parse_pool)]
    changes: Vec<QuotaChange>,
}

impl PoolCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;
        let Self { changes } = self;

        if !changes.is_empty() {
            connection.set_quotas(changes)?;
        }
        let status = connection.status()?;
        output.value("pools", json!(json::status(&status, &[]).pools), || {
            let rows = status
                .pools
                .iter()
                .map(|(name, (size, held))| vec![name.clone(), size.to_string(), held.to_string()]);
            output.table(&["POOL", ">SIZE", ">HELD"], &rows.collect::<Vec<_>>())
        });
        Ok(0)
    }
}

/// Parses `NAME=N` or `NAME=none`.
fn parse_pool(text: &str) -> Result<QuotaChange, Failure> {
    if let Some(name) = text.strip_suffix("=none") {
        return Ok(QuotaChange::Pool {
            name: name.into(),
            amount: None,
        });
    }
    if !text.contains('=') {
        return Err(Failure::usage(format!(
            "expected {text}=N to set the size, or {text}=none to remove the pool"
        )));
    }

    let PoolAmount { name, amount } = text
        .parse::<PoolAmount>()
        .map_err(|error| Failure::usage(error.to_string()))?;
    Ok(QuotaChange::Pool {
        name,
        amount: Some(amount),
    })
}
