//! Readable text for bytes.

/// Formats bytes as lower-case hexadecimal.
pub fn hex(bytes: &[u8]) -> String {
    use std::fmt::Write;
    bytes
        .iter()
        .fold(String::with_capacity(bytes.len() * 2), |mut text, byte| {
            let _ = write!(text, "{byte:02x}");
            text
        })
}

/// Parses hexadecimal digits; `None` if the text is invalid.
pub fn parse_hex(text: &str) -> Option<Vec<u8>> {
    let digits: Option<Vec<u32>> = text.chars().map(|c| c.to_digit(16)).collect();
    let digits = digits.filter(|digits| digits.len() % 2 == 0)?;
    let pairs = digits.as_chunks().0.iter();
    Some(pairs.map(|[high, low]| (high << 4 | low) as u8).collect())
}

/// Converts bytes that may not be UTF-8 to readable text, cut off after 120 characters.
pub fn bytes_text(bytes: &[u8]) -> String {
    shortened(bytes, 120)
}

/// Converts the detail of an `error` message to text. Its end often has the next step, so the limit
/// is far above the length of any sentence.
pub fn detail_text(detail: &[u8]) -> String {
    shortened(detail, 2_000)
}

fn shortened(bytes: &[u8], characters_max: usize) -> String {
    let text = String::from_utf8_lossy(bytes);
    if text.chars().count() <= characters_max {
        return text.into_owned();
    }
    text.chars().take(characters_max).chain(['…']).collect()
}
