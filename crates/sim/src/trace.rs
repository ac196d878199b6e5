//! A hash of everything that happens in a run, to compare two runs. Optionally also prints each
//! event.

use wire::record::{self, ChunkItem};
use wire::{Instant, Inventory, Lost, Message};

use crate::network::Host;
use crate::role::Process;
use crate::schedule::FaultStep;

#[derive(Debug)]
pub struct Trace {
    hash: u64,
    is_printed: bool,
}

impl Trace {
    pub fn new(is_printed: bool) -> Self {
        Self {
            hash: 0,
            is_printed,
        }
    }

    /// Returns the hash of all events so far. Equal runs have equal hashes.
    pub fn hash(&self) -> u64 {
        self.hash
    }

    fn fold(&mut self, bytes: &[u8]) {
        self.hash = fold(self.hash, bytes);
    }

    pub fn turn(&mut self, now: Instant, host: Host, why: &'static str) {
        self.fold(&now.0.to_le_bytes());
        self.fold(&host.0.to_le_bytes());
        self.fold(why.as_bytes());
    }

    /// Records a sent message. Pass the returned mark to `arrival`, which then need not hash the
    /// message again.
    pub fn sent(&mut self, now: Instant, own: &str, other: &str, frames: &[Vec<u8>]) -> u64 {
        frames.iter().for_each(|frame| self.fold(frame));
        if self.is_printed {
            self.line(now, own, &format!("-> {other}: {}", describe(&frames[0])));
        }
        self.hash
    }

    pub fn arrival(&mut self, now: Instant, own: &str, other: &str, frame: &[u8], mark: u64) {
        self.fold(&mark.to_le_bytes());
        if self.is_printed {
            self.line(now, own, &format!("<- {other}: {}", describe(frame)));
        }
    }

    pub fn change(&mut self, now: Instant, change: &FaultStep) {
        if self.is_printed {
            self.line(now, "fault", &format!("{change:?}"));
        }
    }

    /// Takes the notes of a process, and prints them.
    pub fn notes(&mut self, now: Instant, name: &str, process: &mut Process) {
        let notes = match process {
            Process::Master(shell) => &mut shell.notes,
            Process::LoadBalancer(shell) => &mut shell.notes,
            Process::Worker(shell) => &mut shell.notes,
            Process::Storage(_) | Process::Client(_) => return,
        };
        for note in notes.drain(..) {
            if self.is_printed {
                self.line(now, name, &format!("   {note}"));
            }
        }
    }

    fn line(&self, now: Instant, name: &str, text: &str) {
        println!("{:>11.6} {name:<5} {text}", now.0 as f64 / 1e6);
    }
}

/// Adds bytes to a hash, eight at a time. Not cryptographic.
pub fn fold(hash: u64, bytes: &[u8]) -> u64 {
    bytes.chunks(8).fold(hash, |hash, piece| {
        let mut word = [0; 8];
        word[..piece.len()].copy_from_slice(piece);
        let word = u64::from_le_bytes(word).wrapping_add(piece.len() as u64);
        (hash ^ word)
            .wrapping_mul(0x9e37_79b9_7f4a_7c15)
            .rotate_left(29)
    })
}

/// Returns the kind of a message, its fields that are not 0, and the chunks or the text in its
/// body.
fn describe(frame: &[u8]) -> String {
    let message = match Message::decode(frame) {
        Ok(message) => message,
        Err(error) => return error.to_string(),
    };
    // `Kind(Kind { header: Header { .. }, field: value, .. }, [body])`
    let text = format!("{message:?}");
    let fields = text
        .split_once(" }, ")
        .and_then(|(_, rest)| rest.rsplit_once(" }, ["))
        .map_or("", |(fields, _)| fields);
    let fields: Vec<&str> = fields
        .split(", ")
        .filter(|field| !field.ends_with(": 0"))
        .collect();
    let body = match message {
        Message::Inventory(Inventory { num_items, .. }, body)
        | Message::Lost(Lost { num_items, .. }, body) => chunks(body, num_items),
        Message::RetractAnswer(_, body) => {
            chunks(body, (body.len() / size_of::<ChunkItem>()) as u32)
        }
        Message::WorkerStatus(status, body) if status.num_runs == 0 => {
            chunks(body, status.num_items)
        }
        Message::WorkerStatus(status, body) => wire::run::decode_batch(&status, body).map_or_else(
            |error| error.to_string(),
            |results| {
                results
                    .runs
                    .iter()
                    .map(|run| format!(" {:?}", run.range()))
                    .collect()
            },
        ),
        Message::Error(_, detail) => format!(" {}", wire::bytes_text(detail)),
        _ => String::new(),
    };
    format!("{} {}{body}", message.kind().name(), fields.join(", "))
}

fn chunks(body: &[u8], count: u32) -> String {
    let items = record::records_of::<ChunkItem>(body, count)
        .unwrap_or_default()
        .iter();
    let text = |item: &ChunkItem| {
        let attempt = item.attempt;
        let state = item.state;
        format!(
            " ({:?}, {:?}, attempt {attempt}, state {state})",
            item.job(),
            item.range()
        )
    };
    items.map(text).collect()
}
