//! Views of accounts, tokens, balances and grants (ledger spec §2.3).

use std::ops::Bound;

use serde_json::{Value, json};

use super::{View, ViewParameters, after_key, pair};
use crate::action::{number_json, role_names};
use crate::ledger::Ledger;
use crate::reply::require;
use crate::table::accounts::Grant;
use crate::text::hex;
use crate::{Account, AccountKey, Asset, Name, Result};

impl Ledger {
    pub(super) fn accounts_page(&self, query: ViewParameters) -> Result<View> {
        let (after, page) = query.page(str::parse::<Name>)?;
        let accounts = after_key(&self.accounts.by_name, after);
        Ok(page
            .fill(accounts.map(|(name, account)| (name.to_string(), account_json(*name, account)))))
    }

    pub(super) fn account_json(&self, name: Name) -> Result<Value> {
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
                    json!({ "contract": contract.to_string(), "balance": balance.to_string() }),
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
        Ok(page.fill(codes.map(|code| (code.clone(), code.into()))))
    }

    pub(super) fn token_json(&self, contract: Name, letters: &str) -> Result<Value> {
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
        Ok(json!({
            "contract": contract.to_string(),
            "symbol": token.symbol.to_string(),
            "issuer": token.issuer.to_string(),
            "supply": amount(token.supply),
            "max_supply": amount(token.max_supply),
        }))
    }
}

fn account_json(name: Name, account: &Account) -> Value {
    json!({
        "account": name.to_string(),
        "tid": account.tid,
        "pubkey": account.pubkey().map(|key| hex(&key)),
        "keys": account.keys.iter().map(key_json).collect::<Value>(),
        "roles": role_names(account.roles),
        "email": account.email,
        "host": account.host,
        "description": account.description,
        "created": number_json(account.created),
        "last_nonce": number_json(account.last_nonce()),
    })
}

fn key_json(key: &AccountKey) -> Value {
    let login = key.login.map(|login| wire::z85(&login));
    json!({ "pubkey": hex(&key.pubkey), "login": login, "last_nonce": number_json(key.last_nonce) })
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
