//! Layout of a log entry: the leader's time stamp, then the accepted requests as received.

use crate::{DecodeError, Record, WallTime};

#[derive(Debug, bilrost::Message)]
struct LogEntry<'a> {
    #[bilrost(1)]
    stamp: WallTime,
    #[bilrost(tag(2), encoding(unpacked<plainbytes>))]
    requests: Vec<&'a [u8]>,
}

pub fn encode_entry<'a>(stamp: WallTime, frames: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    LogEntry { stamp, requests: frames.into_iter().collect() }.to_record()
}

/// Returns the time stamp and the requests of an entry, or an error if any part of it is malformed or unknown.
/// The empty entries of Raft are an error too: they have no stamp.
pub fn decode_entry(data: &[u8]) -> Result<(WallTime, Vec<&[u8]>), DecodeError> {
    if data.is_empty() {
        return Err(DecodeError::Body { what: "the entry is empty" });
    }
    let LogEntry { stamp, requests } = LogEntry::from_record(data)?;
    Ok((stamp, requests))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_round_trips() {
        let data = encode_entry(WallTime(7), [&b"one"[..], b"", b"three"]);
        assert_eq!(decode_entry(&data).unwrap(), (WallTime(7), vec![&b"one"[..], b"", b"three"]));
        assert!(decode_entry(&data[..data.len() - 1]).is_err());
        assert!(decode_entry(b"").is_err());
        assert_eq!(decode_entry(&[&data[..], &[9 << 2, 1]].concat()), Err(DecodeError::UnknownField));
    }
}
