//! The outputs of programs: how they are collected from slots, wait in the outbox, and are
//! uploaded.

pub(crate) mod collect;
mod gather;
pub(crate) mod interrupted_runs;
pub(crate) mod merge;
pub(crate) mod outbox;
mod output_reader;
pub(crate) mod pack;
pub(crate) mod refused_write;
pub(crate) mod upload;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use gather::UploadOrder;
use interrupted_runs::collect_left;
use node::channel::{self, Inbox};
use wire::WallTime;

use crate::core::LeftRun;
use crate::host::order_queue::{OrderQueue, REPORTS_MAX};
use crate::host::startup::Startup;
use crate::host::storage::Connections;
use crate::stage::InputState;
use collect::OutputLimits;
use outbox::RunOutputs;
use output_reader::OutputReader;
pub(crate) use output_reader::{ReadRequest, read_spool};
use upload::{OutboxDisk, Uploaded, Uploader};

/// The state of the outputs.
pub(crate) struct OutputState {
    pub(crate) limits: OutputLimits,
    /// Bytes of outputs that the outbox holds in memory.
    pub(crate) outbox_memory: usize,
    pub(crate) reader: OutputReader,
    pub(crate) outbox: BTreeMap<u64, Arc<RunOutputs>>,
    /// The outputs of the runs that the earlier process of this worker left.
    pub(crate) left: Inbox<RunOutputs>,
    uploader: OrderQueue<UploadOrder>,
    /// True if outputs were passed on since the last `UploadOrder::Flush`.
    is_gathering: bool,
    pub(crate) uploaded: Inbox<Uploaded>,
    merger: merge::Merger,
    pub(crate) merged: Inbox<merge::Merged>,
}

impl OutputState {
    /// Starts the helper threads. Also returns the runs that the earlier process of this worker
    /// left.
    pub(crate) fn start(
        startup: &Startup<'_>,
        inputs: &InputState,
        now: WallTime,
    ) -> io::Result<(Self, Vec<LeftRun>)> {
        let Startup {
            config,
            ourselves,
            directory,
            storage,
            bell,
            ..
        } = startup;

        let (uploaded_tx, uploaded) = channel::to_owner(REPORTS_MAX, bell);
        let disk = OutboxDisk {
            root: directory.root().to_owned(),
            free_bytes_min: config.free_bytes_min,
        };
        let uploader = gather::start(|position| {
            let connections = Connections::new(ourselves.clone(), storage.clone(), position as u64);
            Uploader::new(
                connections,
                config.output_size_max,
                disk.clone(),
                inputs.cache.clone(),
                uploaded_tx.clone(),
            )
        })?;

        let limits = OutputLimits {
            size_max: config.output_size_max,
            free_bytes_min: config.free_bytes_min / 2,
        };
        let (left_tx, left) = channel::to_owner(REPORTS_MAX, bell);
        let left_runs = collect_left(directory, limits, now, &left_tx)?;

        let (done, merged) = channel::to_owner(wire::gang::PEERS_MAX as usize, bell);
        let merger = merge::Merger {
            directory: directory.clone(),
            cache: inputs.cache.clone(),
            fetcher: inputs.fetcher.clone(),
            limits,
            done,
        };

        let outputs = Self {
            merger,
            merged,
            limits,
            outbox_memory: 0,
            reader: OutputReader::start(ourselves.node, bell)?,
            outbox: BTreeMap::new(),
            left,
            uploader: OrderQueue::new(uploader),
            is_gathering: false,
            uploaded,
        };
        Ok((outputs, left_runs))
    }

    /// Puts the outputs of a run into the outbox.
    pub(crate) fn keep(&mut self, outputs: RunOutputs) {
        self.outbox_memory += outputs.memory();
        self.outbox.insert(outputs.run.id, Arc::new(outputs));
    }

    /// See `Action::Merge`.
    pub(crate) fn merge(&mut self, run: u64, ends: Vec<wire::gang::MemberEnd>, is_success: bool) {
        self.merger
            .start(self.outbox[&run].clone(), ends, is_success);
    }

    pub(crate) fn upload(&mut self, run: u64) {
        let outputs = self
            .outbox
            .get(&run)
            .expect("outputs are collected before they are uploaded");
        self.push(outputs.clone());
    }

    /// Uploads outputs, which need not be in the outbox.
    pub(crate) fn push(&mut self, outputs: Arc<RunOutputs>) {
        self.uploader.push(UploadOrder::Upload(outputs));
        self.is_gathering = true;
    }

    /// Passes on the outputs that are waiting. Unless `expects_more`, they are uploaded at once.
    pub(crate) fn flush(&mut self, expects_more: bool) {
        if !expects_more && std::mem::take(&mut self.is_gathering) {
            self.uploader.push(UploadOrder::Flush);
        }
        self.uploader.flush();
    }
}
