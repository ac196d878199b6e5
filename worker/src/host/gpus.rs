//! The GPUs of this worker: detects them, and finds the names and device files of a run's GPUs.
//!
//! A GPU has an index in `nvidia-smi`, a minor number in the name of its device file, and a UUID.
//! The three orders may differ, and indexes change with the set of devices that a program can open.

use std::collections::BTreeSet;
use std::fmt;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use image::cdi::{ContainerEdits, DeviceSpecs};

use super::nvidia_smi::{self, DriverError};
use crate::config::Config;

pub(crate) const VISIBLE_DEVICES: &str = "CUDA_VISIBLE_DEVICES";
/// The files of the driver that every program with a GPU needs.
const CONTROL_DEVICES: [&str; 4] = [
    "nvidiactl",
    "nvidia-uvm",
    "nvidia-uvm-tools",
    "nvidia-modeset",
];

/// A container cannot get a GPU, because no CDI file describes it.
#[derive(Debug, thiserror::Error)]
pub(crate) struct UndescribedGpu {
    device: PathBuf,
    /// The errors of the CDI files that could not be read.
    unreadable: Vec<String>,
}

impl fmt::Display for UndescribedGpu {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        let device = self.device.display();
        let remedy = "run nvidia-ctk cdi generate --output=/etc/cdi/nvidia.yaml";
        write!(
            to,
            "no CDI file of this worker describes {device}: {remedy}"
        )?;
        for error in &self.unreadable {
            write!(to, "; {error}")?;
        }
        Ok(())
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Gpu {
    uuid: String,
    minor: u32,
    /// The GPU's model, such as `NVIDIA A100-SXM4-40GB`; may be empty.
    model: String,
}

/// The GPUs of one run.
#[derive(Debug)]
pub(crate) struct RunGpus {
    /// In the order of the GPUs' indexes.
    pub(crate) uuids: Vec<String>,
    /// True if a sandbox or a container can hide all other GPUs from the run.
    pub(crate) can_hide_others: bool,
    /// The device files that the run must not open.
    pub(crate) denied_devices: Vec<PathBuf>,
}

#[derive(Debug, Default)]
pub(crate) struct Gpus {
    /// All GPUs of the machine, in the order of their indexes.
    all: Vec<Gpu>,
    /// The indexes of the GPUs that the worker offers.
    offered: Vec<usize>,
    /// The minor numbers of all device files, including GPUs that the settings or the driver omit.
    minors: BTreeSet<u32>,
    /// The directory of the device files.
    directory: PathBuf,
    /// The directories of the CDI files.
    cdi_directories: Vec<PathBuf>,
}

/// An entry of `CUDA_VISIBLE_DEVICES` names no GPU, or several.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
#[error("{VISIBLE_DEVICES} has '{word}', which does not name one of the {count} GPUs here")]
pub(crate) struct UnknownDevice {
    word: String,
    count: usize,
}

impl Gpus {
    /// Reads the GPUs from the settings, or else from `nvidia-smi`. The worker offers the GPUs that
    /// its own `CUDA_VISIBLE_DEVICES` lists.
    pub(crate) fn find(config: &Config) -> Result<Self, UnknownDevice> {
        let all = match &config.gpus {
            Some(listed) => listed
                .iter()
                .map(|gpu| Gpu {
                    uuid: gpu.uuid.clone(),
                    minor: gpu.minor,
                    ..Gpu::default()
                })
                .collect(),
            None => ask_driver().unwrap_or_else(|why| {
                tracing::warn!(
                    why = why.to_string(),
                    "nvidia-smi has failed: this worker offers no GPUs"
                );
                Vec::new()
            }),
        };
        let offered = match std::env::var(VISIBLE_DEVICES) {
            Ok(visible) if !all.is_empty() => select(&all, &visible)?,
            Ok(_) | Err(_) => (0..all.len()).collect(),
        };

        let files = std::fs::read_dir(&config.gpu_device_dir)
            .into_iter()
            .flatten()
            .flatten();
        let present = files.filter_map(|file| {
            file.file_name()
                .to_str()?
                .strip_prefix("nvidia")?
                .parse()
                .ok()
        });
        let minors = present.chain(all.iter().map(|gpu| gpu.minor)).collect();

        Ok(Self {
            all,
            offered,
            minors,
            directory: config.gpu_device_dir.clone(),
            cdi_directories: config.cdi_dirs.clone(),
        })
    }

    pub(crate) fn count(&self) -> u32 {
        self.offered.len() as u32
    }

    /// The UUIDs of the offered GPUs, by position. `None` if the machine has no GPUs.
    pub(crate) fn uuids(&self) -> Option<Vec<String>> {
        let offered = self.offered.iter().map(|index| &self.all[*index]);
        (!self.all.is_empty()).then(|| offered.map(|gpu| gpu.uuid.clone()).collect())
    }

    /// A short name such as `a100`, if all offered GPUs are of one model.
    pub(crate) fn model(&self) -> Option<String> {
        let model = &self.all[*self.offered.first()?].model;
        let mut words = model.split(|character: char| !character.is_ascii_alphanumeric());
        let word =
            words.find(|word| word.contains(|character: char| character.is_ascii_digit()))?;
        self.offered
            .iter()
            .all(|index| self.all[*index].model == *model)
            .then(|| word.to_ascii_lowercase())
    }

    /// The indexes on the machine of the GPUs at these positions, in ascending order.
    pub(crate) fn indexes(&self, positions: &[u32]) -> Vec<usize> {
        let mut indexes: Vec<usize> = positions
            .iter()
            .map(|position| self.offered[*position as usize])
            .collect();
        indexes.sort_unstable();
        indexes
    }

    fn own(&self, positions: &[u32]) -> impl Iterator<Item = &Gpu> {
        self.indexes(positions)
            .into_iter()
            .map(|index| &self.all[index])
    }

    fn file_of(&self, minor: u32) -> PathBuf {
        self.directory.join(format!("nvidia{minor}"))
    }

    /// Describes the GPUs at `positions`. Returns `None` if the machine has no GPUs.
    pub(crate) fn of_run(&self, positions: &[u32]) -> Option<RunGpus> {
        (!self.minors.is_empty()).then(|| RunGpus {
            uuids: self.own(positions).map(|gpu| gpu.uuid.clone()).collect(),
            can_hide_others: self.has_file_for_each(),
            denied_devices: self.denied_to(positions).collect(),
        })
    }

    /// True if each GPU has a device file of its own, by which it can be hidden. The parts of a
    /// partitioned GPU (MIG) share one, and WSL has none.
    fn has_file_for_each(&self) -> bool {
        let mut seen = BTreeSet::new();
        self.all.iter().all(|gpu| {
            seen.insert(gpu.minor)
                && !gpu.uuid.starts_with("MIG-")
                && self.file_of(gpu.minor).exists()
        })
    }

    /// The device files that a run with these GPUs must not open.
    fn denied_to<'a>(&'a self, positions: &'a [u32]) -> impl Iterator<Item = PathBuf> {
        let others = self
            .minors
            .iter()
            .filter(|minor| !self.own(positions).any(|own| own.minor == **minor));
        let control = CONTROL_DEVICES.iter().filter(|_| positions.is_empty());
        others
            .map(|minor| self.file_of(*minor))
            .chain(control.map(|name| self.directory.join(name)))
    }

    /// The edits that a container needs to use these GPUs. The CDI files are read each time,
    /// because a new driver changes them.
    pub(crate) fn edits_for(&self, positions: &[u32]) -> Result<ContainerEdits, UndescribedGpu> {
        if positions.is_empty() {
            return Ok(ContainerEdits::default());
        }

        let files: Vec<PathBuf> = self
            .own(positions)
            .map(|gpu| self.file_of(gpu.minor))
            .collect();
        let files: Vec<&Path> = files.iter().map(PathBuf::as_path).collect();
        let specs = DeviceSpecs::read(&self.cdi_directories);
        specs.edits_for(&files).map_err(|missing| UndescribedGpu {
            device: missing.to_path_buf(),
            unreadable: specs.errors.clone(),
        })
    }
}

/// Lists the GPUs that `nvidia-smi` reports; none if it is not installed.
fn ask_driver() -> Result<Vec<Gpu>, DriverError> {
    // `--query-gpu` has no field for the minor number.
    match nvidia_smi::run(&["-q"]) {
        Err(DriverError::NotRun(error)) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        output => parse_report(&output?),
    }
}

/// Reads the output of `nvidia-smi -q`, which has an unindented line `GPU <bus id>` before each
/// device.
fn parse_report(text: &str) -> Result<Vec<Gpu>, DriverError> {
    let sections = format!("\n{text}");
    let read = |section: &str| {
        let field = |name: &str| {
            let mut pairs = section.lines().filter_map(|line| line.split_once(':'));
            pairs
                .find(|(key, _)| key.trim() == name)
                .map(|(_, value)| value.trim().to_owned())
        };
        let minor = field("Minor Number")?.parse().ok()?;
        Some(Gpu {
            uuid: field("GPU UUID")?,
            minor,
            model: field("Product Name").unwrap_or_default(),
        })
    };

    let gpus: Option<Vec<Gpu>> = sections.split("\nGPU ").skip(1).map(read).collect();
    gpus.ok_or(DriverError::Incomplete)
}

/// The indexes of the GPUs that a value of `CUDA_VISIBLE_DEVICES` lists, by index or by the
/// beginning of the UUID.
fn select(all: &[Gpu], visible: &str) -> Result<Vec<usize>, UnknownDevice> {
    let mut selected = Vec::new();
    // CUDA uses the devices before the first invalid entry. These two values are the usual ways to
    // hide all devices.
    for word in visible
        .split(',')
        .map(str::trim)
        .take_while(|word| !matches!(*word, "" | "-1" | "NoDevFiles"))
    {
        let mut named = (0..all.len())
            .filter(|index| word == index.to_string() || all[*index].uuid.starts_with(word));
        let Some(index) = named.next().filter(|_| named.next().is_none()) else {
            return Err(UnknownDevice {
                word: word.to_owned(),
                count: all.len(),
            });
        };
        if !selected.contains(&index) {
            selected.push(index);
        }
    }
    Ok(selected)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_visible_devices_are_named_by_index_or_by_uuid() {
        let all = ["GPU-b1", "GPU-a1", "GPU-a2"].map(|uuid| Gpu {
            uuid: uuid.into(),
            ..Gpu::default()
        });
        assert_eq!(select(&all, "2, GPU-b,2"), Ok(vec![2, 0]));
        assert_eq!(select(&all, ""), Ok(vec![]));
        assert_eq!(select(&all, "1,-1,0"), Ok(vec![1]));
        assert!(select(&all, "GPU-a").is_err() && select(&all, "3").is_err());
    }
}
