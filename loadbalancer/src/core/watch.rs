//! Watches the log: requests the events after the view's index, and applies them to the view.
//!
//! Masters send events only as answers. If an answer is lost, the watch is sent again with the same
//! index, so no event can be missed.

use wire::event::LogEvent;
use wire::{DecodeError, Duration, Message, PeerId, Reader, Watch, WatchBatch};

use super::{LoadBalancer, Timer};

/// Time after which an unanswered watch is sent again.
const WATCH_TIMEOUT: Duration = Duration::from_millis(1500);
/// Maximum number of parts in one answer. A longer answer is ignored and requested again.
const PARTS_MAX: usize = 4096;

/// The open `watch`, and the parts of its answer so far.
#[derive(Debug)]
pub(super) struct LogWatch {
    /// Number of the open request.
    request: Option<u64>,
    /// The master to which the request was sent.
    pub to: Option<PeerId>,
    /// The parts received so far, in order.
    parts: Vec<Vec<u8>>,
    /// True if the next answer has to begin with a snapshot.
    pub wants_snapshot: bool,
}

impl Default for LogWatch {
    fn default() -> Self {
        Self {
            request: None,
            to: None,
            parts: Vec::new(),
            wants_snapshot: true,
        }
    }
}

impl LoadBalancer {
    /// Requests new events. An answer to an earlier watch is ignored from now on.
    pub(super) fn send_watch(&mut self) {
        let request = self.number_request();
        self.watch.request = Some(request);
        self.watch.parts.clear();
        let watch = Watch {
            request,
            after: self.log.index,
            is_fresh: self.watch.wants_snapshot,
            ..Watch::DEFAULT
        };
        self.send(self.leader(), &watch, &[]);
        self.watch.to = Some(self.leader());
        self.timers.set(Timer::Watch, self.now + WATCH_TIMEOUT);
    }

    /// Sends the first watch, or repeats an unanswered one to the next master.
    pub(super) fn on_watch_timeout(&mut self) {
        if self.watch.request.is_some() {
            self.masters.try_next();
        }
        self.send_watch();
    }

    pub(super) fn on_watch_batch(&mut self, from: PeerId, frame: &[u8], batch: &WatchBatch) {
        let is_answer = self.masters.contains(from) && Some(batch.request) == self.watch.request;
        let part = usize::from(batch.part);
        let parts = usize::from(batch.parts);
        if !is_answer || part != self.watch.parts.len() || part >= parts || parts > PARTS_MAX {
            return;
        }
        self.watch.parts.push(frame.to_vec());
        self.timers.set(Timer::Watch, self.now + WATCH_TIMEOUT);
        if self.watch.parts.len() < parts {
            return;
        }
        let frames = std::mem::take(&mut self.watch.parts);
        let is_snapshot = batch.is_snapshot;
        // Apply only a snapshot, or a batch that starts exactly at the view's index. Any other
        // would leave a gap.
        if is_snapshot || (batch.after == self.log.index && !self.watch.wants_snapshot) {
            match decode_events(&frames) {
                Ok(events) => self.apply_batch(events, batch.index, is_snapshot),
                // The batch is requested again after the timeout: an immediate request would return
                // the same bytes.
                Err(error) => return self.note_malformed(&error),
            }
        }
        self.send_watch();
    }
}

/// Decodes all events of an answer. If one is malformed, none is applied.
fn decode_events(frames: &[Vec<u8>]) -> Result<Vec<LogEvent<'_>>, DecodeError> {
    let mut events = Vec::new();
    for frame in frames {
        let Message::WatchBatch(batch, body) = Message::decode(frame)? else {
            return Err(DecodeError::Body {
                what: "a part is not a watch_batch",
            });
        };
        let mut from = Reader::new(body);
        for _ in 0..batch.num_events {
            events.push(LogEvent::decode(&mut from)?);
        }
    }
    Ok(events)
}
