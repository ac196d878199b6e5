//! The identity of a row: what stays the same when other rows are added, or when a cell is
//! corrected.
//!
//! Each factor of a table contributes its first column if no two of its rows have the same value
//! there, and otherwise all of its columns. Rows that are equal in all columns get a counter. The
//! identity names a chunk's result directory, gives its `$ZG_CHUNK`, and pairs the chunks of two
//! stages.

use std::collections::BTreeMap;
use std::fmt;

use wire::job::{FactorRows, JobTable};
use wire::{Hash, Writer, bytes_text};

use super::table::{
    RowError, TableRow, cells_at, equal_values_before, has_unique_first_column, piece_of,
    stored_header,
};

/// Ids have 18 digits, so that they fit a signed 64-bit integer and never begin with a zero.
const ID_MIN: u64 = 10u64.pow(17);
const ID_END: u64 = 10u64.pow(18);

/// One of the cells that identify a row.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct IdentityCell {
    pub column: String,
    pub value: Vec<u8>,
    /// The number of earlier rows of the factor that equal this one. Only the last cell of a factor
    /// counts them.
    pub repeats: u64,
}

/// The cells that identify a row. Comparisons ignore the order of the columns.
#[derive(Clone, Debug)]
pub struct RowIdentity(Vec<IdentityCell>);

impl RowIdentity {
    /// Returns the cells in the order of the table's columns.
    pub fn cells(&self) -> &[IdentityCell] {
        &self.0
    }

    /// Returns the value of `$ZG_CHUNK`, such as `827145301958420617_row`. It makes a unique file
    /// name, but a program that takes it for an index usually fails.
    pub fn id(&self, hash: fn(&[u8]) -> Hash) -> String {
        let mut to = Writer::new();
        for cell in self.sorted() {
            to.raw(cell.column.as_bytes()).raw(&[0]);
            to.raw(&cell.value).raw(&[0]);
            to.varint(cell.repeats);
        }

        let digest = hash(&to.bytes).0;
        let first = digest.first_chunk().expect("a hash has 32 bytes");
        let number = u64::from_le_bytes(*first) % (ID_END - ID_MIN);
        format!("{}_row", ID_MIN + number)
    }

    /// Removes the cells that have one of these values.
    pub fn without(mut self, values: &BTreeMap<String, Vec<u8>>) -> Self {
        self.0
            .retain(|cell| cell.repeats > 0 || values.get(&cell.column) != Some(&cell.value));
        self
    }

    /// Returns true if `row` has all of these cells. It may have further columns.
    pub fn matches(&self, row: &TableRow) -> bool {
        let mut cells = self.0.iter();
        cells.all(|cell| row.cell(&cell.column) == Some(&cell.value))
    }

    fn sorted(&self) -> Vec<&IdentityCell> {
        let mut cells = Vec::from_iter(&self.0);
        cells.sort();
        cells
    }
}

impl Ord for RowIdentity {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.sorted().cmp(&other.sorted())
    }
}

impl PartialOrd for RowIdentity {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for RowIdentity {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for RowIdentity {}

/// Writes `lr=0.1 seed=3`.
impl fmt::Display for RowIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, cell) in self.0.iter().enumerate() {
            let space = if position == 0 { "" } else { " " };
            write!(f, "{space}{}={}", cell.column, bytes_text(&cell.value))?;
            if cell.repeats > 0 {
                write!(f, "~{}", cell.repeats + 1)?;
            }
        }
        Ok(())
    }
}

/// The knowledge about a whole table from which the identity of each row follows.
#[derive(Clone, Debug, Default)]
pub struct RowIdentities {
    /// The factors whose first column is not unique, by position. Each has the number of equal
    /// rows before each repeated row, by the index of that row. Ranges of values are not written
    /// out, so their factors are not in here.
    ambiguous: BTreeMap<usize, BTreeMap<u64, u64>>,
}

impl RowIdentities {
    /// Examines a table that has passed `check_spec`. `read` returns a piece `(offset, length)`
    /// of the stored factor at a position. Of a factor whose first column is unique, only the
    /// header is read.
    pub fn find<E: From<RowError>>(
        table: &JobTable,
        mut read: impl FnMut(usize, (u64, u64)) -> Result<Vec<u8>, E>,
    ) -> Result<Self, E> {
        let mut ambiguous = BTreeMap::new();
        for (position, factor) in table.factors.iter().enumerate() {
            let file = match &factor.rows {
                FactorRows::Empty | FactorRows::Values { .. } => continue,
                FactorRows::Listed { cells } => {
                    if has_unique_first_column(cells, factor.columns.len()) {
                        continue;
                    }
                    Vec::new()
                }
                FactorRows::Stored(count) => {
                    let header = stored_header(*count, |piece| read(position, piece))?;
                    if header.has_unique_first_column {
                        continue;
                    }
                    read(position, (0, header.file_length))?
                }
            };

            let mut seen = BTreeMap::<Vec<u8>, u64>::new();
            let mut repeats = BTreeMap::new();
            for index in 0..factor.count() {
                let cells = cells_at(factor, index, |piece| piece_of(&file, piece))?;
                let count = seen.entry(cells.join(&0)).or_default();
                if *count > 0 {
                    repeats.insert(index, *count);
                }
                *count += 1;
            }
            ambiguous.insert(position, repeats);
        }
        Ok(Self { ambiguous })
    }

    /// Returns the identity of `row`, which is row `number` of the table.
    pub fn of(&self, table: &JobTable, number: u64, row: &TableRow) -> RowIdentity {
        let mut cells = Vec::new();
        for (position, (factor, index)) in table.positions(number).enumerate() {
            let (width, repeats) = match (&factor.rows, self.ambiguous.get(&position)) {
                (FactorRows::Values { values }, _) => (1, equal_values_before(values, index)),
                (_, None) => (1, 0),
                (_, Some(repeats)) => (
                    factor.columns.len(),
                    repeats.get(&index).copied().unwrap_or(0),
                ),
            };

            for (at, column) in factor.columns[..width].iter().enumerate() {
                cells.push(IdentityCell {
                    column: column.clone(),
                    value: row.cell(column).unwrap_or_default().to_vec(),
                    repeats: if at + 1 == width { repeats } else { 0 },
                });
            }
        }
        RowIdentity(cells)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::template::encode_rows;
    use crate::template::tests::hash;
    use wire::job::TableFactor;

    fn cells(list: &str) -> Vec<Vec<u8>> {
        list.split(',').map(|it| it.as_bytes().to_vec()).collect()
    }

    fn identities(factors: Vec<TableFactor>, stored: &[u8]) -> Vec<RowIdentity> {
        let table = JobTable { factors };
        let read = |_, piece| piece_of(stored, piece);
        let found = RowIdentities::find(&table, read).unwrap();
        (1..=table.count())
            .map(|number| {
                found.of(
                    &table,
                    number,
                    &TableRow::read(&table, number, read).unwrap(),
                )
            })
            .collect()
    }

    /// Returns the identities of a sheet with two columns. Listed and stored rows must agree.
    fn of_sheet(list: &str) -> Vec<RowIdentity> {
        let cells = cells(list);
        let stored = encode_rows(&cells, 2);
        let count = cells.len() as u32 / 2;

        let [listed, stored] =
            [FactorRows::Listed { cells }, FactorRows::Stored(count)].map(|rows| {
                let columns = vec!["s".into(), "x".into()];
                identities(vec![TableFactor { columns, rows }], &stored)
            });
        assert_eq!(listed, stored);
        listed
    }

    fn param(name: &str, list: &str) -> TableFactor {
        TableFactor {
            columns: vec![name.into()],
            rows: FactorRows::Values {
                values: cells(list),
            },
        }
    }

    fn texts(identities: &[RowIdentity]) -> Vec<String> {
        identities.iter().map(RowIdentity::to_string).collect()
    }

    #[test]
    fn a_unique_first_column_identifies_a_row_and_otherwise_all_columns_do() {
        assert_eq!(texts(&of_sheet("a,1,b,1")), ["s=a", "s=b"]);
        assert_eq!(
            texts(&of_sheet("a,1,a,2,a,1")),
            ["s=a x=1", "s=a x=2", "s=a x=1~2"]
        );
    }

    #[test]
    fn an_id_survives_moved_rows_corrected_cells_and_reordered_options() {
        let id = of_sheet("a,1,b,1")[1].id(hash);
        assert_eq!(of_sheet("b,7,c,1,a,1")[0].id(hash), id);
        assert_eq!(id.len(), "827145301958420617_row".len());

        let one = identities(vec![param("a", "1"), param("b", "2")], b"");
        let other = identities(vec![param("b", "2"), param("a", "1")], b"");
        assert_eq!(one, other);
        assert_eq!(one[0].id(hash), other[0].id(hash));
    }

    #[test]
    fn repeated_rows_have_ids_of_their_own() {
        let found = identities(vec![param("a", "1-2,1"), param("b", "x,x")], b"");
        let ids = std::collections::BTreeSet::from_iter(found.iter().map(|it| it.id(hash)));
        assert_eq!(ids.len(), 6);
    }

    #[test]
    fn the_rows_of_a_stored_factor_with_a_unique_first_column_are_not_read() {
        let cells = Vec::from_iter((0..1_000).map(|it| it.to_string().into_bytes()));
        let stored = encode_rows(&cells, 1);
        let factor = TableFactor {
            columns: vec!["n".into()],
            rows: FactorRows::Stored(1_000),
        };
        let table = JobTable {
            factors: vec![factor],
        };

        let mut bytes = 0;
        RowIdentities::find(&table, |_, piece| {
            bytes += piece.1;
            piece_of(&stored, piece)
        })
        .unwrap();
        assert!(bytes < 32);
    }
}
