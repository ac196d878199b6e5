//! Tracks which GPUs other programs occupy, and chooses the GPUs that the worker offers.
//!
//! A sample shows how full a GPU is, but not who has filled it. So it counts only for the GPUs that
//! no run has held since the previous sample arrived. The shell pauses between samples, which gives
//! the driver time to release the memory of a run that has ended.
//!
//! A worker may offer fewer GPUs than it can use. The *devices* of its credit are then the GPUs
//! that it offers now, and an occupied one is exchanged for a spare one.

/// For each GPU of the machine, whether its memory is fuller than the settings allow.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct GpuSample {
    /// The GPUs in the worker's list of GPUs, in that order.
    pub listed: Vec<bool>,
    /// The GPUs that the worker never uses.
    pub unlisted: Vec<bool>,
}

#[derive(Debug)]
struct Gpu {
    /// The index in the worker's list of GPUs.
    position: u32,
    /// Number of runs that hold the GPU.
    runs: u32,
    /// True if a run has held the GPU since the last sample.
    was_held: bool,
    is_occupied: bool,
}

/// The GPUs of a worker's machine.
#[derive(Debug)]
pub(super) struct Gpus {
    /// The devices, followed by the spare GPUs.
    listed: Vec<Gpu>,
    device_count: usize,
    /// See `GpuSample::unlisted`.
    unlisted: Vec<bool>,
}

impl Gpus {
    pub(super) fn new(device_count: usize) -> Self {
        let mut gpus = Self {
            listed: Vec::new(),
            device_count,
            unlisted: Vec::new(),
        };
        gpus.extend_to(device_count);
        gpus
    }

    fn extend_to(&mut self, count: usize) {
        for position in self.listed.len()..count {
            self.listed.push(Gpu {
                position: position as u32,
                runs: 0,
                was_held: false,
                is_occupied: false,
            });
        }
    }

    pub(super) fn on_sample(&mut self, sample: GpuSample) {
        self.extend_to(sample.listed.len());
        for gpu in &mut self.listed {
            let is_filled = sample.listed.get(gpu.position as usize) == Some(&true);
            gpu.is_occupied = is_filled && !gpu.was_held;
            gpu.was_held = gpu.runs > 0;
        }
        self.unlisted = sample.unlisted;

        let (devices, spares) = self.listed.split_at_mut(self.device_count);
        let occupied = devices.iter_mut().filter(|gpu| gpu.is_occupied);
        let idle = spares.iter_mut().filter(|gpu| !gpu.is_occupied);
        for (device, spare) in occupied.zip(idle) {
            std::mem::swap(device, spare);
        }
    }

    pub(super) fn hold(&mut self, devices: &[u32]) {
        for device in devices {
            let gpu = &mut self.listed[*device as usize];
            assert!(!gpu.is_occupied, "a run got an occupied GPU");
            gpu.runs += 1;
            gpu.was_held = true;
        }
    }

    pub(super) fn release(&mut self, devices: &[u32]) {
        for device in devices {
            self.listed[*device as usize].runs -= 1;
        }
    }

    /// The indexes of these devices in the worker's list of GPUs.
    pub(super) fn positions(&self, devices: &[u32]) -> Vec<u32> {
        let gpus = devices.iter().map(|device| &self.listed[*device as usize]);
        gpus.map(|gpu| gpu.position).collect()
    }

    /// The devices that other programs occupy.
    pub(super) fn occupied(&self) -> impl Iterator<Item = usize> {
        (0..self.device_count).filter(|device| self.listed[*device].is_occupied)
    }

    /// Number of GPUs of the machine.
    pub(super) fn count(&self) -> u32 {
        (self.listed.len() + self.unlisted.len()) as u32
    }

    /// Number of GPUs of the machine that runs hold, or that other programs occupy.
    pub(super) fn count_used(&self) -> u32 {
        let listed = self.listed.iter();
        let used = listed.filter(|gpu| gpu.runs > 0 || gpu.is_occupied);
        let filled = self.unlisted.iter().filter(|is_filled| **is_filled);
        (used.count() + filled.count()) as u32
    }
}
