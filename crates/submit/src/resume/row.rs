//! One row of a job of a study.

use client::escape::printable;
use client::report::Failure;
use client::study::StudyTable;
use job::{ChunkValues, PlaceholderValues, TableRow, TemplateNames};
use wire::job::JobSpec;

/// A chunk of an earlier job or of the new one.
pub(super) struct Row<'a> {
    pub spec: &'a JobSpec,
    pub table: &'a StudyTable,
    pub number: u64,
    pub cells: TableRow,
}

/// True if an argument, an environment variable or a path contains the number of the chunk.
pub(super) fn uses_number(spec: &JobSpec) -> bool {
    let names = TemplateNames::of(spec);

    let mut words = Vec::from_iter(&spec.command.arguments);
    for input in &spec.project.chunk_inputs {
        words.push(&input.path);
        words.extend(&input.to);
    }

    // The text of `-I` is replaced only in the words above.
    let mut others = Vec::from_iter(job::templates(spec));
    for input in &spec.inputs.results {
        others.extend([&input.path[..], &input.to]);
    }

    let other_names = names.without_replace();
    words.iter().any(|word| names.has_number(word))
        || others.iter().any(|word| other_names.has_number(word))
}

impl<'a> Row<'a> {
    pub(super) fn new(
        spec: &'a JobSpec,
        table: &'a StudyTable,
        index: u32,
    ) -> Result<Self, Failure> {
        let number = spec.array.number(index);
        Ok(Self {
            spec,
            table,
            number,
            cells: table.loaded.row(number)?,
        })
    }

    pub(super) fn key(&self) -> String {
        self.table.key(self.number, &self.cells)
    }

    pub(super) fn title(&self) -> String {
        match self.table.identity(self.number, &self.cells) {
            Some(identity) => format!("row {}", printable(identity.to_string().as_bytes())),
            None if self.spec.array.count() == 1 => "it".into(),
            None => format!("chunk {}", self.number),
        }
    }

    pub(super) fn values(&self) -> ChunkValues<'_> {
        ChunkValues {
            row: &self.cells,
            replace: self.spec.command.replace.as_deref(),
            placeholders: PlaceholderValues {
                chunk: self.number,
                ..PlaceholderValues::default()
            },
        }
    }
}
