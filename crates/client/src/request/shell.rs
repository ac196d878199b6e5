//! Checks the script of `--shell`. Values are quoted when they are substituted. Quoting yields a
//! single literal word only where the shell parses words: not inside quotes, a comment, a
//! here-document or an arithmetic expression.

use std::ops::Range;

use job::{Substitute, TemplateNames};
use wire::bytes_text;

/// A placeholder, `word`, stands where its value would not be a literal word.
#[derive(Debug, thiserror::Error)]
pub(super) enum ScriptError {
    #[error(
        "{word} is {place}, where a value could become code. zg quotes values itself: write \
         {word} outside, as in \"before \"{word}\" after\", or set a variable first: v={word}; ... \"$v\""
    )]
    Unprotected { word: String, place: &'static str },
    #[error("{word} would become part of the name ${name}: write ${{{name}}}{word}")]
    JoinsName { word: String, name: String },
    #[error("{word} would be read as a file descriptor: write a space before {sign}")]
    JoinsRedirection { word: String, sign: char },
}

/// A shell construct that has been opened and not yet closed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Construct {
    Parentheses,
    SingleQuotes,
    /// Bash's `$'…'`, in which a backslash escapes.
    DollarQuotes,
    DoubleQuotes,
    Backquotes,
    Expansion,
    Arithmetic,
}

impl Construct {
    /// Returns the construct's name, or `None` if the shell parses words inside the construct.
    fn name(self) -> Option<&'static str> {
        match self {
            Self::Parentheses => None,
            Self::SingleQuotes | Self::DollarQuotes | Self::DoubleQuotes => Some("inside quotes"),
            Self::Backquotes => Some("inside backquotes"),
            Self::Expansion => Some("inside ${...}"),
            Self::Arithmetic => Some("inside an arithmetic expression"),
        }
    }
}

/// Returns an error if a substituted value could be interpreted as code.
pub(super) fn check(script: &[u8], names: &TemplateNames<'_>) -> Result<(), ScriptError> {
    let places = places(script);
    for found in names.find(script) {
        match found.by {
            by if by.is_numeric() => {
                check_number(script, found.range.clone(), places[found.range.start])?;
                continue;
            }
            Substitute::Literal(_) | Substitute::Unknown => continue,
            Substitute::Cell(..)
            | Substitute::Replaced
            | Substitute::Number { .. }
            | Substitute::Run { .. } => {}
        }
        if let Some(place) = places[found.range.start] {
            let word = bytes_text(&script[found.range]);
            return Err(ScriptError::Unprotected { word, place });
        }
    }
    Ok(())
}

/// Returns whether the shell parses words at each byte, which is then outside all quotes.
pub(super) fn is_unquoted(script: &[u8]) -> Vec<bool> {
    places(script).iter().map(Option::is_none).collect()
}

/// Returns an error if the digits of the number at `range` would become part of a variable's name
/// or of a redirection. Numbers are not quoted.
fn check_number(
    script: &[u8],
    range: Range<usize>,
    place: Option<&str>,
) -> Result<(), ScriptError> {
    let before = &script[..range.start];
    let after = &script[range.end..];
    let word = bytes_text(&script[range]);

    let is_of_name = |byte: &&u8| byte.is_ascii_alphanumeric() || **byte == b'_';
    let length = before.iter().rev().take_while(is_of_name).count();
    let (before, name) = before.split_at(before.len() - length);
    if before.ends_with(b"$") && name.first().is_some_and(|it| !it.is_ascii_digit()) {
        let name = bytes_text(name);
        return Err(ScriptError::JoinsName { word, name });
    }

    let is_only_digits = begins_word(before) && name.iter().all(u8::is_ascii_digit);
    match after {
        [sign @ (b'<' | b'>'), ..] if is_only_digits && place.is_none() => {
            Err(ScriptError::JoinsRedirection {
                word,
                sign: char::from(*sign),
            })
        }
        _ => Ok(()),
    }
}

/// Returns true if a shell word begins after this text.
fn begins_word(before: &[u8]) -> bool {
    before
        .last()
        .is_none_or(|byte| b" \t\n;&|()".contains(byte))
}

/// Returns the enclosing construct of each byte, or `None` where the shell parses words.
fn places(script: &[u8]) -> Vec<Option<&'static str>> {
    use Construct::*;
    let mut places = Vec::with_capacity(script.len());
    let mut open: Vec<Construct> = Vec::new();
    // The delimiters of the here-documents that begin after this line.
    let mut documents: Vec<Vec<u8>> = Vec::new();

    while places.len() < script.len() {
        let (before, rest) = script.split_at(places.len());
        let place = open.iter().rev().find_map(|construct| construct.name());
        let top = open.last().copied();
        let reads_words = matches!(top, None | Some(Parentheses));
        let begins_word = begins_word(before);

        let mut begin = |construct, length| {
            open.push(construct);
            (length, place)
        };
        let (length, place) = match (top, rest) {
            (Some(SingleQuotes | DollarQuotes), [b'\'', ..])
            | (Some(DoubleQuotes), [b'"', ..])
            | (Some(Backquotes), [b'`', ..])
            | (Some(Expansion), [b'}', ..])
            | (Some(Parentheses | Arithmetic), [b')', ..]) => {
                open.pop();
                (1, place)
            }
            (Some(SingleQuotes), _) => (1, place),
            (_, [b'\\', _, ..]) => (2, place.or(Some("after a backslash"))),
            (Some(DollarQuotes | Backquotes), _) => (1, place),
            (_, [b'`', ..]) => begin(Backquotes, 1),
            (_, [b'$', b'{', ..]) => begin(Expansion, 2),
            (_, [b'$', b'(', b'(', ..]) => begin(Arithmetic, 2),
            (_, [b'$', b'(', ..]) => begin(Parentheses, 2),
            (Some(DoubleQuotes), _) => (1, place),
            (_, [b'"', ..]) => begin(DoubleQuotes, 1),
            (_, [b'$', b'\'', ..]) => begin(DollarQuotes, 2),
            (_, [b'\'', ..]) => begin(SingleQuotes, 1),
            (Some(Arithmetic), [b'(', ..]) | (None | Some(Parentheses), [b'(', b'(', ..]) => {
                begin(Arithmetic, 1)
            }
            // The `)` in a `case` pattern would be mistaken for the end of the command.
            (_, [b'c', b'a', b's', b'e', ..]) if reads_words && begins_word && place.is_some() => {
                (rest.len(), place)
            }
            (_, [b'(', ..]) if reads_words => begin(Parentheses, 1),
            (_, [b'#', ..]) if reads_words && begins_word => {
                (line_length(rest), Some("in a comment"))
            }
            (_, [b'<', b'<', b'<', ..]) => (3, place),
            (_, [b'<', b'<', word @ ..]) if reads_words => {
                let (length, end) = document_end(word);
                documents.push(end);
                (2 + length, Some("in a here-document"))
            }
            (_, [b'\n', lines @ ..]) if reads_words => (
                1 + documents_length(lines, std::mem::take(&mut documents)),
                Some("in a here-document"),
            ),
            _ => (1, place),
        };
        places.extend(std::iter::repeat_n(place, length));
    }
    places
}

/// Parses the word after `<<`. Returns the number of bytes consumed, and the here-document's
/// delimiter.
fn document_end(word: &[u8]) -> (usize, Vec<u8>) {
    let skipped = word
        .iter()
        .take_while(|byte| b"- \t".contains(byte))
        .count();
    let length = word[skipped..]
        .iter()
        .take_while(|byte| !b" \t\n;&|<>()".contains(byte))
        .count();

    let mut end = word[skipped..][..length].to_vec();
    end.retain(|byte| !b"'\"\\".contains(byte));
    (skipped + length, end)
}

fn line_length(text: &[u8]) -> usize {
    text.iter().take_while(|byte| **byte != b'\n').count()
}

/// Returns the length in bytes of the here-documents with these delimiters at the start of `lines`.
fn documents_length(lines: &[u8], ends: Vec<Vec<u8>>) -> usize {
    let mut lines = lines.split_inclusive(|byte| *byte == b'\n');
    let mut length = 0;
    for end in ends {
        for line in lines.by_ref() {
            length += line.len();
            // An indented delimiter is valid only after `<<-`. Treating it as a line of the
            // document errs on the safe side.
            if line[..line_length(line)] == end {
                break;
            }
        }
    }
    length
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(script: &str) -> Option<String> {
        check(
            script.as_bytes(),
            &TemplateNames {
                columns: vec!["f"],
                replace: None,
            },
        )
        .err()
        .map(|error| error.to_string())
    }

    #[test]
    fn a_column_may_stand_where_the_shell_reads_words() {
        for script in [
            r#"cmd {f} > {f.stem}.txt 'a'{f}"b" \'{f} a#{f} $(wc {f}) "{{f}}" '${f}' '{g}'"#,
            "echo $((1 + (2))) ${x} `a` \"$(b \")\")\" {f} # it's\n(cat {f})",
            "cat <<'A' {f} <<B\n'\nA\n\"\nB\ncat {f} <<< {f}",
        ] {
            assert_eq!(refusal(script), None, "{script}");
        }
    }

    #[test]
    fn a_number_may_stand_anywhere_unless_it_joins_a_name_or_a_redirection() {
        let script = r#"echo "chunk {#}>" '{zg.job}' $(({#} + 1)) ${x}{#} $1{#} a{#}>b {#} >c"#;
        assert_eq!(refusal(script), None);

        for (script, advice) in [
            (r#"echo "$x{#}""#, "write ${x}{#}"),
            ("echo {#}>out", "a space before >"),
            ("echo '{zg.node}'", "inside quotes"),
        ] {
            assert!(refusal(script).unwrap().contains(advice), "{script}");
        }
    }

    #[test]
    fn a_column_is_refused_where_quoting_would_not_protect_it() {
        for (script, place) in [
            ("echo '{f}'", "inside quotes"),
            (r#"echo "a \" {f}""#, "inside quotes"),
            (r#"echo "$(cat {f})""#, "inside quotes"),
            (r"echo $'\' {f}'", "inside quotes"),
            (
                r#"echo "$(case a in a) echo "{f}";; esac)""#,
                "inside quotes",
            ),
            ("echo `cat {f}`", "inside backquotes"),
            ("echo ${x:-{f}}", "inside ${"),
            ("echo $(( (1) + {f} ))", "arithmetic"),
            (r"echo \{f}", "backslash"),
            ("echo # {f}", "comment"),
            ("cat <<E; echo\n E\n{f}\nE", "here-document"),
        ] {
            assert!(
                refusal(script).is_some_and(|why| why.contains(place) && why.contains("v={f")),
                "{script}"
            );
        }
    }
}
