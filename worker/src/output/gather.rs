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

/// Consecutive uploads for one job.
#[derive(Clone, Copy)]
struct UploadSeries {
    job: JobId,
    first_at: Instant,
    last_at: Instant,
}

impl UploadSeries {
    fn next_at(self) -> Instant {
        self.last_at + (self.last_at.since(self.first_at) / GATHER_SHARE).min(GATHER_TIME_MAX)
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
    series: Option<UploadSeries>,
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
        series: None,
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
    /// Passes the next outputs to uploaders. Returns `None` if the worker is stopping.
    fn pass_on(&mut self) -> Option<()> {
        let UploadOrder::Upload(first) = self.orders.recv().ok()? else {
            return Some(());
        };
        self.wait_for_uploader()?;

        let mut jobs = BTreeMap::<JobId, Batch>::new();
        for outputs in self.gather(first) {
            jobs.entry(outputs.run.job.id).or_default().push(outputs);
        }
        for batch in jobs.into_values() {
            self.wait_for_uploader()?;
            // The first ones are preferred, so that the others seldom need a connection.
            let position = self.idle.pop_first().expect("one is idle");
            self.uploaders[position].send(batch).ok()?;
        }
        Some(())
    }

    fn wait_for_uploader(&mut self) -> Option<()> {
        self.idle.extend(self.freed.try_iter());
        if self.idle.is_empty() {
            self.idle.insert(self.freed.recv().ok()?);
        }
        Some(())
    }

    /// Returns `first` and the outputs that follow it until the next upload is due.
    fn gather(&mut self, first: Arc<RunOutputs>) -> Batch {
        let job = first.run.job.id;
        let series = self.series.filter(|series| series.job == job);
        let due = series.map_or(Instant(0), UploadSeries::next_at);

        let mut size = first.size();
        let mut gathered = vec![first];
        while size < FILE_SIZE_MIN {
            let timeout = due.since(self.clock.now());
            let Ok(UploadOrder::Upload(outputs)) = self.orders.recv_timeout(timeout) else {
                break;
            };

            let is_of_other = outputs.run.job.id != job;
            size = size.saturating_add(outputs.size());
            gathered.push(outputs);
            if is_of_other && !timeout.is_zero() || gathered.len() == ORDERS_MAX {
                break;
            }
        }

        let last_at = self.clock.now();
        let first_at = series.map_or(last_at, |series| series.first_at);
        self.series = Some(UploadSeries {
            job,
            first_at,
            last_at,
        });
        gathered
    }
}
