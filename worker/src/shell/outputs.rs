//! Collects and saves the outputs of runs, and passes the results of uploads to the core.

use std::io;
use std::sync::Arc;

use sandbox::directory_state::has_entries;
use sandbox::outcome::{SHORT_STREAM_SIZE_MAX, SlotContents};
use sandbox::{Collected, PackOrder, PackScope};

use wire::stream::ClientStdin;

use super::{Pending, Shell};
use crate::ShellError;
use crate::core::{Action, Disturbance, Event, SlotIndex, Take};
use crate::output::collect::{
    OUTBOX_MEMORY_MAX, collect_streams, pack_order, scope_of, stream_in_slot, stream_lengths,
};
use crate::output::merge;
use crate::output::outbox::RunOutputs;
use crate::output::pack::Pack;
use crate::output::upload::Uploaded;
use crate::plan::job::LiveFiles;
use crate::run::last_save::LastSave;

impl Shell {
    /// Returns the order with which the slot may pack its run by itself if that succeeds.
    pub(super) fn pack_on_success(&mut self, index: SlotIndex) -> Option<PackOrder> {
        let current = self.runs.slots.current(index);
        let run = &current.run;
        // The core keeps something else of these runs than their results.
        let is_special = run.has_checkpoints()
            || run.roster.is_some()
            || run.client_stdin() == ClientStdin::Socket
            || run.plan.live_files != LiveFiles::None;
        if is_special
            || !current.packing.may_be_in_slot
            || self.outputs.outbox_memory >= OUTBOX_MEMORY_MAX
        {
            return None;
        }

        let order = pack_order(
            current,
            run.id,
            PackScope::Results,
            &self.directory,
            self.outputs.limits,
        );
        Some(PackOrder {
            may_send: true,
            ..order
        })
    }

    /// Takes what the slot has collected of the run that it reports as ended.
    pub(super) fn on_collected_by_slot(&mut self, index: SlotIndex, collected: Option<Collected>) {
        let slot = self.runs.slots.at(index);
        let is_reset = collected
            .as_ref()
            .is_some_and(|collected| collected.is_reset);
        slot.is_reset |= is_reset;
        if !is_reset {
            slot.appended.clear();
        }

        let current = slot.current.as_mut().expect("the slot has a run");
        current.collected = collected;
        if is_reset && current.run.plan.allows_ranges {
            let run = current.run.id;
            self.pending
                .push_back(Pending::Event(Event::SlotReset { run }));
        }
    }

    /// Collects the outputs of a run that has ended, and cleans its slot.
    pub(super) fn collect(&mut self, index: SlotIndex, take: Take) {
        let slot = self.runs.slots.at(index);
        slot.is_clean = false;
        let current = slot.current.as_mut().expect("the slot has a run");
        // Before the start, the slot may have only a part of the last checkpoint.
        let take = match take {
            Take::Checkpoint if !current.has_started => Take::Streams,
            // The files of a gang are those of member 0.
            Take::Everything | Take::PartialOutputs | Take::Checkpoint
                if current.run.rank() > 0 =>
            {
                Take::Streams
            }
            take => take,
        };
        current.has_started = false;
        current.take = Some(take);
        slot.is_reset |= current.contents == SlotContents::Nothing;
        if let Some(collected) = &mut current.collected {
            let pack = collected
                .pack
                .take()
                .filter(|_| matches!(take, Take::Everything | Take::PartialOutputs));
            return self.finish_collecting(index, pack.map(|pack| Ok(Pack::Bytes(pack))));
        }

        let Some(scope) = scope_of(current, take) else {
            return self.finish_collecting(index, None);
        };

        let limits = self.outputs.limits.beside_streams(&slot.path);
        let order = pack_order(current, current.run.id, scope, &self.directory, limits);
        let may_send =
            current.packing.may_be_in_slot && self.outputs.outbox_memory < OUTBOX_MEMORY_MAX;
        if let Err(why) = self.runs.slots.pack(index, PackOrder { may_send, ..order }) {
            self.finish_collecting(index, Some(Err(why)));
        }
    }

    /// Uploads the outputs that a running program has written so far, using `save` as their run
    /// number. Unchanged streams are skipped unless they belong to a checkpoint.
    pub(super) fn save(&mut self, index: SlotIndex, save: u64, is_checkpoint: bool) {
        let slot = self.runs.slots.at(index);
        let has_range = slot.has_range();
        let current = slot
            .current
            .as_mut()
            .expect("only a run in a slot is saved");
        let is_checkpoint = is_checkpoint && current.run.rank() == 0;
        let mut run = current.run.clone();
        run.id = save;
        let mut outputs = RunOutputs {
            is_live: true,
            ..RunOutputs::new(run)
        };

        // Until the program has started, the spool files contain the output of the previous run.
        // In a range, they may contain that of a later one.
        let lengths = stream_lengths(&slot.path);
        if current.has_started && !has_range && (lengths != current.saved || is_checkpoint) {
            outputs.stdout = stream_in_slot(&slot.path, "stdout", lengths.0);
            outputs.stderr = stream_in_slot(&slot.path, "stderr", lengths.1);
            current.saving = Some((save, lengths));
        }

        // A run that is being stopped needs its grace period, and is saved when it ends.
        if current.has_started && is_checkpoint && !current.is_ending {
            outputs.last_save = current.last_save.clone();
            match self.pack_save(index, save, &outputs.last_save) {
                Ok(()) => outputs.pack = Some(Pack::in_outbox(&self.directory, save, None)),
                Err(error) => tracing::warn!(slot = index, %error, "cannot save a checkpoint"),
            }
        }

        if is_checkpoint && outputs.pack.is_none() {
            let event = Event::FilesNotSaved { slot: index, save };
            self.pending.push_back(Pending::Event(event));
        }

        let outputs = Arc::new(outputs);
        self.outputs.outbox.insert(save, outputs.clone());
        if outputs.pack.is_none() {
            self.outputs.push(outputs);
        }
    }

    fn pack_save(&mut self, index: SlotIndex, save: u64, last: &LastSave) -> io::Result<()> {
        let slot = self.runs.slots.at(index);
        last.write_stamps(&slot.path)?;

        let order = pack_order(
            slot.current.as_ref().expect("the slot has a run"),
            save,
            PackScope::Save,
            &self.directory,
            self.outputs.limits.beside_streams(&slot.path),
        );
        self.runs.slots.pack(index, order)
    }

    /// Makes the streams of a save end at the moment of its files.
    pub(super) fn on_frozen(&mut self, index: SlotIndex, save: u64, stdout: u64, stderr: u64) {
        let slot = &self.runs.slots.at(index).path;
        // The uploader gets the save only when it is packed.
        if let Some(outputs) = self.outputs.outbox.get_mut(&save).and_then(Arc::get_mut) {
            outputs.stdout = stream_in_slot(slot, "stdout", stdout);
            outputs.stderr = stream_in_slot(slot, "stderr", stderr);
        }
    }

    /// Continues with a run or a save whose packer has ended.
    pub(super) fn on_packed(&mut self, index: SlotIndex, number: u64, is_interrupted: bool) {
        let current = self.runs.slots.at(index).current.as_ref();
        if let Some(current) = current.filter(|current| current.run.id == number) {
            let pack = Pack::in_outbox(&self.directory, number, current.packing.user.as_ref());
            if is_interrupted {
                self.pending.push_back(Pending::Event(Event::Disturbed {
                    run: number,
                    by: Disturbance::Temporary,
                }));
            }
            return self.finish_collecting(index, Some(Ok(pack)));
        }

        match self.outputs.outbox.get(&number) {
            // The masters keep these streams unless the attempt has a checkpoint already.
            Some(outputs) if is_interrupted => {
                tracing::warn!(slot = index, "a periodic checkpoint was skipped");
                let streams = RunOutputs {
                    stdout: outputs.stdout.clone(),
                    stderr: outputs.stderr.clone(),
                    is_live: true,
                    ..RunOutputs::new(outputs.run.clone())
                };
                self.outputs.push(Arc::new(streams));
                self.pending.push_back(Pending::Event(Event::FilesNotSaved {
                    slot: index,
                    save: number,
                }));
            }
            Some(outputs) => self.outputs.push(outputs.clone()),
            // The run has ended meanwhile.
            None => self.discard(&self.directory.outbox(number, "pack")),
        }
    }

    /// Moves the outputs of the slot's run to the outbox, and frees the slot. `packed` is `None` if
    /// no packer was needed, and an error if none could be started.
    pub(super) fn finish_collecting(&mut self, index: SlotIndex, packed: Option<io::Result<Pack>>) {
        let read_size_max = if self.outputs.outbox_memory < OUTBOX_MEMORY_MAX {
            SHORT_STREAM_SIZE_MAX
        } else {
            0
        };

        let slot = self.runs.slots.at(index);
        let mut current = slot.current.take().expect("the slot has a run");

        let mut outputs = collect_streams(&slot.path, &mut current, read_size_max, &self.directory);
        match packed {
            None => {}
            Some(Ok(pack)) => outputs.pack = Some(pack),
            Some(Err(why)) => outputs.failure = Some(format!("cannot collect the outputs: {why}")),
        }

        if current.run.rank() > 0 && has_entries(&slot.path.join("zg/out")) {
            outputs.failure = Some(format!(
                "member {} has written to $ZG_OUTPUT_DIR, but with --cwd only that of member 0 is \
                 kept. Write to the working directory",
                current.run.rank()
            ));
        }

        // The packer has compared the outputs with the inputs, so its lookups count too.
        outputs.is_result = current.take == Some(Take::Everything) && current.run.roster.is_none();
        if outputs.is_reusable() {
            outputs.trace = self.inputs.take_trace(&current.run);
        }

        let is_head = current.run.roster.as_ref().is_some_and(|it| it.rank == 0);
        let is_kept = is_head || !outputs.is_empty();
        if is_kept {
            self.outputs.keep(outputs);
        }
        self.free_slot(index, current, is_kept);
    }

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
            references,
            checkpoint,
            parcels,
            failure,
        }) = self.outputs.uploaded.try_recv()
        {
            if let Some(why) = failure {
                self.runs.slots.on_save_failed(parcels[0].run, &why);
            }
            for parcel in parcels.iter().filter(|parcel| parcel.bundle.is_some()) {
                self.runs.slots.on_saved(parcel.run, checkpoint.as_ref());
            }
            self.step(Event::Uploaded {
                file: file.as_ref(),
                contents: contents.as_ref(),
                references: &references,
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
        self.outputs.flush(self.core.running_count() > 0);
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
