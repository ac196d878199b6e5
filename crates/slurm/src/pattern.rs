//! Slurm's patterns for file names, such as `slurm-%A_%4a.out`.

use client::report::Failure;

/// The value of `%a` in a job that is not an array.
pub const NO_ELEMENT: &str = "4294967294";

/// Replaces each placeholder by what `value` returns for its letter and its width, which is 0 if it
/// has none. The text between the placeholders goes through `literal`.
pub fn expand(
    pattern: &str,
    literal: impl Fn(&str) -> String,
    value: impl Fn(char, usize) -> Option<String>,
) -> Result<String, Failure> {
    let mut path = String::new();
    let mut rest = pattern;
    while let Some((before, after)) = rest.split_once('%') {
        let digits = after
            .find(|character: char| !character.is_ascii_digit())
            .unwrap_or(after.len());
        let width = after[..digits]
            .parse()
            .map_or(0, |width: usize| width.min(10));
        let mut letters = after[digits..].chars();
        let letter = letters.next();
        let Some(value) = letter.and_then(|letter| value(letter, width)) else {
            let message = format!(
                "'{pattern}': unknown placeholder %{}",
                letter.map(String::from).unwrap_or_default()
            );
            return Err(Failure::usage(message).hint("See the manual's chapter on Slurm"));
        };
        path += &literal(before);
        path += &value;
        rest = letters.as_str();
    }
    Ok(path + &literal(rest))
}

/// The placeholder of a number that is padded to `width` digits.
pub fn placeholder(name: &str, width: usize) -> String {
    if width == 0 {
        format!("{{{name}}}")
    } else {
        format!("{{{name}:{width}}}")
    }
}

/// Escapes a part of a path, so that it forms no placeholder and does not affect those beside it.
pub fn escaped_part(text: &str) -> String {
    text.replace('{', "{zg.brace}").replace('$', "{zg.dollar}")
}
