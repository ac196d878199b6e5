//! The outputs of programs: how they are collected from slots, wait in the outbox, and are
//! uploaded.

pub(super) mod collect;
pub(super) mod left;
mod merge;
mod merged_names;
pub(super) mod outbox;
mod output_reader;
mod upload;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use node::channel::{self, Inbox};
use wire::WallTime;

use super::inputs::InputState;
use super::order_queue::OrderQueue;
use super::{REPORTS_MAX, Shell, ShellError, Startup};
use crate::core::{Action, Event, LeftRun};
use collect::OutputLimits;
use left::collect_left;
use outbox::RunOutputs;
use output_reader::OutputReader;
pub(super) use output_reader::{ReadRequest, read_spool};
use upload::{OutboxDisk, Uploaded, Uploader};

/// The state of the outputs.
pub(super) struct OutputState {
    pub(super) limits: OutputLimits,
    /// Bytes of outputs that the outbox holds in memory.
    pub(super) outbox_memory: usize,
    pub(super) reader: OutputReader,
    outbox: BTreeMap<u64, Arc<RunOutputs>>,
    /// The outputs of the runs that the earlier process of this worker left.
    left: Inbox<RunOutputs>,
    uploader: OrderQueue<Arc<RunOutputs>>,
    uploaded: Inbox<Uploaded>,
    merger: merge::Merger,
    merged: Inbox<merge::Merged>,
}

impl OutputState {
    /// Starts the helper threads. Also returns the runs that the earlier process of this worker
    /// left.
    pub(super) fn start(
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
        let uploader = Uploader::start(
            ourselves.clone(),
            storage.clone(),
            config.output_size_max,
            disk,
            inputs.cache.clone(),
            uploaded_tx,
        )?;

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
            uploaded,
        };
        Ok((outputs, left_runs))
    }

    /// Puts the outputs of a run into the outbox.
    fn keep(&mut self, outputs: RunOutputs) {
        self.outbox_memory += outputs.memory();
        self.outbox.insert(outputs.run.id, Arc::new(outputs));
    }

    /// See `Action::Merge`.
    pub(super) fn merge(&mut self, run: u64, ends: Vec<wire::gang::MemberEnd>, is_success: bool) {
        self.merger
            .start(self.outbox[&run].clone(), ends, is_success);
    }

    pub(super) fn upload(&mut self, run: u64) {
        let outputs = self
            .outbox
            .get(&run)
            .expect("outputs are collected before they are uploaded");
        self.uploader.push(outputs.clone());
    }
}

impl Shell {
    /// Forwards the results of the helper threads.
    pub(super) fn poll_outputs(&mut self) -> Result<(), ShellError> {
        while let Ok(outputs) = self.outputs.left.try_recv() {
            let run = outputs.run.id;
            self.outputs.keep(outputs);
            self.outputs.upload(run);
        }
        while let Ok(merged) = self.outputs.merged.try_recv() {
            self.on_merged(merged)?;
        }

        while let Ok(Uploaded {
            file,
            contents,
            parcels,
        }) = self.outputs.uploaded.try_recv()
        {
            self.on_uploaded(&parcels);
            self.step(Event::Uploaded {
                file: file.as_ref(),
                contents: contents.as_ref(),
                parcels: &parcels,
            })?;
        }
        while let Some(read) = self.outputs.reader.next() {
            // If the run has ended, these bytes may belong to the next run in its slot.
            let frame = if self.runs.slots.is_running(read.slot, read.run) {
                read.frame
            } else {
                read.empty
            };
            self.perform(Action::Send { to: read.to, frame })?;
        }
        self.outputs.uploader.flush();
        Ok(())
    }

    /// Replaces the outputs of member 0 with the merged outputs of its gang, and uploads them.
    fn on_merged(&mut self, merged: merge::Merged) -> Result<(), ShellError> {
        let run = merged.outputs.run.id;
        let Some(own) = self.outputs.outbox.remove(&run) else {
            // The result was dropped meanwhile.
            for file in merged.outputs.files().filter(|file| file.exists()) {
                self.discard(file);
            }
            return Ok(());
        };

        self.outputs.outbox_memory -= own.memory();
        self.outputs.keep(merged.outputs);
        self.outputs.upload(run);
        if merged.is_interrupted {
            self.step(Event::MergeFailed { run })?;
        }
        Ok(())
    }

    /// Deletes the outputs of a run from the outbox.
    pub(super) fn release_outputs(&mut self, run: u64) {
        let outputs = self
            .outputs
            .outbox
            .remove(&run)
            .expect("outputs are collected before they are released");
        self.outputs.outbox_memory -= outputs.memory();
        for file in outputs.files() {
            self.discard(file);
        }
    }
}
