//! Measures the CPUs and the memory that all programs on this machine use.

use std::fs;

use wire::machine_use::MachineUse;
use wire::resources::WHOLE;

/// The time that all CPUs have spent since the machine started, in ticks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct CpuTimes {
    cpus: u32,
    busy: u64,
    total: u64,
}

/// Reads `/proc`, which never waits for a device.
#[derive(Debug, Default)]
pub(crate) struct MachineMeter {
    previous: CpuTimes,
}

impl MachineMeter {
    /// The use of the memory now, and of the CPUs since the previous call. GPUs are left out.
    pub(crate) fn measure(&mut self) -> Option<MachineUse> {
        let memory = fs::read_to_string("/proc/meminfo").ok()?;
        let cpus = fs::read_to_string("/proc/stat").ok()?;
        self.update(&memory, &cpus)
    }

    fn update(&mut self, meminfo: &str, stat: &str) -> Option<MachineUse> {
        let memory = bytes_of(meminfo, "MemTotal:")?;
        let available = bytes_of(meminfo, "MemAvailable:")?;

        let times = cpu_times(stat)?;
        let previous = std::mem::replace(&mut self.previous, times);
        let total = times.total.saturating_sub(previous.total);
        let busy = times.busy.saturating_sub(previous.busy).min(total);
        let all_milli = u128::from(times.cpus) * u128::from(WHOLE);
        let used_milli = all_milli * u128::from(busy) / u128::from(total.max(1));

        Some(MachineUse {
            cpus: times.cpus,
            cpus_used_milli: used_milli as u32,
            memory,
            memory_used: memory.saturating_sub(available),
            ..MachineUse::default()
        })
    }
}

fn bytes_of(meminfo: &str, name: &str) -> Option<u64> {
    let value = meminfo.lines().find_map(|line| line.strip_prefix(name))?;
    let kibibytes: u64 = value.split_whitespace().next()?.parse().ok()?;
    Some(kibibytes * 1024)
}

/// Reads `/proc/stat`, which starts with a line of sums and a line for each CPU.
fn cpu_times(stat: &str) -> Option<CpuTimes> {
    let mut lines = stat.lines().take_while(|line| line.starts_with("cpu"));
    let words = lines.next()?.split_whitespace().skip(1);
    let ticks: Vec<u64> = words.map_while(|word| word.parse().ok()).collect();
    let [user, nice, system, idle, iowait, irq, softirq, steal] = *ticks.first_chunk()?;

    let busy = user + nice + system + irq + softirq + steal;
    Some(CpuTimes {
        cpus: lines.count() as u32,
        busy,
        total: busy + idle + iowait,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpus_are_measured_since_the_previous_call() {
        let meminfo = "MemTotal:  1000 kB\nMemFree:  100 kB\nMemAvailable:  600 kB\n";
        let stat = |sums: &str| format!("cpu  {sums}\ncpu0 1\ncpu1 1\nintr 5\n");
        let mut meter = MachineMeter::default();
        meter.update(meminfo, &stat("900 0 0 100 0 0 0 0 0 0"));

        let measured = meter.update(meminfo, &stat("920 10 20 200 50 0 0 0 7 0"));

        let expected = MachineUse {
            cpus: 2,
            cpus_used_milli: 500,
            memory: 1_024_000,
            memory_used: 409_600,
            ..MachineUse::default()
        };
        assert_eq!(measured, Some(expected));
    }
}
