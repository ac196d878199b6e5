//! Records which local files a job names, for a later `--resume`.

use std::collections::BTreeSet;

use client::report::Failure;
use client::request::Text;
use client::{JobDraft, LoadedTable, SentFiles, stage_reader};
use wire::job::{InputRole, TablePart};

use super::DraftBuilder;
use crate::resume::{self, Fingerprints, LocalFiles};
use crate::select::{ObservedJob, Selection};

impl DraftBuilder<'_> {
    /// Records the files and URLs of single rows, and the inputs that no layer describes, so that
    /// `--resume` can tell which have changed.
    pub(super) fn add_fingerprints(
        &mut self,
        draft: &mut JobDraft,
        job: ObservedJob<'_>,
        selection: &Selection,
    ) -> Result<LocalFiles, Failure> {
        let here = &job.surroundings.here;
        let mut compared = resume::files_in_cells(job.rows, &here.path)?;
        let of_rows = selection.words.of_rows.iter();
        let of_rows = of_rows.filter(|path| resume::can_belong_to_row(path, &here.path));
        compared.extend(of_rows.map(|path| Text::from(path).0));
        compared.extend(selection.in_place.iter().map(|path| path.0.clone()));

        let mut named = BTreeSet::new();
        for input in &job.inputs.local {
            let paths = resume::both_paths(
                here,
                if input.is_unplaced {
                    &input.path
                } else {
                    &input.to
                },
            );
            // A symlink may lead elsewhere next time, so its path gets a fingerprint.
            if input.is_unplaced && paths.len() > 1 {
                compared.insert(Text::from(here.absolute(&input.path)).0);
            }
            named.extend(paths);
        }
        for word in &selection.words.constant {
            let Ok(real) = word.canonicalize() else {
                continue;
            };
            let is_in_place = job.mode.files.has_cwd()
                || job.mode.kinds.is_in_place(&real) && !here.is_in_project(&real);
            if is_in_place && real.is_file() {
                compared.insert(Text::from(here.absolute(word)).0);
            }
            if resume::can_belong_to_row(&real, &here.path) {
                named.extend([here.absolute(word), real]);
            }
        }

        let is_stored = draft
            .spec
            .input_with(InputRole::Table(TablePart::Fingerprints))
            .is_some();
        if is_stored || compared.is_empty() && draft.spec.project.chunk_inputs.is_empty() {
            let fingerprints = Fingerprints::load(self.connection, draft)?;
            return Ok(LocalFiles {
                fingerprints,
                named,
            });
        }

        let files = SentFiles::new(&draft.spec, LoadedTable::default(), |position| {
            let found = self
                .prepared
                .trees
                .trees()
                .find(|(file, _)| *file == draft.inputs[position]);
            Ok(found.map(|(_, tree)| tree.as_ref().clone()))
        })?;
        let fingerprints = Fingerprints::find(job.rows, compared, &files, &self.objects)?;

        let (content, staged) = stage_reader(&fingerprints.encode()[..])?;
        draft.add_input(staged, InputRole::Table(TablePart::Fingerprints).path());
        self.tables.push((content, staged));
        Ok(LocalFiles {
            fingerprints,
            named,
        })
    }
}
