//! Masks the numbers and paths in a line, so that the same error of different chunks looks alike.

const NUMBER: &str = "N";
const PATH: &str = "PATH";

/// A part of a line.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Token<'a> {
    text: &'a str,
    /// The placeholder that replaces the token if it is a number or a path.
    mask: Option<&'static str>,
}

/// The line with all its numbers and paths masked.
pub fn masked(line: &str) -> String {
    let tokens = tokens(line).into_iter();
    tokens
        .map(|token| token.mask.unwrap_or(token.text))
        .collect()
}

/// Returns the common form of lines that are equal when masked. Only the parts that differ between
/// them are masked.
pub fn common_form(lines: &[&str]) -> String {
    let all: Vec<Vec<Token<'_>>> = lines.iter().map(|line| tokens(line)).collect();
    let Some(first) = all.first() else {
        return String::new();
    };
    // A line may literally contain one of the placeholders.
    if all.iter().any(|other| other.len() != first.len()) {
        return masked(lines[0]);
    }

    let mut form = String::new();
    for (position, token) in first.iter().enumerate() {
        let is_common = all.iter().all(|other| other[position] == *token);
        form += token.mask.filter(|_| !is_common).unwrap_or(token.text);
    }
    form
}

fn tokens(line: &str) -> Vec<Token<'_>> {
    let is_separator = |it: char| it.is_whitespace() || "'\"`()[]{}<>,;:=".contains(it);

    let mut tokens = Vec::new();
    let mut rest = line;
    while let Some(first) = rest.chars().next() {
        // A path in quotes may contain spaces.
        let quoted = rest
            .strip_prefix(['\'', '"'])
            .and_then(|inner| Some(inner.split_once(first)?.0))
            .filter(|inner| {
                is_path(inner) && (inner.starts_with(['/', '.']) || !inner.contains(' '))
            });
        let word = &rest[..rest.find(is_separator).unwrap_or(rest.len())];

        let length = if let Some(path) = quoted {
            let quote = plain(&rest[..1]);
            tokens.extend([quote, with_mask(path, PATH), quote]);
            path.len() + 2
        } else if word.is_empty() {
            tokens.push(plain(&rest[..first.len_utf8()]));
            first.len_utf8()
        } else {
            push_word(word, &mut tokens);
            word.len()
        };
        rest = &rest[length..];
    }
    tokens
}

fn push_word<'a>(word: &'a str, tokens: &mut Vec<Token<'a>>) {
    let bare = word.trim_end_matches(['.', '!', '?']);
    let mask = match bare {
        _ if is_number(bare) => Some(NUMBER),
        _ if is_path(bare) => Some(PATH),
        _ => None,
    };
    if let Some(mask) = mask {
        tokens.extend([with_mask(bare, mask), plain(&word[bare.len()..])]);
        return;
    }

    // Numbers within the word, as in `sample12` or `1.5GiB`.
    let mut rest = word;
    while let Some(start) = rest.find(|it: char| it.is_ascii_digit()) {
        let digits = &rest[start..];
        let length = digits
            .find(|it: char| !it.is_ascii_digit() && it != '.')
            .unwrap_or(digits.len());
        let length = digits[..length].trim_end_matches('.').len();
        tokens.extend([plain(&rest[..start]), with_mask(&digits[..length], NUMBER)]);
        rest = &digits[length..];
    }
    tokens.push(plain(rest));
}

/// True for a number, an address, a hash or a uuid.
fn is_number(word: &str) -> bool {
    let has_digit = word.bytes().any(|byte| byte.is_ascii_digit());
    let is_hex = |text: &str| {
        text.bytes()
            .all(|byte| byte.is_ascii_hexdigit() || byte == b'-')
    };
    let is_id = word
        .strip_prefix("0x")
        .map_or(word.len() >= 8 && is_hex(word), is_hex);
    has_digit && (is_id || word.parse::<f64>().is_ok())
}

/// True for a word with a slash, or the name of a file with a short extension. The name of an
/// exception, such as `torch.OutOfMemoryError`, is neither.
fn is_path(word: &str) -> bool {
    let is_extension = |text: &str| {
        (1..=7).contains(&text.len())
            && text.starts_with(|it: char| it.is_ascii_lowercase())
            && text
                .bytes()
                .all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
    };
    let has_extension = word
        .rsplit_once('.')
        .is_some_and(|(_, last)| is_extension(last));
    has_extension
        || word.contains('/') && word.contains(|it: char| !it.is_ascii_digit() && it != '/')
}

fn plain(text: &str) -> Token<'_> {
    Token { text, mask: None }
}

fn with_mask<'a>(text: &'a str, mask: &'static str) -> Token<'a> {
    Token {
        text,
        mask: Some(mask),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_and_paths_are_masked() {
        for (line, expected) in [
            ("loss is NaN at step 17", "loss is NaN at step N"),
            ("lr=-1e-05, epoch 3/10.", "lr=N, epoch N/N."),
            (
                "[Errno 2] No such file: '/my data/ä.csv'",
                "[Errno N] No such file: 'PATH'",
            ),
            (
                "cat: alice.fq.gz: can't open data/x",
                "cat: PATH: can't open PATH",
            ),
            (
                "torch.OutOfMemoryError: 1.5GiB at 0x7f3a",
                "torch.OutOfMemoryError: NGiB at N",
            ),
            ("KeyError: 'lr'", "KeyError: 'lr'"),
        ] {
            assert_eq!(masked(line), expected);
        }
    }

    #[test]
    fn only_what_differs_is_masked_in_a_group() {
        assert_eq!(
            common_form(&["float32 in a.py at step 7", "float32 in a.py at step 12"]),
            "float32 in a.py at step N"
        );
        assert_eq!(common_form(&["no file data/3.csv"]), "no file data/3.csv");
        assert_eq!(common_form(&["step N", "step 3"]), "step N");
    }
}
