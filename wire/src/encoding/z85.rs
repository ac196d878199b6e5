//! Keys as text in Z85 (ZeroMQ RFC 32). libzmq's own decoder accepts characters that are not Z85,
//! so it is not used.

const DIGITS: &[u8; 85] =
    b"0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ.-:+=^!/*?&<>()[]{}@%$#";

/// Encodes a key as 40 characters.
pub fn z85(key: &[u8; 32]) -> String {
    let mut text = String::with_capacity(40);
    for group in key.as_chunks::<4>().0 {
        let value = u32::from_be_bytes(*group);
        for power in [85u32.pow(4), 85u32.pow(3), 85u32.pow(2), 85, 1] {
            text.push(char::from(DIGITS[(value / power % 85) as usize]));
        }
    }
    text
}

/// Parses 40 characters of Z85; `None` if the text is invalid.
pub fn parse_z85(text: &str) -> Option<[u8; 32]> {
    if text.len() != 40 {
        return None;
    }
    let mut key = [0; 32];
    let (groups, _) = text.as_bytes().as_chunks::<5>();
    for (group, bytes) in groups.iter().zip(key.as_chunks_mut().0) {
        let mut value = 0u64;
        for digit in group {
            let position = DIGITS.iter().position(|d| d == digit)?;
            value = value * 85 + position as u64;
        }
        *bytes = u32::try_from(value).ok()?.to_be_bytes();
    }
    Some(key)
}
