//! The Container Device Interface: files that describe what a container needs to use a device, such
//! as the libraries of a GPU driver. See
//! <https://github.com/cncf-tags/container-device-interface/blob/main/SPEC.md>.

use std::fs;
use std::path::{Path, PathBuf};

use serde::Deserialize;

/// The CDI files of a machine.
#[derive(Debug)]
pub struct DeviceSpecs {
    specs: Vec<DeviceSpec>,
    /// Errors from files that were skipped. These files may only describe unused devices.
    pub errors: Vec<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct DeviceSpec {
    devices: Vec<SpecDevice>,
    /// Edits that apply if any of the devices is used.
    #[serde(default)]
    container_edits: ContainerEdits,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SpecDevice {
    container_edits: ContainerEdits,
}

/// Additions to the configuration of a container.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ContainerEdits {
    /// Environment variables, each as `NAME=value`.
    pub(crate) env: Vec<String>,
    pub(crate) device_nodes: Vec<DeviceNode>,
    pub(crate) mounts: Vec<DeviceMount>,
    pub(crate) hooks: Vec<DeviceHook>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DeviceNode {
    pub(crate) path: String,
    host_path: Option<String>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DeviceMount {
    pub(crate) host_path: String,
    pub(crate) container_path: String,
    #[serde(default)]
    pub(crate) options: Vec<String>,
}

/// A host program that the runtime calls, for example to update the container's library cache.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DeviceHook {
    pub(crate) hook_name: String,
    pub(crate) path: String,
    #[serde(default)]
    pub(crate) args: Vec<String>,
    #[serde(default)]
    pub(crate) env: Vec<String>,
}

impl DeviceNode {
    pub(crate) fn host_path(&self) -> &str {
        self.host_path.as_ref().unwrap_or(&self.path)
    }
}

impl ContainerEdits {
    fn add(&mut self, other: &Self) {
        self.env.extend_from_slice(&other.env);
        self.device_nodes.extend_from_slice(&other.device_nodes);
        self.mounts.extend_from_slice(&other.mounts);
        self.hooks.extend_from_slice(&other.hooks);
    }
}

impl DeviceSpecs {
    /// Reads the YAML and JSON files in these directories. A directory may be missing.
    pub fn read(directories: &[PathBuf]) -> Self {
        let entries = directories
            .iter()
            .flat_map(|directory| fs::read_dir(directory).into_iter().flatten().flatten());
        let is_spec = |path: &PathBuf| {
            path.extension()
                .is_some_and(|end| end == "yaml" || end == "json")
        };
        let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).filter(is_spec).collect();
        paths.sort();

        let read = |path: &PathBuf| {
            let text = fs::read_to_string(path).map_err(|error| error.to_string());
            let spec = text
                .and_then(|text| serde_yaml_ng::from_str(&text).map_err(|error| error.to_string()));
            spec.map_err(|error| format!("cannot read the CDI file {}: {error}", path.display()))
        };

        let mut all = Self {
            specs: Vec::new(),
            errors: Vec::new(),
        };
        for path in &paths {
            match read(path) {
                Ok(spec) => all.specs.push(spec),
                Err(error) => all.errors.push(error),
            }
        }
        all
    }

    /// Returns the edits for the devices that own these host files. On failure, returns a file that
    /// belongs to no device.
    ///
    /// Device names are not used, because they may be indexes in a different order. If several
    /// devices list a file, the one with the fewest files is chosen, because there is usually also
    /// a device named `all` that lists the files of every device.
    pub fn edits_for<'a>(&self, files: &[&'a Path]) -> Result<ContainerEdits, &'a Path> {
        let mut edits = ContainerEdits::default();
        let mut used_specs = Vec::new();
        for file in files {
            let specs = self.specs.iter().enumerate();
            let devices = specs.flat_map(|(at, spec)| {
                spec.devices.iter().map(move |it| (at, &it.container_edits))
            });
            let has_file = |edits: &ContainerEdits| {
                edits
                    .device_nodes
                    .iter()
                    .any(|it| Path::new(it.host_path()) == *file)
            };
            let found = devices
                .filter(|(_, edits)| has_file(edits))
                .min_by_key(|(_, edits)| edits.device_nodes.len());
            let (at, of_device) = found.ok_or(*file)?;

            if !used_specs.contains(&at) {
                used_specs.push(at);
                edits.add(&self.specs[at].container_edits);
            }
            edits.add(of_device);
        }
        Ok(edits)
    }
}
