//! The command to pack the files of a run.

use std::path::PathBuf;

use super::credentials::Credentials;
use super::files::RunInputs;
use super::os_text::OsText;
use super::outcome::SlotContents;
use super::outputs::{Outputs, WorkingDirectory};

/// The command to pack the files of a run.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct PackOrder {
    /// Number of the run, or of the save.
    #[bilrost(1)]
    pub number: u64,
    /// The user that the packer runs as; `None` = the user of the slot process.
    #[bilrost(2)]
    pub user: Option<Credentials>,
    #[bilrost(3)]
    pub scope: PackScope,
    /// As at the start of the run. The slot process that has started it may have died.
    #[bilrost(4)]
    pub inputs: RunInputs,
    #[bilrost(10)]
    pub outputs: Outputs,
    /// The pack to create, as a path on the machine.
    #[bilrost(tag(5), encoding(OsText))]
    pub pack: PathBuf,
    /// The directory to create for hard links to large files, as a path on the machine.
    #[bilrost(tag(6), encoding(OsText))]
    pub links: PathBuf,
    /// Maximum number of stored bytes of all files together.
    #[bilrost(7)]
    pub size_max: u64,
    /// Minimum free disk space, in bytes. Below it, the pack stops growing.
    #[bilrost(8)]
    pub free_bytes_min: u64,
    /// True if the slot process may pack small files itself, and send the pack in its report.
    #[bilrost(9)]
    pub may_send: bool,
}

impl PackOrder {
    /// True if the files in `/zg/work` are packed.
    pub(crate) fn takes_work(&self) -> bool {
        self.outputs.directory == WorkingDirectory::Slot || self.scope.is_checkpoint()
    }
}

/// The outputs of a successful run, which its slot has collected by itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct Collected {
    #[bilrost(tag(1), encoding(plainbytes))]
    pub stdout: Vec<u8>,
    #[bilrost(tag(2), encoding(plainbytes))]
    pub stderr: Vec<u8>,
    /// `None` if the run has left nothing to pack.
    #[bilrost(tag(3), encoding(plainbytes))]
    pub pack: Option<Vec<u8>>,
    /// True if the run's files are deleted. Only then does the slot continue with its range.
    #[bilrost(4)]
    pub is_reset: bool,
}

/// Which files of a run are packed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Enumeration)]
pub enum PackScope {
    /// Only `$ZG_ERROR_FILE`.
    ErrorFile = 0,
    /// A checkpoint of a program that is still running, which is frozen meanwhile.
    Save = 1,
    /// The partial outputs of a failed run: all of its files. Declared outputs may be missing.
    PartialOutputs = 2,
    /// All files of a run that has succeeded.
    Results = 3,
    /// The checkpoint of a run that has ended without success.
    Checkpoint = 4,
}

impl PackScope {
    /// False if a run that has left these contents would get an empty pack.
    pub fn needs_pack(self, contents: SlotContents, outputs: &Outputs) -> bool {
        let has_patterns = self != Self::ErrorFile && !outputs.patterns.is_empty();
        contents == SlotContents::Outputs || has_patterns || !outputs.shared_inputs.is_empty()
    }

    /// True if the files are packed so that `collect/restore.rs` can put them back.
    pub(crate) fn is_checkpoint(self) -> bool {
        matches!(self, Self::Save | Self::Checkpoint)
    }
}
