//! Chooses the CPUs that each run may use: those with the lowest load.
//!
//! Many programs start one thread for each CPU that they may use.

/// The CPUs of this worker, each with its number and the load that runs put on it, in thousandths.
#[derive(Debug)]
pub(super) struct Cpus(Vec<(u32, u64)>);

impl Cpus {
    pub(super) fn new(numbers: impl IntoIterator<Item = u32>) -> Self {
        Self(numbers.into_iter().map(|number| (number, 0)).collect())
    }

    /// Chooses CPUs for a run that needs `cpus_milli` thousandths of a CPU.
    pub(super) fn take(&mut self, cpus_milli: u32) -> Vec<u32> {
        let count = (cpus_milli.div_ceil(1000) as usize).min(self.0.len());
        self.0.sort_by_key(|(number, load)| (*load, *number));
        let chosen = &mut self.0[..count];
        chosen.iter_mut().for_each(|(_, load)| *load += share(cpus_milli));
        let mut numbers: Vec<u32> = chosen.iter().map(|(number, _)| *number).collect();
        numbers.sort_unstable();
        numbers
    }

    /// Releases the CPUs of a run. `cpus_milli` is the same as in `take`.
    pub(super) fn give_back(&mut self, numbers: &[u32], cpus_milli: u32) {
        for (_, load) in self.0.iter_mut().filter(|(number, _)| numbers.contains(number)) {
            *load -= share(cpus_milli);
        }
    }
}

/// The load that a run puts on each of its CPUs, in thousandths.
fn share(cpus_milli: u32) -> u64 {
    u64::from(cpus_milli) / u64::from(cpus_milli.div_ceil(1000).max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_get_the_cpus_with_the_least_load() {
        let mut cpus = Cpus::new(0..4);
        assert_eq!([2000, 1000, 500, 500].map(|milli| cpus.take(milli)), [vec![0, 1], vec![2], vec![3], vec![3]]);
        assert_eq!(cpus.take(5000), [0, 1, 2, 3]);
        cpus.give_back(&[0, 1], 2000);
        assert_eq!(cpus.take(1500), [0, 1]);
        cpus.give_back(&[2], 1000);
        assert_eq!(cpus.take(1000), [2]);
    }
}
