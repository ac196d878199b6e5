//! Credit: how many more chunks load balancers may assign to this worker.
//!
//! The queue is sized to hold about 100 ms of work, estimated from the durations of earlier chunks. With a shorter
//! queue, slots would be idle during a round trip to the load balancer. With a longer one, the last chunks of a job
//! would wait here while other workers are idle.

use wire::Duration;

use super::settings::{QUEUED_CHUNKS_MAX, UNCONFIRMED_MAX};

/// Target length of the queue, as run time per slot.
const QUEUED_TIME: Duration = Duration::from_millis(100);
/// Minimum number of queued chunks per slot, however long they take.
const QUEUED_PER_SLOT_MIN: u32 = 2;
/// Smoothing divisors of the moving average. The average rises fast and falls slowly, because an estimate that is too
/// high only idles a slot for one round trip, while one that is too low queues hundreds of long chunks here.
const SLOWER_WEIGHT: u64 = 2;
const FASTER_WEIGHT: u64 = 32;

/// The measured duration of chunks.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// Moving average; `None` until a chunk has ended.
    chunk_time_us: Option<u64>,
    /// The credit last sent to load balancers.
    pub(super) credit_sent: u32,
}

impl Pace {
    /// Records the time from a chunk's start until its slot was free again.
    pub(super) fn on_chunk(&mut self, took: Duration) {
        let took = u64::try_from(took.as_micros()).unwrap_or(u64::MAX).max(1);
        let mean = self.chunk_time_us.map_or(took, |mean| match took > mean {
            true => mean + (took - mean) / SLOWER_WEIGHT,
            false => mean - (mean - took).div_ceil(FASTER_WEIGHT),
        });
        self.chunk_time_us = Some(mean.max(1));
    }

    /// Maximum length of the queue, in chunks.
    pub(super) fn queue_max(&self, slots: u32) -> u32 {
        let least = slots.saturating_mul(QUEUED_PER_SLOT_MIN).min(QUEUED_CHUNKS_MAX);
        let Some(chunk_time_us) = self.chunk_time_us else { return least };
        let per_slot = QUEUED_TIME.as_micros() as u64 / chunk_time_us;
        let wanted = per_slot.saturating_mul(slots.into()).min(QUEUED_CHUNKS_MAX.into());
        (wanted as u32).max(least)
    }

    /// The credit when `live` chunks are queued or running and `unconfirmed` chunks have ended.
    pub(super) fn credit(&self, slots: u32, live: u64, unconfirmed: usize, takes_more: bool) -> u32 {
        if !takes_more {
            return 0;
        }
        let room = (u64::from(slots) + u64::from(self.queue_max(slots))).saturating_sub(live);
        let result_room = (UNCONFIRMED_MAX as u64).saturating_sub(live + unconfirmed as u64);
        room.min(result_room) as u32
    }

    /// The smallest increase of credit that is sent without delay.
    pub(super) fn credit_step(&self, slots: u32) -> u32 {
        (self.queue_max(slots) / 8).max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unmeasured_worker_queues_two_chunks_for_each_slot() {
        let pace = Pace::default();
        assert_eq!(pace.credit(2, 0, 0, true), 2 + 4);
        assert_eq!(pace.credit(2, 5, 0, true), 1);
        assert_eq!(pace.credit(2, 9, 0, true), 0);
        assert_eq!(pace.credit_step(2), 1);
    }

    #[test]
    fn short_chunks_make_a_longer_queue() {
        let mut pace = Pace::default();
        pace.on_chunk(Duration::from_micros(500));
        assert_eq!(pace.queue_max(2), 400);
        pace.on_chunk(Duration::from_micros(1));
        (0..200).for_each(|_| pace.on_chunk(Duration::from_micros(1)));
        assert_eq!(pace.queue_max(2), QUEUED_CHUNKS_MAX);
        pace.on_chunk(Duration::from_millis(500));
        assert_eq!(pace.queue_max(2), 4, "the first long chunk shortens the queue");
        (0..10).for_each(|_| pace.on_chunk(Duration::from_micros(1)));
        assert_eq!(pace.queue_max(2), 4, "short chunks lengthen it slowly");
    }

    #[test]
    fn unconfirmed_results_reduce_the_credit() {
        let pace = Pace::default();
        assert_eq!(pace.credit(2, 0, UNCONFIRMED_MAX - 1, true), 1);
        assert_eq!(pace.credit(2, 1, UNCONFIRMED_MAX - 1, true), 0);
        assert_eq!(pace.credit(2, 0, 0, false), 0);
    }
}
