//! Watches a job, and checks that each chunk ends once and that the job ends only after all its
//! chunks.

use wire::event::LogEvent;
use wire::{
    ChunkRange, ChunkSet, Duration, FixedPart, Instant, JobId, NodeId, Reader, Watch, WatchBatch,
};

/// Time until a watch without an answer is repeated.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(1500);

#[derive(Debug)]
pub struct Watcher {
    job: JobId,
    chunk_count: u32,
    /// Number of the open watch request.
    pub request: u64,
    /// Log index up to which events were received.
    after: u64,
    ended: ChunkSet,
    pub resend_at: Instant,
    pub is_done: bool,
}

impl Watcher {
    pub fn new(job: JobId, chunk_count: u32, accepted_at: u64) -> Self {
        Self {
            job,
            chunk_count,
            request: 0,
            after: accepted_at,
            ended: ChunkSet::new(),
            resend_at: Instant::default(),
            is_done: false,
        }
    }

    pub fn request_frame(&mut self, sender: NodeId, request: u64, now: Instant) -> Vec<u8> {
        self.request = request;
        self.resend_at = now + ANSWER_TIMEOUT;
        let fixed = Watch {
            request,
            after: self.after,
            job_uuid: self.job,
            ..Watch::DEFAULT
        };
        fixed.frame(sender, &[])
    }

    pub fn receive(&mut self, batch: &WatchBatch, body: &[u8]) {
        assert_eq!(batch.parts, 1, "small jobs have batches of one part");
        let is_snapshot = batch.is_snapshot;
        if is_snapshot {
            self.ended = ChunkSet::new();
        } else {
            assert_eq!(
                batch.after, self.after,
                "the answer starts at another index than the request"
            );
        }
        assert!(
            batch.index >= self.after,
            "the watch of job {} went back",
            self.job
        );
        self.after = batch.index;

        let mut from = Reader::new(body);
        for _ in 0..batch.num_events {
            match LogEvent::decode(&mut from).expect("masters send valid events") {
                LogEvent::ChunksEnded { job, ranges, .. } if job == self.job => self.end(&ranges),
                LogEvent::JobSnapshot { ended, .. } => {
                    for (_, set) in ended {
                        let ranges: Vec<ChunkRange> = set.ranges().collect();
                        self.end(&ranges);
                    }
                }
                LogEvent::JobEnded { job, .. } if job == self.job => {
                    let reported = self.ended.len();
                    assert_eq!(
                        reported,
                        u64::from(self.chunk_count),
                        "job {job} ended, but only {reported} of its chunks were reported"
                    );
                    self.is_done = true;
                }
                // Other events are about attempts and lease holders.
                _ => {}
            }
        }
    }

    fn end(&mut self, ranges: &[ChunkRange]) {
        for range in ranges {
            assert_eq!(
                self.ended.count_in(*range),
                0,
                "{range:?} of job {} was reported twice",
                self.job
            );
            self.ended.insert(*range);
        }
    }
}
