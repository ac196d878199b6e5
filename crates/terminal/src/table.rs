//! Fits a table into the width of a terminal.
//!
//! Columns that the caller can spare are dropped first, then long texts are cut, and finally
//! columns are dropped from the right. Numbers are never cut, because they would then be wrong.
//! Neither is the first column, by which other commands select a row.

use unicode_width::UnicodeWidthStr;

/// Expendable columns are dropped before a text is cut to fewer characters than this.
const TEXT_WIDTH_MIN: usize = 24;
/// Spaces between two columns.
const GAP: usize = 2;

/// The columns of a table that are shown.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Layout {
    pub columns: Vec<Column>,
    /// Positions of the columns that did not fit although they are not expendable.
    pub omitted: Vec<usize>,
}

#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Column {
    /// The column's position in the headers and rows.
    pub position: usize,
    pub width: usize,
    width_min: usize,
}

/// The header without the `>` that marks a column of numbers.
pub(crate) fn title(header: &str) -> &str {
    header.trim_start_matches('>')
}

impl Layout {
    /// All columns, each as wide as its widest cell.
    pub fn full(headers: &[&str], rows: &[Vec<String>]) -> Self {
        let mut columns = Vec::new();
        for (position, header) in headers.iter().enumerate() {
            let title_width = title(header).width();
            let cells = rows.iter().map(|row| row[position].width());
            let width = cells.fold(title_width, usize::max);

            let width_min = if position == 0 || header.starts_with('>') {
                width
            } else {
                width.min(TEXT_WIDTH_MIN).max(title_width)
            };
            columns.push(Column {
                position,
                width,
                width_min,
            });
        }
        Self {
            columns,
            omitted: Vec::new(),
        }
    }

    /// Fits the columns into a width. `expendable` has the titles of the columns that may be
    /// dropped, the least important first.
    pub fn within(
        width: usize,
        headers: &[&str],
        rows: &[Vec<String>],
        expendable: &[&str],
    ) -> Self {
        let mut layout = Self::full(headers, rows);

        let is_empty = |at: &usize| !rows.is_empty() && rows.iter().all(|row| row[*at].is_empty());
        let empty = (1..headers.len()).filter(is_empty);
        let named = expendable
            .iter()
            .filter_map(|name| headers.iter().position(|header| title(header) == *name));
        for position in empty.chain(named) {
            if layout.total(|column| column.width_min) > width {
                layout.columns.retain(|column| column.position != position);
            }
        }

        while layout.total(|column| column.width_min) > width && layout.columns.len() > 1 {
            let last = layout.columns.pop().expect("there are several");
            layout.omitted.insert(0, last.position);
        }

        for _ in width..layout.total(|column| column.width) {
            let cuttable = layout
                .columns
                .iter_mut()
                .filter(|it| it.width > it.width_min);
            if let Some(widest) = cuttable.max_by_key(|column| column.width) {
                widest.width -= 1;
            }
        }
        layout
    }

    fn total(&self, width_of: impl Fn(&Column) -> usize) -> usize {
        let widths = self.columns.iter().map(|column| width_of(column) + GAP);
        widths.sum::<usize>().saturating_sub(GAP)
    }
}
