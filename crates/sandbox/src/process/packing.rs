//! Packs the files of a run: in this process if they are few and small, and otherwise in a packer
//! process.

use std::io;

use rustix::process::Signal;

use super::{RunningPacker, SlotProcess, signal_child};
use crate::collect::fast_path::Additions;
use crate::collect::{self, PackFiles};
use crate::linux::process_tree as tree;
use crate::protocol::SlotReport;
use crate::protocol::pack::{PackOrder, PackScope};
use crate::security::user::AsUser;

impl SlotProcess {
    pub(super) fn pack(&mut self, order: &PackOrder) {
        match self.pack_additions(order) {
            Some(report) => self.report(&report),
            None => self.start_packer(order),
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

    fn start_packer(&mut self, order: &PackOrder) {
        let is_live = order.scope == PackScope::Save;
        let mut start = || {
            if self.packer.is_some() || is_live != self.running.is_some() {
                return Err(io::Error::other("the run has ended"));
            }
            // Leaving a cgroup takes milliseconds, so after a run the cgroup's limit is lifted
            // instead.
            if let Some(memory) = self.memory.as_mut().filter(|_| !is_live) {
                memory.limit(None)?;
            }
            collect::start(
                order,
                PackFiles::open(&self.sandbox, order)?,
                &collect::create_pack(&self.sandbox, order)?,
                self.exit.as_ref().filter(|_| is_live),
            )
        };

        match start() {
            Ok(pid) => {
                self.packer = Some(RunningPacker {
                    number: order.number,
                    pid,
                    is_live,
                    kill_at: None,
                })
            }
            Err(error) => {
                if !is_live {
                    eprintln!("zg-worker slot: cannot start the packer: {error}");
                }
                self.report(&SlotReport::Packed {
                    number: order.number,
                    is_interrupted: true,
                });
            }
        }
    }

    /// Kills the packer without waiting for it: it may be stuck on an unresponsive file system.
    pub(super) fn kill_packer(&mut self) {
        let Some(packer) = self.packer.take() else {
            return;
        };
        signal_child(packer.pid, Signal::KILL);
        self.strays.insert(packer.pid, tree::own_pid());
        self.report(&SlotReport::Packed {
            number: packer.number,
            is_interrupted: false,
        });
    }
}
