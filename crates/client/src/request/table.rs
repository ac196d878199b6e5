//! The options that define a job's table. Their Cartesian product is taken in the order in which
//! they were written.

use clap::{ArgMatches, Args, Command, FromArgMatches};
use job::{FILE_COLUMN, LINE_COLUMN, replace};
use schemars::{JsonSchema, Schema};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use wire::job::{FactorRows, JobTable, TableFactor};

use super::value::Text;
use crate::ClientError;

/// The heading of the options that make a table.
pub const TABLE: &str = "Parameters: one chunk for each row of a table";

/// One factor of a table.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[schemars(inline)]
pub enum TableSource {
    /// A column and its values, e.g. lr=0.1,0.01 or seed=1-10
    Param(Text),
    /// Columns, and the cells of each row
    Listed {
        columns: Vec<String>,
        rows: Vec<Vec<Text>>,
    },
    /// Columns, and the number of rows in the input .zg/table/N, where N is the position of this
    /// factor
    Stored { columns: Vec<String>, count: u32 },
    #[schemars(skip)]
    EachLine(Text),
    #[schemars(skip)]
    EachFile(Text),
    #[schemars(skip)]
    EachRow(Text),
}

#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq)]
#[serde(transparent)]
#[schemars(inline)]
pub struct TableSources(pub Vec<TableSource>);

// The flags of `TableSources`.
#[derive(Args)]
struct TableFlags {
    /// Values of a parameter, e.g. lr=0.1,0.01 or seed=1-10; the command gets each as {NAME}
    ///
    /// If you give several options from this section, the job has one chunk for each combination,
    /// and the last option varies fastest.
    ///
    /// {lr} is replaced in the arguments, in --env and in the paths of other options. The value is
    /// also available as $ZG_PARAM_lr. Write {{lr}} for the literal text {lr}, and \, for a comma
    /// in a value. Spaces after a comma are skipped. A value is a range only if it consists of two unsigned integers in ascending
    /// order.
    #[arg(long, value_name = "NAME=VALUES", help_heading = TABLE)]
    param: Vec<Text>,
    /// Run one chunk for each {file} that matches, e.g. 'clips/*.avi'
    ///
    /// {file.dir}, {file.name} and {file.stem} are the file's directory, its name, and its name
    /// without the extension. Use NAME=GLOB to give the column another name.
    ///
    /// GLOB can also be a URL, such as 's3://BUCKET/raw/*.csv'. Each chunk's worker then fetches
    /// its own object directly, and the cluster does not store it.
    #[arg(long, value_name = "GLOB", help_heading = TABLE)]
    each_file: Vec<Text>,
    /// Run one chunk for each {line} of a file
    ///
    /// Blank lines are skipped. Use - as FILE to read standard input. Use NAME=FILE to give the column another name.
    #[arg(long, value_name = "FILE", help_heading = TABLE)]
    each_line: Vec<Text>,
    /// Run one chunk for each row of a CSV, TSV or JSON Lines file
    ///
    /// The column names come from the file's header, or from its JSON keys.
    #[arg(long, value_name = "FILE", help_heading = TABLE)]
    each_row: Vec<Text>,
}

type ToSource = fn(Text) -> TableSource;

/// The flags of a table, which are also keys of a request in JSON.
const FLAGS: [(&str, ToSource); 4] = [
    ("param", TableSource::Param),
    ("each_file", TableSource::EachFile),
    ("each_line", TableSource::EachLine),
    ("each_row", TableSource::EachRow),
];

impl Args for TableSources {
    fn augment_args(command: Command) -> Command {
        TableFlags::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        TableFlags::augment_args_for_update(command)
    }
}

impl FromArgMatches for TableSources {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut sources = Vec::new();
        for (id, source) in FLAGS {
            let values = matches
                .get_many::<Text>(id)
                .into_iter()
                .flatten()
                .cloned()
                .map(source);
            sources.extend(matches.indices_of(id).into_iter().flatten().zip(values));
        }
        sources.sort_by_key(|(index, _)| *index);
        Ok(Self(
            sources.into_iter().map(|(_, source)| source).collect(),
        ))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0.append(&mut Self::from_arg_matches(matches)?.0);
        Ok(())
    }
}

/// Removes the keys of a request that are shorthand for factors, and returns those factors in
/// order.
pub(super) fn take_short_forms(
    object: &mut Map<String, Value>,
) -> Result<Vec<TableSource>, ClientError> {
    let mut sources = Vec::new();
    for key in object.keys().cloned().collect::<Vec<String>>() {
        let flag = FLAGS.iter().find(|(name, _)| *name == key);
        if flag.is_none() && key != "entries" {
            continue;
        }

        let value = object.shift_remove(&key).expect("it is a key");
        let words: Vec<Text> =
            super::value::list(value).map_err(|error| ClientError::field(&key, error))?;
        match flag {
            Some((_, source)) => sources.extend(words.into_iter().map(source)),
            None if words.is_empty() => {
                return Err(ClientError::field(
                    "entries",
                    "the list is empty, but a job needs at least one chunk",
                ));
            }
            None => {
                let rows = words.into_iter().map(|line| vec![line]).collect();
                sources.push(TableSource::Listed {
                    columns: vec![LINE_COLUMN.into()],
                    rows,
                });
            }
        }
    }
    Ok(sources)
}

/// Adds the shorthand keys to the schema of a request, except those that refer to local files.
pub(super) fn describe_short_forms(schema: &mut Schema) {
    let Some(Value::Object(properties)) = schema.get_mut("properties") else {
        return;
    };
    for (name, description) in [
        (
            "param",
            "Short for factors of table, each a column and its values, e.g. lr=0.1,0.01 or seed=1-10",
        ),
        (
            "entries",
            "Short for a factor of table with the column line, which is also $ZG_ENTRY",
        ),
    ] {
        let list =
            json!({ "description": description, "type": "array", "items": { "type": "string" } });
        properties.insert(name.into(), list);
    }
}

impl TableSource {
    /// Returns true if both factors define the same column, so that one has to replace the other.
    pub(super) fn collides_with(&self, other: &Self) -> bool {
        let column = |source: &Self| match source {
            Self::Param(text) => text.to_string().split('=').next().map(str::to_owned),
            Self::Listed { columns, .. } | Self::Stored { columns, .. } => columns.first().cloned(),
            Self::EachLine(word) => Some(split_column(word, LINE_COLUMN).0),
            Self::EachFile(word) => Some(split_column(word, FILE_COLUMN).0),
            Self::EachRow(_) => None,
        };
        column(self) == column(other)
    }

    pub fn to_factor(&self) -> Result<TableFactor, ClientError> {
        let local = |field: &str, word: &Text| {
            ClientError::local_form(field, format!("'{word}'"), "list the rows in table")
        };
        match self.clone() {
            Self::Param(text) => param(&text),
            Self::Listed { columns, rows } => {
                match rows.iter().position(|row| row.len() != columns.len()) {
                    Some(at) => Err(ClientError::field(
                        "table",
                        format!("row {} does not have a cell for each column", at + 1),
                    )),
                    None => {
                        let cells = rows.into_iter().flatten().map(|cell| cell.0).collect();
                        Ok(TableFactor {
                            columns,
                            rows: FactorRows::Listed { cells },
                        })
                    }
                }
            }
            Self::Stored { columns, count } => Ok(TableFactor {
                columns,
                rows: FactorRows::Stored(count),
            }),
            Self::EachLine(word) => Err(local("each_line", &word)),
            Self::EachFile(word) => Err(local("each_file", &word)),
            Self::EachRow(word) => Err(local("each_row", &word)),
        }
    }

    pub fn of(TableFactor { columns, rows }: TableFactor) -> Self {
        match rows {
            FactorRows::Empty => Self::Listed {
                columns,
                rows: Vec::new(),
            },
            FactorRows::Listed { cells } => {
                let rows = cells
                    .chunks(columns.len().max(1))
                    .map(|row| row.iter().cloned().map(Text).collect())
                    .collect();
                Self::Listed { columns, rows }
            }
            FactorRows::Values { values } => {
                let escape = |value: &Vec<u8>| {
                    let value = replace(value, br"\", br"\\");
                    let before_space: &[u8] = if value.starts_with(b" ") { br"\" } else { b"" };
                    [before_space, &replace(&value, b",", br"\,")].concat()
                };
                let values: Vec<Vec<u8>> = values.iter().map(escape).collect();
                Self::Param(Text(
                    [columns.concat().as_bytes(), b"=", &values.join(&b',')].concat(),
                ))
            }
            FactorRows::Stored(count) => Self::Stored { columns, count },
        }
    }
}

impl TableSources {
    /// Refuses a list of values that ends with a comma, which may or may not mean an empty value.
    pub(super) fn check_lists(&self) -> Result<(), ClientError> {
        for source in &self.0 {
            if let TableSource::Param(text) = source
                && let FactorRows::Values { values } = param(text)?.rows
                && values.last().is_some_and(Vec::is_empty)
            {
                let why = format!(
                    "'{text}' ends with a comma. For an empty value, write it first: NAME=,a,b"
                );
                return Err(ClientError::field("param", why));
            }
        }
        Ok(())
    }

    pub fn to_table(&self) -> Result<JobTable, ClientError> {
        let table = JobTable {
            factors: self
                .0
                .iter()
                .map(TableSource::to_factor)
                .collect::<Result<_, _>>()?,
        };
        job::check_table(&table).map_err(|why| ClientError::field("table", why))?;
        Ok(table)
    }
}

/// Splits `NAME=FILE` into the name of a column and the rest. Without a name, the column is
/// `default`.
pub fn split_column(word: &Text, default: &str) -> (String, Text) {
    let length = word
        .0
        .iter()
        .take_while(|byte| byte.is_ascii_alphanumeric() || **byte == b'_')
        .count();
    match word.0[length..].strip_prefix(b"=").filter(|_| length > 0) {
        Some(rest) => (
            String::from_utf8_lossy(&word.0[..length]).into_owned(),
            Text(rest.to_vec()),
        ),
        None => (default.to_owned(), word.clone()),
    }
}

/// Parses `NAME=VALUE,VALUE`.
fn param(text: &Text) -> Result<TableFactor, ClientError> {
    let Some(equals) = text
        .0
        .iter()
        .position(|byte| *byte == b'=')
        .filter(|at| (1..text.0.len() - 1).contains(at))
    else {
        return Err(ClientError::field(
            "param",
            format!("'{text}' is not a name with values, such as lr=0.1,0.01"),
        ));
    };
    let mut values = vec![Vec::new()];
    let mut bytes = text.0[equals + 1..].iter().copied().peekable();
    while let Some(byte) = bytes.next() {
        let escaped = (byte == b'\\')
            .then(|| bytes.next_if(|next| br"\, ".contains(next)))
            .flatten();
        match (byte, values.last_mut()) {
            (b',', _) | (_, None) => {
                values.push(Vec::new());
                while bytes.next_if_eq(&b' ').is_some() {}
            }
            (_, Some(value)) => value.push(escaped.unwrap_or(byte)),
        }
    }
    let columns = vec![String::from_utf8_lossy(&text.0[..equals]).into_owned()];
    Ok(TableFactor {
        columns,
        rows: FactorRows::Values { values },
    })
}
