//! Plain words, which mean the same to a shell as to any other program, and the quoting of all
//! other words.

/// Returns true for a letter or a digit of any script, a combining mark, or `_`.
pub fn is_word_character(character: char) -> bool {
    unicode_ident::is_xid_continue(character)
}

/// Returns true if a text has only letters, digits and `_ - + . , / : = @ %`.
pub fn is_plain(text: &[u8]) -> bool {
    let is_allowed = |character| is_word_character(character) || "-+.,/:=@%".contains(character);
    str::from_utf8(text).is_ok_and(|text| text.chars().all(is_allowed))
}

/// Quotes an argument for a POSIX shell, unless it is plain.
pub fn shell_word(value: &[u8]) -> Vec<u8> {
    if is_plain(value) && !value.is_empty() {
        value.to_vec()
    } else {
        in_quotes(value)
    }
}

/// Quotes a value that stands between these two parts of a script, so that it stays text.
pub(super) fn script_word(value: &[u8], before: &[u8], after: &[u8]) -> Vec<u8> {
    let is_of_name = |byte: &&u8| byte.is_ascii_alphanumeric() || **byte == b'_';
    let sign = before.iter().rfind(|byte| !is_of_name(byte));
    let joins_name = matches!(sign, Some(b'$' | b'~'));
    // Digits would be a file descriptor, and letters the name in an assignment.
    let joins_operator = matches!(after, [b'<' | b'>' | b'=', ..]);
    // These could make an assignment, or a list between braces.
    let has_operator = value.contains(&b'=') || value.contains(&b',');

    if joins_name || joins_operator || has_operator {
        in_quotes(value)
    } else {
        shell_word(value)
    }
}

fn in_quotes(value: &[u8]) -> Vec<u8> {
    let parts = Vec::from_iter(value.split(|&byte| byte == b'\''));
    [b"'", &*parts.join(&br"'\''"[..]), b"'"].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_text_has_the_letters_of_any_script_and_a_few_signs() {
        for text in ["--out=a/b_1.csv", "größe", "样本", "नमस्ते", "a@b:5%,+"] {
            assert!(is_plain(text.as_bytes()), "{text}");
        }
        for text in ["R&D", "a b", "it's", "$x", "a\u{a0}b", "(a)", "~", "a*"] {
            assert!(!is_plain(text.as_bytes()), "{text}");
        }
        assert!(!is_plain(b"\xff"));
    }

    #[test]
    fn a_value_in_a_script_is_quoted_only_where_it_could_join_its_neighbours() {
        let word = |value: &str, before: &str, after: &str| {
            script_word(value.as_bytes(), before.as_bytes(), after.as_bytes())
        };

        assert_eq!(word("3", "echo $x; for i in {1..", "}"), b"3");
        assert_eq!(word("3", "echo $x", ""), b"'3'");
        assert_eq!(word("root", "ls ~", ""), b"'root'");
        assert_eq!(word("a,b", "echo {x,", "}"), b"'a,b'");
    }
}
