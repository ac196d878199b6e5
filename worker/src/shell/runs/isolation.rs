//! How the runs of a job are separated from the machine and from each other.

use std::path::{Path, PathBuf};

use sandbox::SLOT;
use wire::SandboxLevel;
use wire::job::{MountKind, Project};

/// What gives a run with inputs a working directory of its own.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum WorkLayer {
    /// An overlay in the namespace of its sandbox or of its container.
    #[default]
    Overlay,
    /// An overlay on the machine, at `Directory::view`. For a run without a sandbox, and for a Docker
    /// Engine, which mounts only the machine's directories.
    View,
    /// Copies in the slot.
    Copies,
}

/// How the runs of a job are separated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Isolation {
    /// The sandbox of their slot processes.
    pub(crate) level: SandboxLevel,
    pub(crate) has_image: bool,
    pub(crate) layer: WorkLayer,
}

impl Isolation {
    /// For a run that has neither a sandbox nor inputs.
    pub(crate) const NONE: Self = Self {
        level: SandboxLevel::None,
        has_image: false,
        layer: WorkLayer::Overlay,
    };

    pub(crate) fn has_sandbox(self) -> bool {
        self.level != SandboxLevel::None
    }

    /// True if programs have a root directory of their own.
    pub(crate) fn is_confined(self) -> bool {
        self.has_sandbox() || self.has_image
    }

    /// The path at which programs see the subdirectory `zg` of the slot at `slot`.
    pub(crate) fn zg_directory(self, slot: &Path) -> PathBuf {
        if self.is_confined() {
            PathBuf::from(SLOT)
        } else {
            self.view(slot).unwrap_or_else(|| slot.join("zg"))
        }
    }

    /// The directory of the machine at which the overlay of the slot at `slot` is mounted.
    pub(crate) fn view(self, slot: &Path) -> Option<PathBuf> {
        (self.layer == WorkLayer::View).then(|| crate::shell::directory::view_of(slot))
    }
}

/// The software inside a job's folder, by its paths in there.
pub(crate) fn environments_in(project: &Project) -> impl Iterator<Item = &Path> {
    let mounts = project.mounts.iter();
    mounts
        .filter(|mount| matches!(mount.kind, MountKind::Software | MountKind::Prefix))
        .filter_map(|mount| project.inner_path(mount))
}
