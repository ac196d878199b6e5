//! Divides the CPUs and the memory of this machine among the workers of `zg dev`.

use rustix::thread::{CpuSet, sched_getaffinity};

/// Overrides for the resources that each worker offers, instead of its share of the machine.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pretence {
    pub cpus: Option<u32>,
    /// Memory in bytes.
    pub memory: Option<u64>,
}

/// The part of the machine that one worker uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MachineShare {
    /// The numbers of the worker's CPUs.
    pub cpus: Vec<u32>,
    /// The number of CPUs that the worker offers.
    pub slots: u32,
    /// Memory in bytes.
    pub memory: u64,
}

/// Returns a share of this machine for each worker.
pub fn of_this_machine(workers: usize, pretence: Pretence) -> Vec<MachineShare> {
    let usable = sched_getaffinity(None).ok();
    let cpus =
        (0..CpuSet::MAX_CPU).filter(|cpu| usable.map_or(*cpu == 0, |usable| usable.is_set(*cpu)));
    // A cgroup may limit CPU time to less than its number of CPUs.
    let count = std::thread::available_parallelism().map_or(1, usize::from);
    let cpus: Vec<u32> = cpus.take(count).map(|cpu| cpu as u32).collect();
    let machine = rustix::system::sysinfo();
    divide(
        &cpus,
        machine.totalram * u64::from(machine.mem_unit),
        workers,
        pretence,
    )
}

/// Each worker gets at least one CPU, so workers share CPUs if there are more workers than CPUs.
fn divide(cpus: &[u32], memory: u64, workers: usize, pretence: Pretence) -> Vec<MachineShare> {
    let mut next = cpus.iter().copied().cycle();
    let share = |worker| {
        let own = (cpus.len() / workers + usize::from(worker < cpus.len() % workers)).max(1);
        let slots = pretence.cpus.unwrap_or(own as u32);
        let cpus = next.by_ref().take(cpus.len().min(slots as usize)).collect();
        MachineShare {
            cpus,
            slots,
            memory: pretence.memory.unwrap_or(memory / workers as u64),
        }
    };
    (0..workers).map(share).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cpus(count: u32, workers: usize, pretended: Option<u32>) -> Vec<(Vec<u32>, u32)> {
        let shares = divide(
            &Vec::from_iter(0..count),
            600,
            workers,
            Pretence {
                cpus: pretended,
                memory: None,
            },
        );
        assert!(
            shares
                .iter()
                .all(|share| share.memory == 600 / workers as u64)
        );
        shares
            .into_iter()
            .map(|share| (share.cpus, share.slots))
            .collect()
    }

    #[test]
    fn workers_get_different_cpus_as_far_as_there_are_enough() {
        assert_eq!(cpus(5, 2, None), [(vec![0, 1, 2], 3), (vec![3, 4], 2)]);
        assert_eq!(cpus(2, 3, None), [(vec![0], 1), (vec![1], 1), (vec![0], 1)]);
        assert_eq!(cpus(2, 2, Some(8)), [(vec![0, 1], 8), (vec![0, 1], 8)]);
    }
}
