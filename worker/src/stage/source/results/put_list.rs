//! The inputs of a transfer that writes results to a store: the files, and a list with the name and
//! the hash of each object. The list lets the transfer skip objects that already exist without
//! reading their files.

use std::collections::BTreeMap;

use job::{
    MANIFEST_NAME, ResultLayout, RowIdentities, TableRow, WRITTEN_LIST_PATH, WriteOrder, piece_of,
};
use serde_json::json;
use wire::result::OutputEntry;
use wire::{EntryKind, bytes_text};

use super::outputs::OutputFiles;
use super::{JobResults, KnownChunks};
use crate::host::directory::place_of;
use crate::mount::fetcher::InputError;
use crate::mount::listing::{OutputScope, PAGE_CHUNKS, Placed, outputs_of_each};
use crate::plan::chunk::Chunk;
use crate::stage::input_file::InputFile;
use crate::stage::source::table::stored_factors;

/// The input with the files.
const RESULTS_PATH: &str = "results";

/// Maximum directory depth. Symlinks to directories are followed, so this also breaks cycles.
const DEPTH_MAX: usize = 16;

/// The outputs of a chunk, by name.
type Outputs<'a> = BTreeMap<&'a [u8], &'a OutputEntry>;

impl JobResults {
    pub(crate) fn put_inputs(
        &self,
        run: &Chunk,
        order: WriteOrder<'_>,
        identities: &RowIdentities,
        known: &KnownChunks,
    ) -> Result<Vec<InputFile>, InputError> {
        let job = self.masters.job(order.job)?;
        let layout = ResultLayout {
            naming: run.job.spec.outputs.naming,
            template: order.template,
            array: &job.array,
            table: &run.job.spec.table,
            identities,
            hash: content::hash_bytes,
        };

        let mut list = Vec::new();
        let mut outputs = Vec::new();
        if order.is_merged {
            outputs = self.merged_outputs(&job, OutputScope::AllFiles)?;
            add_lines(&mut list, None, &outputs)?;
        } else if order.is_manifest {
            self.list_all(&mut list, run, order, layout)?;
        } else {
            let number = run.chunk_number();
            let index = job.array.index(number);
            let index = index.ok_or_else(|| format!("job {} has no chunk {number}", job.number))?;
            outputs = self.chunk_outputs(&job, index, known)?;
            add_lines(&mut list, layout.directory(index, &run.row), &outputs)?;
        }

        let (hash, length) = self.files.add_to_cache(run.inputs, &mut &list[..])?;
        let list = InputFile::of_cached(hash, length, place_of(WRITTEN_LIST_PATH.as_bytes()));
        let mut files = vec![list];
        if !order.is_manifest {
            let results = OutputFiles {
                files: &self.files,
                readable: &self.masters.files_of(run.job.id),
                inputs: run.inputs,
            };
            files.push(results.tree_without_dropped(&outputs, RESULTS_PATH.as_bytes())?);
        }
        Ok(files)
    }

    /// Lists the objects of all chunks.
    fn list_all(
        &self,
        list: &mut Vec<u8>,
        run: &Chunk,
        order: WriteOrder<'_>,
        layout: ResultLayout<'_>,
    ) -> Result<(), InputError> {
        let factors = stored_factors(&self.files, &run.job)?;
        let bundles = Vec::from_iter(self.records.finished_bundles(order.job)?);

        for page in bundles.chunks(PAGE_CHUNKS as usize) {
            let (indexes, bundles): (Vec<u32>, Vec<_>) = page.iter().copied().unzip();
            for (index, outputs) in indexes.into_iter().zip(outputs_of_each(
                &bundles,
                OutputScope::AllFiles,
                &self.files.reader(),
            )?) {
                let read = |position, piece| piece_of(&factors[&position], piece);
                let row = TableRow::read(layout.table, layout.array.number(index), read)?;
                add_lines(list, layout.directory(index, &row), &outputs)?;
            }
        }
        Ok(())
    }
}

/// Adds a line for each object that these outputs become below `directory`.
fn add_lines(
    list: &mut Vec<u8>,
    directory: Option<Vec<u8>>,
    outputs: &[Placed],
) -> Result<(), InputError> {
    let outputs: Outputs<'_> = outputs
        .iter()
        .map(|(name, entry, _)| (&name[..], entry))
        .collect();
    let mut files = Vec::new();
    for (name, entry) in &outputs {
        find_files(name.to_vec(), entry, &outputs, 0, &mut files)?;
    }

    for (name, entry) in files {
        let path = match &directory {
            Some(directory) => [directory, &b"/"[..], &name].concat(),
            None if name == MANIFEST_NAME.as_bytes() => {
                return Err(refused(&name, "that is the name of the list of results"));
            }
            None => name,
        };
        let text =
            |bytes| str::from_utf8(bytes).map_err(|_| refused(bytes, "its name is not UTF-8"));

        let line = json!({
            "path": text(&path)?,
            "source": format!("{RESULTS_PATH}/{}", text(&entry.name)?),
            "size": entry.length,
            "blake3": wire::hex(&entry.hash.0),
        });
        list.extend(format!("{line}\n").into_bytes());
    }
    Ok(())
}

/// Adds the files that an output stands for under `name`. Stores have no symlinks, so a symlink is
/// replaced by its target.
fn find_files<'a>(
    name: Vec<u8>,
    entry: &'a OutputEntry,
    outputs: &Outputs<'a>,
    depth: usize,
    files: &mut Vec<(Vec<u8>, &'a OutputEntry)>,
) -> Result<(), InputError> {
    match entry.kind {
        EntryKind::File => files.push((name, entry)),
        EntryKind::Directory => {}
        EntryKind::Symlink => {
            let wrong = || {
                let why = "it is a symlink to something that is not among the results, or to its own directory";
                refused(&entry.name, why)
            };
            let target = entry.follow(|name| outputs.get(name).copied());
            let target = target
                .filter(|it| outputs.contains_key(&it[..]))
                .ok_or_else(wrong)?;
            let below = [&target[..], b"/"].concat();
            if depth == DEPTH_MAX || entry.name.starts_with(&below) {
                return Err(wrong());
            }

            for (inner, entry) in outputs {
                if *inner == target || inner.starts_with(&below) {
                    let name = [&name, &inner[target.len()..]].concat();
                    find_files(name, entry, outputs, depth + 1, files)?;
                }
            }
        }
    }
    Ok(())
}

fn refused(name: &[u8], why: &str) -> InputError {
    let name = bytes_text(name);
    format!("the result '{name}' cannot be written as an object: {why}").into()
}
