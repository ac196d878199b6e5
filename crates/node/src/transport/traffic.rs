//! Counters of sent and received messages by kind.

use wire::Kind;

use crate::metrics::{Metrics, labels};

/// Number and total size of messages of one kind.
#[derive(Clone, Copy, Debug, Default)]
struct Tally {
    messages: u64,
    bytes: u64,
}

impl Tally {
    fn add(&mut self, bytes: usize) {
        self.messages += 1;
        self.bytes += bytes as u64;
    }
}

/// Traffic counters, indexed by the number of the message kind.
#[derive(Clone, Debug)]
pub struct Traffic {
    received: [Tally; 256],
    sent: [Tally; 256],
}

impl Default for Traffic {
    fn default() -> Self {
        Self {
            received: [Tally::default(); 256],
            sent: [Tally::default(); 256],
        }
    }
}

impl Traffic {
    /// Counts a received message. `kind` is the first byte of the message.
    pub(crate) fn note_received(&mut self, kind: u8, bytes: usize) {
        self.received[usize::from(kind)].add(bytes);
    }

    pub(crate) fn note_sent(&mut self, kind: u8, bytes: usize) {
        self.sent[usize::from(kind)].add(bytes);
    }

    pub fn write_metrics(&self, to: &mut Metrics) {
        for (what, tallies) in [("received", &self.received), ("sent", &self.sent)] {
            let used = || {
                tallies
                    .iter()
                    .enumerate()
                    .filter(|(_, tally)| tally.messages > 0)
            };
            let messages = used().map(|(kind, tally)| (label(kind), tally.messages));
            to.counters(
                &format!("messages_{what}"),
                &format!("Messages {what}, by kind."),
                messages,
            );
            let bytes = used().map(|(kind, tally)| (label(kind), tally.bytes));
            to.counters(
                &format!("{what}_bytes"),
                &format!("Bytes {what} in messages, by kind."),
                bytes,
            );
        }
    }
}

fn label(number: usize) -> String {
    let kind = u8::try_from(number).ok().and_then(Kind::from_number);
    labels(&[("kind", &kind.map_or("unknown", Kind::name))])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_counted_by_kind_and_direction() {
        let mut traffic = Traffic::default();
        traffic.note_received(Kind::PutBlock as u8, 100);
        traffic.note_received(Kind::PutBlock as u8, 20);
        traffic.note_sent(Kind::PutAck as u8, 7);
        let mut metrics = Metrics::default();
        traffic.write_metrics(&mut metrics);
        let text = metrics.finish();
        for line in [
            "ziggurat_messages_received_total{kind=\"put_block\"} 2",
            "ziggurat_received_bytes_total{kind=\"put_block\"} 120",
            "ziggurat_sent_bytes_total{kind=\"put_ack\"} 7",
        ] {
            assert!(text.contains(line), "{line} is not in\n{text}");
        }
    }
}
