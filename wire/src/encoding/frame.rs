//! Frames on a stream of bytes: the length of the body as a little-endian `u32`, a header of `N`
//! bytes, and the body.

use std::io::{self, ErrorKind, Read};

const LENGTH_SIZE: usize = 4;

/// A frame that was taken from a buffer.
#[derive(Debug, PartialEq, Eq)]
pub struct Frame<'a> {
    pub body: &'a [u8],
    /// The bytes that follow the frame.
    pub rest: &'a [u8],
}

/// Appends a frame whose body consists of these parts.
pub fn append(to: &mut Vec<u8>, header: &[u8], parts: &[&[u8]]) {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    to.reserve(LENGTH_SIZE + header.len() + length);
    to.extend((length as u32).to_le_bytes());
    to.extend(header);
    for part in parts {
        to.extend(*part);
    }
}

/// Returns the first frame of a buffer, or `None` if it is incomplete.
pub fn split<const N: usize>(buffer: &[u8], size_max: usize) -> io::Result<Option<Frame<'_>>> {
    let Some((length, rest)) = buffer.split_first_chunk() else {
        return Ok(None);
    };
    let length = checked(*length, size_max)?;

    let parts = rest.get(N..).and_then(|rest| rest.split_at_checked(length));
    Ok(parts.map(|(body, rest)| Frame { body, rest }))
}

/// Reads a frame, and returns its header and its body.
pub fn read<const N: usize>(
    from: &mut impl Read,
    size_max: usize,
) -> io::Result<([u8; N], Vec<u8>)> {
    let mut length = [0; LENGTH_SIZE];
    from.read_exact(&mut length)?;

    let mut header = [0; N];
    let mut body = vec![0; checked(length, size_max)?];
    from.read_exact(&mut header)?;
    from.read_exact(&mut body)?;
    Ok((header, body))
}

/// The other end may be hostile, so a body of more than `size_max` bytes is an error.
fn checked(length: [u8; LENGTH_SIZE], size_max: usize) -> io::Result<usize> {
    let length = u32::from_le_bytes(length) as usize;
    if length > size_max {
        return Err(ErrorKind::InvalidData.into());
    }
    Ok(length)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_is_taken_only_when_it_is_complete_and_small_enough() {
        let mut bytes = Vec::new();
        append(&mut bytes, &[7], &[b"a", b"bc"]);
        assert_eq!(bytes, b"\x03\0\0\0\x07abc");

        for cut in 0..bytes.len() {
            assert_eq!(split::<1>(&bytes[..cut], 3).expect("it is small"), None);
            assert!(read::<1>(&mut &bytes[..cut], 3).is_err());
        }
        assert!(split::<1>(&bytes, 2).is_err() && read::<1>(&mut &bytes[..], 2).is_err());

        bytes.push(b'd');
        let frame = split::<1>(&bytes, 3)
            .expect("it is small")
            .expect("it is complete");
        assert_eq!([frame.body, frame.rest], [&b"abc"[..], b"d"]);
        assert_eq!(
            read(&mut &bytes[..], 3).expect("it is complete"),
            ([7], b"abc".to_vec())
        );
    }
}
