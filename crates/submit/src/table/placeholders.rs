//! Finds mistakes in the way a request uses placeholders.

use client::JobRequest;
use client::report::{Failure, Notes};
use client::request::{StoredSource, Text};
use job::{FILE_COLUMN, LINE_COLUMN, Substitute, TemplateNames, column_variable};

use super::LocalRows;

/// The statements of awk that can stand alone between braces.
const AWK_STATEMENTS: [&str; 5] = ["print", "next", "nextfile", "exit", "getline"];

impl LocalRows {
    /// Fails if a path that this computer has to resolve has a value that only workers know.
    pub fn check_paths(&self, request: &JobRequest) -> Result<(), Failure> {
        let inputs = request.input.iter();
        let inputs = inputs.filter(|word| StoredSource::parse(word).is_none());
        let paths = inputs
            .map(|word| ("--input", word))
            .chain(request.stdin.iter().map(|word| ("--stdin", word)))
            .chain(request.get.iter().map(|word| ("--get", word)));

        for (option, word) in paths {
            self.names()
                .check_for_client(&word.0)
                .map_err(|error| Failure::usage(format!("{option} {word}: {error}")))?;
        }
        Ok(())
    }

    /// Warns about each likely mistake in the way the command uses the table.
    pub fn warn(&self, request: &JobRequest, notes: &dyn Notes) {
        let names = self.names();
        let command = &request.command;
        let Some(first) = names.columns.first() else {
            return;
        };

        let words = || command.iter().chain(&request.shell);
        let is_used =
            words().any(|word| has_cell(&names, word) || Text::from("ZG_PARAM_").is_in(&word.0));
        let of_parallel = ["{}", "{.}", "{/}", "{//}", "{/.}", "{1}"];
        let found = of_parallel
            .iter()
            .find(|text| words().any(|word| Text::from(text).is_in(&word.0)));
        if let Some(text) = found.filter(|_| !is_used) {
            notes.warn(&format!(
                "warning: {text} is not replaced; for this job's values, write {{{first}}}"
            ));
        }

        for (word, column) in misspelled_columns(&names, &templates(request)) {
            notes.warn(&format!(
                "warning: {{{word}}} is not replaced; did you mean {{{column}}}?"
            ));
        }

        let is_shell = |word: &Text| {
            ["sh", "bash", "dash", "zsh", "ksh"]
                .iter()
                .any(|name| word.as_path().ends_with(name))
        };
        let takes_script = |word: &Text| {
            word.0.starts_with(b"-") && !word.0.starts_with(b"--") && word.0.ends_with(b"c")
        };
        let after_shell = command.iter().skip_while(|word| !is_shell(word));
        if after_shell
            .skip_while(|word| !takes_script(word))
            .nth(1)
            .is_some_and(|script| has_cell(&names.without_replace(), script))
        {
            notes.warn(
                "warning: values in the script of sh -c are not quoted, and may run as code; use --shell 'SCRIPT'",
            );
        }
    }
}

/// Returns true if a word has a column or the text of `-I`.
fn has_cell(names: &TemplateNames<'_>, word: &Text) -> bool {
    let mut found = names.find(&word.0).into_iter();
    found.any(|it| matches!(it.by, Substitute::Cell(..) | Substitute::Replaced))
}

/// Returns all texts of a request in which placeholders are replaced.
fn templates(request: &JobRequest) -> Vec<String> {
    let singles = [
        &request.shell,
        &request.stdin,
        &request.get,
        &request.cwd,
        &request.stdout,
        &request.stderr,
        &request.host_stdin,
    ];
    let texts = (request.command.iter().chain(&request.input))
        .chain(singles.into_iter().flatten())
        .chain(request.env.iter().flat_map(|variable| &variable.value))
        .map(|text| String::from_utf8_lossy(&text.0).into_owned());
    texts
        .chain(request.output.iter().map(ToString::to_string))
        .collect()
}

/// Returns each unused column that a word in braces resembles, with that word.
fn misspelled_columns<'a>(
    names: &TemplateNames<'a>,
    templates: &'a [String],
) -> Vec<(&'a str, &'a str)> {
    let words = templates.iter().flat_map(|text| braced_words(text));
    let words = words.filter(|word| !names.columns.contains(word));
    let words = Vec::from_iter(words.filter(|word| !AWK_STATEMENTS.contains(word)));

    let mut found = Vec::new();
    for column in &names.columns {
        if let Some(word) = words.iter().find(|word| is_near_miss(word, column))
            && !templates.iter().any(|text| uses(names, text, column))
        {
            found.push((*word, *column));
        }
    }
    found
}

fn uses(names: &TemplateNames<'_>, text: &str, column: &str) -> bool {
    let mut found = names.find(text.as_bytes()).into_iter();
    text.contains(&column_variable(column))
        || found.any(|it| match it.by {
            Substitute::Cell(used, _) => used == column,
            by => by == Substitute::Replaced && [LINE_COLUMN, FILE_COLUMN].contains(&column),
        })
}

/// Returns the `word` of each `{word}` or `{word.stem}`, but not of `${word}` or `{{word}}`.
fn braced_words(text: &str) -> impl Iterator<Item = &str> {
    text.match_indices('{').filter_map(|(at, _)| {
        let (inner, _) = text[at + 1..].split_once('}')?;
        let word = match inner.rsplit_once('.') {
            Some((word, "name" | "stem" | "dir")) => word,
            _ => inner,
        };

        let is_of_name = |it: char| it.is_alphanumeric() || ['_', '-'].contains(&it);
        (word.chars().all(is_of_name) && !text[..at].ends_with(['$', '{'])).then_some(word)
    })
}

/// Allows one typing error for every three letters, up to two, and ignores case.
fn is_near_miss(word: &str, column: &str) -> bool {
    let errors_max = (word.len().max(column.len()) / 3).min(2);
    strsim::osa_distance(&word.to_lowercase(), &column.to_lowercase()) <= errors_max
}

#[cfg(test)]
mod tests {
    use super::*;

    fn misspelled(text: &str) -> String {
        let names = TemplateNames {
            columns: vec!["seed", "point", "x", "file"],
            replace: None,
        };
        let templates = [text.to_owned()];
        let found = misspelled_columns(&names, &templates).into_iter();
        Vec::from_iter(found.map(|(word, column)| format!("{word}:{column}"))).join(" ")
    }

    #[test]
    fn a_word_that_resembles_an_unused_column_is_reported() {
        assert_eq!(
            misspelled("run {sed} {X} {fiel.stem}"),
            "sed:seed X:x fiel:file"
        );
    }

    #[test]
    fn other_braces_are_not_reported() {
        for text in [
            "run {sed} {seed}",
            "run {sed} $ZG_PARAM_seed",
            "awk '{print}' ${sed} {{sed}} {} {y} a{2} {#} {sed,x} {other}",
        ] {
            assert_eq!(misspelled(text), "", "{text}");
        }
    }
}
