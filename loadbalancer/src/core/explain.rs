//! Answers the question why a job waits, from the same views and with the same checks as a
//! dispatch.

use std::collections::{BTreeMap, BTreeSet};

use wire::explanation::{Explanation, Obstacle, PausedWorker, RefusingWorker};
use wire::quota::LimitKind;
use wire::resources::ResourceName;
use wire::{ErrorCode, ExplainJob, JobExplained, JobId, Kind, NodeId, PeerId, Record, error_frame};

use super::indexes::rank_of;
use super::log_view::JobView;
use super::worker_view::WorkerView;
use super::{Action, LoadBalancer};

/// Maximum number of workers in each list of an answer.
const PAUSED_MAX: usize = 16;
/// Number of workers of each kind that an answer is based on. Every waiting `zg run` asks, so it
/// must not cost more in a large cluster.
const LOOKS_MAX: usize = 32;

impl LoadBalancer {
    pub(super) fn on_explain_job(&mut self, from: PeerId, request: &ExplainJob) {
        let ExplainJob {
            request,
            job_uuid: job,
            ..
        } = *request;
        if !self.masters.contains(from) {
            let detail = "ask the masters to explain a job";
            let frame = error_frame(
                self.config.node,
                ErrorCode::NotAllowed,
                Some(Kind::ExplainJob),
                request,
                job,
                detail,
            );
            return self.actions.push(Action::Send { to: from, frame });
        }

        self.refresh();
        let explanation = self.explain(job);
        self.send(
            from,
            &JobExplained {
                request,
                ..JobExplained::DEFAULT
            },
            &explanation.to_record(),
        );
    }

    /// Explains why no further chunk of a job starts.
    pub fn explain(&self, job: JobId) -> Explanation {
        if self.primary.is_none() {
            return Explanation {
                obstacle: Obstacle::TakeOver,
                ..Explanation::default()
            };
        }
        let Some(view) = self.log.jobs.get(&job) else {
            return Explanation::default();
        };

        let order = &self.indexes.order;
        let account = view.owner.account;
        let place = order.place(account, rank_of(job, view));
        let ahead = order
            .line()
            .take_while(|rank| **rank < place.account)
            .filter(|rank| rank.account != account);

        let is_paused = |node: &NodeId| view.trials.paused_until(*node).is_some();
        let paused = view.trials.failing().filter(is_paused).filter_map(|node| {
            let worker = self.workers.get(&node)?;
            Some(PausedWorker {
                name: worker.full_name(),
                failures: view.trials.failures(node),
                is_suspect: self.blames.is_suspect(node, view.buyer_on(&worker.kind)),
            })
        });
        let refusing = view
            .refusals
            .keys()
            .filter_map(|node| self.workers.get(node));
        let unreadable_on = refusing
            .clone()
            .filter(|worker| worker.refusal_of(view).is_some_and(|it| it.user.is_none()))
            .map(|worker| worker.full_name());
        let refused_by = refusing.filter_map(|worker| user_refusal(worker, view));

        let mut explanation = Explanation {
            obstacle: self.obstacle(job, view),
            accounts_ahead: ahead.count() as u64,
            jobs_ahead: order
                .queues(account)
                .map(|queue| queue.range(..place.job).count() as u64)
                .sum(),
            share: order.held_share(account),
            weight: order.quotas().weight(account),
            holding: view.holding,
            kept_worker: None,
            room_in_ms: None,
            paused_workers: paused.take(PAUSED_MAX).collect(),
            unreadable_on: unreadable_on.take(PAUSED_MAX).collect(),
            refused_by: refused_by.take(PAUSED_MAX).collect(),
        };

        if matches!(explanation.obstacle, Obstacle::Scarce { .. }) {
            let kept = self
                .indexes
                .reservations
                .workers_of(job)
                .filter_map(|node| self.workers.get(&node));
            let kept =
                kept.min_by_key(|worker| self.opening(worker, view).map(|opening| opening.key()));
            let soonest = kept.or_else(|| self.workers.get(self.soonest_workers(job).first()?));

            // A reservation is computed only when another job could take the room. The first job in
            // order would get it.
            let is_first = explanation.accounts_ahead == 0 && explanation.jobs_ahead == 0;
            explanation.kept_worker = soonest
                .filter(|_| kept.is_some() || is_first)
                .map(|worker| worker.full_name());
            let at = soonest.and_then(|worker| self.opening(worker, view)?.at);
            explanation.room_in_ms = at.map(|at| at.since(self.now).as_millis() as u64);
        }
        explanation
    }

    fn obstacle(&self, job: JobId, view: &JobView) -> Obstacle {
        if view.unheld.is_empty() || view.is_on_hold() {
            return Obstacle::None;
        }
        if view.allowance() == 0 {
            return Obstacle::RunningMax;
        }
        if !self.is_known_enough(view) {
            return Obstacle::TakeOver;
        }

        let samples = self.sample_workers(job, view);
        let usable = || {
            samples
                .iter()
                .filter_map(|node| self.workers.get(node))
                .filter(|it| it.listed.is_some())
        };

        let demand = self.demand(view);
        let fitting: Vec<&WorkerView> = usable()
            .filter(|worker| demand.fits(worker.facts(self.now)))
            .collect();
        if fitting.is_empty() {
            let why = demand.refusal(usable().map(|worker| worker.facts(self.now)));
            let none = || {
                format!(
                    "no worker that may run jobs of {} takes chunks",
                    view.owner.account
                )
            };
            return Obstacle::NoWorker {
                why: why.unwrap_or_else(none),
            };
        }

        let example = fitting.iter().find_map(|worker| user_refusal(worker, view));
        let fitting: Vec<&WorkerView> = fitting
            .into_iter()
            .filter(|worker| worker.refusal_of(view).is_none())
            .collect();
        if fitting.is_empty() {
            let why = match example {
                Some(RefusingWorker { name, why }) => {
                    format!("no worker can take its Unix user: {name} {why}")
                }
                None => {
                    "the workers that fit cannot decode the job: they run another release".into()
                }
            };
            return Obstacle::NoWorker { why };
        }

        self.exceeded_quota(view, &fitting)
            .unwrap_or_else(|| self.lack_of_room(job, view, &fitting))
    }

    /// The workers that are most likely to run the job next.
    fn sample_workers(&self, job: JobId, view: &JobView) -> BTreeSet<NodeId> {
        if let Some(placed) = &view.shape.placement {
            return placed.clone();
        }
        let looks = if view.shape.requirements.nodes.is_empty() {
            LOOKS_MAX
        } else {
            usize::MAX
        };
        let kinds = self.indexes.rooms.serving(view.owner.account);
        kinds
            .flat_map(|(_, workers)| workers.most_promising(looks))
            .chain(self.soonest_workers(job))
            .collect()
    }

    fn exceeded_quota(&self, view: &JobView, fitting: &[&WorkerView]) -> Option<Obstacle> {
        let order = &self.indexes.order;
        let account = view.owner.account;
        for kind in [LimitKind::Gpus, LimitKind::Cpus]
            .into_iter()
            .filter(|_| !view.is_service)
        {
            let is_over = |worker: &&WorkerView| {
                order.count_within(kind, account, &view.need_on(&worker.kind).resources) == 0
            };
            if let Some(limit) = order
                .quotas()
                .limit(account, kind)
                .filter(|_| fitting.iter().all(is_over))
            {
                return Some(Obstacle::Limit {
                    kind,
                    held: order.held_by(account, kind),
                    limit,
                });
            }
        }

        view.shape
            .requirements
            .named
            .iter()
            .find_map(|(name, each)| {
                let size = *order.quotas().pools.get(name)?;
                let held = order.held_of_pool(name);
                (size.saturating_sub(held) < *each).then(|| Obstacle::Pool {
                    name: name.clone(),
                    held,
                    size,
                })
            })
    }

    fn lack_of_room(&self, job: JobId, view: &JobView, fitting: &[&WorkerView]) -> Obstacle {
        let mut shortages = BTreeMap::<ResourceName, u64>::new();
        let mut despite_room = None;
        for worker in fitting {
            if self
                .vacancy(worker.node)
                .is_some_and(|vacancy| self.count_for(&vacancy, view, job) > 0)
            {
                return Obstacle::None;
            }

            let room = worker.load.room_for(view.is_service);
            let need = view.need_on(&worker.kind);
            let is_kept = self.indexes.reservations.job_of(worker.node).is_some();
            if room.count_of(&need) == 0 {
                // Otherwise the free GPUs are fractions, the free memory is in use, or all slots
                // are taken.
                let hidden = match need.resources.gpus_milli {
                    1.. => ResourceName::Gpus,
                    0 if need.is_memory_reserved && room.slots > 0 => ResourceName::Memory,
                    0 => ResourceName::Cpus,
                };
                let name = room
                    .free
                    .shortages(&need.resources)
                    .into_iter()
                    .next()
                    .unwrap_or(hidden);
                *shortages.entry(name).or_default() += 1;
            } else if view.trials.paused_until(worker.node).is_some() {
                despite_room.get_or_insert(Obstacle::Paused);
            } else if is_kept || !self.log.admits(worker.node, &view.shape) {
                despite_room = Some(Obstacle::Kept {
                    worker: worker.full_name(),
                });
            }
        }

        let scarcest = shortages.into_iter().max_by_key(|(_, count)| *count);
        let scarce = scarcest.map(|(name, _)| Obstacle::Scarce {
            resource: name.to_string(),
        });
        despite_room.or(scarce).unwrap_or_default()
    }
}

/// Why the worker cannot take the Unix user of the job, if it has reported that.
fn user_refusal(worker: &WorkerView, view: &JobView) -> Option<RefusingWorker> {
    Some(RefusingWorker {
        name: worker.full_name(),
        why: worker.refusal_of(view)?.user?.text(&view.owner),
    })
}
