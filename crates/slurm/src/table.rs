//! The tables of `sacct` and `sstat`.

use terminal::context::CommandResult;
use terminal::output::print;

use crate::format::{Column, FormatPiece, converted, line, of_names, separated};
use crate::row::{Row, print_rows};

#[derive(clap::Args)]
pub struct TableOptions {
    #[arg(short = 'n', long)]
    noheader: bool,
    #[arg(short = 'P', long)]
    parsable2: bool,
    #[arg(short, long)]
    parsable: bool,
    #[arg(long, default_value = "|")]
    delimiter: String,
    /// Show memory in the unit in which it is recorded
    #[arg(long)]
    noconvert: bool,
    #[arg(long, value_name = "UNIT", value_parser = ["K", "M", "G", "T"])]
    units: Option<String>,
}

impl TableOptions {
    pub fn print(
        &self,
        columns: Vec<Column>,
        rows: &[Row],
        value: impl Fn(&Row, &Column) -> String,
    ) -> CommandResult {
        let is_parsable = self.parsable || self.parsable2;
        let delimiter = is_parsable.then_some(self.delimiter.as_str());
        let mut pieces = separated(columns, delimiter);
        if !self.parsable2 {
            pieces.push(FormatPiece::Text(delimiter.unwrap_or(" ").into()));
        }

        if !self.noheader {
            print(&line(&pieces, |column| column.header.clone()));
            if !is_parsable {
                print(&line(&pieces, |column| "-".repeat(column.width)));
            }
        }

        print_rows(rows, &pieces, |row, column| {
            let mut value = value(row, column);
            let is_memory = ["ReqMem", "MaxRSS", "AveRSS"].contains(&&*column.header);
            if is_memory && !self.noconvert {
                value = converted(&value, self.units.as_deref());
            }

            // A plus shows that a value was cut.
            if column.width > 0 && value.chars().count() > column.width {
                value = value.chars().take(column.width - 1).chain(['+']).collect();
            }
            value
        })
    }
}

/// Parses a list of fields. `defaults` has their headers and widths.
pub fn table_columns(format: &str, defaults: &[(&str, usize)]) -> Vec<Column> {
    let mut columns = of_names(format, 0);
    for column in &mut columns {
        let known = defaults
            .iter()
            .find(|(header, _)| header.eq_ignore_ascii_case(&column.field));
        let (header, width) = known.map_or((column.header.clone(), 10), |(header, width)| {
            ((*header).into(), *width)
        });
        column.header = header;
        if column.width == 0 {
            column.width = width;
            column.is_right = !column.header.starts_with("JobID");
        }
    }
    columns
}
