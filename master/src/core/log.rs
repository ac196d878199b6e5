//! Layout of a log entry: the name of the build that wrote it, then a record with the leader's time
//! stamp and the accepted requests as received. The position of the name never changes; the format
//! of the record is specific to that build.

use wire::{BuildName, DecodeError, Reader, Record, WallTime, Writer};

#[derive(Debug, bilrost::Message)]
struct LogEntry<'a> {
    #[bilrost(1)]
    stamp: WallTime,
    #[bilrost(tag(2), encoding(unpacked<plainbytes>))]
    requests: Vec<&'a [u8]>,
}

/// Puts the name of a build before the record from `encode_entry`.
pub fn with_build(build: &BuildName, record: &[u8]) -> Vec<u8> {
    let mut to = Writer::new();
    to.string(build.as_str().as_bytes()).raw(record);
    to.bytes
}

/// Reverses `with_build`.
pub fn split_build(data: &[u8]) -> Option<(BuildName, &[u8])> {
    let mut from = Reader::new(data);
    Some((BuildName::from_bytes(from.string().ok()?)?, from.rest()))
}

pub fn encode_entry<'a>(stamp: WallTime, frames: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    LogEntry {
        stamp,
        requests: frames.into_iter().collect(),
    }
    .to_record()
}

/// Returns the time stamp and the requests of an entry, or an error if any part of it is malformed
/// or unknown. The empty entries of Raft are an error too: they have no stamp.
pub fn decode_entry(data: &[u8]) -> Result<(WallTime, Vec<&[u8]>), DecodeError> {
    if data.is_empty() {
        return Err(DecodeError::Body {
            what: "the entry is empty",
        });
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
        assert_eq!(
            decode_entry(&data).unwrap(),
            (WallTime(7), vec![&b"one"[..], b"", b"three"])
        );
        assert!(decode_entry(&data[..data.len() - 1]).is_err());
        assert!(decode_entry(b"").is_err());
        assert_eq!(
            decode_entry(&[&data[..], &[9 << 2, 1]].concat()),
            Err(DecodeError::UnknownField)
        );
    }
}
