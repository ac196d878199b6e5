//! Pins, deletes and verifies stored files.

use wire::change::PinStep;
use wire::limit::NAME_SIZE_MAX;
use wire::record::{FileRecord, NodeRecord};
use wire::{Duration, FileId, FixedPart, NodeState, PinFile, Record};

use crate::{ClientError, Connection};

/// Maximum number and total size of the files that a storage node verifies in one request.
const CHECKED_FILES_MAX: usize = 256;
const CHECKED_BYTES_MAX: u64 = 256 << 20;
/// Lowest rate at which a storage node is expected to verify files, in bytes per second.
const CHECK_RATE: u64 = 16 << 20;
/// Time limit of a request, in addition to the time for reading at `CHECK_RATE`.
const CHECK_TIMEOUT: Duration = Duration::from_secs(120);

/// The result of verifying the replicas of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checked {
    pub record: FileRecord,
    /// Number of intact replicas.
    pub right: u32,
}

/// The verified files, and the names of the nodes that did not answer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileCheck {
    pub files: Vec<Checked>,
    pub silent: Vec<String>,
}

impl Connection {
    /// Keeps a file for at least the given number of seconds, even if it is unused. `name` is
    /// truncated to 255 bytes.
    pub fn pin_file(
        &mut self,
        file: FileId,
        seconds: u64,
        name: Option<&[u8]>,
    ) -> Result<(), ClientError> {
        let name = name.map(|name| name[..name.len().min(NAME_SIZE_MAX)].to_vec());
        self.change_pin(file, &PinStep::Pin { seconds, name })
            .map(drop)
    }

    pub fn unpin_file(&mut self, file: FileId) -> Result<(), ClientError> {
        self.change_pin(file, &PinStep::Unpin).map(drop)
    }

    /// Deletes a file. Returns false if a job or a tree still uses it; it is then deleted some time
    /// after its last use.
    pub fn delete_file(&mut self, file: FileId) -> Result<bool, ClientError> {
        self.change_pin(file, &PinStep::Delete)
            .map(|changed| changed > 0)
    }

    fn change_pin(&mut self, file: FileId, step: &PinStep) -> Result<u64, ClientError> {
        let sender = self.cluster.node;
        self.commit(|request| {
            PinFile {
                request,
                file_uuid: file,
                ..PinFile::DEFAULT
            }
            .frame(sender, &step.to_record())
        })
    }

    /// Makes every storage node verify its replicas of these files. Damaged replicas are replaced
    /// from intact ones.
    pub fn check_files(&mut self, records: Vec<FileRecord>) -> Result<FileCheck, ClientError> {
        let nodes = self.storage_nodes()?;
        let files = records
            .into_iter()
            .map(|record| Checked { record, right: 0 })
            .collect();
        let mut check = FileCheck {
            files,
            silent: Vec::new(),
        };
        self.begin_transfer(
            check
                .files
                .iter()
                .map(|file| file.record.length * u64::from(file.record.replicas))
                .sum(),
        );
        for node in &nodes {
            if node.state == NodeState::Lost || !self.check_node(node, &mut check.files)? {
                check.silent.push(node.name.clone());
            }
        }
        self.end_transfer();
        Ok(check)
    }

    /// Makes one storage node verify its replicas. Returns false if the node does not respond.
    fn check_node(
        &mut self,
        node: &NodeRecord,
        files: &mut [Checked],
    ) -> Result<bool, ClientError> {
        let mut rest = files;
        while !rest.is_empty() {
            let mut bytes = 0;
            let mut is_within = |file: &Checked| {
                bytes += file.record.length;
                bytes <= CHECKED_BYTES_MAX
            };
            let count = rest
                .iter()
                .take(CHECKED_FILES_MAX)
                .map_while(|file| is_within(file).then_some(()))
                .count();
            let (batch, behind) = rest.split_at_mut(count.max(1));
            rest = behind;

            let ids: Vec<FileId> = batch.iter().map(|file| file.record.file).collect();
            let length: u64 = batch.iter().map(|file| file.record.length).sum();
            let timeout = CHECK_TIMEOUT + Duration::from_secs(length / CHECK_RATE);
            let storage = self.connect_storage(node)?;
            let Some(are_right) = self.have(storage, &ids, true, timeout)? else {
                return Ok(false);
            };

            for (file, is_right) in batch.iter_mut().zip(are_right) {
                file.right += u32::from(is_right);
                self.add_transferred(if is_right { file.record.length } else { 0 });
            }
        }
        Ok(true)
    }
}
