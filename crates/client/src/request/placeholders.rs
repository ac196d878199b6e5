//! Checks the placeholders that a user has typed against the job's table.
//!
//! A *plain word* has only placeholders and plain text (`job::is_plain`). It cannot be a script in
//! any language, so any value may be put into it, and a name between braces in it can only be meant
//! as a placeholder. No rule here depends on the name of a program.

use std::ops::Range;

use job::{
    ChunkValues, FILE_COLUMN, PlaceholderValues, Substitute, TemplateNames, VARIABLE_PREFIX,
    column_variables, is_plain, is_word_character,
};
use wire::job::{FactorRows, JobTable, count_of};
use wire::{ArraySpec, bytes_text};

use super::{JobRequest, OutputPattern, Text, shell};
use crate::jobs::selector::can_be_name;
use crate::{ClientError, LoadedTable};

/// The words with which a statement of awk can begin that has nothing but words.
#[rustfmt::skip]
const AWK_STATEMENTS: [&str; 10] = [
    "print", "printf", "next", "nextfile", "exit", "getline", "break", "continue", "delete", "return",
];
const PATH_SUFFIXES: [&str; 3] = [".name", ".stem", ".dir"];

#[derive(Debug, thiserror::Error)]
enum TypedError {
    #[error(
        "{{{name}}} is not a column; {columns}. For the text itself, write {{zg.brace}}{name}}}"
    )]
    NoColumn { name: String, columns: String },
    #[error(
        "{VARIABLE_PREFIX}{name} would not be set, because '{name}' is not a column; {columns}"
    )]
    NoVariable { name: String, columns: String },
    #[error(
        "row {row} would put '{value}' into the argument '{argument}', where it could be read as code. \
         For a shell's script, use --shell instead of sh -c: it quotes each value. For other code, pass \
         {placeholder} as its own argument. If the argument is no code, insert the value unquoted: \
         --shell 'program \"before \"{placeholder}\" after\"'"
    )]
    NotPlain {
        row: u64,
        value: String,
        argument: String,
        placeholder: String,
    },
    #[error(
        "--shell quotes {placeholder}, so row {row} would run a program named '{value}'. To run each \
         row as a command, write: -- bash -c {placeholder}"
    )]
    WholeCommand {
        row: u64,
        value: String,
        placeholder: String,
    },
}

impl From<TypedError> for ClientError {
    fn from(error: TypedError) -> Self {
        Self::Request(error.to_string())
    }
}

/// The texts in which a request could name columns, before its table is known.
#[derive(Default)]
pub struct UsedColumns(Vec<Vec<u8>>);

impl UsedColumns {
    /// Returns true if a text has the placeholder or the environment variable of this column.
    pub fn contains(&self, column: &str) -> bool {
        let variables = column_variables(column).map(Text::from);
        self.0.iter().any(|text| {
            let mut braced = braced_texts(text);
            braced.any(|(_, inner)| names_column(inner, column).is_some())
                || !column.is_empty() && variables.iter().any(|variable| variable.is_in(text))
        })
    }

    /// Returns the first name after `VARIABLE_PREFIX` that must have been meant as a column, and is
    /// none: no column is used at all, or one differs only in case.
    fn unknown_variable(&self, columns: &[&str]) -> Option<String> {
        let uses_none = !columns.iter().any(|column| self.contains(column));
        let variables = Vec::from_iter(columns.iter().flat_map(|column| column_variables(column)));
        let is_unknown = |name: &str| {
            let own = format!("{VARIABLE_PREFIX}{name}");
            let is_similar = variables.iter().any(|it| it.eq_ignore_ascii_case(&own));
            !name.is_empty() && !variables.contains(&own) && (uses_none || is_similar)
        };

        self.0.iter().find_map(|text| {
            let text = String::from_utf8_lossy(text);
            let rests = text.split(VARIABLE_PREFIX).skip(1);
            let mut names = rests.flat_map(|rest| rest.split(|it| !is_word_character(it)).next());
            names.find(|name| is_unknown(name)).map(str::to_owned)
        })
    }
}

impl JobRequest {
    /// Returns false for the printed definition of a job, and for a job of Slurm's commands. Neither
    /// is checked as the options that a user has typed.
    pub fn is_typed(&self) -> bool {
        self.submit_dir.is_none() && !self.slurm
    }

    /// Refuses a name that would not select the job.
    pub fn check_name(&self) -> Result<(), ClientError> {
        match self.name.as_ref().map(Text::to_string) {
            Some(name) if self.is_typed() && !name.is_empty() && !can_be_name(&name) => {
                let why = format!(
                    "other commands would not read '{name}' as the name of this job. Choose another, such as run-1"
                );
                Err(ClientError::field("name", why))
            }
            Some(_) | None => Ok(()),
        }
    }

    pub fn used_columns(&self) -> UsedColumns {
        let mut texts = Vec::new();
        self.clone()
            .for_each_template(|text, _| texts.push(text.clone()));
        UsedColumns(texts)
    }

    /// Gives placeholders the case of their columns. Refuses those that name no column, and values
    /// that could be read as code.
    pub fn settle_placeholders(&mut self, table: &LoadedTable) -> Result<(), ClientError> {
        if table.table.is_empty() {
            return Ok(());
        }
        self.table.check_lists()?;

        let replace = self.replace.clone();
        let names = TemplateNames {
            columns: table.table.columns(),
            replace: replace.as_ref().map(|text| &text.0[..]),
        };

        // A name that the user has just typed in one case means something else in another.
        let factors = &table.table.factors;
        let lists = factors
            .iter()
            .filter(|factor| matches!(factor.rows, FactorRows::Values { .. }));
        let mut spelled = Vec::from_iter(lists.flat_map(|list| list.columns.clone()));
        self.for_each_template(|text, _| {
            for found in names.find(text) {
                if let Substitute::Cell(column, _) = found.by {
                    spelled.push(column.to_owned());
                }
            }
        });

        let mut uses_column = false;
        self.for_each_template(|text, is_script| {
            *text = with_exact_case(text, &names, is_script, &spelled);
            uses_column |= names.uses_row(text);
        });

        let mut unknown = None;
        self.for_each_template(|text, is_script| {
            if unknown.is_none() {
                unknown = unknown_name(text, &names, is_script, uses_column);
            }
        });
        if let Some(name) = unknown {
            let columns = list_columns(&table.table);
            return Err(TypedError::NoColumn { name, columns }.into());
        }

        if let Some(name) = self.used_columns().unknown_variable(&names.columns) {
            let columns = list_columns(&table.table);
            return Err(TypedError::NoVariable { name, columns }.into());
        }

        self.check_values(table, &names)
    }

    /// Visits each text in which placeholders are replaced, and whether it is the script of
    /// `--shell`.
    fn for_each_template(&mut self, mut visit: impl FnMut(&mut Vec<u8>, bool)) {
        let singles = [
            &mut self.stdin,
            &mut self.get,
            &mut self.cwd,
            &mut self.stdout,
            &mut self.stderr,
            &mut self.host_stdin,
        ];
        let values = self.env.iter_mut().flat_map(|variable| &mut variable.value);
        let lists = self.command.iter_mut().chain(&mut self.input).chain(values);
        for text in lists.chain(singles.into_iter().flatten()) {
            visit(&mut text.0, false);
        }

        for pattern in &mut self.output {
            let mut text = pattern.clone().into_bytes();
            visit(&mut text, false);
            *pattern = OutputPattern::unchecked(text);
        }
        if let Some(script) = &mut self.shell {
            visit(&mut script.0, true);
        }
    }

    /// Refuses a value that is not plain where it would not stay one literal word.
    fn check_values(
        &self,
        table: &LoadedTable,
        names: &TemplateNames<'_>,
    ) -> Result<(), ClientError> {
        // Each placeholder to check, with its argument. `None` stands for the script.
        let mut places = Vec::new();
        for argument in &self.command {
            if !is_plain_word(&argument.0, names, &[]) {
                let of_row = names
                    .find(&argument.0)
                    .into_iter()
                    .filter(|found| found.by.is_of_row());
                places.extend(of_row.map(|found| (&argument.0[found.range], Some(argument))));
            }
        }
        if let Some(script) = self.shell.as_ref().map(|script| script.0.trim_ascii())
            && let [only] = &names.find(script)[..]
            && only.range.len() == script.len()
            && !matches!(only.by, Substitute::Cell(FILE_COLUMN, _))
        {
            places.extend(only.by.is_of_row().then_some((script, None)));
        }
        if places.is_empty() {
            return Ok(());
        }

        let array = self.chunks(&table.table);
        job::check_array(&table.table, &array)?;
        for row in rows_to_check(&table.table, &array) {
            let values = ChunkValues {
                row: &table.row(row)?,
                replace: names.replace,
                placeholders: PlaceholderValues::default(),
            };
            for (placeholder, argument) in &places {
                let value = values.argument(placeholder);
                if is_plain(&value) {
                    continue;
                }

                let value = bytes_text(&value);
                let placeholder = bytes_text(placeholder);
                return Err(match argument.map(Text::to_string) {
                    Some(argument) => TypedError::NotPlain {
                        row,
                        value,
                        argument,
                        placeholder,
                    },
                    None => TypedError::WholeCommand {
                        row,
                        value,
                        placeholder,
                    },
                }
                .into());
            }
        }
        Ok(())
    }
}

/// Lists the columns for an error about a name that is none of them.
fn list_columns(table: &JobTable) -> String {
    let mut text = format!("the columns are: {}", table.columns().join(", "));
    if table.factors.iter().any(|factor| factor.columns.len() > 1) {
        text += ". If that is not the sheet's header, delete the lines above it";
    }
    text
}

/// Returns the numbers of rows that together have every selected value that could be special. For
/// a whole table, that takes the sum of its factors instead of their product.
fn rows_to_check<'a>(table: &JobTable, array: &'a ArraySpec) -> Box<dyn Iterator<Item = u64> + 'a> {
    if array.count() < table.count() {
        return Box::new((0..array.count() as u32).map(|index| array.number(index)));
    }

    let mut rows = Vec::new();
    let mut stride = table.count();
    for factor in &table.factors {
        stride /= factor.count();
        let mut index = 0;
        for position in 0.. {
            if index >= factor.count() {
                break;
            }
            rows.push(1 + index * stride);
            index += match &factor.rows {
                FactorRows::Values { values } => count_of(&values[position]),
                FactorRows::Empty | FactorRows::Listed { .. } | FactorRows::Stored(_) => 1,
            };
        }
    }
    Box::new(rows.into_iter())
}

/// Returns true if a text is plain apart from its placeholders, and the ranges in `others`.
fn is_plain_word(text: &[u8], names: &TemplateNames<'_>, others: &[Range<usize>]) -> bool {
    let mut rest = text.to_vec();
    let known = names.find(text).into_iter().map(|found| found.range);
    for range in known.chain(others.iter().cloned()) {
        rest[range].fill(b'_');
    }
    is_plain(&rest)
}

/// Returns the range of each `{...}` without other braces, and the text inside it. `${...}` is
/// never a placeholder.
fn braced_texts(text: &[u8]) -> impl Iterator<Item = (Range<usize>, &str)> {
    let starts = (0..text.len()).filter(|at| text[*at] == b'{' && !text[..*at].ends_with(b"$"));
    starts.filter_map(|start| {
        let rest = &text[start + 1..];
        let length = rest.iter().position(|byte| b"{}".contains(byte))?;
        let inner = str::from_utf8(&rest[..length]).ok()?;
        (rest[length] == b'}').then_some((start..start + length + 2, inner))
    })
}

/// Returns those of `braced_texts` that are not replaced, and that no other language claims.
fn unreplaced<'a>(text: &'a [u8], names: &TemplateNames<'_>) -> Vec<(Range<usize>, &'a str)> {
    let mut is_replaced = vec![false; text.len()];
    for found in names.find(text) {
        is_replaced[found.range].fill(true);
    }

    let is_candidate = |(range, inner): &(Range<usize>, &str)| {
        let before = &text[..range.start];
        let is_doubled = before.ends_with(b"{") && text[range.end..].starts_with(b"}");
        !is_replaced[range.clone()].contains(&true)
            && !is_doubled
            && !matches!(before, [.., b'%' | b'@'])
            && !AWK_STATEMENTS.contains(&inner.split(' ').next().unwrap_or_default())
    };
    braced_texts(text).filter(is_candidate).collect()
}

/// If the text between braces names a column in any case, returns its suffix, such as `.stem`.
fn names_column<'a>(inner: &'a str, column: &str) -> Option<&'a str> {
    [""].iter().chain(&PATH_SUFFIXES).find_map(|suffix| {
        let name = inner.strip_suffix(suffix)?;
        (name.to_lowercase() == column.to_lowercase()).then_some(&inner[name.len()..])
    })
}

/// Returns for each byte whether it is outside code, if the `ranges` are placeholders too.
fn is_outside_code(
    text: &[u8],
    names: &TemplateNames<'_>,
    is_script: bool,
    ranges: &[Range<usize>],
) -> Vec<bool> {
    if is_script {
        shell::is_unquoted(text)
    } else {
        vec![is_plain_word(text, names, ranges); text.len()]
    }
}

/// Rewrites each placeholder that differs only in case from exactly one column. In code, it leaves
/// those of the `spelled` columns.
fn with_exact_case(
    text: &[u8],
    names: &TemplateNames<'_>,
    is_script: bool,
    spelled: &[String],
) -> Vec<u8> {
    let found = unreplaced(text, names);
    let ranges = Vec::from_iter(found.iter().map(|(range, _)| range.clone()));
    let is_outside = is_outside_code(text, names, is_script, &ranges);

    let mut exact = text.to_vec();
    for (range, inner) in found.into_iter().rev() {
        let columns = names.columns.iter();
        let mut matches = columns.filter_map(|column| Some((column, names_column(inner, column)?)));
        if let (Some((column, suffix)), None) = (matches.next(), matches.next())
            && (is_outside[range.start] || !spelled.iter().any(|other| other == column))
        {
            exact.splice(range, format!("{{{column}{suffix}}}").into_bytes());
        }
    }
    exact
}

/// Returns the first name between braces that must have been meant as a placeholder.
fn unknown_name(
    text: &[u8],
    names: &TemplateNames<'_>,
    is_script: bool,
    uses_column: bool,
) -> Option<String> {
    let mut unknown = unreplaced(text, names);
    unknown.retain(|(_, inner)| is_name(inner));

    if uses_column {
        let ranges = Vec::from_iter(unknown.iter().map(|(range, _)| range.clone()));
        let is_outside = is_outside_code(text, names, is_script, &ranges);
        unknown.retain(|(range, _)| is_outside[range.start]);
    }
    unknown.first().map(|(_, inner)| (*inner).to_owned())
}

/// Returns true for `Sample ID`, `file.ext` or `dose (mg/kg)`, but not for `3`, `1..3` or `a,b`.
fn is_name(inner: &str) -> bool {
    let unit = inner
        .strip_suffix(')')
        .and_then(|rest| rest.split_once(" ("));
    let unit = unit.filter(|(_, unit)| is_plain(unit.as_bytes()));
    let inner = unit.map_or(inner, |(name, _)| name);

    let is_of_name = |character| is_word_character(character) || character == '-';
    let is_part = |part: &str| !part.is_empty() && part.chars().all(is_of_name);
    inner.split(['.', ' ']).all(is_part) && inner.contains(char::is_alphabetic)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Returns the settled command or script of a request, or the error.
    fn settled(request: Value) -> Result<String, String> {
        let Value::Object(fields) = request else {
            panic!("no object")
        };
        let mut request = JobRequest::from_json(fields).unwrap();
        let table = LoadedTable {
            table: request.table.to_table().unwrap(),
            stored: Vec::new(),
        };

        request
            .settle_placeholders(&table)
            .map_err(|error| error.to_string())?;
        let words = request.command.iter().chain(&request.shell);
        Ok(Vec::from_iter(words.map(Text::to_string)).join(" "))
    }

    fn command(words: &[&str]) -> Result<String, String> {
        settled(json!({ "param": ["Site=a,b", "größe=1", "lr=1", "LR=2"], "command": words }))
    }

    fn script(text: &str) -> Result<String, String> {
        settled(json!({ "param": ["Site=a b"], "shell": text }))
    }

    #[test]
    fn an_exact_name_wins_and_otherwise_one_in_another_case() {
        let words = ["{lr}{LR}", "{site.stem}/{GRÖßE}", "{{site}}", "${site}"];
        assert_eq!(
            command(&words).unwrap(),
            "{lr}{LR} {Site.stem}/{größe} {{site}} ${site}"
        );
        assert!(command(&["{Lr}"]).unwrap_err().contains("lr, LR"));
    }

    #[test]
    fn code_keeps_a_name_whose_column_the_user_has_typed_in_another_case() {
        let with = |words: &[&str]| settled(json!({ "entries": ["a"], "command": words }));

        assert_eq!(with(&["echo {LINE}"]).unwrap(), "echo {line}");
        assert_eq!(with(&["f'{LINE}'", "{line}"]).unwrap(), "f'{LINE}' {line}");
        assert_eq!(command(&["f'{SITE}'", "{lr}"]).unwrap(), "f'{SITE}' {lr}");
        assert!(command(&["f'{SITE}'"]).unwrap_err().contains("{zg.brace}"));
    }

    #[test]
    fn a_name_that_is_no_column_is_refused_where_it_cannot_be_code() {
        for error in [
            command(&["{lr}", "--out={sed}/{lr}{other}.csv"]),
            command(&["python", "-c", "print({sed})"]),
            script("cat {site} | grep {sed}"),
            settled(json!({ "param": ["Site=a"], "command": ["{Site}"], "input": ["in/{sed}"] })),
        ] {
            let error = error.unwrap_err();
            assert!(
                error.starts_with("{sed} is not a column; the columns are: Site"),
                "{error}"
            );
            assert!(error.ends_with("{zg.brace}sed}"), "{error}");
        }
        assert!(command(&["{lr}", "{Sample ID}"]).is_err());
        assert!(command(&["{lr}", "{dose (mg/kg)}"]).is_err());
    }

    #[test]
    fn the_variable_of_no_column_is_refused_where_it_must_be_a_mistake() {
        let error = script("echo {Site} $ZG_PARAM_x ${ZG_PARAM_siTe}").unwrap_err();
        assert!(
            error.starts_with("ZG_PARAM_siTe would not be set"),
            "{error}"
        );

        assert!(script("echo $ZG_PARAM_x").is_err());

        for words in [
            ["$ZG_PARAM_site", "${ZG_PARAM_optional:-1}"],
            ["{lr}", "$ZG_PARAM_optional"],
            ["printenv", "ZG_PARAM_größe"],
            ["grep", "^ZG_PARAM_"],
        ] {
            assert_eq!(command(&words), Ok(words.join(" ")));
        }
    }

    #[test]
    fn the_braces_of_other_languages_stay_text() {
        let always = [
            "${x}",
            "%{x}",
            "HEAD@{u}",
            "{3}",
            "{print}",
            "{print n}",
            "{ n }",
            "{if (n) f (n)}",
            "{}",
            "{a,b}",
            "{a..z}",
            "{{x}}",
        ];
        assert_eq!(command(&always).unwrap(), always.join(" "));

        assert!(command(&["print(f'{n}')", "{lr}", "{zg.brace}n}"]).is_ok());
        assert!(script("jq '{name}' {Site} {1..3}").is_ok());
        assert!(settled(json!({ "command": ["{name}"] })).is_ok());
    }

    #[test]
    fn a_value_that_is_not_plain_goes_only_into_a_plain_word() {
        let with = |array: Option<&str>, word: &str| {
            let param = ["f=a.txt,R&D.txt", "n=1-1000000000"];
            settled(json!({ "param": param, "array": array, "command": ["sh", "-c", word] }))
        };

        for word in [
            "{f}",
            "--out=data/{f.stem}-{#}.csv",
            "echo {n} {f.dir} | wc",
        ] {
            assert!(with(None, word).is_ok(), "{word}");
        }
        let error = with(None, "cat {f} | wc -l").unwrap_err();
        assert!(
            error.starts_with("row 1000000001 would put 'R&D.txt'"),
            "{error}"
        );
        assert!(with(Some("1-3"), "cat {f} | wc -l").is_ok());

        let replaced = json!({ "entries": ["$(x)"], "replace": "{}", "command": ["echo {}"] });
        assert!(settled(replaced).unwrap_err().contains("--shell"));
    }

    #[test]
    fn a_script_that_is_one_value_is_no_command_line() {
        assert!(
            script(" {Site}")
                .unwrap_err()
                .ends_with("-- bash -c {Site}")
        );
        assert!(settled(json!({ "entries": ["./a.sh"], "shell": "{line}" })).is_ok());
    }

    #[test]
    fn a_list_has_no_spaces_after_its_commas_and_no_comma_at_its_end() {
        let with = |list: &str| settled(json!({ "param": [list], "command": ["echo '{x}'"] }));

        assert!(with("x=,0.1, 0.01").is_ok());
        assert!(with(r"x=0.1,\ 0.01").unwrap_err().contains("' 0.01'"));
        assert!(with("x=0.1,").unwrap_err().contains("ends with a comma"));
    }
}
