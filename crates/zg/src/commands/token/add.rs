//! `zg token add`.

use clap::Args;
use client::quantity::parse_duration_ms;
use client::report::Failure;
use terminal::context::{CommandResult, Context};
use wire::{AccountId, Duration, Scope};

/// Create an access token; it is shown only once
///
/// Use the token to call the REST API, or to sign in to the dashboard. Keep it secret: anyone who
/// has it can act as you.
#[derive(Args)]
pub struct AddCommand {
    /// Permissions: read (list and download), write (also submit and change your jobs) or admin
    /// (operator rights)
    #[arg(value_parser = parse_scope, default_value = "write")]
    scope: Scope,
    /// Time until the token expires, or `never`
    #[arg(long = "for", value_name = "TIME", value_parser = parse_lifetime, default_value = "90d")]
    valid: Lifetime,
    /// Purpose of the token; shown in `zg token list`
    #[arg(long, value_name = "TEXT", default_value = "")]
    note: String,
    /// Account that the token acts for; only operators can choose an account other than their own
    #[arg(long = "as", value_name = "ACCOUNT", value_parser = AccountId::from_display)]
    account: Option<AccountId>,
}

impl AddCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let Self {
            scope,
            valid,
            note,
            account,
        } = self;

        let account = match account {
            Some(account) => account,
            None => connection.own_account()?,
        };
        let token = connection.create_token(account, scope, valid.0, &note)?;
        context
            .output
            .value("token", (&*token).into(), || format!("{token}\n"));
        Ok(0)
    }
}

/// The lifetime of a token. `None` means that the token never expires.
#[derive(Clone)]
pub struct Lifetime(Option<Duration>);

fn parse_lifetime(text: &str) -> Result<Lifetime, Failure> {
    let valid = (text != "never")
        .then(|| parse_duration_ms(text))
        .transpose()?;
    Ok(Lifetime(valid.map(Duration::from_millis)))
}

fn parse_scope(text: &str) -> Result<Scope, Failure> {
    Scope::from_word(text).ok_or_else(|| Failure::usage("expected read, write or admin"))
}
