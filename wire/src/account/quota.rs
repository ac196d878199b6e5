//! The quotas that operators set for accounts, and the pools of the cluster.

use std::collections::BTreeMap;

use crate::AccountId;
use crate::encoding::numbered;
use crate::resources::{
    NamedAmounts, WHOLE, WordError, check_word, exact_size_text, thousandths_text,
};

/// The default of `QuotaKind::State`, in bytes.
const STATE_DEFAULT: u64 = 1 << 30;

numbered!(
    /// A quota of an account, named after its option. `Cpus` and `Gpus` are the thousandths that
    /// its chunks may hold, `Weight` is its weight in thousandths, `Stored` its bytes on storage,
    /// `Jobs` the number of its jobs that have not ended, `Time` its longest time limit in
    /// milliseconds, and `State` its bytes in the masters.
    QuotaKind: u8 { Cpus = 0 "cpus", Gpus = 1 "gpus", Weight = 2 "weight", Stored = 3 "stored", Jobs = 4 "jobs",
        Time = 5 "time", State = 6 "state" }
);

impl QuotaKind {
    /// Formats an amount with its unit.
    pub fn text(self, amount: u64) -> String {
        match self {
            Self::Cpus | Self::Gpus | Self::Weight => thousandths_text(amount),
            Self::Stored | Self::State => exact_size_text(amount),
            Self::Jobs => amount.to_string(),
            Self::Time => format!("{} s", thousandths_text(amount)),
        }
    }
}

/// A quota that an operator has set.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct QuotaSetting {
    /// The quota; `None` if there is no limit.
    #[bilrost(1)]
    pub amount: Option<u64>,
}

/// The quotas that were set for one account, or for all accounts.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct QuotaSettings(#[bilrost(1)] pub BTreeMap<QuotaKind, QuotaSetting>);

#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct Quotas {
    /// The quotas that apply wherever an account has no setting of its own.
    #[bilrost(1)]
    pub default: QuotaSettings,
    #[bilrost(2)]
    pub accounts: BTreeMap<AccountId, QuotaSettings>,
    /// Amounts that the chunks of all workers share.
    #[bilrost(3)]
    pub pools: NamedAmounts,
}

/// A change of the quotas.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Oneof, bilrost::Message)]
pub enum QuotaChange {
    Nothing,
    /// Sets a quota. `account: None` changes the default, and `setting: None` removes the setting.
    #[bilrost(tag(1), message)]
    Account {
        account: Option<AccountId>,
        kind: QuotaKind,
        setting: Option<QuotaSetting>,
    },
    /// Sets the size of a pool. `amount: None` removes the pool.
    #[bilrost(tag(2), message)]
    Pool {
        name: String,
        amount: Option<u64>,
    },
}

/// A rule that a `QuotaChange` breaks.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum QuotaError {
    #[error("the quota change is empty")]
    Empty,
    #[error("the {0} of an account must be above 0")]
    Zero(QuotaKind),
    #[error(transparent)]
    Pool(#[from] WordError),
}

impl QuotaChange {
    /// Returns the rule that the change breaks, if any.
    pub fn check(&self) -> Result<(), QuotaError> {
        match self {
            Self::Nothing => Err(QuotaError::Empty),
            Self::Account {
                kind: kind @ (QuotaKind::Weight | QuotaKind::Time),
                setting: Some(QuotaSetting { amount: Some(0) }),
                ..
            } => Err(QuotaError::Zero(*kind)),
            Self::Account { .. } => Ok(()),
            Self::Pool { name, .. } => Ok(check_word("the name of a resource", name)?),
        }
    }
}

impl Quotas {
    /// Returns the quota that applies to an account; `None` if it is unlimited.
    pub fn limit(&self, account: AccountId, kind: QuotaKind) -> Option<u64> {
        match self.accounts.get(&account).and_then(|own| own.0.get(&kind)) {
            Some(setting) => setting.amount,
            None => self.default_quota(kind),
        }
    }

    /// Returns the quota for accounts without a setting of their own.
    pub fn default_quota(&self, kind: QuotaKind) -> Option<u64> {
        let built_in = (kind == QuotaKind::State).then_some(STATE_DEFAULT);
        self.default
            .0
            .get(&kind)
            .map_or(built_in, |setting| setting.amount)
    }

    /// Returns true if the account has a CPU or GPU quota.
    pub fn is_limited(&self, account: AccountId) -> bool {
        [QuotaKind::Cpus, QuotaKind::Gpus]
            .into_iter()
            .any(|kind| self.limit(account, kind).is_some())
    }

    /// Returns the weight of an account, in thousandths.
    pub fn weight(&self, account: AccountId) -> u64 {
        self.limit(account, QuotaKind::Weight)
            .unwrap_or(WHOLE)
            .max(1)
    }

    pub fn apply(&mut self, change: QuotaChange) {
        match change {
            QuotaChange::Nothing => {}
            QuotaChange::Account {
                account,
                kind,
                setting,
            } => {
                let settings = match account {
                    Some(account) => self.accounts.entry(account).or_default(),
                    None => &mut self.default,
                };
                match setting {
                    Some(setting) => settings.0.insert(kind, setting),
                    None => settings.0.remove(&kind),
                };
                self.accounts.retain(|_, settings| !settings.0.is_empty());
            }
            QuotaChange::Pool {
                name,
                amount: Some(amount),
            } => drop(self.pools.insert(name, amount)),
            QuotaChange::Pool { name, amount: None } => drop(self.pools.remove(&name)),
        }
    }
}
