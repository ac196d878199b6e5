//! Backups, and restores that begin a new generation.

use master::core::state::UsedNumbers;
use master::core::{decode_snapshot, encode_snapshot};
use wire::record::AdmittedKey;
use wire::{ClientKey, Role, WallTime};

use super::World;
use crate::checker::History;
use crate::context::MachineDisk;
use crate::disk::MasterDisk;
use crate::machine::EPOCH_WALL_US;
use crate::network::Host;
use crate::role::Process;
use crate::schedule::FaultStep;

/// A backup, and what the checkers knew when it was made.
#[derive(Clone, Debug)]
pub struct SimBackup {
    snapshot: Vec<u8>,
    history: History,
}

impl World {
    /// Returns a backup of the leader. Returns `None` unless it has applied all entries that any
    /// master has.
    pub fn backup(&self) -> Option<SimBackup> {
        let Some(Process::Master(shell)) = &self.machine(self.leader()?).process else {
            return None;
        };
        let history = &self.checker.history;
        let backup = || SimBackup {
            snapshot: shell.core.backup().snapshot,
            history: history.clone(),
        };
        (shell.core.state().index == history.state.index).then(backup)
    }

    /// Stops all masters and clients, and gives `host` the backup. The other masters keep their
    /// disks and stay down.
    pub fn restore(&mut self, backup: &SimBackup, host: Host) {
        let clients: Vec<Host> = (1..=self.settings.clients)
            .map(|client| self.client(client))
            .collect();
        for stopped in self.masters().into_iter().chain(clients.clone()) {
            self.change(FaultStep::Crash { host: stopped });
        }
        for master in self.masters().into_iter().filter(|master| *master != host) {
            self.machines[master.0].is_former = true;
            self.machines[master.0].is_corrupted = true;
        }

        let (mut state, header) = decode_snapshot(&backup.snapshot).expect("the backup is valid");
        let used = UsedNumbers::of(&state, header.term);
        let operator = AdmittedKey {
            key: ClientKey([0xEE; 32]),
            role: Role::Client as u8,
            ..AdmittedKey::default()
        };
        let now = WallTime(EPOCH_WALL_US + self.now.0);
        let term = state.begin_generation(self.machines[host.0].node, operator, used, used, now);

        let mut disk = MasterDisk::default();
        disk.durable.snapshot = Some(encode_snapshot(
            term,
            &state,
            &header.writer,
            &header.writer,
        ));
        disk.snapshot_index = state.index;
        self.machines[host.0].disk = MachineDisk::Master(disk);

        self.checker.history = backup.history.clone();
        self.checker.history.on_restore(state);
        self.checker.acknowledgements = Default::default();

        for started in [host].into_iter().chain(clients) {
            self.start(started);
        }
    }
}
