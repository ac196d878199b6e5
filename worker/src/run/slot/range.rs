//! The runs that are appended to the range of a slot. See `core/range.rs`.
//!
//! While there are any, the slot process may be ahead of `Slot::current`, so the slot's files and
//! processes may belong to a later run.

use sandbox::NextRun;

use super::Slot;
use crate::run::current_run::CurrentRun;
use crate::stage::chunk_run::ChunkRun;

/// What an appended run does not take over from the run before it.
#[derive(Debug)]
pub(crate) struct Appended {
    pub(crate) run: ChunkRun,
    pub(crate) patterns: Vec<Vec<u8>>,
    pub(crate) lease_end: Option<u64>,
}

impl Slot {
    pub(crate) fn has_range(&self) -> bool {
        !self.appended.is_empty()
    }

    /// Sends runs to the slot process, and returns how many of them it has got.
    pub(crate) fn append(&mut self, runs: Vec<(ChunkRun, NextRun)>) -> usize {
        let mut appended = Vec::new();
        let mut commands = Vec::new();
        for (run, next) in runs {
            appended.push(Appended {
                run,
                patterns: next.patterns.clone(),
                lease_end: next.start.lease_end,
            });
            commands.push(next);
        }

        let count = self.link.as_mut().map_or(0, |link| link.append(commands));
        self.appended.extend(appended.into_iter().take(count));
        count
    }

    /// Takes back the runs that have not started, and returns the first of them.
    pub(crate) fn recall(&mut self) -> Option<u64> {
        let first = self.link.as_mut()?.recall()?;
        self.appended.retain(|appended| appended.run.id < first);
        Some(first)
    }

    /// Makes the next appended run the current one, after `ended`.
    pub(crate) fn advance(&mut self, ended: CurrentRun) {
        let Some(next) = self.appended.pop_front() else {
            return;
        };

        let mut packing = ended.packing;
        packing.outputs.patterns = next.patterns;
        self.current = Some(CurrentRun {
            packing,
            has_started: true,
            mount: ended.mount,
            cpus: ended.cpus,
            lease_end: next.lease_end,
            ..CurrentRun::new(next.run)
        });
        self.is_reset = false;
        self.note_start();
    }

    /// Tells the mount that the slot's run starts now.
    pub(crate) fn note_start(&self) {
        let workspace = self
            .current
            .as_ref()
            .and_then(|current| current.run.staged.mounted_workspace());
        if let Some((workspace, link)) = workspace.zip(self.link.as_ref()) {
            workspace.note_start(link.pid());
        }
    }
}
