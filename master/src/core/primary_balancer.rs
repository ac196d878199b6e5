//! Chooses the primary load balancer.
//!
//! No load balancer promotes itself: only the leader grants the next epoch. It replaces a primary
//! that has restarted, is silent, is connected to clearly fewer workers than another load balancer,
//! is drained, or is of another release than the masters. Only a load balancer of their release can
//! read all their events, so no other is chosen.

use wire::record::NodeRecord;
use wire::{Duration, Instant, NodeState, Role};

use super::entry::EpochGrant;
use super::presence::Presence;
use super::state::{Epoch, State};
use crate::config::CoreConfig;

/// How long a primary must be connected to clearly fewer workers than another load balancer before
/// it is replaced.
const OUTNUMBERED_MAX: Duration = Duration::from_secs(3);
/// How long a new leader waits for the heartbeat of a silent primary before replacing that primary.
const LEADER_GRACE: Duration = Duration::from_millis(100);
/// Upper limit of the hold-down: the time after a replacement during which the new primary is not
/// replaced.
const HOLD_DOWN_MAX: Duration = Duration::from_secs(30);

/// State of the leader between two grants.
#[derive(Debug, Default)]
pub(super) struct Succession {
    /// Time since which another load balancer is connected to clearly more workers than the
    /// primary.
    outnumbered_since: Option<Instant>,
    /// Time of the last replacement, and the hold-down that follows it. Replacing a restarted
    /// primary does not count.
    replaced: Option<(Instant, Duration)>,
}

impl Succession {
    fn is_held(&self, now: Instant) -> bool {
        self.replaced
            .is_some_and(|(at, hold_down)| now.since(at) < hold_down)
    }

    /// Records a replacement. The hold-down doubles if replacements follow each other quickly.
    fn replace(&mut self, now: Instant, hold_down_min: Duration) {
        let is_flapping = |(at, hold_down): &(Instant, Duration)| now.since(*at) < *hold_down * 2;
        let before = self.replaced.filter(is_flapping);
        let hold_down = before.map_or(hold_down_min, |(_, hold_down)| {
            (hold_down * 2).min(HOLD_DOWN_MAX)
        });
        self.replaced = Some((now, hold_down.max(hold_down_min)));
    }

    /// The epoch to grant now, if there is no primary or a better one is available.
    pub(super) fn next_epoch(
        &mut self,
        state: &State,
        presence: &Presence,
        config: &CoreConfig,
        leading_since: Instant,
        now: Instant,
    ) -> Option<EpochGrant> {
        let timings = &config.timings;
        let release = config.build.release();
        let Epoch {
            number,
            load_balancer: primary,
            boot: primary_boot,
        } = state.epoch;
        let is_primary =
            |record: &NodeRecord| record.node == primary && record.boot == primary_boot;

        let silence_max = timings.load_balancer_silence_ms;
        let workers_of = |record: &NodeRecord| {
            presence
                .balancer(record.node, record.boot)
                .map_or(0, |view| view.workers_seen)
        };
        let candidates = state.listed_nodes().filter(|record| {
            record.role == Role::LoadBalancer
                && record.version == release
                && !is_primary(record)
                && presence.boot(record.node) == record.boot
                && presence.is_alive(record.node, now, silence_max)
        });

        // Drained load balancers are the last choice. Among equal candidates, the lowest uuid wins.
        let is_drained = |record: &NodeRecord| record.state == NodeState::Draining;
        let Some(next) = candidates
            .rev()
            .max_by_key(|record| (!is_drained(record), workers_of(record)))
        else {
            self.outnumbered_since = None;
            return None;
        };

        if let Some(record) = state
            .nodes
            .get(&primary)
            .filter(|record| number != 0 && is_primary(record))
        {
            // In a large cluster, a difference of a few workers is no reason to replace the
            // primary.
            let is_clearly_more =
                |one: u32, other: u32| one > other && u64::from(one) * 4 >= u64::from(other) * 5;
            let is_outnumbered = is_clearly_more(workers_of(next), workers_of(record));
            let since = self.outnumbered_since.filter(|_| is_outnumbered);
            self.outnumbered_since = since.or(is_outnumbered.then_some(now));
            let is_outnumbered_for_long =
                since.is_some_and(|since| now.since(since.max(leading_since)) >= OUTNUMBERED_MAX);

            let heartbeat_at = presence.last_contact(primary).unwrap_or(leading_since);
            let is_silent =
                now.since(heartbeat_at) >= silence_max && now.since(leading_since) >= LEADER_GRACE;
            let is_relieved = is_drained(record)
                && !is_drained(next)
                && !is_clearly_more(workers_of(record), workers_of(next));
            let is_relieved = is_relieved || record.version != release;

            if !(is_silent || is_outnumbered_for_long || is_relieved) || self.is_held(now) {
                return None;
            }
            self.replace(now, timings.epoch_hold_down_ms);
        }

        self.outnumbered_since = None;
        Some(EpochGrant {
            load_balancer: next.node,
            boot: next.boot,
            epoch: number + 1,
        })
    }
}
