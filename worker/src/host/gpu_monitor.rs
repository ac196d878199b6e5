//! A thread that measures how full the machine's GPUs are.
//!
//! While `nvidia-smi` fails or hangs, there are no samples, so each GPU keeps its last state.

use std::collections::BTreeMap;
use std::io;
use std::thread;
use std::time::Duration;

use node::channel::{Receiver, bounded};
use wire::resources::WHOLE;

use super::nvidia_smi;
use crate::core::GpuSample;

/// Time from the delivery of one sample to the start of the next.
const INTERVAL: Duration = Duration::from_secs(3);
const QUERY: [&str; 2] = [
    "--query-gpu=uuid,memory.used,memory.total",
    "--format=csv,noheader,nounits",
];

/// The main loop's handle to the thread.
pub(crate) struct GpuMonitor {
    first: Option<GpuSample>,
    samples: Receiver<GpuSample>,
}

impl GpuMonitor {
    /// Takes the first sample before it returns, so that an occupied GPU is never offered. `uuids`
    /// is the worker's list of GPUs, and `busy_milli` is the setting `gpu_busy_memory`.
    pub(crate) fn start(uuids: Vec<String>, busy_milli: u32) -> io::Result<Self> {
        let mut sampler = Sampler {
            uuids,
            busy_milli,
            is_failing: false,
        };
        let first = sampler.sample();

        // The channel has no buffer, because the core relies on a pause after each delivery.
        let (samples_tx, samples) = bounded(0);
        thread::Builder::new().name("gpus".into()).spawn(move || {
            loop {
                thread::sleep(INTERVAL);
                if let Some(sample) = sampler.sample()
                    && samples_tx.send(sample).is_err()
                {
                    return;
                }
            }
        })?;
        Ok(Self { first, samples })
    }

    pub(crate) fn new_sample(&mut self) -> Option<GpuSample> {
        self.first.take().or_else(|| self.samples.try_recv().ok())
    }
}

struct Sampler {
    uuids: Vec<String>,
    busy_milli: u32,
    is_failing: bool,
}

impl Sampler {
    fn sample(&mut self) -> Option<GpuSample> {
        let output = nvidia_smi::run(&QUERY);
        if let Err(error) = &output
            && !self.is_failing
        {
            tracing::warn!(%error, "nvidia-smi has failed: cannot see other programs on the GPUs");
        }
        self.is_failing = output.is_err();

        Some(parse_sample(&output.ok()?, &self.uuids, self.busy_milli))
    }
}

/// Reads the output of `QUERY`. A GPU whose memory is not reported counts as idle.
fn parse_sample(output: &str, uuids: &[String], busy_milli: u32) -> GpuSample {
    let mut filled = BTreeMap::new();
    for line in output.lines() {
        let fields: Vec<&str> = line.split(',').map(str::trim).collect();
        let [uuid, used, total] = fields[..] else {
            continue;
        };
        let is_filled = match (used.parse::<u32>(), total.parse::<u32>()) {
            (Ok(used), Ok(total)) => {
                u64::from(total) * u64::from(busy_milli) < u64::from(used) * WHOLE
            }
            _ => false,
        };
        filled.insert(uuid, is_filled);
    }

    let mut listed = Vec::new();
    for uuid in uuids {
        listed.push(filled.remove(uuid.as_str()).unwrap_or(false));
    }
    GpuSample {
        listed,
        unlisted: filled.into_values().collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gpu_is_filled_only_above_the_setting() {
        let output = "GPU-a, 250, 1000\nGPU-b, 251, 1000\nGPU-c, [N/A], [N/A]\nGPU-d, 900, 1000\n";
        let uuids = ["GPU-b", "GPU-a", "GPU-c", "MIG-e"].map(String::from);

        let expected = GpuSample {
            listed: vec![true, false, false, false],
            unlisted: vec![true],
        };
        assert_eq!(parse_sample(output, &uuids, 250), expected);
    }
}
