//! The capabilities of a worker's machine.
//!
//! A worker probes each capability when it starts. Without a sandbox, a mount or an overlay, it runs
//! the user's files only in copy mode. None of this is in the log, because it is valid for one boot
//! only.

/// The results of a worker's capability probes.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct Capabilities {
    /// The missing capabilities, each listed at most once.
    #[bilrost(1)]
    pub missing_capabilities: Vec<MissingCapability>,
    /// The path at which the worker's user can access the mount on its machine; `None` if there is
    /// no mount.
    #[bilrost(2)]
    pub mount: Option<String>,
    /// The directory that holds the worker's cache and slots.
    #[bilrost(3)]
    pub scratch: String,
}

/// A missing capability.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct MissingCapability {
    #[bilrost(1)]
    pub capability: Capability,
    /// The error from the probe, in one line.
    #[bilrost(2)]
    pub why: String,
    /// How to fix the problem on the worker's machine, in one line.
    #[bilrost(3)]
    pub fix: String,
}

/// A capability that a machine may or may not provide.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, bilrost::Enumeration)]
pub enum Capability {
    Sandbox = 0,
    Mount = 1,
    Overlay = 2,
    Cgroups = 3,
    LocalDisk = 4,
}

impl Capability {
    /// Returns the capability's name, worded to follow "has no".
    pub fn name(self) -> &'static str {
        match self {
            Self::Sandbox => "sandbox",
            Self::Mount => "FUSE mount",
            Self::Overlay => "overlay",
            Self::Cgroups => "cgroups",
            Self::LocalDisk => "local disk",
        }
    }
}

impl Capabilities {
    pub fn find_missing(&self, capability: Capability) -> Option<&MissingCapability> {
        self.missing_capabilities
            .iter()
            .find(|missing| missing.capability == capability)
    }
}
