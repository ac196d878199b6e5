//! Chooses the CPUs that each run may use: those with the lowest load.
//!
//! Many programs start one thread for each CPU that they may use.

use std::collections::BTreeMap;

/// The CPUs of this worker, and the runs that use them.
#[derive(Debug)]
pub(super) struct CpuLoads {
    /// The load on each CPU, in thousandths, by the number of the CPU.
    loads: BTreeMap<u32, u64>,
    by_run: BTreeMap<u64, ChosenCpus>,
}

#[derive(Debug)]
struct ChosenCpus {
    numbers: Vec<u32>,
    /// The load that the run puts on each of its CPUs, in thousandths.
    share: u64,
}

impl CpuLoads {
    pub(super) fn new(numbers: &[u32]) -> Self {
        Self {
            loads: numbers.iter().map(|number| (*number, 0)).collect(),
            by_run: BTreeMap::new(),
        }
    }

    /// Chooses CPUs for a run that needs `cpus_milli` thousandths of a CPU. Returns their numbers
    /// in order.
    pub(super) fn choose(&mut self, run: u64, cpus_milli: u32) -> Vec<u32> {
        let count = cpus_milli.div_ceil(1000);
        let share = u64::from(cpus_milli / count.max(1));
        let mut numbers: Vec<u32> = self.loads.keys().copied().collect();
        numbers.sort_by_key(|number| self.loads[number]);
        numbers.truncate(count as usize);
        numbers.sort_unstable();
        for number in &numbers {
            *self.loads.entry(*number).or_default() += share;
        }
        self.by_run.insert(
            run,
            ChosenCpus {
                numbers: numbers.clone(),
                share,
            },
        );
        numbers
    }

    pub(super) fn release(&mut self, run: u64) {
        let chosen = self
            .by_run
            .remove(&run)
            .expect("a run has CPUs from its start");
        for number in chosen.numbers {
            *self.loads.entry(number).or_default() -= chosen.share;
        }
    }

    /// Gives the CPUs of a run that has ended to the next one.
    pub(super) fn pass_on(&mut self, from: u64, to: u64) {
        let chosen = self.by_run.remove(&from);
        self.by_run
            .insert(to, chosen.expect("a run has CPUs from its start"));
    }

    pub(super) fn run_count(&self) -> usize {
        self.by_run.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_get_the_cpus_with_the_least_load() {
        let mut cpus = CpuLoads::new(&[0, 1, 2, 3]);
        assert_eq!(cpus.choose(1, 2000), [0, 1]);
        assert_eq!(cpus.choose(2, 1000), [2]);
        assert_eq!(cpus.choose(3, 500), [3]);
        assert_eq!(cpus.choose(4, 500), [3]);
        assert_eq!(cpus.choose(5, 5000), [0, 1, 2, 3]);
        cpus.release(1);
        assert_eq!(cpus.choose(6, 1500), [0, 1]);
        cpus.release(2);
        assert_eq!(cpus.choose(7, 1000), [2]);
    }
}
