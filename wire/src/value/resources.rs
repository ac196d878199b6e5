//! Amounts of CPUs, memory, GPUs and named resources: what a chunk needs, and what a worker has.

use std::collections::BTreeMap;

/// One whole CPU or GPU, in the unit of `Resources`.
pub const WHOLE: u64 = 1_000;

/// Amounts of resources that users have named, such as licences.
pub type NamedAmounts = BTreeMap<String, u64>;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, bilrost::Message)]
pub struct Resources {
    /// Thousandths of a CPU.
    #[bilrost(1)]
    pub cpus_milli: u64,
    /// Memory in bytes.
    #[bilrost(2)]
    pub memory: u64,
    /// Thousandths of a GPU.
    #[bilrost(3)]
    pub gpus_milli: u64,
    #[bilrost(4)]
    pub named: NamedAmounts,
}

/// One of the amounts in `Resources`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ResourceName {
    Cpus,
    Memory,
    Gpus,
    Named(String),
}

impl Resources {
    /// Adds `other`, multiplied by `times`.
    pub fn add(&mut self, other: &Self, times: u64) {
        let sum = |amount: u64, more: u64| amount.saturating_add(more.saturating_mul(times));
        self.cpus_milli = sum(self.cpus_milli, other.cpus_milli);
        self.memory = sum(self.memory, other.memory);
        self.gpus_milli = sum(self.gpus_milli, other.gpus_milli);
        for (name, more) in &other.named {
            let amount = self.named.entry(name.clone()).or_default();
            *amount = sum(*amount, *more);
        }
    }

    /// Subtracts `other` multiplied by `times`, saturating at zero. No name is added or removed.
    pub fn subtract(&mut self, other: &Self, times: u64) {
        let rest = |amount: u64, less: u64| amount.saturating_sub(less.saturating_mul(times));
        self.cpus_milli = rest(self.cpus_milli, other.cpus_milli);
        self.memory = rest(self.memory, other.memory);
        self.gpus_milli = rest(self.gpus_milli, other.gpus_milli);
        for (name, less) in &other.named {
            if let Some(amount) = self.named.get_mut(name) {
                *amount = rest(*amount, *less);
            }
        }
    }

    /// Caps each amount at the corresponding amount in `bound`, and drops the names that are not in
    /// `bound`.
    pub fn limit_to(&mut self, bound: &Self) {
        self.cpus_milli = self.cpus_milli.min(bound.cpus_milli);
        self.memory = self.memory.min(bound.memory);
        self.gpus_milli = self.gpus_milli.min(bound.gpus_milli);
        self.named.retain(|name, _| bound.named.contains_key(name));
        for (name, amount) in &mut self.named {
            *amount = (*amount).min(bound.named[name]);
        }
    }

    /// Returns one of `count` equal parts.
    pub fn part(&self, count: u64) -> Self {
        let count = count.max(1);
        Self {
            cpus_milli: self.cpus_milli / count,
            memory: self.memory / count,
            gpus_milli: self.gpus_milli / count,
            named: self
                .named
                .iter()
                .map(|(name, amount)| (name.clone(), amount / count))
                .collect(),
        }
    }

    /// Returns how many times `need` fits into these amounts. A name that is missing here imposes
    /// no limit, because it belongs to another pool.
    pub fn count_of(&self, need: &Self) -> u64 {
        let count = |amount: u64, each: u64| amount.checked_div(each).unwrap_or(u64::MAX);
        let named = need
            .named
            .iter()
            .filter_map(|(name, each)| Some(count(*self.named.get(name)?, *each)));
        let fixed = count(self.cpus_milli, need.cpus_milli)
            .min(count(self.memory, need.memory))
            .min(count(self.gpus_milli, need.gpus_milli));
        named.fold(fixed, u64::min)
    }

    /// Returns true if `count_of` is at least 1.
    pub fn covers(&self, need: &Self) -> bool {
        need.cpus_milli <= self.cpus_milli
            && need.memory <= self.memory
            && need.gpus_milli <= self.gpus_milli
            && need
                .named
                .iter()
                .all(|(name, each)| self.named.get(name).is_none_or(|amount| each <= amount))
    }

    /// Returns the resources of which there is less than `need`.
    pub fn shortages(&self, need: &Self) -> Vec<ResourceName> {
        let fixed = [
            (ResourceName::Gpus, self.gpus_milli < need.gpus_milli),
            (ResourceName::Cpus, self.cpus_milli < need.cpus_milli),
            (ResourceName::Memory, self.memory < need.memory),
        ];
        let is_short = |(name, each): &(&String, &u64)| {
            self.named.get(*name).is_some_and(|amount| amount < each)
        };
        let named = need
            .named
            .iter()
            .filter(is_short)
            .map(|(name, _)| ResourceName::Named(name.clone()));
        named
            .chain(
                fixed
                    .into_iter()
                    .filter(|(_, is_short)| *is_short)
                    .map(|(name, _)| name),
            )
            .collect()
    }

    /// Returns the largest share of `total` among these CPUs, memory and GPUs, in billionths.
    pub fn dominant_share(&self, total: &Self) -> u64 {
        let share = |amount: u64, all: u64| {
            let share = (u128::from(amount) * 1_000_000_000)
                .checked_div(all.into())
                .unwrap_or(0);
            u64::try_from(share).unwrap_or(u64::MAX)
        };
        share(self.cpus_milli, total.cpus_milli)
            .max(share(self.memory, total.memory))
            .max(share(self.gpus_milli, total.gpus_milli))
    }
}

impl std::fmt::Display for ResourceName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Cpus => f.write_str("CPUs"),
            Self::Memory => f.write_str("memory"),
            Self::Gpus => f.write_str("GPUs"),
            Self::Named(name) => write!(f, "'{name}'"),
        }
    }
}

/// Formats thousandths: 64000 is `64`, 1500 is `1.5`.
pub fn thousandths_text(count: u64) -> String {
    let text = format!("{}.{:03}", count / WHOLE, count % WHOLE);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// Formats bytes in the largest unit that divides them.
pub fn exact_size_text(bytes: u64) -> String {
    let units = ["bytes", "KiB", "MiB", "GiB", "TiB"];
    let mut amount = bytes;
    let mut unit = 0;
    while amount >= 1024 && amount.is_multiple_of(1024) && unit + 1 < units.len() {
        amount /= 1024;
        unit += 1;
    }
    format!("{amount} {}", units[unit])
}

/// A word that `check_word` refuses.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("'{word}' cannot be {what}: use 1 to 64 letters, digits and . _ - / + @")]
pub struct WordError {
    what: &'static str,
    word: String,
}

/// Checks the name of a pool, or the key or value of a label.
pub fn check_word(what: &'static str, word: &str) -> Result<(), WordError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-/+@".contains(&byte);
    if (1..=64).contains(&word.len()) && word.bytes().all(is_allowed) {
        Ok(())
    } else {
        Err(WordError {
            what,
            word: word.into(),
        })
    }
}
