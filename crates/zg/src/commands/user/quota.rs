//! `zg user quota`.

use clap::Args;
use client::quantity::{parse_duration_ms, parse_size, parse_thousandths};
use client::report::Failure;
use terminal::context::{CommandResult, Context};
use wire::quota::{QuotaChange, QuotaKind, QuotaSetting};
use wire::record::AccountUse;
use wire::{AccountId, ErrorCode};

use crate::ui::accounts::{uses_json, uses_text};

/// The account that a quota applies to. `None` selects the default for all accounts.
type QuotaOwner = Option<AccountId>;
/// The value of a quota. `None` means that the account has no setting of its own.
type QuotaChoice = Option<QuotaSetting>;

/// Show or set the quotas of an account
///
/// Use the value none for no limit, or default to remove the account's own value.
///
/// When an account reaches its --cpus or --gpus quota, its chunks wait. When it reaches any other
/// quota, new jobs and files are refused. Running chunks continue, and their results are kept.
#[derive(Args)]
pub struct QuotaCommand {
    /// Name of an account, operator, or default (for all accounts without a value of their own)
    #[arg(value_name = "NAME", value_parser = parse_owner)]
    owner: QuotaOwner,
    /// Maximum CPUs that the account's running chunks may reserve
    #[arg(long, value_name = "N", value_parser = parser(QuotaKind::Cpus))]
    cpus: Option<QuotaChoice>,
    /// Maximum GPUs that the account's running chunks may reserve
    #[arg(long, value_name = "N", value_parser = parser(QuotaKind::Gpus))]
    gpus: Option<QuotaChoice>,
    /// Fair-share weight: an account with weight 2 gets twice the share of one with weight 1
    /// [default: 1]
    #[arg(long, value_name = "N", value_parser = parser(QuotaKind::Weight))]
    weight: Option<QuotaChoice>,
    /// Maximum total size of the account's stored files and results, e.g. 2TiB
    #[arg(long, value_name = "SIZE", value_parser = parser(QuotaKind::Stored))]
    stored: Option<QuotaChoice>,
    /// Maximum number of jobs that have not ended
    #[arg(long, value_name = "N", value_parser = parser(QuotaKind::Jobs))]
    jobs: Option<QuotaChoice>,
    /// Maximum time limit, e.g. 2d; also the default for new jobs without a time limit
    #[arg(short, long, value_name = "TIME", value_parser = parser(QuotaKind::Time))]
    time_limit: Option<QuotaChoice>,
    /// Maximum memory for its job and file records on the masters [default: 1GiB]
    #[arg(long, value_name = "SIZE", value_parser = parser(QuotaKind::State))]
    state: Option<QuotaChoice>,
}

impl QuotaCommand {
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
        let choices = QuotaKind::ALL
            .iter()
            .copied()
            .zip([cpus, gpus, weight, stored, jobs, time_limit, state]);
        let changes: Vec<QuotaChange> = choices
            .filter_map(|(kind, choice)| {
                Some(QuotaChange::Account {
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
                let limits = connection.status()?.default_quotas;
                let use_of = |kind: &QuotaKind| AccountUse {
                    kind: *kind,
                    used: None,
                    limit: limits.get(kind).copied(),
                };
                QuotaKind::ALL.iter().map(use_of).collect()
            }
        };

        output.value("quotas", uses_json(&uses), || uses_text(output, &uses));
        Ok(0)
    }
}

fn parse_owner(text: &str) -> Result<QuotaOwner, wire::UserNameError> {
    match text {
        "default" => Ok(None),
        name => AccountId::from_display(name).map(Some),
    }
}

fn parser(kind: QuotaKind) -> impl Fn(&str) -> Result<QuotaChoice, Failure> + Clone {
    move |text| {
        let amount = match (text, kind) {
            ("default", _) => return Ok(None),
            ("none", _) => return Ok(Some(QuotaSetting { amount: None })),
            (_, QuotaKind::Cpus | QuotaKind::Gpus | QuotaKind::Weight) => parse_thousandths(text)
                .ok_or_else(|| {
                    Failure::usage(format!("'{text}' is not a number such as 8 or 0.5"))
                }),
            (_, QuotaKind::Stored | QuotaKind::State) => parse_size(text).map_err(Failure::from),
            (_, QuotaKind::Jobs) => text
                .parse()
                .map_err(|_| Failure::usage(format!("'{text}' is not a whole number"))),
            (_, QuotaKind::Time) => parse_duration_ms(text).map_err(Failure::from),
        };
        let amount = amount.map_err(|failure| failure.hint("Other values: none, default"))?;
        Ok(Some(QuotaSetting {
            amount: Some(amount),
        }))
    }
}
