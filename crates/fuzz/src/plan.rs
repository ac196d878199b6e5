//! Interprets the fuzzer's bytes: which message comes next, and how it is damaged.

use wire::{HEADER_SIZE, KINDS};

/// Limits of integer types and their neighbours.
const EDGES: [u64; 13] = [
    0,
    1,
    2,
    127,
    255,
    65_535,
    i32::MAX as u64,
    u32::MAX as u64 - 1,
    u32::MAX as u64,
    u32::MAX as u64 + 1,
    1 << 63,
    u64::MAX - 1,
    u64::MAX,
];
/// The numbers that a hostile peer puts into messages that are otherwise valid.
const EXTREMES: [u64; 5] = [0, 1, u32::MAX as u64, 1 << 63, u64::MAX];
/// Maximum number of mutations of one message.
const DAMAGES_MAX: u8 = 3;

/// The fuzzer's input, consumed as a sequence of choices. Once it is used up, every choice is 0.
#[derive(Clone, Copy, Debug)]
pub struct Plan<'a> {
    rest: &'a [u8],
    /// Messages that are sent first, undamaged. Until they are used up, all choices are fixed.
    opening: &'static [Vec<u8>],
    is_opening: bool,
}

impl<'a> Plan<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Self {
            rest: bytes,
            opening: &[],
            is_opening: false,
        }
    }

    /// Begins with these messages, which bring a core into a busy state, unless the plan chooses a
    /// new core. Until the next call of `is_over` after the last one, `byte` is 15 and `pick` takes
    /// the last item.
    pub fn open_with(&mut self, opening: &'static [Vec<u8>]) {
        if !self.one_in(4) {
            self.opening = opening;
        }
    }

    pub fn is_over(&mut self) -> bool {
        self.is_opening = !self.opening.is_empty();
        self.rest.is_empty() && !self.is_opening
    }

    pub fn byte(&mut self) -> u8 {
        if self.is_opening {
            return 15;
        }
        let Some((first, rest)) = self.rest.split_first() else {
            return 0;
        };
        self.rest = rest;
        *first
    }

    /// Returns true with a probability of 1 / `parts`.
    pub fn one_in(&mut self, parts: u8) -> bool {
        self.byte().is_multiple_of(parts)
    }

    /// Returns a number below `end`, which must not be 0.
    pub fn below(&mut self, end: usize) -> usize {
        let low = usize::from(self.byte());
        let high = if end > 256 {
            usize::from(self.byte()) << 8
        } else {
            0
        };
        (high | low) % end
    }

    pub fn pick<'b, T>(&mut self, list: &'b [T]) -> &'b T {
        &list[if self.is_opening {
            list.len() - 1
        } else {
            self.below(list.len())
        }]
    }

    /// Returns one of `EDGES`, or a small number.
    pub fn number(&mut self) -> u64 {
        let byte = self.byte();
        EDGES
            .get(usize::from(byte))
            .copied()
            .unwrap_or(u64::from(byte))
    }

    /// Returns one of the samples: unchanged, damaged, or with extreme numbers.
    pub fn frame(&mut self, samples: &[Vec<u8>]) -> Vec<u8> {
        if let Some((first, rest)) = self.opening.split_first() {
            self.opening = rest;
            return first.clone();
        }
        let mut frame = self.pick(samples).clone();
        match self.byte() % 5 {
            0 => self.damage(&mut frame, samples),
            1 | 2 => (0..=self.byte() % DAMAGES_MAX).for_each(|_| self.make_extreme(&mut frame)),
            _ => {}
        }
        frame
    }

    /// Sets a number of the message to one of `EXTREMES`, if the message stays valid.
    fn make_extreme(&mut self, frame: &mut Vec<u8>) {
        let Some(row) = KINDS
            .iter()
            .find(|row| frame.first() == Some(&(row.kind as u8)))
        else {
            return;
        };
        let numbers: Vec<_> = row.fields.iter().filter(|field| field.size <= 8).collect();
        let number = *self.pick(&EXTREMES);
        let mut changed = frame.clone();
        let body = row
            .fields
            .last()
            .map_or(HEADER_SIZE, |last| last.offset + last.size);
        let (at, size) = match self.byte() % 4 {
            // A body has varints, and records of 32-bit numbers.
            0 if body < frame.len() => (body + self.below(frame.len() - body), 0),
            1 if body < frame.len() => (body + self.below(frame.len() - body), 4),
            _ if numbers.is_empty() => return,
            _ => {
                let field = self.pick(&numbers);
                (field.offset, field.size)
            }
        };
        if size == 0 {
            let mut varint = wire::Writer::new();
            varint.varint(number);
            changed.splice(at..=at, varint.bytes);
        } else if let Some(bytes) = changed.get_mut(at..at + size) {
            bytes.copy_from_slice(&number.min(u64::MAX >> (64 - 8 * size)).to_le_bytes()[..size]);
        }
        if wire::Message::decode(&changed).is_ok() {
            *frame = changed;
        }
    }

    /// Damages valid bytes.
    pub fn damage(&mut self, bytes: &mut Vec<u8>, others: &[Vec<u8>]) {
        for _ in 0..=self.byte() % DAMAGES_MAX {
            self.damage_once(bytes, others);
        }
    }

    fn damage_once(&mut self, bytes: &mut Vec<u8>, others: &[Vec<u8>]) {
        let at = self.below(bytes.len() + 1);
        let end = (at + 1 + self.below(40)).min(bytes.len());
        match self.byte() % 8 {
            0 => {
                let bit = 1 << (self.byte() % 8);
                if let Some(byte) = bytes.get_mut(at) {
                    *byte ^= bit;
                }
            }
            1 => {
                let value = self.byte();
                if let Some(byte) = bytes.get_mut(at) {
                    *byte = value;
                }
            }
            2 => {
                let number = self.number().to_le_bytes();
                let size = [1, 2, 4, 8][self.below(4)].min(bytes.len() - at);
                bytes[at..at + size].copy_from_slice(&number[..size]);
            }
            3 => bytes.truncate(at),
            4 => drop(bytes.drain(at.min(end)..end)),
            5 => {
                let copy = bytes[at.min(end)..end].to_vec();
                bytes.splice(at..at, copy);
            }
            6 => {
                let other = self.pick(others);
                let from = self.below(other.len() + 1);
                bytes.truncate(at);
                bytes.extend_from_slice(&other[from..]);
            }
            _ => self.damage_field(bytes),
        }
    }

    /// Overwrites a field in the fixed part of a message, or the header field that holds the length
    /// of that part.
    fn damage_field(&mut self, bytes: &mut [u8]) {
        let Some(row) = KINDS
            .iter()
            .find(|row| bytes.first() == Some(&(row.kind as u8)))
        else {
            return;
        };
        let number = self.number().to_le_bytes();
        let which = self.below(row.fields.len() + 1);
        let (offset, size) = row
            .fields
            .get(which)
            .map_or((HEADER_SIZE - 8, 8), |field| (field.offset, field.size));
        if let Some(field) = bytes.get_mut(offset..offset + size.min(8)) {
            field.copy_from_slice(&number[..size.min(8)]);
        }
    }
}

/// Sets a field of the fixed part, if this kind of message has it.
pub fn set_field(frame: &mut [u8], name: &str, value: u64) {
    let Some(row) = KINDS
        .iter()
        .find(|row| frame.first() == Some(&(row.kind as u8)))
    else {
        return;
    };
    let Some(field) = row.fields.iter().find(|field| field.name == name) else {
        return;
    };
    if let Some(bytes) = frame.get_mut(field.offset..field.offset + field.size) {
        bytes.copy_from_slice(&value.to_le_bytes()[..field.size]);
    }
}

/// Reads a field of the fixed part, if this kind of message has it.
pub fn field(frame: &[u8], name: &str) -> Option<u64> {
    let row = KINDS
        .iter()
        .find(|row| frame.first() == Some(&(row.kind as u8)))?;
    let field = row
        .fields
        .iter()
        .find(|field| field.name == name && field.size <= 8)?;
    let mut value = [0; 8];
    value[..field.size].copy_from_slice(frame.get(field.offset..field.offset + field.size)?);
    Some(u64::from_le_bytes(value))
}
