//! The settings of a slot process, which stay the same for all of its runs.

use std::path::PathBuf;

use wire::SandboxLevel;

use super::os_text::OsText;

/// The settings that a slot process needs before it is ready. All paths are host paths.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct SlotSettings {
    #[bilrost(1)]
    pub level: SandboxLevel,
    /// The slot's directory. It contains `zg`, `overlay` and `spool`.
    #[bilrost(tag(2), encoding(OsText))]
    pub directory: PathBuf,
    /// Files and directories that programs must not see.
    #[bilrost(tag(3), encoding(unpacked<OsText>))]
    pub hidden: Vec<PathBuf>,
    /// The directories of the slot's cgroup; empty if it has none.
    #[bilrost(tag(4), encoding(unpacked<OsText>))]
    pub group: Vec<PathBuf>,
    /// True if the slot's programs belong to a different account than the worker. See
    /// `rootfs/foreign.rs`.
    #[bilrost(5)]
    pub is_foreign: bool,
    /// The namespaces in which a worker that is not root has mounted the inputs. The sandbox is
    /// made inside them.
    #[bilrost(6)]
    pub namespaces: Option<NamespaceFiles>,
}

/// A user namespace of this user and a mount namespace in it, as paths below `/proc`.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct NamespaceFiles {
    #[bilrost(tag(1), encoding(OsText))]
    pub user: PathBuf,
    #[bilrost(tag(2), encoding(OsText))]
    pub mount: PathBuf,
}
