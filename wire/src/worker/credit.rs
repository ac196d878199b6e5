//! Credit: the free resources of a worker, and what each job holds there.
//!
//! A chunk *holds* resources from its arrival until its slot is clean. A *prefetched* chunk holds
//! none: it waits behind a chunk of the same job, and takes over its resources. Credit describes
//! the worker after it has processed the commands up to a sequence number, so a load balancer
//! subtracts only what it has sent since.

use std::collections::BTreeMap;

use crate::limit::{GPUS_MAX, SLOTS_MAX};
use crate::owner::UserRefusal;
use crate::resources::WHOLE;
use crate::{AccountId, DecodeError, Duration, Instant, JobId, Reader, Record, Resources, Writer};

/// The amount of work that may be prefetched behind each chunk that holds resources.
pub const PREFETCH_TIME: Duration = Duration::from_millis(100);

/// Runs younger than this are omitted from `JobCredit::open_ended`, so that short runs do not
/// change the credit.
pub const OPEN_ENDED_AGE_MIN: Duration = Duration::from_secs(5);
/// Maximum number of prefetched chunks of a job on one worker, however short they are.
pub const PREFETCHED_MAX: u64 = 4096;
/// Maximum of `Credit::chunks`. The cap keeps the credit constant while the worker is far from its
/// limit of unconfirmed results.
pub const CREDIT_CHUNKS_MAX: u32 = 2 * PREFETCHED_MAX as u32;
/// Number of slots per CPU. More than one, because a chunk may need only a fraction of a CPU.
pub const SLOTS_PER_CPU: u64 = 32;

/// A worker's free resources, and the resources that each job holds on it. All times are on the
/// worker's monotonic clock; see `CreditReport::clock`.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct Credit {
    #[bilrost(1)]
    pub capacity: WorkerCapacity,
    /// Number of further chunks that the worker accepts, including prefetched ones.
    #[bilrost(2)]
    pub chunks: u32,
    /// The jobs that have chunks on the worker, ordered by uuid.
    #[bilrost(3)]
    pub jobs: Vec<JobCredit>,
    /// The worker's end time, if it has one.
    #[bilrost(4)]
    pub ends_at: Option<Instant>,
    /// The last `REFUSED_MAX` jobs that the worker cannot run. It holds none of their chunks.
    #[bilrost(5)]
    pub refused: Vec<JobId>,
    /// The jobs in `refused` whose Unix user the worker cannot switch to. The other jobs were
    /// refused because it cannot decode them.
    #[bilrost(6)]
    pub refused_users: BTreeMap<JobId, UserRefusal>,
    /// The free resources if all preemptible chunks were stopped; `None` if there are no such
    /// chunks.
    #[bilrost(7)]
    pub capacity_if_preempted: Option<WorkerCapacity>,
    /// The accounts whose latest runs have failed here, at most `STREAKS_MAX`.
    #[bilrost(8)]
    pub streaks: BTreeMap<AccountId, FailureStreak>,
    /// The offered GPUs and memory that other programs on the machine occupy. The capacities
    /// already exclude them, and the end of a chunk does not free them.
    #[bilrost(9)]
    pub occupied: Resources,
}

/// After this many consecutive failures, a worker counts as *failing* for an account, or for one
/// job.
pub const FAILING_STREAK: usize = 5;
/// Number of the latest failures that a streak lists.
pub const STREAK_LENGTH_MAX: usize = 12;
/// Maximum number of streaks of one worker.
pub const STREAKS_MAX: usize = 64;

/// The runs of one account that have failed in a row on a worker.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct FailureStreak {
    /// The failures, with the newest last.
    #[bilrost(1)]
    pub failures: Vec<StreakFailure>,
    /// True if a chunk of the account has started since the streak began, and has not ended, or if
    /// one is about to start.
    #[bilrost(2)]
    pub is_trying: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct StreakFailure {
    /// A counter that rises with each failure in this boot of the worker.
    #[bilrost(1)]
    pub number: u64,
    #[bilrost(2)]
    pub job: JobId,
    /// True if the failure counts only against its own job, because another job has succeeded here
    /// since.
    #[bilrost(3)]
    pub is_excused: bool,
}

/// Returns true if a worker with these failures is failing for all jobs of their account.
pub fn fails_account(failures: &[StreakFailure]) -> bool {
    failures.iter().filter(|it| !it.is_excused).count() >= FAILING_STREAK
}

/// Returns true if a worker with these failures is failing for this job.
pub fn fails_job(failures: &[StreakFailure], job: JobId) -> bool {
    fails_account(failures) || failures.iter().filter(|it| it.job == job).count() >= FAILING_STREAK
}

/// A running chunk of a preemptible job.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct PreemptibleRun {
    #[bilrost(1)]
    pub chunk: u32,
    #[bilrost(2)]
    pub attempt: u32,
    #[bilrost(3)]
    pub started_at: Instant,
    #[bilrost(4)]
    pub is_ending: bool,
}

/// Maximum number of refused jobs in a credit. At most this many commands are unacknowledged, so
/// the credit that acknowledges a refused assignment still lists its job.
pub const REFUSED_MAX: usize = 64;

/// The free resources of a worker, which no chunk holds.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct WorkerCapacity {
    /// The free amount of each resource. Lists all pools of the worker, including empty ones.
    #[bilrost(1)]
    pub free: Resources,
    /// The free capacity of each GPU.
    #[bilrost(2)]
    pub devices: Vec<DeviceCapacity>,
    /// Number of further programs that can run.
    #[bilrost(3)]
    pub slots: u32,
    /// Bytes of `free.memory` that other programs, or chunks without a memory limit, are using.
    /// They cannot be reserved.
    #[bilrost(4)]
    pub memory_in_use: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct DeviceCapacity {
    /// The free part of the device, in thousandths.
    #[bilrost(1)]
    pub free_milli: u64,
    /// The account that uses the rest of the device; `None` if the device is unused.
    #[bilrost(2)]
    pub account: Option<AccountId>,
}

/// The chunks of one job on a worker.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct JobCredit {
    #[bilrost(1)]
    pub job: JobId,
    /// Number of chunks that hold resources.
    #[bilrost(2)]
    pub holding: u32,
    /// The total resources that the job's chunks hold, including amounts from the pools of the
    /// cluster.
    #[bilrost(3)]
    pub held: Resources,
    /// The latest possible end time of each chunk that holds resources, if known.
    #[bilrost(tag(4), encoding(packed))]
    pub ends_at: Vec<Instant>,
    /// Number of prefetched chunks.
    #[bilrost(5)]
    pub prefetched: u32,
    /// Arrival time of the oldest chunk that is prefetched, or cannot start although it holds
    /// resources.
    #[bilrost(6)]
    pub queued_at: Option<Instant>,
    /// The mean time that a successful chunk takes on this worker, in microseconds. `None` if it is
    /// unknown, or if most runs have already taken longer than `PREFETCH_TIME`.
    #[bilrost(7)]
    pub chunk_time_us: Option<u64>,
    /// True if a chunk has succeeded here, or has been running for a minute.
    #[bilrost(9)]
    pub has_succeeded: bool,
    /// The job's runs, if the job is preemptible.
    #[bilrost(10)]
    pub preemptible: Vec<PreemptibleRun>,
    /// Number of the job's runs whose time limit cannot be extended.
    #[bilrost(11)]
    pub backfilled: u32,
    /// The start times of the job's runs that have no known end time, are at least
    /// `OPEN_ENDED_AGE_MIN` old, and have taken at least twice as long as the job's successful
    /// chunks usually do on this worker.
    #[bilrost(tag(12), encoding(packed))]
    pub open_ended: Vec<Instant>,
}

/// The resources that one chunk of a job holds on a particular worker.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ChunkNeed {
    pub resources: Resources,
    /// False if the job has no memory limit, so that `resources.memory` is only the worker's
    /// default.
    pub is_memory_reserved: bool,
    pub account: AccountId,
    pub is_preemptible: bool,
}

impl JobCredit {
    /// Returns the number of chunks that may be prefetched behind `holding` chunks of this job.
    pub fn prefetch_window(&self, holding: u32) -> u64 {
        let each = self
            .chunk_time_us
            .map_or(0, |time| PREFETCH_TIME.as_micros() as u64 / time.max(1));
        (each * u64::from(holding)).min(PREFETCHED_MAX)
    }
}

impl DeviceCapacity {
    pub const UNUSED: Self = Self {
        free_milli: WHOLE,
        account: None,
    };

    /// Returns the number of chunks that fit, each of which needs `milli` thousandths of this
    /// device.
    fn count_of(&self, milli: u64, account: AccountId) -> u64 {
        if self.account.is_none_or(|user| user == account) {
            self.free_milli / milli
        } else {
            0
        }
    }
}

impl WorkerCapacity {
    /// Returns the free resources of an idle worker.
    pub fn unused(total: &Resources, slots: u32) -> Self {
        let devices = vec![DeviceCapacity::UNUSED; (total.gpus_milli / WHOLE) as usize];
        Self {
            free: total.clone(),
            devices,
            slots,
            memory_in_use: 0,
        }
    }

    /// Returns the number of chunks with this need that can start. A fraction of a GPU never spans
    /// devices, and a device never serves two accounts at once.
    pub fn count_of(&self, need: &ChunkNeed) -> u64 {
        let ChunkNeed {
            resources,
            is_memory_reserved,
            account,
            is_preemptible: _,
        } = need;
        if !self.free.covers(resources) {
            return 0;
        }

        let mut count = self.free.count_of(resources).min(self.slots.into());
        if *is_memory_reserved {
            count = count
                .min(self.free.memory.saturating_sub(self.memory_in_use) / resources.memory.max(1));
        }
        if resources.gpus_milli > 0 {
            let each = resources.gpus_milli.min(WHOLE);
            let parts = self
                .devices
                .iter()
                .map(|device| device.count_of(each, *account))
                .fold(0, u64::saturating_add);
            count = count.min(parts / resources.gpus_milli.div_ceil(WHOLE));
        }
        count
    }

    /// Returns the indexes of the devices for a chunk. A fraction is placed on the fullest device
    /// on which it fits.
    pub fn choose_devices(&self, need: &ChunkNeed) -> Vec<u32> {
        let milli = need.resources.gpus_milli;
        if milli == 0 {
            return Vec::new();
        }
        let has_capacity = |position: &u32| {
            self.devices[*position as usize].count_of(milli.min(WHOLE), need.account) > 0
        };
        let mut positions: Vec<u32> = (0..self.devices.len() as u32)
            .filter(has_capacity)
            .collect();
        positions.sort_by_key(|position| self.devices[*position as usize].free_milli);
        positions.truncate(milli.div_ceil(WHOLE) as usize);
        positions
    }

    /// Allocates the resources of a chunk that uses these devices, to the extent that they are
    /// free.
    pub fn take_on(&mut self, need: &ChunkNeed, devices: &[u32]) {
        self.free.subtract(&need.resources, 1);
        self.slots = self.slots.saturating_sub(1);
        for position in devices {
            let device = &mut self.devices[*position as usize];
            device.free_milli = device.free_milli.saturating_sub(need.resources.gpus_milli);
            device.account = Some(need.account);
        }
    }

    /// Allocates the resources of `count` chunks, to the extent that they are free.
    pub fn take(&mut self, need: &ChunkNeed, count: u32) {
        for _ in 0..count {
            self.take_on(need, &self.choose_devices(need));
        }
    }
}

/// The credit at the start of a message's body. Its record is decoded only if its number is new.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CreditReport<'a> {
    /// A version number that rises whenever the credit of this boot changes.
    pub number: u64,
    /// The worker's monotonic clock when it sent the message.
    pub clock: Instant,
    /// The record of the `Credit`.
    pub record: &'a [u8],
}

impl<'a> CreditReport<'a> {
    /// Returns a body that starts with the report and continues with `rest`, and the length of the
    /// report.
    pub fn before(&self, rest: &[u8]) -> (Vec<u8>, u32) {
        let mut to = Writer::new();
        to.varint(self.number).varint(self.clock.0).raw(self.record);
        let length = to.bytes.len() as u32;
        to.raw(rest);
        (to.bytes, length)
    }

    /// Splits a body into the report, which has `length` bytes, and the rest. If `length` is 0,
    /// there is no report.
    pub fn split(body: &'a [u8], length: u32) -> Result<(Option<Self>, &'a [u8]), DecodeError> {
        let cut_off = DecodeError::Body {
            what: "the credit is longer than the body",
        };
        let (report, rest) = body.split_at_checked(length as usize).ok_or(cut_off)?;
        if report.is_empty() {
            return Ok((None, rest));
        }

        let mut from = Reader::new(report);
        let number = from.varint()?;
        let clock = Instant(from.varint()?);
        Ok((
            Some(Self {
                number,
                clock,
                record: from.rest(),
            }),
            rest,
        ))
    }

    /// Decodes the credit, and converts its times to the receiver's clock, which shows `now`.
    pub fn read(&self, now: Instant) -> Result<Credit, DecodeError> {
        let mut credit = Credit::from_record_lenient(self.record)?;

        // Clamp these numbers, because a load balancer's work grows with them and any account can
        // run a worker.
        credit.chunks = credit.chunks.min(CREDIT_CHUNKS_MAX);
        for capacity in
            std::iter::once(&mut credit.capacity).chain(&mut credit.capacity_if_preempted)
        {
            capacity.slots = capacity.slots.min(SLOTS_MAX);
            capacity.devices.truncate(GPUS_MAX as usize);
        }
        while credit.streaks.len() > STREAKS_MAX {
            credit.streaks.pop_last();
        }
        for streak in credit.streaks.values_mut() {
            streak.failures.truncate(STREAK_LENGTH_MAX);
        }

        let times = credit.jobs.iter_mut().flat_map(|job| {
            let starts = job.preemptible.iter_mut().map(|run| &mut run.started_at);
            starts
                .chain(&mut job.open_ended)
                .chain(&mut job.ends_at)
                .chain(&mut job.queued_at)
        });
        for time in times.chain(&mut credit.ends_at) {
            *time = now + time.since(self.clock) - self.clock.since(*time);
        }
        Ok(credit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gpus(gpus_milli: u64, account: &str) -> ChunkNeed {
        let resources = Resources {
            cpus_milli: 1,
            gpus_milli,
            ..Resources::default()
        };
        ChunkNeed {
            resources,
            is_memory_reserved: false,
            account: account.parse().expect("a name"),
            is_preemptible: false,
        }
    }

    fn two_devices() -> WorkerCapacity {
        WorkerCapacity::unused(
            &Resources {
                cpus_milli: 8_000,
                gpus_milli: 2_000,
                ..Resources::default()
            },
            100,
        )
    }

    #[test]
    fn a_fraction_never_spans_devices() {
        let mut capacity = two_devices();
        assert_eq!(capacity.count_of(&gpus(600, "ann")), 2);
        capacity.take(&gpus(600, "ann"), 2);
        assert_eq!(capacity.free.gpus_milli, 800);
        assert_eq!(capacity.count_of(&gpus(600, "ann")), 0);
        assert_eq!(capacity.count_of(&gpus(400, "ann")), 2);
    }

    #[test]
    fn fractions_fill_one_device_and_keep_other_accounts_off_it() {
        let mut capacity = two_devices();
        capacity.take(&gpus(250, "ann"), 3);
        assert_eq!(capacity.count_of(&gpus(1_000, "ann")), 1);
        assert_eq!(capacity.count_of(&gpus(250, "ann")), 5);
        assert_eq!(capacity.count_of(&gpus(250, "bob")), 4);
        assert_eq!(capacity.choose_devices(&gpus(250, "bob")), [1]);
        assert_eq!(capacity.count_of(&gpus(2_000, "ann")), 0);
    }

    #[test]
    fn times_move_to_the_clock_of_the_receiver() {
        let job = JobCredit {
            ends_at: vec![Instant(130)],
            queued_at: Some(Instant(90)),
            ..JobCredit::default()
        };
        let record = Credit {
            jobs: vec![job],
            ..Credit::default()
        }
        .to_record();
        let (body, length) = CreditReport {
            number: 3,
            clock: Instant(100),
            record: &record,
        }
        .before(b"rest");

        let (report, rest) = CreditReport::split(&body, length).expect("it is valid");
        let job = &report
            .expect("there is one")
            .read(Instant(1_000))
            .expect("it is valid")
            .jobs[0];
        assert_eq!(
            (&job.ends_at[..], job.queued_at, rest),
            (&[Instant(1_030)][..], Some(Instant(990)), &b"rest"[..])
        );
    }
}
