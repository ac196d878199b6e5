//! Formats the quotas of accounts.

use client::json;
use client::quantity::size_text;
use serde_json::{Value, json};
use terminal::output::Output;
use wire::quota::QuotaKind;
use wire::record::AccountUse;

/// Formats quotas and their usage as JSON. Amounts are in CPUs, GPUs, bytes and seconds.
pub fn uses_json(uses: &[AccountUse]) -> Value {
    let entry = |AccountUse { kind, used, limit }: &AccountUse| {
        let number = |amount: u64| match kind {
            QuotaKind::Cpus | QuotaKind::Gpus | QuotaKind::Weight | QuotaKind::Time => {
                json!(json::whole(amount))
            }
            QuotaKind::Stored | QuotaKind::Jobs | QuotaKind::State => json!(amount),
        };
        (
            kind.word(),
            json!({ "used": used.map(number), "limit": limit.map(number) }),
        )
    };
    uses.iter().map(entry).collect()
}

pub fn uses_text(output: &Output, uses: &[AccountUse]) -> String {
    let row = |AccountUse { kind, used, limit }: &AccountUse| {
        let is_size = matches!(kind, QuotaKind::Stored | QuotaKind::State);
        let text = |amount: u64| {
            if is_size {
                size_text(amount)
            } else {
                kind.text(amount)
            }
        };
        let unset = if *kind == QuotaKind::Weight {
            "1"
        } else {
            "none"
        };
        vec![
            kind.word().to_owned(),
            used.map_or("-".into(), text),
            limit.map_or(unset.into(), text),
        ]
    };
    output.table(
        &["WHAT", ">USED", ">LIMIT"],
        &uses.iter().map(row).collect::<Vec<_>>(),
    )
}
