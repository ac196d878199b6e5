//! `zg project fund`.

use clap::Args;
use client::Connection;
use client::admin::usage::name_in_ledger;
use client::report::Failure;
use ledger::{Kind, MarketRules, Name};
use serde_json::json;
use terminal::context::{CommandResult, Context};
use wire::AccountId;

use super::info::{find_project, print_project};
use crate::commands::ledger::contracts::signing_account::perform;

/// Create or top up the fund of a project, which then pays for the project's jobs
#[derive(Args)]
#[command(after_help = "Example:\n  zg project fund primes '50 ZIG' --pay '1 ZIG/cpu-hour'")]
pub struct FundCommand {
    /// Name of the project
    #[arg(value_parser = AccountId::from_project)]
    name: AccountId,
    /// Amount to lock in the fund, e.g. '50 ZIG'
    amount: String,
    #[command(flatten)]
    terms: FundTerms,
}

impl FundCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;
        let name = connection.full_project_name(self.name)?;

        fund(connection, name, &self.amount, self.terms)?;
        print_project(connection, output, name)
    }
}

/// The settings of a new fund.
#[derive(Args, Default, PartialEq)]
pub struct FundTerms {
    /// Payment for each hour that a CPU is reserved, e.g. '1 ZIG/cpu-hour'; required for a new fund
    #[arg(long, value_name = "RATE")]
    pay: Option<String>,
    /// Additional pay for the dispatcher, by default the cluster
    #[arg(long, value_name = "RATE")]
    dispatcher_pay: Option<String>,
    /// Pay only when `zg ledger contract payout` is called, instead of every minute
    #[arg(long)]
    pay_by_hand: bool,
    /// URL of the data, or UUID of a stored directory; the project's jobs find it at `datadir`
    #[arg(long, value_name = "URL")]
    datadir: Option<String>,
}

fn fund(
    connection: &mut Connection,
    name: AccountId,
    amount: &str,
    terms: FundTerms,
) -> Result<(), Failure> {
    let project = find_project(connection, name)?;
    let owner = name_in_ledger(project.owner).to_string();
    let researcher = Name::of(name).to_string();

    if connection.fund_of(name)?.is_some() {
        if terms != FundTerms::default() {
            let hint = format!(
                "Omit the options to add money. To change the terms, first run: zg ledger protocol remove {name}"
            );
            return Err(Failure::usage(format!("project {name} already has a fund")).hint(hint));
        }
        return perform(
            connection,
            Kind::FundProtocol,
            json!({ "owner": owner, "researcher": researcher, "quantity": amount }),
        )
        .map(drop);
    }

    if connection.own_account()? != project.owner {
        return Err(Failure::new(
            wire::ErrorCode::NotAllowed,
            format!(
                "only {} can give project {name} its first fund",
                project.owner
            ),
        ));
    }

    let missing =
        || Failure::usage("a new fund needs --pay").hint("For example: --pay '1 ZIG/cpu-hour'");
    let mut arguments = json!({
        "title": name.to_string(),
        "owner": owner,
        "researcher": researcher,
        "datadir": terms.datadir.unwrap_or_default(),
        "fundaccount": owner,
        "fund": amount,
        "tokencontract": MarketRules::default().token.contract.to_string(),
        "pay": terms.pay.ok_or_else(missing)?,
        "pay_by_hand": terms.pay_by_hand,
    });
    if let Some(rate) = terms.dispatcher_pay {
        arguments["dispatcher_pay"] = rate.into();
    }
    perform(connection, Kind::AddProtocol, arguments).map(drop)
}
