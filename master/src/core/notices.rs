//! Notices between masters, which carry information that Raft messages cannot.

use wire::record::{DiskState, NodeRecord};
use wire::{Duration, FixedPart, MasterNotice, NodeId, WallTime};

use super::Core;
use super::event::{Action, Turn};

pub(super) const NOTICE_INTERVAL: Duration = Duration::from_secs(1);
/// Time after a restore during which the former masters are sent notices to stop, in seconds.
const FORMER_MASTERS_S: u64 = 90 * 86_400;

impl Core {
    /// The masters that may still be running the previous generation. Clients that reach them would
    /// get acknowledgements for work that never runs.
    pub(super) fn former_masters(&self, wall: WallTime) -> impl Iterator<Item = &NodeRecord> {
        let is_recent =
            wall.0 / 1_000_000 < self.state.generation().saturating_add(FORMER_MASTERS_S);
        let former = self.state.recovery.former_masters.iter();
        former.filter(move |master| is_recent && master.bulk_endpoint != self.config.raft_endpoint)
    }

    pub(super) fn send_notices(&mut self, turn: &mut Turn<'_>) {
        if self
            .peers
            .notice_at
            .is_some_and(|at| turn.now.since(at) < NOTICE_INTERVAL)
        {
            return;
        }
        self.peers.notice_at = Some(turn.now);

        let boot = self.config.boot;
        let group = self.state.group;
        let generation = self.state.generation();
        let disk = self.disk_state(turn.now);
        let is_full = disk == DiskState::Full;
        let is_stalled = disk == DiskState::Stalled;
        let frame = MasterNotice {
            boot,
            group,
            generation,
            is_full,
            is_stalled,
            ..MasterNotice::DEFAULT
        }
        .frame(turn.node, b"");

        // A follower replies to Raft messages only after its writes complete. Without a notice, the
        // other masters would consider it dead while its disk is unhealthy.
        let members = self
            .state
            .members
            .keys()
            .filter(|node| disk != DiskState::Ok && **node != self.config.node);
        for to in self
            .former_masters(turn.wall)
            .map(|master| &master.node)
            .chain(members)
        {
            turn.send_to_master(*to, frame.clone());
        }
    }

    pub(super) fn on_notice(&mut self, from: NodeId, notice: &MasterNotice, turn: &mut Turn<'_>) {
        if notice.group != self.state.group || !self.state.members.contains_key(&from) {
            return;
        }
        if notice.generation > self.state.generation() {
            let why = "the cluster was restored, and continues without this master".to_owned();
            turn.actions.push(Action::Halt { why });
        } else if from != turn.node {
            self.presence
                .on_contact(&self.state, from, notice.boot, turn.now);
            self.peers.disks.insert(
                from,
                (DiskState::of(notice.is_full, notice.is_stalled), turn.now),
            );
        }
    }
}
