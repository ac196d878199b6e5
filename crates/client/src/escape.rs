//! Makes text safe to show on a terminal, or to paste into a shell.

use std::ffi::OsStr;
use std::path::Path;

/// Quotes an argument for a shell, if necessary.
pub fn quoted(word: impl AsRef<OsStr>) -> String {
    let word = job::shell_word(word.as_ref().as_encoded_bytes());
    String::from_utf8_lossy(&word).into_owned()
}

/// Replaces control characters in untrusted text, such as a file name: they could move the cursor
/// or reverse the text.
pub fn printable(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    let moves = |c: char| {
        c.is_control()
            || matches!(c, '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
    };
    text.chars()
        .map(|c| if moves(c) { '\u{fffd}' } else { c })
        .collect()
}

pub fn printable_path(path: &Path) -> String {
    printable(path.as_os_str().as_encoded_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_have_quotes_if_a_shell_needs_them() {
        let words = ["a/b-1.txt", "häuser", "", "a b", "*.fa", "it's $X"].map(quoted);
        assert_eq!(
            words,
            [
                "a/b-1.txt",
                "häuser",
                "''",
                "'a b'",
                "'*.fa'",
                r"'it'\''s $X'"
            ]
        );
    }

    #[test]
    fn control_characters_are_replaced() {
        assert_eq!(
            printable(b"a\x1b[2Jb\n\xff"),
            "a\u{fffd}[2Jb\u{fffd}\u{fffd}"
        );
        assert_eq!(printable("a\u{202e}b".as_bytes()), "a\u{fffd}b");
    }
}
