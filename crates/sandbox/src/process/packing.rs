//! Packs the files of a run, and then deletes them. Small, plain files are packed in this process.
//! For any others, the same code runs in a packer process, which can be killed.

use std::io;
use std::path::Path;

use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::Signal;

use super::freezer::Reason;
use super::{RunningPacker, SlotProcess, signal_child};
use crate::backend;
use crate::collect::additions::{Additions, SlotLayers};
use crate::collect::{self, PackFiles};
use crate::linux::path::open_path;
use crate::linux::process_tree as tree;
use crate::protocol::SlotReport;
use crate::protocol::files::RunInputs;
use crate::protocol::outcome::SlotContents;
use crate::protocol::outputs::WorkspaceAreas;
use crate::protocol::pack::{PackOrder, PackScope};
use crate::protocol::paths::SLOT;
use crate::security::user::AsUser;

impl SlotProcess {
    /// Scans the slot after a run. Returns `None` unless the run has only added files, and nothing
    /// can add more.
    pub(super) fn find_additions(&mut self, inputs: &RunInputs) -> Option<Additions> {
        if !self.strays.is_empty() || !self.unswept.is_empty() {
            return None;
        }

        let backend = backend::of(inputs);
        let mut layers = SlotLayers {
            upper: open_path(&self.sandbox.slot_path("zg")).ok()?,
            inputs: None,
            common_directory: None,
            unscanned: backend.own_directories(),
            mount_points: self.sandbox.tmp_points(),
        };
        if let Some(layering) = backend.layering() {
            layers.inputs = Some(open_path(&self.sandbox.host_path(layering.inputs)).ok()?);
            layers.common_directory = layering.common_directory;
        }
        Additions::find(&layers, &mut self.clean_directories)
    }

    /// Packs the files of the run that has ended last.
    pub(super) fn pack(&mut self, mut order: PackOrder) {
        if let Some(pack) = self.pack_in_memory(&mut order) {
            return self.finish_packing(&order, Some(pack));
        }

        self.narrow(&mut order);
        if let Err(error) = self
            .lift_memory_limit()
            .and_then(|()| self.start_packer(&order))
        {
            eprintln!("zg-worker slot: cannot start the packer: {error}");
            self.report(&SlotReport::not_packed(order.number));
        }
    }

    /// Removes the ancestors of the working directory from an order, unless they have additions.
    fn narrow(&self, order: &mut PackOrder) {
        if let Some(additions) = &self.additions
            && let Some(WorkspaceAreas { work, outer, .. }) = &mut order.outputs.workspace
        {
            let work = work.as_ref().map(|work| &*work.place);
            outer.retain(|outer| additions.has_below(&outer.place, work));
        }
    }

    /// Leaving a cgroup takes milliseconds, so its limit is lifted for packing instead.
    fn lift_memory_limit(&mut self) -> io::Result<()> {
        self.memory
            .as_mut()
            .map_or(Ok(()), |memory| memory.limit(None))
    }

    /// Returns `None` if the files need a packer process. The order is unchanged afterwards.
    pub(super) fn pack_in_memory(&mut self, order: &mut PackOrder) -> Option<Vec<u8>> {
        if !order.may_send || !self.additions.as_ref()?.are_small_and_plain() {
            return None;
        }
        self.lift_memory_limit().ok()?;

        let all_outer = order
            .outputs
            .workspace
            .as_ref()
            .map(|areas| areas.outer.clone());
        self.narrow(order);
        let pack = self.pack_as_user(order);
        if let Some((areas, outer)) = order.outputs.workspace.as_mut().zip(all_outer) {
            areas.outer = outer;
        }
        pack.ok()
    }

    fn pack_as_user(&self, order: &PackOrder) -> io::Result<Vec<u8>> {
        let backend = backend::of(&order.inputs);
        let files = PackFiles::open(&self.sandbox, order, &*backend)?;
        let _acting = AsUser::of(order.user.as_ref())?;
        collect::to_bytes(order, &files)
    }

    /// Deletes the files of a run, and reports its pack. `pack` is `None` if a packer process has
    /// written it to a file.
    pub(super) fn finish_packing(&mut self, order: &PackOrder, pack: Option<Vec<u8>>) {
        let is_reset = self.reset(order);
        self.report(&SlotReport::Packed {
            number: order.number,
            is_interrupted: false,
            pack,
            is_reset,
        });
    }

    /// Deletes the files of a run that is packed. Returns false if the worker must delete them.
    pub(super) fn reset(&mut self, order: &PackOrder) -> bool {
        // The worker checks whether a member of a gang has written to `$ZG_OUTPUT_DIR`.
        let additions = self.additions.take().filter(|_| !order.outputs.has_agent);
        let is_reset = additions.is_some_and(|it| self.remove_additions(&it, order).is_ok());

        // After the report, the worker deletes the files in the background. An overlay would keep
        // their disk space, and this process would then have to free it before the next run.
        if !is_reset && let Err(error) = self.sandbox.unmount_all() {
            eprintln!("zg-worker slot: {error}");
        }
        is_reset
    }

    fn remove_additions(&self, additions: &Additions, order: &PackOrder) -> io::Result<()> {
        if additions.contents() == SlotContents::Nothing {
            return Ok(());
        }

        // Without a sandbox, and after a run with inputs of its own, the next run gets a new
        // overlay. This one would take the deletion of a copy for that of its input.
        let top = if self.sandbox.confines() && !additions.has_copies() {
            open_path(Path::new(SLOT))?
        } else {
            open_path(&self.sandbox.slot_path("zg"))?
        };

        let _acting = AsUser::of(order.user.as_ref())?;
        additions.remove(&top)
    }

    pub(super) fn start_packer(&mut self, order: &PackOrder) -> io::Result<()> {
        let is_live = order.scope == PackScope::Save;
        if self.packer.is_some() || is_live != self.running.is_some() {
            return Err(io::Error::other("the slot is busy"));
        }

        let (failure, writer) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK)?;
        let backend = backend::of(&order.inputs);
        let mut files = PackFiles::open(&self.sandbox, order, &*backend)?;
        if !is_live {
            // Without this directory, the packer copies all files.
            files.links = collect::create_links_directory(&self.sandbox, order).ok();
        }

        let pid = collect::start(
            order,
            files,
            &collect::create_pack(&self.sandbox, order)?,
            self.exit.as_ref().filter(|_| is_live),
            &writer.into(),
        )?;
        self.packer = Some(RunningPacker {
            order: order.clone(),
            pid,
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
            number: packer.order.number,
            is_interrupted: packer.order.scope == PackScope::Save,
            pack: None,
            is_reset: false,
        });
    }
}
