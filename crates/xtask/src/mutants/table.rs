//! The known bugs, the edits that introduce them, and the scenarios that find them.

pub(super) struct Mutant {
    pub(super) bug: &'static str,
    /// The test of `crates/sim/tests` that passes without the bug and fails with it.
    pub(super) scenario: &'static str,
    /// A part of the failure's message, so that a failure for another reason does not count.
    pub(super) symptom: &'static str,
    pub(super) edits: &'static [Edit],
}

pub(super) struct Edit {
    pub(super) directory: &'static str,
    /// The code to replace, which must occur exactly once below `directory`. Keep it short, so that
    /// unrelated changes rarely break it.
    pub(super) code: &'static str,
    /// `CODE` stands for the replaced code, and `BUG` is true while this bug is active.
    pub(super) replacement: &'static str,
}

const MASTER: &str = "master/src/core/";
const BALANCER: &str = "loadbalancer/src/core/";
const WORKER: &str = "worker/src/core/";
const STORAGE: &str = "storage/src/core/";
const DISK: &str = "crates/sim/src/disk/";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        bug: "a follower acknowledges entries before they are on its disk",
        scenario: "durability::a_job_waits_for_the_disk_of_a_follower",
        symptom: "which is not on its disk",
        edits: &[Edit {
            directory: MASTER,
            code: "ready.take_persisted_messages()",
            replacement: "{
                let mut steps = CODE;
                let kind = MessageType::MsgAppendResponse;
                output.steps.extend(steps.extract_if(.., |step| BUG && step.msg_type == kind));
                steps
            }",
        }],
    },
    Mutant {
        bug: "a master votes before its vote is on its disk",
        scenario: "durability::a_vote_survives_a_crash_of_the_voter",
        symptom: "its disk does not have the vote",
        edits: &[Edit {
            directory: MASTER,
            code: "ready.take_persisted_messages()",
            replacement: "{
                let mut steps = CODE;
                let kind = MessageType::MsgRequestVoteResponse;
                output.steps.extend(steps.extract_if(.., |step| BUG && step.msg_type == kind));
                steps
            }",
        }],
    },
    Mutant {
        bug: "a master persists its term without its vote",
        scenario: "durability::a_vote_survives_a_crash_of_the_voter",
        symptom: "its disk does not have the vote",
        edits: &[Edit {
            directory: MASTER,
            code: "self.node.store().hard_state.clone()",
            replacement: "{ let mut state = CODE; if BUG { state.vote = 0; } state }",
        }],
    },
    Mutant {
        bug: "a leader counts its own copy of an entry before it is on its disk",
        scenario: "durability::a_job_waits_for_the_leaders_disk_if_a_follower_is_down",
        symptom: "which is not on its disk",
        edits: &[Edit {
            directory: MASTER,
            code: "ticket, steps,",
            replacement: "ticket: ticket.filter(|_| !(BUG && self.is_leader())), steps,",
        }],
    },
    Mutant {
        bug: "a leader acknowledges requests before they are committed",
        scenario: "durability::a_cancel_waits_for_a_majority",
        symptom: "of 3 disks",
        edits: &[Edit {
            directory: MASTER,
            code: "self.backlog.on_proposed(index, replies)",
            replacement: "{
                for reply in replies.iter().filter(|it| BUG && it.kind == wire::Kind::CancelJob) {
                    self.answer(reply, &RequestOutcome::Changed { changed: 1 }, index, turn);
                }
                CODE
            }",
        }],
    },
    Mutant {
        bug: "a restarted master treats committed entries as already applied",
        scenario: "recovery::a_restart_replays_the_log",
        symptom: "has a wrong state",
        edits: &[Edit {
            directory: MASTER,
            code: "applied: log.compacted_index()",
            replacement: "applied: if BUG { log.hard_state.commit } else { log.compacted_index() }",
        }],
    },
    Mutant {
        bug: "the last of several committed entries is not applied",
        scenario: "recovery::a_follower_applies_all_entries_that_it_missed",
        symptom: "has a wrong state",
        edits: &[Edit {
            directory: MASTER,
            code: "for entry in output.committed",
            replacement: "
                let mut committed = output.committed;
                if BUG && committed.len() > 1 { committed.pop(); }
                for entry in committed",
        }],
    },
    Mutant {
        bug: "a repeated submit is accepted as a new job",
        scenario: "answers::a_repeated_submit_is_the_same_job",
        symptom: "has its own number",
        edits: &[Edit {
            directory: MASTER,
            code: "if known.is_repeated_by(frame)",
            replacement: "if BUG { return None; } CODE",
        }],
    },
    Mutant {
        bug: "a new leader answers before it has applied the entries of earlier leaders",
        scenario: "answers::a_new_leader_knows_the_job_that_the_old_one_acknowledged_last",
        symptom: "was applied before",
        edits: &[Edit {
            directory: MASTER,
            code: "self.node.raft.apply_to_current_term()",
            replacement: "(CODE || BUG)",
        }],
    },
    Mutant {
        bug: "a leader answers queries without confirming that it still leads",
        scenario: "answers::a_replaced_leader_answers_no_query",
        symptom: "was refused: Some(UnknownJob)",
        edits: &[Edit {
            directory: MASTER,
            code: "ToMaster::Query(..) => self.answer_when_confirmed",
            replacement: "
                ToMaster::Query(fixed, body) if BUG => {
                    self.on_query(from, by, &fixed, body, turn)
                }
                CODE",
        }],
    },
    Mutant {
        bug: "a replaced leader answers its clients from the entries of its successor",
        scenario: "answers::a_replaced_leader_acknowledges_no_job_whose_entry_was_overwritten",
        symptom: "an outcome per request",
        edits: &[Edit {
            directory: MASTER,
            code: "for reply in self.backlog.take_all()",
            replacement: "if BUG { return; } CODE",
        }],
    },
    Mutant {
        bug: "the index of a snapshot is too low by one",
        scenario: "recovery::a_restart_from_a_snapshot_keeps_ended_jobs",
        symptom: "has a wrong state",
        edits: &[Edit {
            directory: MASTER,
            code: "to.raw(&[VERSION]).varint(state.index)",
            replacement: "
                let wrong = BUG.then(|| State { index: state.index - 1, ..state.clone() });
                let state = wrong.as_ref().unwrap_or(state);
                CODE",
        }],
    },
    Mutant {
        bug: "a snapshot omits ended jobs",
        scenario: "recovery::a_restart_from_a_snapshot_keeps_ended_jobs",
        symptom: "has a wrong state",
        edits: &[Edit {
            directory: MASTER,
            code: "let state = state.encode();",
            replacement: "
                let mut state = state.clone();
                if BUG {
                    state.jobs.retain(|_, job| job.is_live());
                    state.jobs_by_number.retain(|_, job| state.jobs.contains_key(job));
                }
                CODE",
        }],
    },
    Mutant {
        bug: "compaction deletes log entries that the snapshot does not contain",
        scenario: "recovery::a_job_that_arrives_during_a_snapshot_survives_the_compaction",
        symptom: "differs from another master's",
        edits: &[Edit {
            directory: MASTER,
            code: "index: raft.log().compacted_index()",
            replacement: "
                index: if BUG { raft.log().last() } else { raft.log().compacted_index() }",
        }],
    },
    Mutant {
        bug: "recovery accepts a write that a crash interrupted",
        scenario: "recovery::an_entry_that_a_crash_garbled_is_fetched_again",
        symptom: "differs from another master's",
        edits: &[Edit {
            directory: DISK,
            code: "self.torn.clear();",
            replacement: "if BUG { for record in self.torn.clone() { self.take(record); } } CODE",
        }],
    },
    Mutant {
        bug: "the replicated state depends on the local clock",
        scenario: "recovery::a_replay_gives_the_same_state_at_any_time",
        symptom: "has a wrong state",
        edits: &[Edit {
            directory: MASTER,
            code: "self.state.apply(index, data);",
            replacement: "CODE if BUG { self.state.stamp.0 += turn.now.0 / 1_000_000; }",
        }],
    },
    Mutant {
        bug: "results from an earlier epoch are confirmed and discarded",
        scenario: "take_over::result_of_an_old_epoch_counts",
        symptom: "timed out waiting until the job has ended",
        edits: &[Edit {
            directory: MASTER,
            code: "self.check_results(results)",
            replacement: "
                if BUG && results.epoch < self.state.epoch.number { UNCHANGED }
                else { CODE }",
        }],
    },
    Mutant {
        bug: "a worker is declared lost although the leader receives its heartbeats",
        scenario: "needless_reruns::a_worker_that_still_reaches_the_leader_is_not_lost",
        symptom: "declared lost within the grace period",
        edits: &[
            Edit {
                directory: MASTER,
                code: "silence < self.config.timings.grace_ms",
                replacement: "!BUG && CODE",
            },
            Edit {
                directory: MASTER,
                code: "self.presence.awaited(worker, item.job(), item.range(), now)",
                replacement: "CODE.into_iter().filter(|_| !BUG)",
            },
        ],
    },
    Mutant {
        bug: "a restarted load balancer continues the epoch of its earlier process",
        scenario: "take_over::a_restarted_load_balancer_needs_a_new_epoch",
        symptom: "it continues an old epoch",
        edits: &[
            Edit {
                directory: MASTER,
                code: "record.boot == primary_boot",
                replacement: "(CODE || BUG)",
            },
            Edit {
                directory: BALANCER,
                code: "grant.boot == self.config.boot",
                replacement: "(CODE || BUG)",
            },
        ],
    },
    Mutant {
        bug: "a load balancer uses an inventory that is ahead of its log",
        scenario: "needless_reruns::inventory_ahead_of_the_load_balancers_log_waits",
        symptom: "but it has finished",
        edits: &[Edit {
            directory: BALANCER,
            code: "self.log.index < inventory.confirmed_index",
            replacement: "!BUG && CODE",
        }],
    },
    Mutant {
        bug: "a load balancer uses the answer to a retract that is ahead of its log",
        scenario: "retracts::retract_answer_ahead_of_the_load_balancers_log_waits",
        symptom: "but it has finished",
        edits: &[Edit {
            directory: BALANCER,
            code: "self.log.index < answer.confirmed_index",
            replacement: "!BUG && CODE",
        }],
    },
    Mutant {
        bug: "a load balancer mistakes a worker's free slots for finished chunks",
        scenario: "needless_reruns::a_chunk_stays_with_its_idle_worker_until_the_log_ends_it",
        symptom: "but it has finished",
        edits: &[Edit {
            directory: BALANCER,
            code: "let is_ours = Some(epoch) == self.epoch();",
            replacement: "
                CODE
                let is_idle = credit.credit.as_ref().is_some_and(|it| it.jobs.is_empty());
                let held = &mut self.workers.get_mut(&node).unwrap().held;
                let first = held.jobs().find_map(|(job, map)| Some((job, map.iter().next()?.0)));
                if BUG && is_idle && let Some((job, range)) = first {
                    held.remove(job, range);
                    self.release(job, &[range]);
                }",
        }],
    },
    Mutant {
        bug: "a new primary assigns chunks before silent workers report what they hold",
        scenario: "take_over::a_snapshot_does_not_end_the_grace_period",
        symptom: "holds it",
        edits: &[Edit {
            directory: BALANCER,
            code: "self.unknown.is_empty() ||",
            replacement: "BUG || CODE",
        }],
    },
    Mutant {
        bug: "a load balancer forgets the resources of chunks that are on their way",
        scenario: "scheduling::delayed_prefetched_chunks_keep_their_resources",
        symptom: "is overcommitted",
        edits: &[Edit {
            directory: BALANCER,
            code: "self.capacity.take(need, holding);",
            replacement: "if !(BUG && behind.is_some()) { CODE }",
        }],
    },
    Mutant {
        bug: "a load balancer backfills reserved resources with chunks that end too late",
        scenario: "scheduling::a_chunk_that_would_end_too_late_stays_out_of_reserved_resources",
        symptom: "whose expected start changes",
        edits: &[Edit {
            directory: BALANCER,
            code: "at.since(now).checked_sub(grace)",
            replacement: "if BUG { Some(UNKNOWN_END_LIMIT) } else { CODE }",
        }],
    },
    Mutant {
        bug: "a load balancer does not notice that a cluster-wide pool has capacity again",
        scenario: "scheduling::capacity_in_a_pool_starts_a_chunk_on_another_worker",
        symptom: "has free resources for it",
        edits: &[Edit {
            directory: BALANCER,
            code: "after.held.named.get(name) < Some(amount)",
            replacement: "!BUG && CODE",
        }],
    },
    Mutant {
        bug: "a worker obeys commands from earlier epochs",
        scenario: "take_over::request_of_an_old_epoch_is_refused",
        symptom: "executed a command of an earlier epoch",
        edits: &[
            Edit {
                directory: WORKER,
                code: "if epoch < self.assignment.epoch",
                replacement: "CODE && !BUG",
            },
            Edit {
                directory: WORKER,
                code: "if epoch > self.assignment.epoch",
                replacement: "CODE || (BUG && epoch != self.assignment.epoch)",
            },
        ],
    },
    Mutant {
        bug: "a worker obeys a repeated command again",
        scenario: "needless_reruns::a_duplicate_of_the_last_request_starts_nothing",
        symptom: "but it has finished",
        edits: &[Edit {
            directory: WORKER,
            code: "None | Some(0) => Sequence::Again",
            replacement: "Some(0) if BUG => Sequence::Next, CODE",
        }],
    },
    Mutant {
        bug: "a storage node deletes files before the masters agree",
        scenario: "storages::an_unused_file_stays_until_the_masters_agree_to_its_deletion",
        symptom: "deleted before the masters agreed",
        edits: &[Edit {
            directory: STORAGE,
            code: "self.drop_files(to_go, false, is_removed);",
            replacement: "
                if BUG {
                    let order = DiskOrder::Discard { files: to_go, is_final: false };
                    self.order(PendingOrder::Discard, order);
                } else { CODE }",
        }],
    },
    Mutant {
        bug: "a storage node asks to delete files that it has just announced",
        scenario: "storages::an_output_stays_while_its_result_is_delayed",
        symptom: "deleted during its lease",
        edits: &[Edit {
            directory: STORAGE,
            code: "!grace_periods.has(*file, self.now)",
            replacement: "(CODE || BUG)",
        }],
    },
    Mutant {
        bug: "a storage node does not report missing and damaged files",
        scenario: "storages::a_damaged_replica_is_replaced",
        symptom: "timed out waiting until the damaged copy is replaced",
        edits: &[Edit {
            directory: STORAGE,
            code: "self.drop_files(damaged, true, false);",
            replacement: "if !BUG { CODE }",
        }],
    },
    Mutant {
        bug: "a primary assigns chunks before it has the key for their seals",
        scenario: "take_over::a_primary_assigns_nothing_before_it_has_the_key_for_seals",
        symptom: "sealed a request without the key",
        edits: &[Edit {
            directory: BALANCER,
            code: "self.primary.is_none() || !self.masters.is_registered()",
            replacement: "CODE && !BUG",
        }],
    },
    Mutant {
        bug: "a standby load balancer ignores the new attempt of a delayed chunk",
        scenario: "two_load_balancers::a_standby_counts_the_attempts_of_a_delayed_chunk",
        symptom: "an old attempt ran again",
        edits: &[Edit {
            directory: BALANCER,
            code: "for run in assigned {",
            replacement: "CODE if BUG { break; }",
        }],
    },
    Mutant {
        bug: "runs count too little while the time of the log stands still",
        scenario: "usage::a_clock_that_is_set_back_by_an_hour_shortens_no_run",
        symptom: "the run was miscounted",
        edits: &[Edit {
            directory: MASTER,
            code: "stamp <= self.stalled_at",
            replacement: "!BUG && CODE",
        }],
    },
    Mutant {
        bug: "runs count too little if the leader's clock is slightly behind",
        scenario: "usage::a_clock_that_is_set_back_by_half_a_second_shortens_no_run",
        symptom: "the run was miscounted",
        edits: &[Edit {
            directory: MASTER,
            code: ".saturating_add(Self::STALL_MIN_US)",
            replacement: ".saturating_add(if BUG { 0 } else { Self::STALL_MIN_US })",
        }],
    },
    Mutant {
        bug: "a lease lasts longer than the wait",
        scenario: "leases::a_run_that_was_abandoned_is_killed_instead_of_thawed",
        symptom: "but is not the holder",
        edits: &[Edit {
            directory: MASTER,
            code: "wait_ms.unwrap_or(0) / 5",
            replacement: "CODE * if BUG { 2 } else { 1 }",
        }],
    },
    Mutant {
        bug: "the success of a leased run counts after it was abandoned",
        scenario: "leases::the_late_success_of_a_run_that_was_abandoned_does_not_count",
        symptom: "has used its files since",
        edits: &[Edit {
            directory: MASTER,
            code: "let accepted = if self.settings.is_leased",
            replacement: "CODE && !BUG",
        }],
    },
    Mutant {
        bug: "half of a gang is never taken back",
        scenario: "gangs::after_a_take_over_a_started_gang_continues_and_half_of_one_is_placed_again",
        symptom: "Some(Finished)",
        edits: &[Edit {
            directory: BALANCER,
            code: "!view.has_started_gang(chunk)",
            replacement: "!BUG && CODE",
        }],
    },
    Mutant {
        bug: "the result of member 0 counts although another member was lost",
        scenario: "gangs::a_program_that_fails_for_a_lost_member_is_not_blamed",
        symptom: "Some(Failed)",
        edits: &[Edit {
            directory: MASTER,
            code: "gang.has_verdict()",
            replacement: "(BUG || CODE)",
        }],
    },
    Mutant {
        bug: "a retract does not wait for the slots that run ranges",
        scenario: "ranges::a_drained_worker_gives_back_only_what_its_slots_have_not_started",
        symptom: "the queue and the ranges disagree",
        edits: &[Edit {
            directory: WORKER,
            code: "self.defer(from, frame, &message, actions)",
            replacement: "!BUG && CODE",
        }],
    },
    Mutant {
        bug: "accounts are ordered by what they hold now, regardless of their recent usage",
        scenario: "fairness::accounts_get_their_shares_through_take_overs_and_restarts",
        symptom: "differ by more than",
        edits: &[Edit {
            directory: BALANCER,
            code: "self.weighted(account, self.recent.of(account))",
            replacement: "if BUG { 0 } else { CODE }",
        }],
    },
];
