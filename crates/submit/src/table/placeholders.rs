//! Finds mistakes in the way a request uses placeholders.

use client::JobRequest;
use client::report::{Failure, Notes};
use client::request::{StoredSource, Text};

use super::LocalRows;

/// The placeholders of GNU parallel that other programs may need as they are.
const OF_PARALLEL: [&str; 6] = ["{}", "{.}", "{/}", "{//}", "{/.}", "{1}"];

impl LocalRows {
    /// Fails if a path that this computer has to resolve has a value that only workers know.
    pub(super) fn check_paths(&self, request: &JobRequest) -> Result<(), Failure> {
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

    /// Warns if a command has a placeholder of GNU parallel, and uses no column.
    pub(super) fn warn_of_parallel(&self, request: &JobRequest, notes: &dyn Notes) {
        let names = self.names();
        let words = || request.command.iter().chain(&request.shell);
        let is_typed = |text: &&str| words().any(|word| Text::from(text).is_in(&word.0));

        if let Some(first) = names.columns.first()
            && let Some(text) = OF_PARALLEL.into_iter().find(is_typed)
            && !words().any(|word| names.uses_row(&word.0))
        {
            notes.warn(&format!(
                "warning: {text} is not replaced; for this job's values, write {{{first}}}"
            ));
        }
    }
}
