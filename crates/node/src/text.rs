//! Decodes the text files that users write: sheets, lists, pipelines, settings and ignore files.
//!
//! A byte order mark selects the encoding, which is UTF-8 otherwise. No other encoding is guessed,
//! because a wrong guess changes values without an error.

use std::borrow::Cow;
use std::path::Path;
use std::{fs, io};

/// The first bytes of `.xlsx` and `.ods` files, and of `.xls` files.
const WORKBOOK_BEGINNINGS: [&[u8]; 2] = [b"PK\x03\x04", b"\xd0\xcf\x11\xe0"];

/// Bytes that are not text.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TextError {
    #[error("line {line} is not UTF-8 text. Save the file as UTF-8 (in Excel: CSV UTF-8)")]
    Encoding { line: usize },
    #[error(
        "line {line} has a NUL byte, so the file is binary, or UTF-16 without a byte order mark. \
         Save it as UTF-8"
    )]
    Nul { line: usize },
    #[error("it is a workbook or an archive, not text. Save the sheet as CSV UTF-8")]
    Workbook,
}

impl From<TextError> for io::Error {
    fn from(error: TextError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// Returns the text without its byte order mark, and with `\n` for every line end.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, TextError> {
    if WORKBOOK_BEGINNINGS
        .iter()
        .any(|beginning| bytes.starts_with(beginning))
    {
        return Err(TextError::Workbook);
    }

    let (mut text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    if text.contains('\r') {
        text = text.replace("\r\n", "\n").replace('\r', "\n").into();
    }

    let line_of = |character| Some(line_at(&text, text.find(character)?));
    if let Some(line) = line_of('\0') {
        return Err(TextError::Nul { line });
    }
    if is_malformed && let Some(line) = line_of(char::REPLACEMENT_CHARACTER) {
        return Err(TextError::Encoding { line });
    }
    Ok(text)
}

/// Reads and decodes a file.
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    read_from(fs::File::open(path)?)
}

/// Reads and decodes a stream, up to its end.
pub fn read_from(mut reader: impl io::Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes)?;
    Ok(decode(&bytes)?.into_owned())
}

pub fn has_byte_order_mark(bytes: &[u8]) -> bool {
    encoding_rs::Encoding::for_bom(bytes).is_some()
}

/// The number of the line, from 1, that has the byte at this offset of a decoded text.
pub fn line_at(text: &str, offset: usize) -> usize {
    1 + text[..offset].matches('\n').count()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "Müller\n样本\n";

    fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(to_bytes).collect()
    }

    #[test]
    fn byte_order_marks_and_line_ends_do_not_change_the_text() {
        let marked = format!("\u{feff}{}", TEXT.replace('\n', "\r\n"));
        for bytes in [
            TEXT.replace('\n', "\r").into_bytes(),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
            marked.into_bytes(),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(TEXT), "{bytes:?}");
        }
    }

    #[test]
    fn other_encodings_and_workbooks_are_refused() {
        let in_line = |line| Err(TextError::Encoding { line });

        assert_eq!(decode(b"name\rAnn\r\nM\xfcller\n"), in_line(3));
        assert_eq!(
            decode(&utf16("name\n", u16::to_le_bytes)),
            Err(TextError::Nul { line: 1 })
        );
        assert_eq!(decode(b"PK\x03\x04\x14\0"), Err(TextError::Workbook));
    }
}
