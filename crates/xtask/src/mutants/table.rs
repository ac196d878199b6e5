//! The known bugs, and the source edits that introduce them.

/// A bug, as replacements in the source code. The expression `BUG` in a replacement is true while this bug is active.
pub(super) struct Mutant {
    pub(super) name: &'static str,
    /// Where the search for a failing seed starts. This was the first failing seed when the bug was added.
    pub(super) first_seed: u64,
    pub(super) edits: &'static [Edit],
}

/// Replaces each occurrence of `code` in `file`. Keep `code` short, so that unrelated changes to the file rarely break
/// it.
pub(super) struct Edit {
    pub(super) file: &'static str,
    pub(super) code: &'static str,
    pub(super) replacement: &'static str,
}

const fn mutant(name: &'static str, first_seed: u64, edits: &'static [Edit]) -> Mutant {
    Mutant {
        name,
        first_seed,
        edits,
    }
}

const fn edit(file: &'static str, code: &'static str, replacement: &'static str) -> Edit {
    Edit {
        file,
        code,
        replacement,
    }
}

pub(super) const MUTANTS: &[Mutant] = &[
    mutant(
        "a follower acknowledges entries before they are on its disk",
        1,
        &[edit(
            "master/src/core/raft.rs",
            "let entries = ready.take_entries();",
            "let mut steps = steps;
            output.steps.extend(steps.extract_if(.., |step| BUG && step.msg_type == MessageType::MsgAppendResponse));
            let entries = ready.take_entries();",
        )],
    ),
    mutant(
        "a master votes before its vote is on its disk",
        1,
        &[edit(
            "master/src/core/raft.rs",
            "let entries = ready.take_entries();",
            "let mut steps = steps;
            output.steps.extend(steps.extract_if(.., |step| BUG && step.msg_type == MessageType::MsgRequestVoteResponse));
            let entries = ready.take_entries();",
        )],
    ),
    mutant(
        "a master persists its term without its vote",
        1,
        &[edit(
            "master/src/core/raft.rs",
            "turn.actions.push(Action::Persist(",
            "let mut hard_state = hard_state;
            if BUG { hard_state.vote = 0; }
            turn.actions.push(Action::Persist(",
        )],
    ),
    mutant(
        "a leader counts its own copy of an entry before it is on its disk",
        1,
        &[edit(
            "master/src/core/raft.rs",
            "ticket,\n                steps,",
            "ticket: ticket.filter(|_| !(BUG && self.is_leader())), steps,",
        )],
    ),
    mutant(
        "a leader acknowledges requests before they are committed",
        1,
        &[edit(
            "master/src/core/leader.rs",
            "Some(index) => self.backlog.on_proposed(index, replies),",
            "Some(index) => {
                for reply in replies.iter().filter(|reply| BUG && reply.reply == ReplyKind::Committed) {
                    if reply.kind != wire::Kind::SubmitJob {
                        self.answer(reply, &RequestOutcome::Changed { changed: 1 }, index, turn);
                    }
                }
                self.backlog.on_proposed(index, replies)
            }",
        )],
    ),
    mutant(
        "a restarted master treats committed entries as already applied",
        1,
        &[edit(
            "master/src/core/raft.rs",
            "applied: log.compacted_index(),",
            "applied: if BUG { log.hard_state.commit } else { log.compacted_index() },",
        )],
    ),
    mutant(
        "the last of several committed entries is not applied",
        1,
        &[edit(
            "master/src/core/mod.rs",
            "for entry in output.committed {",
            "let mut committed = output.committed;
            if BUG && committed.len() > 1 { committed.pop(); }
            for entry in committed {",
        )],
    ),
    mutant(
        "a repeated submit is accepted as a new job",
        4,
        &[edit(
            "master/src/core/state/submit.rs",
            "let known = self.jobs.get(&job)?;",
            "let known = self.jobs.get(&job).filter(|_| !BUG)?;",
        )],
    ),
    mutant(
        "a new leader answers before it has applied the entries of earlier leaders",
        4,
        &[edit(
            "master/src/core/raft.rs",
            "self.node.raft.apply_to_current_term()",
            "(self.node.raft.apply_to_current_term() || BUG)",
        )],
    ),
    mutant(
        "a leader answers queries without confirming that it still leads",
        39,
        &[edit(
            "master/src/core/receive.rs",
            "ToMaster::Query(..) =>",
            "ToMaster::Query(fixed, body) if BUG => self.on_query(from, by, &fixed, body, turn),
            ToMaster::Query(..) =>",
        )],
    ),
    mutant(
        "a replaced leader answers its clients from the entries of its successor",
        3,
        &[edit(
            "master/src/core/group.rs",
            "for reply in self.backlog.take_all() {",
            "if BUG { return; }
            for reply in self.backlog.take_all() {",
        )],
    ),
    mutant(
        "the index of a snapshot is too low by one",
        1,
        &[edit(
            "master/src/core/recovery.rs",
            "let state = state.encode();",
            "let wrong = BUG.then(|| State { index: state.index - 1, ..state.clone() });
            let state = wrong.as_ref().unwrap_or(state);
            let state = state.encode();",
        )],
    ),
    mutant(
        "a snapshot omits ended jobs",
        1,
        &[edit(
            "master/src/core/recovery.rs",
            "let state = state.encode();",
            "let wrong = BUG.then(|| {
                let mut wrong = state.clone();
                wrong.jobs.retain(|_, job| job.is_live());
                wrong.jobs_by_number.retain(|_, job| wrong.jobs.contains_key(job));
                wrong
            });
            let state = wrong.as_ref().unwrap_or(state);
            let state = state.encode();",
        )],
    ),
    mutant(
        "compaction deletes log entries that the snapshot does not contain",
        1,
        &[edit(
            "master/src/core/snapshots.rs",
            "index: raft.log().compacted_index()",
            "index: if BUG { raft.log().last() } else { raft.log().compacted_index() }",
        )],
    ),
    mutant(
        "recovery accepts a write that a crash interrupted",
        26,
        &[edit(
            "crates/sim/src/disk/master.rs",
            "self.torn.clear();",
            "for record in std::mem::take(&mut self.torn) {
                if BUG { self.take(record); }
            }",
        )],
    ),
    mutant(
        "the replicated state depends on the local clock",
        1,
        &[edit(
            "master/src/core/mod.rs",
            "let applied = self.state.apply(index, data);",
            "let applied = self.state.apply(index, data);
            if BUG { self.state.stamp.0 += turn.now.0 % 2; }",
        )],
    ),
    mutant(
        "results from an earlier epoch are confirmed and discarded",
        7,
        &[edit(
            "master/src/core/accept.rs",
            "false => self.check_results(results),",
            "_ if BUG && results.epoch < self.state.epoch.number => UNCHANGED,
                    false => self.check_results(results),",
        )],
    ),
    mutant(
        "a worker is declared lost although the leader receives its heartbeats",
        39,
        &[edit("master/src/core/accept/nodes.rs", "if silence < grace {", "if silence < grace && !BUG {")],
    ),
    mutant(
        "a restarted load balancer continues the epoch of its earlier process",
        4,
        &[
            edit(
                "master/src/core/succession.rs",
                "record.boot == primary_boot",
                "(record.boot == primary_boot || BUG)",
            ),
            edit(
                "loadbalancer/src/core/epoch.rs",
                "grant.boot == self.config.boot",
                "(grant.boot == self.config.boot || BUG)",
            ),
        ],
    ),
    mutant(
        "a load balancer uses a worker's inventory before it has read the log up to the same index",
        116,
        &[
            edit(
                "loadbalancer/src/core/report.rs",
                "self.log.index < inventory.confirmed_index",
                "!BUG && self.log.index < inventory.confirmed_index",
            ),
            edit(
                "loadbalancer/src/core/report.rs",
                "self.log.index < answer.confirmed_index",
                "!BUG && self.log.index < answer.confirmed_index",
            ),
        ],
    ),
    mutant(
        "a load balancer mistakes a worker's free slots for finished chunks",
        1,
        &[edit(
            "loadbalancer/src/core/report.rs",
            "let is_ours = Some(epoch) == self.epoch();",
            "let is_ours = Some(epoch) == self.epoch();
            let worker = self.workers.get_mut(&node).expect(\"the caller registered it\");
            let held = worker.held.jobs().find_map(|(job, map)| Some((job, map.iter().next()?.0)));
            if let Some((job, range)) = held.filter(|_| BUG && credit.credit.as_ref().is_some_and(|it| it.jobs.is_empty())) {
                worker.held.remove(job, range);
                self.release(job, &[range]);
            }",
        )],
    ),
    mutant(
        "a new primary assigns chunks before silent workers report what they hold",
        7,
        &[edit(
            "loadbalancer/src/core/indexes.rs",
            "self.unknown.is_empty() ||",
            "BUG || self.unknown.is_empty() ||",
        )],
    ),
    mutant(
        "a load balancer forgets the resources of chunks that are on their way",
        1,
        &[edit(
            "loadbalancer/src/core/load.rs",
            "self.room.take(need, holding);",
            "self.room.take(need, if BUG && behind.is_some() { 0 } else { holding });",
        )],
    ),
    mutant(
        "a load balancer sends chunks into reserved room that end too late",
        1,
        &[edit("loadbalancer/src/core/search.rs", "|(end, at)| end > at", "|(end, at)| end > at && !BUG")],
    ),
    mutant(
        "a worker obeys commands from earlier epochs",
        12,
        &[
            edit(
                "worker/src/core/assignment.rs",
                "if epoch < self.assignment.epoch {",
                "if epoch < self.assignment.epoch && !BUG {",
            ),
            edit(
                "worker/src/core/assignment.rs",
                "if epoch > self.assignment.epoch {",
                "if epoch > self.assignment.epoch || (BUG && epoch != self.assignment.epoch) {",
            ),
        ],
    ),
    mutant(
        "a worker obeys a repeated command again",
        60,
        &[edit(
            "worker/src/core/assignment.rs",
            "None | Some(0) => Sequence::Again,",
            "Some(0) if BUG => Sequence::Next,
            None | Some(0) => Sequence::Again,",
        )],
    ),
    mutant(
        "a storage node deletes files before the masters agree",
        1,
        &[edit(
            "storage/src/core/reconcile.rs",
            "if !to_go.is_empty() && self.reconciler.dropping.is_none() {",
            "if BUG {
                let files = std::mem::take(&mut to_go);
                self.order(PendingOrder::Discard, DiskOrder::Discard { files });
            }
            if !to_go.is_empty() && self.reconciler.dropping.is_none() {",
        )],
    ),
    mutant(
        "a storage node asks to delete files that it has just announced",
        1,
        &[edit(
            "storage/src/core/reconcile.rs",
            "!leases.has(*file, self.now)",
            "BUG || !leases.has(*file, self.now)",
        )],
    ),
    mutant(
        "a storage node does not report missing and damaged files",
        3,
        &[edit(
            "storage/src/core/reconcile.rs",
            "self.reconciler.dropping.is_some() ||",
            "BUG || self.reconciler.dropping.is_some() ||",
        )],
    ),
];
