//! Slurm's formats for table columns, such as `%.18i %9P`, `JobID:20,State` and `JobID%20,State`.

use client::report::Failure;

/// A column, or the text between two columns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FormatPiece {
    Text(String),
    Column(Column),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    pub field: String,
    pub header: String,
    /// The width of the column, or 0 to make it as wide as the value.
    pub width: usize,
    pub is_right: bool,
}

impl Column {
    /// Pads or cuts a value.
    pub fn cell(&self, value: &str) -> String {
        let width = self.width;
        if width == 0 {
            return value.to_owned();
        }
        let value: String = value.chars().take(width).collect();
        if self.is_right {
            format!("{value:>width$}")
        } else {
            format!("{value:<width$}")
        }
    }
}

/// Puts spaces between columns. With a `delimiter`, that is used instead, and values are not
/// padded.
pub fn separated(columns: Vec<Column>, delimiter: Option<&str>) -> Vec<FormatPiece> {
    let mut pieces = Vec::new();
    for mut column in columns {
        if !pieces.is_empty() {
            pieces.push(FormatPiece::Text(delimiter.unwrap_or(" ").into()));
        }
        if delimiter.is_some() {
            column.width = 0;
        }
        pieces.push(FormatPiece::Column(column));
    }
    pieces
}

/// Writes an amount such as `2048M` in `unit`, or else in the largest unit that divides it.
pub fn converted(amount: &str, unit: Option<&str>) -> String {
    const UNITS: [&str; 4] = ["K", "M", "G", "T"];
    let kibibytes = (0..)
        .zip(UNITS)
        .find_map(|(at, unit)| Some(amount.strip_suffix(unit)?.parse::<u64>().ok()? << (10 * at)));
    let Some(kibibytes) = kibibytes.filter(|kibibytes| *kibibytes > 0) else {
        return amount.into();
    };

    let is_whole = |at: &usize| kibibytes % (1 << (10 * at)) == 0;
    let at = UNITS
        .iter()
        .position(|known| Some(*known) == unit)
        .or((0..UNITS.len()).rfind(is_whole))
        .unwrap_or(0);

    let number = kibibytes as f64 / (1_u64 << (10 * at)) as f64;
    format!(
        "{number:.decimals$}{}",
        UNITS[at],
        decimals = if is_whole(&at) { 0 } else { 2 }
    )
}

/// Parses a format with letters, such as `%.18i %t`. `letters` maps each letter to its field and
/// header.
pub fn of_letters(
    format: &str,
    letters: &[(char, &str, &str)],
) -> Result<Vec<FormatPiece>, Failure> {
    let mut pieces = Vec::new();
    let mut rest = format;
    while let Some(at) = rest.find('%') {
        if at > 0 {
            pieces.push(FormatPiece::Text(rest[..at].to_owned()));
        }

        rest = &rest[at + 1..];
        let is_right = rest.starts_with('.');
        rest = rest.trim_start_matches('.');
        let end = rest
            .find(|character: char| !character.is_ascii_digit())
            .unwrap_or(rest.len());
        let width = rest[..end].parse().unwrap_or(0);

        let letter = rest[end..].chars().next();
        let found = letters.iter().find(|(known, ..)| Some(*known) == letter);
        let Some((letter, field, header)) = found else {
            return Err(Failure::usage(format!("'{format}' has an unknown column"))
                .hint("See the manual's chapter on Slurm"));
        };
        pieces.push(FormatPiece::Column(Column {
            field: (*field).into(),
            header: (*header).into(),
            width,
            is_right,
        }));
        rest = &rest[end + letter.len_utf8()..];
    }

    if !rest.is_empty() {
        pieces.push(FormatPiece::Text(rest.to_owned()));
    }
    Ok(pieces)
}

/// Parses the list of `--Format`, in which each field is `NAME[:[.][WIDTH][SUFFIX]]`.
pub fn of_long_names(format: &str, letters: &[(char, &str, &str)]) -> Vec<FormatPiece> {
    let mut pieces = Vec::new();
    for part in format.split(',').filter(|part| !part.is_empty()) {
        let (field, size) = part.split_once(':').unwrap_or((part, "20"));
        let is_right = size.starts_with('.');
        let size = size.trim_start_matches('.');
        let (width, suffix) = size.split_at(
            size.find(|it: char| !it.is_ascii_digit())
                .unwrap_or(size.len()),
        );

        let known = letters
            .iter()
            .find(|(_, known, _)| known.eq_ignore_ascii_case(field));
        let header = known.map_or_else(
            || field.to_uppercase().replace("NUM", ""),
            |(_, _, header)| (*header).into(),
        );
        // Here, `JobID` is an element's own id.
        let field = if field.eq_ignore_ascii_case("JobID") {
            "JobIDRaw"
        } else {
            field
        };

        pieces.push(FormatPiece::Column(Column {
            field: field.into(),
            header,
            width: width.parse().unwrap_or(0),
            is_right,
        }));
        pieces.push(FormatPiece::Text(suffix.into()));
    }
    pieces
}

pub fn invalid_field(name: &str) -> Failure {
    Failure::usage(format!("Invalid field requested: \"{name}\""))
        .hint("See the manual's chapter on Slurm")
}

pub fn field_not_among<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> Failure {
    let known: Vec<_> = known.collect();
    invalid_field(name).hint(format!("The fields are: {}", known.join(", ")))
}

pub fn columns(pieces: &[FormatPiece]) -> impl Iterator<Item = &Column> {
    pieces.iter().filter_map(|piece| {
        if let FormatPiece::Column(column) = piece {
            Some(column)
        } else {
            None
        }
    })
}

/// Parses a list of fields, each with its width after `%`. A negative width aligns the values left.
pub fn of_names(format: &str, width: usize) -> Vec<Column> {
    let column = |part: &str| {
        let (field, size) = part.split_once('%').unwrap_or((part, ""));
        let size = size.trim_start_matches('.');
        let is_left = size.starts_with('-');
        let width = size.trim_start_matches('-').parse().unwrap_or(width);
        let field = field.trim();
        Column {
            field: field.into(),
            header: field.into(),
            width,
            is_right: !is_left,
        }
    };
    format
        .split(',')
        .filter(|part| !part.trim().is_empty())
        .map(column)
        .collect()
}

/// Formats one line of a table. `value` returns the content of a column.
pub fn line(pieces: &[FormatPiece], value: impl Fn(&Column) -> String) -> String {
    let cell = |piece: &FormatPiece| match piece {
        FormatPiece::Text(text) => text.clone(),
        FormatPiece::Column(column) => column.cell(&value(column)),
    };
    pieces.iter().map(cell).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LETTERS: &[(char, &str, &str)] = &[('i', "JobID", "JOBID"), ('t', "StateCompact", "ST")];

    #[test]
    fn letters_have_a_width_and_an_alignment() {
        let pieces = of_letters("%.5i|%-3%t", LETTERS);
        assert!(pieces.is_err());
        let pieces = of_letters("%.5i %3t%i", LETTERS).unwrap();
        assert_eq!(
            line(&pieces, |column| column.field[..1].to_owned()),
            "    J S  J"
        );
        assert_eq!(
            line(&pieces, |column| column.header.clone()),
            "JOBID ST JOBID"
        );
        assert_eq!(
            line(&of_letters("%2i", LETTERS).unwrap(), |_| "12345".into()),
            "12"
        );
    }

    #[test]
    fn names_have_a_width_and_an_alignment() {
        let columns = of_names("JobID%-6,State%3,User", 10);
        let cells: Vec<String> = columns.iter().map(|column| column.cell("ab")).collect();
        assert_eq!(cells, ["ab    ", " ab", "        ab"]);
    }
}
