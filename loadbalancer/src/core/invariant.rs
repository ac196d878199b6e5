//! Invariants of the core. Tests and the simulator check them between steps; no message may break
//! them.

use node::core::range_map::RangeMap;
use wire::{ChunkSet, JobId, NodeId};

use super::LoadBalancer;
use super::worker_view::{Claim, KILLS_MAX, UNANSWERED_MAX, WorkerView};

impl LoadBalancer {
    /// Panics if an invariant is broken.
    pub fn check_invariants(&self) {
        for (node, worker) in &self.workers {
            self.check_worker(*node, worker);
        }

        for (job, view) in &self.log.jobs {
            let mut held = ChunkSet::new();
            let ranges = self
                .workers
                .values()
                .flat_map(|worker| worker.all_held())
                .filter_map(|held| held.job(*job));
            for (range, _) in ranges.flat_map(|map| map.iter()) {
                held.insert(range);
            }

            let mut expected = view.pending.clone();
            expected.subtract(&held);
            assert_eq!(
                view.unheld, expected,
                "job {job}: unheld must be the pending chunks that no worker holds"
            );
            let alive = view.pending.len() - expected.len();
            assert_eq!(held.len(), alive, "job {job}: ended chunks count as held");
            if !view.shape.has_members() {
                self.check_assigned_once(*job);
            }
        }

        self.check_indexes();
        self.data.check_invariants();
        assert!(self.timers.next_deadline().is_some(), "no timer is set");
    }

    fn check_worker(&self, node: NodeId, worker: &WorkerView) {
        let epoch = self.epoch();
        if epoch.is_none() || worker.inventory_epoch == 0 {
            assert!(
                worker.unanswered.is_empty() && worker.retract.is_none(),
                "{node}: commands outside an epoch"
            );
        }
        assert!(
            worker.inventory_epoch == 0 || Some(worker.inventory_epoch) == epoch,
            "{node}: inventory of another epoch"
        );

        let numbers: Vec<u64> = worker.unanswered.keys().copied().collect();
        let dense: Vec<u64> = (worker.acked + 1..worker.next).collect();
        assert_eq!(numbers, dense, "{node}: the sequence numbers have a gap");
        assert!(
            numbers.len() <= UNANSWERED_MAX + 1,
            "{node}: too many unanswered commands"
        );
        assert!(worker.kills.len() <= KILLS_MAX, "{node}: too many kills");
        assert!(
            worker.unanswered.is_empty() || worker.resend_at.is_some(),
            "{node}: no resend is scheduled"
        );

        for held in worker.all_held() {
            let count = held
                .ranges()
                .map(|(_, range, _)| u64::from(range.count))
                .sum::<u64>();
            assert_eq!(
                held.count(),
                count,
                "{node}: the count of held chunks is wrong"
            );
            for (job, map) in held.jobs() {
                assert!(
                    self.log.jobs.contains_key(&job),
                    "{node} holds chunks of job {job}, which has ended"
                );
                assert!(!map.is_empty(), "{node}: job {job} has no held range");
                let holders = &self.log.jobs[&job].holders;
                assert!(
                    map.iter()
                        .all(|(range, _)| holders.of(range).contains(&node)),
                    "{node} is not listed as holder"
                );
            }
        }

        for (_, _, held) in worker.held.ranges() {
            match held.claim {
                Claim::Reported => {}
                Claim::Assigned { sequence } => {
                    assert!(sequence < worker.next, "{node}: unknown number {sequence}")
                }
            }
        }
    }

    /// Within one epoch, a chunk is assigned to one worker at a time.
    fn check_assigned_once(&self, job: JobId) {
        let mut assigned = RangeMap::<NodeId>::default();
        for (node, worker) in &self.workers {
            let ranges = worker.held.job(job).into_iter().flat_map(|map| map.iter());
            for (range, _) in
                ranges.filter(|(_, held)| matches!(held.claim, Claim::Assigned { .. }))
            {
                if let Some((piece, other)) = assigned.pieces(range).next() {
                    panic!("{piece:?} of job {job} is assigned to {node} and to {other}");
                }
                assigned.insert(range, *node);
            }
        }
    }
}
