//! Packs the files of a run: in this process if they are few and small, and otherwise in a packer
//! process.

use std::io;

use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::Signal;

use super::freezer::Reason;
use super::{RunningPacker, SlotProcess, signal_child};
use crate::collect::fast_path::Additions;
use crate::collect::{self, PackFiles};
use crate::linux::process_tree as tree;
use crate::protocol::SlotReport;
use crate::protocol::pack::{PackOrder, PackScope};
use crate::security::user::AsUser;

impl SlotProcess {
    pub(super) fn pack(&mut self, order: &PackOrder) {
        if let Some(report) = self.pack_additions(order) {
            self.report(&report);
        } else if let Err(error) = self.start_packer(order) {
            eprintln!("zg-worker slot: cannot start the packer: {error}");
            self.report(&SlotReport::Packed {
                number: order.number,
                is_interrupted: true,
            });
        }
    }

    /// Packs a few small files in this process. Returns `None` if the files need a packer process.
    fn pack_additions(&self, order: &PackOrder) -> Option<SlotReport> {
        let is_alone = self.running.is_none() && self.packer.is_none() && self.strays.is_empty();
        if !order.may_send || !is_alone {
            return None;
        }

        let files = PackFiles::open(&self.sandbox, order).ok()?;
        if files.inputs.is_some() != order.inputs.is_some() {
            return None;
        }
        let additions = Additions::find(&files.slot, files.inputs.as_ref())?;

        let _acting = AsUser::of(order.user.as_ref()).ok()?;
        let pack = collect::to_bytes(order, &files, &additions).ok()?;
        let is_reset = additions.remove().is_ok();
        Some(SlotReport::PackSent { pack, is_reset })
    }

    pub(super) fn start_packer(&mut self, order: &PackOrder) -> io::Result<()> {
        let is_live = order.scope == PackScope::Save;
        if self.packer.is_some() || is_live != self.running.is_some() {
            return Err(io::Error::other("the slot is busy"));
        }
        // Leaving a cgroup takes milliseconds, so after a run the cgroup's limit is lifted instead.
        if let Some(memory) = self.memory.as_mut().filter(|_| !is_live) {
            memory.limit(None)?;
        }

        let (failure, writer) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK)?;
        let pid = collect::start(
            order,
            PackFiles::open(&self.sandbox, order)?,
            &collect::create_pack(&self.sandbox, order)?,
            self.exit.as_ref().filter(|_| is_live),
            &writer.into(),
        )?;
        self.packer = Some(RunningPacker {
            number: order.number,
            pid,
            is_live,
            kill_at: None,
            failure: failure.into(),
        });
        Ok(())
    }

    /// Kills the packer without waiting for it: it may be stuck on an unresponsive file system.
    pub(super) fn kill_packer(&mut self) {
        let Some(packer) = self.packer.take() else {
            return;
        };
        signal_child(packer.pid, Signal::KILL);
        self.strays.insert(packer.pid, tree::own_pid());
        self.lease.freezer.thaw(Reason::Save);
        self.report(&SlotReport::Packed {
            number: packer.number,
            is_interrupted: packer.is_live,
        });
    }
}
