//! Gathers the outputs of runs, and hands them to uploaders.
//!
//! Each file costs the storage node an fsync, however small it is. So while the chunks of a job
//! end in quick succession, their outputs are gathered for a moment first. Several uploads are in
//! flight, so that neither a round trip nor a large file delays the next outputs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::{io, thread};

use node::Clock;
use node::channel::{self, Orders, Receiver, Sender};
use wire::{Duration, Instant, JobId};

use super::outbox::RunOutputs;
use super::upload::{Batch, FILE_SIZE_MIN, Uploader};

/// Maximum number of uploads in flight.
const UPLOADERS: usize = 4;
/// Maximum number of runs that are queued for the gatherer. The shell keeps the rest.
const ORDERS_MAX: usize = 1024;
/// Longest time from one upload of a job's small outputs to the next, while more of them arrive.
const GATHER_TIME_MAX: Duration = Duration::from_millis(50);
/// The gather time is also at most the time since the first upload divided by this number, so that
/// a job with few chunks hardly waits.
const GATHER_SHARE: u32 = 4;

/// Time without an upload after which a job counts as new.
const IDLE_TIME_MAX: Duration = Duration::from_secs(1);

/// Consecutive uploads for one job.
struct UploadSeries {
    first_at: Instant,
    last_at: Instant,
    /// The outputs for the next upload, and their size in bytes.
    batch: Batch,
    size: u64,
}

impl UploadSeries {
    /// When the next upload is due. `None` without outputs.
    fn next_at(&self) -> Option<Instant> {
        let pause = (self.last_at.since(self.first_at) / GATHER_SHARE).min(GATHER_TIME_MAX);
        (!self.batch.is_empty()).then(|| self.last_at + pause)
    }
}

/// An order to the gatherer.
pub(crate) enum UploadOrder {
    Upload(Arc<RunOutputs>),
    /// No further outputs are expected soon.
    Flush,
}

struct Gatherer {
    orders: Receiver<UploadOrder>,
    series: BTreeMap<JobId, UploadSeries>,
    clock: Clock,
    uploaders: Vec<Sender<Batch>>,
    /// The positions of the uploaders without a batch.
    idle: BTreeSet<usize>,
    /// An uploader sends its position when it has stored a batch.
    freed: Receiver<usize>,
}

/// Starts the threads. `new_uploader` is called with the position of each uploader.
pub(super) fn start(new_uploader: impl Fn(usize) -> Uploader) -> io::Result<Orders<UploadOrder>> {
    let (free, freed) = channel::unbounded();
    let mut uploaders = Vec::new();
    for position in 0..UPLOADERS {
        let (batches, waiting) = channel::unbounded();
        let uploader = new_uploader(position);
        let free = free.clone();
        let thread = thread::Builder::new().name("uploader".into());
        thread.spawn(move || uploader.run(&waiting, || free.send(position).is_ok()))?;
        uploaders.push(batches);
    }

    let (orders, waiting) = channel::to_helper(ORDERS_MAX);
    let mut gatherer = Gatherer {
        orders: waiting,
        series: BTreeMap::new(),
        clock: Clock::new(),
        uploaders,
        idle: (0..UPLOADERS).collect(),
        freed,
    };
    let thread = thread::Builder::new().name("gatherer".into());
    thread.spawn(move || while gatherer.pass_on().is_some() {})?;
    Ok(orders)
}

impl Gatherer {
    /// Takes the next orders, and passes on what is due. Returns `None` if the worker is stopping.
    fn pass_on(&mut self) -> Option<()> {
        let first = match self.series.values().filter_map(UploadSeries::next_at).min() {
            Some(due) => self.orders.recv_timeout(due.since(self.clock.now())).ok(),
            None => Some(self.orders.recv().ok()?),
        };
        self.wait_for_uploader()?;

        let mut is_flushed = false;
        let others = Vec::from_iter(self.orders.try_iter().take(ORDERS_MAX));
        for order in first.into_iter().chain(others) {
            match order {
                UploadOrder::Upload(outputs) => self.add(outputs)?,
                UploadOrder::Flush => is_flushed = true,
            }
        }

        let now = self.clock.now();
        for job in Vec::from_iter(self.series.keys().copied()) {
            if self.series[&job]
                .next_at()
                .is_some_and(|due| is_flushed || due <= now)
            {
                self.upload(job)?;
            }
        }
        self.series.retain(|_, series| {
            !series.batch.is_empty() || now.since(series.last_at) < IDLE_TIME_MAX
        });
        Some(())
    }

    fn add(&mut self, outputs: Arc<RunOutputs>) -> Option<()> {
        let job = outputs.run.job.id;
        let now = self.clock.now();
        let series = self.series.entry(job).or_insert(UploadSeries {
            first_at: now,
            last_at: now,
            batch: Batch::new(),
            size: 0,
        });

        series.size = series.size.saturating_add(outputs.size());
        series.batch.push(outputs);
        if series.size >= FILE_SIZE_MIN {
            self.upload(job)?;
        }
        Some(())
    }

    fn upload(&mut self, job: JobId) -> Option<()> {
        self.wait_for_uploader()?;
        let series = self.series.get_mut(&job).expect("the caller has it");
        series.last_at = self.clock.now();
        series.size = 0;

        // The first ones are preferred, so that the others seldom need a connection.
        let position = self.idle.pop_first().expect("one is idle");
        self.uploaders[position]
            .send(std::mem::take(&mut series.batch))
            .ok()
    }

    fn wait_for_uploader(&mut self) -> Option<()> {
        self.idle.extend(self.freed.try_iter());
        if self.idle.is_empty() {
            self.idle.insert(self.freed.recv().ok()?);
        }
        Some(())
    }
}
