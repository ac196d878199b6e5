//! Text encodings of bytes. Each value has exactly one encoding, except that uuids are parsed in
//! either case.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;

/// Formats bytes as hexadecimal, with two lower-case digits for each byte.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Parses exactly `N` bytes from hexadecimal text.
pub fn from_hex<const N: usize>(text: &str) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    for (at, byte) in bytes.iter_mut().enumerate() {
        *byte = u8::from_str_radix(text.get(2 * at..2 * at + 2)?, 16).ok()?;
    }
    (hex(&bytes) == text).then_some(bytes)
}

/// Formats a uuid whose bytes are in text order.
pub fn uuid(bytes: [u8; 16]) -> String {
    let digits = hex(&bytes);
    [
        &digits[..8],
        &digits[8..12],
        &digits[12..16],
        &digits[16..20],
        &digits[20..],
    ]
    .join("-")
}

/// Parses a uuid into bytes in text order.
pub fn from_uuid(text: &str) -> Option<[u8; 16]> {
    let text = text.to_ascii_lowercase();
    from_hex(&text.replace('-', "")).filter(|bytes| uuid(*bytes) == text)
}

/// Formats the address of an agreement.
pub fn address(bytes: [u8; 20]) -> String {
    format!("0x{}", hex(&bytes))
}

pub fn from_address(text: &str) -> Option<[u8; 20]> {
    text.strip_prefix("0x").and_then(from_hex)
}

pub fn base64(bytes: &[u8]) -> String {
    BASE64_STANDARD.encode(bytes)
}

pub fn from_base64(text: &str) -> Option<Vec<u8>> {
    BASE64_STANDARD.decode(text).ok()
}

/// Decodes percent-encoded text, such as `%41` for `A`.
pub fn unescaped(text: &str) -> Option<String> {
    let mut parts = text.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        bytes.extend(from_hex::<1>(&digits.to_ascii_lowercase())?);
        bytes.extend(rest.as_bytes());
    }
    String::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_value_has_one_text() {
        assert_eq!(from_hex("00ff"), Some([0, 255]));
        for text in ["00FF", "00f", "00ff0", "+0ff", "0ü0", ""] {
            assert_eq!(from_hex::<2>(text), None, "{text}");
        }
        let text = "01234567-89ab-cdef-0123-456789abcdef";
        assert_eq!(uuid(from_uuid(&text.to_uppercase()).unwrap()), text);
        assert_eq!(from_uuid(&text.replace('-', "")), None);
    }
}
