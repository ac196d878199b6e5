//! Frees space on the disk: deletes copies and cached files, and kills the run that fills it.

use node::disk::free_bytes;

use super::Shell;
use crate::ShellError;
use wire::JobId;

use crate::core::{DiskResource, DiskUsage, Event, SlotIndex};
use crate::host::disk::{DiskMonitor, Gauge, RESOURCES, mebibytes};

impl Shell {
    /// Measures the free bytes and inodes, and reports the disk usage to the core if there are too
    /// few.
    pub(super) fn check_disk(&mut self) -> Result<(), ShellError> {
        let was_low = self.disk.is_low();
        self.disk.measure(self.now);
        for resource in RESOURCES {
            if self.disk.gauge(resource).is_full() {
                self.disk.last_full = Some(self.disk_usage(resource));
            }
        }

        // Shrink the cache before killing anything.
        if self.disk.is_low() {
            self.discard_idle_copies(None);
            for slot in self.runs.slots.iter_mut() {
                slot.end_idle_process();
            }
        }
        let mut may_shrink = true;
        while self.disk.is_low() && may_shrink {
            may_shrink = self.inputs.give_way();
            self.disk.measure(self.now);
        }

        let is_low = self.disk.is_low();
        if is_low != was_low {
            self.log_disk_state();
            self.step(Event::DiskLow { is_low })?;
        }

        for resource in RESOURCES {
            if self.disk.gauge(resource).is_low() && !self.sweeper.is_busy() {
                self.step(Event::DiskMeasured {
                    usage: &self.disk_usage(resource),
                })?;
            }
        }
        Ok(())
    }

    fn log_disk_state(&self) {
        let DiskMonitor { bytes, inodes, .. } = &self.disk;
        if inodes.is_low() {
            tracing::error!(
                free = inodes.free,
                free_inodes_min = inodes.free_min,
                "the disk has almost no inodes left: no program starts until files are deleted"
            );
        } else if bytes.is_low() {
            tracing::error!(
                free = bytes.free,
                free_bytes_min = bytes.free_min,
                "the disk is almost full: no program starts until space is free"
            );
        } else {
            tracing::info!(
                free = bytes.free,
                free_bytes_min = bytes.free_min,
                "the disk has enough free space again"
            );
        }
    }

    fn disk_usage(&self, resource: DiskResource) -> DiskUsage {
        let Gauge { free, free_min, .. } = self.disk.gauge(resource);
        let runs = self.runs.slots.held_by_runs().into_iter();
        DiskUsage {
            resource,
            free,
            free_min,
            outbox: self.directory.held_by_outbox().of(resource),
            runs: runs.map(|(run, held)| (run, held.of(resource))).collect(),
        }
    }

    /// Kills a run that uses `held` of a resource, and notes the reason for its standard error.
    pub(super) fn evict(
        &mut self,
        slot: SlotIndex,
        run: u64,
        resource: DiskResource,
        held: u64,
        is_engine_to_blame: bool,
    ) {
        let Gauge { free, free_min, .. } = self.disk.gauge(resource);
        let [held, free, least] = [held, free, free_min].map(|amount| match resource {
            DiskResource::Bytes => mebibytes(amount),
            DiskResource::Inodes => format!("{amount} inodes"),
        });
        let why = if is_engine_to_blame {
            "this run was stopped because outputs that wait for storage fill the disk of its worker"
                .to_owned()
        } else {
            format!(
                "this run filled the disk of its worker and was killed: it used {held} while {free} were free, and \
                 {least} must stay free. Only the first part of its standard output and error is kept"
            )
        };

        let current = self.runs.slots.current(slot);
        tracing::error!(job = %current.run.job.id, chunk = current.run.chunk, slot, run, why);
        current.overfull = Some(why);
        self.kill(slot, run);
    }

    /// Disk space available for the copies of all slots, in bytes. Some space is left for outputs.
    pub(super) fn space_for_copies(&self) -> u64 {
        let cache = self.inputs.counts().cache_bytes;
        let free = free_bytes(self.directory.root());
        let space = free.saturating_add(cache + self.runs.slots.copy_bytes());
        space.saturating_sub(self.disk.free_bytes_min().saturating_mul(2))
    }

    /// Frees space for the copy of a slot's run. Returns false if the run has to wait for more.
    pub(super) fn make_space_for_copy(&mut self, index: SlotIndex) -> bool {
        let missing = self.runs.slots.at(index).bytes_to_copy();
        if missing == 0 {
            return true;
        }

        let promised = self.runs.slots.bytes_being_copied();
        let needed = missing.saturating_add(promised + self.disk.free_bytes_min());
        while free_bytes(self.directory.root()) < needed {
            self.discard_idle_copies(None);
            if self.sweeper.is_busy() {
                return false;
            }
            if !self.inputs.give_way() {
                // If no other run will free space, let the copier find out whether the copy fits.
                return !self.runs.slots.has_other_run_with_copy(index);
            }
        }
        true
    }

    /// Deletes the copies of a job, or else of all jobs, unless a run uses them.
    pub(super) fn discard_idle_copies(&mut self, job: Option<JobId>) {
        for slot in self.runs.slots.iter_mut() {
            slot.discard_idle_copy(job, &mut self.sweeper);
        }
    }
}
