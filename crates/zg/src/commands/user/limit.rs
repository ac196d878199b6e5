//! `zg user limit`.

use clap::Args;
use client::quantity::{parse_duration_ms, parse_size, parse_thousandths};
use client::report::Failure;
use terminal::context::{CommandResult, Context};
use wire::quota::{LimitKind, LimitSetting, QuotaChange};
use wire::record::AccountUse;
use wire::{AccountId, ErrorCode};

use crate::ui::accounts::{uses_json, uses_text};

/// `None` = the default for all accounts.
type LimitOwner = Option<AccountId>;
/// `None` = the account has no setting of its own.
type LimitChoice = Option<LimitSetting>;

/// Show or set the quotas of an account
///
/// Use the value none for no limit, or default to remove the account's own value.
///
/// When an account reaches its --cpus or --gpus quota, its chunks wait. When it reaches any other
/// quota, new jobs and files are refused. Running chunks continue, and their results are kept.
#[derive(Args)]
pub struct LimitCommand {
    /// Name of an account, operator, or default (for all accounts without a value of their own)
    #[arg(value_name = "NAME", value_parser = parse_owner)]
    owner: LimitOwner,
    /// Maximum CPUs that the account's running chunks may reserve
    #[arg(long, value_name = "N", value_parser = parser(LimitKind::Cpus))]
    cpus: Option<LimitChoice>,
    /// Maximum GPUs that the account's running chunks may reserve
    #[arg(long, value_name = "N", value_parser = parser(LimitKind::Gpus))]
    gpus: Option<LimitChoice>,
    /// Fair-share weight: an account with weight 2 gets twice the share of one with weight 1
    /// [default: 1]
    #[arg(long, value_name = "N", value_parser = parser(LimitKind::Weight))]
    weight: Option<LimitChoice>,
    /// Maximum total size of the account's stored files and results, e.g. 2TiB
    #[arg(long, value_name = "SIZE", value_parser = parser(LimitKind::Stored))]
    stored: Option<LimitChoice>,
    /// Maximum number of jobs that have not ended
    #[arg(long, value_name = "N", value_parser = parser(LimitKind::Jobs))]
    jobs: Option<LimitChoice>,
    /// Maximum time limit, e.g. 2d; also the default for new jobs without a time limit
    #[arg(short, long, value_name = "TIME", value_parser = parser(LimitKind::Time))]
    time_limit: Option<LimitChoice>,
    /// Maximum memory for its job and file records on the masters [default: 1GiB]
    #[arg(long, value_name = "SIZE", value_parser = parser(LimitKind::State))]
    state: Option<LimitChoice>,
}

impl LimitCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;

        let Self {
            owner: account,
            cpus,
            gpus,
            weight,
            stored,
            jobs,
            time_limit,
            state,
        } = self;
        let choices = LimitKind::ALL
            .iter()
            .copied()
            .zip([cpus, gpus, weight, stored, jobs, time_limit, state]);
        let changes: Vec<QuotaChange> = choices
            .filter_map(|(kind, choice)| {
                Some(QuotaChange::Limit {
                    account,
                    kind,
                    setting: choice?,
                })
            })
            .collect();
        if !changes.is_empty() {
            connection.set_quotas(changes)?;
        }

        let uses = match account {
            Some(account) => {
                let found = connection
                    .accounts()?
                    .into_iter()
                    .find(|record| record.account == account);
                let unknown = || Failure::new(ErrorCode::NotFound, format!("no account {account}"));
                found
                    .ok_or_else(|| unknown().hint("See: zg user list"))?
                    .uses
            }
            None => {
                let limits = connection.status()?.default_limits;
                let use_of = |kind: &LimitKind| AccountUse {
                    kind: *kind,
                    used: None,
                    limit: limits.get(kind).copied(),
                };
                LimitKind::ALL.iter().map(use_of).collect()
            }
        };

        output.value("limits", uses_json(&uses), || uses_text(output, &uses));
        Ok(0)
    }
}

fn parse_owner(text: &str) -> Result<LimitOwner, wire::UserNameError> {
    match text {
        "default" => Ok(None),
        name => AccountId::from_display(name).map(Some),
    }
}

fn parser(kind: LimitKind) -> impl Fn(&str) -> Result<LimitChoice, String> + Clone {
    move |text| {
        let amount = match (text, kind) {
            ("default", _) => return Ok(None),
            ("none", _) => return Ok(Some(LimitSetting { amount: None })),
            (_, LimitKind::Cpus | LimitKind::Gpus | LimitKind::Weight) => parse_thousandths(text)
                .ok_or_else(|| format!("'{text}' is not a number such as 8 or 0.5")),
            (_, LimitKind::Stored | LimitKind::State) => {
                parse_size(text).map_err(|error| error.to_string())
            }
            (_, LimitKind::Jobs) => text
                .parse()
                .map_err(|_| format!("'{text}' is not a whole number")),
            (_, LimitKind::Time) => parse_duration_ms(text).map_err(|error| error.to_string()),
        };
        let amount = amount.map_err(|why| format!("{why}. Other values: none, default"))?;
        Ok(Some(LimitSetting {
            amount: Some(amount),
        }))
    }
}
