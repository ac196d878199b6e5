//! Views of accounts, tokens, balances and grants.

use std::ops::Bound;

use schemars::JsonSchema;
use serde::Serialize;

use super::{View, ViewParameters, after_key, pair};
use crate::action::{LargeNumber, ROLES, role_names};
use crate::ledger::Ledger;
use crate::reply::require;
use crate::table::accounts::Grant;
use crate::text::hex;
use crate::{Account, AccountKey, Asset, Name, Result};

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Account")]
pub struct AccountJson {
    /// Name
    account: String,
    /// Number
    tid: u32,
    /// Its newest valid key, in hex. Null if it has none
    pubkey: Option<String>,
    /// The keys that can sign for it
    keys: Vec<AccountKeyJson>,
    /// Roles
    #[schemars(extend("items" = { "type": "string", "enum": ROLES }))]
    roles: Vec<&'static str>,
    /// Email address; may be empty
    email: String,
    /// Host name; may be empty
    host: String,
    /// Description; may be empty
    description: String,
    /// Time of the registration, in seconds since 1970
    created: u64,
    /// The highest nonce of its keys
    last_nonce: LargeNumber,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "AccountKey")]
struct AccountKeyJson {
    /// Public key in hex
    pubkey: String,
    /// The key in `zg key list` that it is tied to: it is valid only as long as that key
    login: Option<String>,
    /// Nonce of the last command that it has signed
    last_nonce: LargeNumber,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Balance")]
pub struct BalanceJson {
    /// Contract of the token
    contract: String,
    /// Amount
    balance: String,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Currency")]
pub struct CurrencyJson {
    /// Contract of the token
    contract: String,
    /// Decimal places and code, such as 4,ZIG
    symbol: String,
    /// The account that may issue it
    issuer: String,
    /// Amount issued
    supply: String,
    /// Maximum amount
    max_supply: String,
}

impl Ledger {
    pub(super) fn accounts_page(&self, query: ViewParameters) -> Result<View> {
        let (after, page) = query.page(str::parse::<Name>)?;
        let accounts = after_key(&self.accounts.by_name, after);
        Ok(page
            .fill(accounts.map(|(name, account)| (name.to_string(), account_json(*name, account)))))
    }

    pub(super) fn account_json(&self, name: Name) -> Result<AccountJson> {
        Ok(account_json(name, self.accounts.expect(name)?))
    }

    pub(super) fn balances_page(&self, holder: Name, query: ViewParameters) -> Result<View> {
        let (after, page) = query.page(|key| {
            let (contract, letters) = pair::<Name, String>(key)?;
            Ok((contract, token_code(&letters)?))
        })?;
        self.accounts.expect(holder)?;
        let is_before =
            |(contract, balance): &(Name, Asset)| Some((*contract, balance.symbol.code())) <= after;
        let rows = self
            .balances(holder)
            .skip_while(is_before)
            .map(|(contract, balance)| {
                let key = format!("{contract}-{}", balance.symbol.letters());
                (
                    key,
                    BalanceJson {
                        contract: contract.to_string(),
                        balance: balance.to_string(),
                    },
                )
            });
        Ok(page.fill(rows))
    }

    pub(super) fn grants_page(&self, account: Name, query: ViewParameters) -> Result<View> {
        let (after, page) = query.page(str::parse::<Name>)?;
        self.accounts.expect(account)?;
        let grants = self.accounts.grants.range((
            Bound::Excluded(Grant {
                account,
                code: after.unwrap_or_default(),
            }),
            Bound::Unbounded,
        ));
        let codes = grants
            .take_while(|grant| grant.account == account)
            .map(|grant| grant.code.to_string());
        Ok(page.fill(codes.map(|code| (code.clone(), code))))
    }

    pub(super) fn token_json(&self, contract: Name, letters: &str) -> Result<CurrencyJson> {
        let token = self.token(contract, token_code(letters)?);
        let token = require!(
            token,
            "token_unknown",
            "'{contract}' has no token {letters}"
        );
        let amount = |amount| {
            Asset {
                amount,
                symbol: token.symbol,
            }
            .to_string()
        };
        Ok(CurrencyJson {
            contract: contract.to_string(),
            symbol: token.symbol.to_string(),
            issuer: token.issuer.to_string(),
            supply: amount(token.supply),
            max_supply: amount(token.max_supply),
        })
    }
}

fn account_json(name: Name, account: &Account) -> AccountJson {
    AccountJson {
        account: name.to_string(),
        tid: account.tid,
        pubkey: account.pubkey().map(|key| hex(&key)),
        keys: account.keys.iter().map(key_json).collect(),
        roles: role_names(account.roles),
        email: account.email.clone(),
        host: account.host.clone(),
        description: account.description.clone(),
        created: account.created,
        last_nonce: account.last_nonce().into(),
    }
}

fn key_json(key: &AccountKey) -> AccountKeyJson {
    let login = key.login.map(|login| wire::z85(&login));
    AccountKeyJson {
        pubkey: hex(&key.pubkey),
        login,
        last_nonce: key.last_nonce.into(),
    }
}

/// Parses the letters of a token into its code.
fn token_code(letters: &str) -> Result<u64> {
    let zero = format!("0 {letters}").parse::<Asset>().ok();
    Ok(require!(
        zero,
        "asset_invalid",
        "'{letters}' is not a token code such as ZIG"
    )
    .symbol
    .code())
}
