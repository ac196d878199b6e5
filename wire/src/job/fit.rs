//! Checks whether any worker can run a job. Clients check before they upload inputs; masters check every submit.

use super::ChunkLimits;
use crate::record::NodeRecord;

impl ChunkLimits {
    /// Explains why none of `workers` can run such a chunk. `None` if one can, or if there are no workers yet.
    pub fn misfit<'a>(&self, workers: impl DoubleEndedIterator<Item = &'a NodeRecord> + Clone) -> Option<String> {
        let memory = self.memory.unwrap_or(0);
        if workers.clone().any(|worker| worker.cpus_milli >= self.cpus_milli && worker.memory >= memory) {
            return None;
        }
        // Ties go to the first worker, so that the text is deterministic.
        let largest = workers.clone().rev().max_by_key(|worker| worker.cpus_milli)?;
        if largest.cpus_milli < self.cpus_milli {
            let (asked, has) = (cpus_text(self.cpus_milli), cpus_text(largest.cpus_milli));
            return Some(format!("no worker has {asked} cpus (largest: {}, {has})", largest.name));
        }
        let largest = workers.rev().max_by_key(|worker| worker.memory)?;
        let (asked, has) = (size_text(memory), size_text(largest.memory));
        if largest.memory < memory {
            return Some(format!("no worker has {asked} of memory (largest: {}, {has})", largest.name));
        }
        Some(format!("no worker has both {} cpus and {asked} of memory", cpus_text(self.cpus_milli)))
    }
}

/// Formats thousandths: 64000 is `64`, 1500 is `1.5`.
fn cpus_text(cpus_milli: u32) -> String {
    let text = format!("{}.{:03}", cpus_milli / 1_000, cpus_milli % 1_000);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// Formats bytes in the largest unit that divides them.
fn size_text(bytes: u64) -> String {
    let units = ["bytes", "KiB", "MiB", "GiB", "TiB"];
    let (mut amount, mut unit) = (bytes, 0);
    while amount >= 1024 && amount.is_multiple_of(1024) && unit + 1 < units.len() {
        (amount, unit) = (amount / 1024, unit + 1);
    }
    format!("{amount} {}", units[unit])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BootNonce, ClientKey, NodeId, Role};

    fn a_worker(name: &str, cpus: u32, memory: u64) -> NodeRecord {
        NodeRecord {
            boot: BootNonce(1),
            public_key: ClientKey([0; 32]),
            pid: 1,
            cpus_milli: cpus * 1_000,
            memory,
            name: name.into(),
            ..NodeRecord::new(NodeId([1; 16]), Role::Worker)
        }
    }

    #[test]
    fn the_explanation_names_the_largest_worker() {
        let workers = [a_worker("w1", 2, 4 << 30), a_worker("w2", 8, 1 << 30), a_worker("w3", 8, 1 << 30)];
        let told = |cpus_milli, memory| {
            ChunkLimits { cpus_milli, memory: Some(memory), ..ChunkLimits::default() }.misfit(workers.iter())
        };
        assert_eq!(told(8_000, 1 << 30), None);
        assert_eq!(told(64_000, 0).as_deref(), Some("no worker has 64 cpus (largest: w2, 8)"));
        assert_eq!(told(1_500, 1 << 40).as_deref(), Some("no worker has 1 TiB of memory (largest: w1, 4 GiB)"));
        assert_eq!(told(8_000, 2 << 30).as_deref(), Some("no worker has both 8 cpus and 2 GiB of memory"));
        assert_eq!(ChunkLimits { cpus_milli: 64_000, ..ChunkLimits::default() }.misfit([].iter()), None);
    }

    #[test]
    fn amounts_are_formatted_briefly() {
        assert_eq!((cpus_text(64_000), cpus_text(1_500), cpus_text(10)), ("64".into(), "1.5".into(), "0.01".into()));
        assert_eq!((size_text(3 << 40), size_text(1025)), ("3 TiB".into(), "1025 bytes".into()));
    }
}
