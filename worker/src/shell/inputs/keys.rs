//! The keys of `--cache`: a hash of everything that a chunk's program gets from its job.
//!
//! A key has contents, never times or the ids of trees and stored files, so equal work has the same
//! key in any job. Each part has a name and a length, so that different parts never give the same
//! bytes.

use std::collections::BTreeMap;
use std::io::Read;

use content::{Hasher, Wanted};
use wire::job::{
    FactorRows, JobCache, JobSpec, JobTable, MountKind, Project, TableFactor, equal_values_before,
};
use wire::result::Bundle;
use wire::stream::ClientStdin;
use wire::tree::{EntryState, Tree};
use wire::variables::is_ours;
use wire::view::{JobView, ViewOrigin};
use wire::{ChunkRange, ChunkState, EntryKind, Hash, JobId, Record};

use super::layout::{InputLayout, stored_input};
use super::stage::{InputFile, Stager};
use crate::core::JobDetails;
use crate::listing::{Listing, PAGE_CHUNKS};
use crate::shell::runs::chunk_run::ChunkRun;
use crate::supply::InputError;

/// What a worker finds out once for all chunks of a cached job.
#[derive(Debug)]
pub(crate) struct JobKeys {
    /// Hash of the parts that all chunks share.
    shared: Hash,
    /// For each row of a listed or stored factor that equals earlier ones: how many. By factor and
    /// position.
    repeats: BTreeMap<(usize, u64), u64>,
    /// The outputs of the finished chunks of the earlier jobs; `None` = the chunk has written
    /// nothing.
    pub(super) earlier: BTreeMap<Hash, Option<Bundle>>,
}

#[derive(Default)]
struct KeyHasher(Hasher);

impl KeyHasher {
    fn add(&mut self, name: &str, parts: &[&[u8]]) {
        self.0.update(&(parts.len() as u64).to_le_bytes());
        for part in [name.as_bytes()].iter().chain(parts) {
            self.0.update(&(part.len() as u64).to_le_bytes());
            self.0.update(part);
        }
    }

    fn add_entry(&mut self, path: &[u8], kind: EntryKind, mode: u32, content: &[u8]) {
        self.add(
            "input",
            &[path, &[kind as u8], &mode.to_le_bytes(), content],
        );
    }

    /// Adds what a tree has below `path`, depth first.
    fn add_tree(&mut self, path: &[u8], tree: &Tree<impl AsRef<[u8]>>) {
        let entries = tree.entries();
        let mut open: Vec<(Vec<u8>, usize)> = tree
            .children(&entries[0])
            .rev()
            .map(|at| (path.to_vec(), at))
            .collect();
        while let Some((directory, at)) = open.pop() {
            let entry = &entries[at];
            let path = [&directory, &b"/"[..], tree.name(entry)].concat();
            self.add_entry(
                &path,
                entry.kind(),
                entry.mode(),
                &[&entry.hash().0, tree.target(entry)].concat(),
            );
            // Programs such as `make` compare the times of a view's files.
            if tree.is_layer() && entry.kind() == EntryKind::File {
                let time = entry.modified();
                self.add("time", &[&time.s.to_le_bytes(), &time.ns.to_le_bytes()]);
            }
            // A run that uses more of a file than its size asks, and then loses its key.
            if entry.state() != EntryState::Present {
                let is_file = entry.kind() == EntryKind::File;
                let length = if is_file { entry.length() } else { 0 };
                self.add("state", &[&[entry.state() as u8], &length.to_le_bytes()]);
            }
            open.extend(
                tree.children(entry)
                    .rev()
                    .map(|child| (path.clone(), child)),
            );
        }
    }
}

impl Stager {
    /// `layout` has the inputs that all chunks share.
    pub(super) fn job_keys(
        &self,
        job: &JobDetails,
        cache: &JobCache,
        layout: &InputLayout,
    ) -> Result<JobKeys, InputError> {
        let shared = self.shared_key(job, layout)?;

        let mut earlier = BTreeMap::new();
        for id in cache.earlier.iter().rev() {
            self.read_keys(*id, &mut earlier)
                .map_err(|error| error.about("the keys of an earlier job"))?;
        }
        Ok(JobKeys {
            shared,
            repeats: self.repeated_rows(job)?,
            earlier,
        })
    }

    /// Hashes the parts that all chunks of a job share.
    fn shared_key(&self, job: &JobDetails, layout: &InputLayout) -> Result<Hash, InputError> {
        let JobSpec {
            command,
            inputs,
            host,
            project,
            ..
        } = &job.spec;
        let mut key = KeyHasher::default();
        key.add(
            "flags",
            &[&[command.is_noop, host.no_sandbox, host.host_tmp].map(u8::from)],
        );
        if let Some(umask) = host.umask {
            key.add("umask", &[&umask.to_le_bytes()]);
        }
        for (name, value) in command
            .environment
            .iter()
            .filter(|(name, _)| !is_ours(name))
        {
            key.add("variable", &[name, value]);
        }
        for name in &command.secrets {
            key.add("secret", &[name.as_bytes()]);
        }

        // The files of single chunks count by themselves.
        let mounts = project
            .mounts
            .iter()
            .filter(|mount| mount.kind != MountKind::ChunkFiles)
            .cloned()
            .collect();
        let view = project.view.clone().map(|view| JobView {
            origin: ViewOrigin::default(),
            ..view
        });
        key.add(
            "project",
            &[&Project {
                mounts,
                chunk_inputs: Vec::new(),
                view,
                ..project.clone()
            }
            .to_record()],
        );

        key.add("program", &[&job.program]);
        // A run that has read such input has no key. One with empty input may have read it.
        if inputs.client_stdin != ClientStdin::Unused {
            key.add("unread standard input", &[]);
        }
        if let Some(position) = inputs.stdin {
            key.add("standard input", &[&inputs.files[position as usize].path]);
        }
        for (name, position) in [("stored program", inputs.program), ("image", inputs.image)] {
            if let Some(position) = position {
                key.add(
                    name,
                    &[&self.content_of(&stored_input(job, position as usize))?.0],
                );
            }
        }
        self.add_inputs(&mut key, layout)?;
        Ok(key.0.finish())
    }

    /// The key of a run that has its row. `layout` has the inputs that only its chunk gets.
    pub(super) fn chunk_key(
        &self,
        run: &ChunkRun,
        keys: &JobKeys,
        layout: Option<&InputLayout>,
    ) -> Result<Hash, InputError> {
        let spec = &run.job.spec;
        let values = run.values();
        let mut key = KeyHasher::default();
        key.add("job", &[&keys.shared.0]);
        for argument in spec.command.arguments_with(&values) {
            key.add("argument", &[&argument]);
        }
        for (name, pattern) in &spec.command.chunk_environment {
            key.add(
                "variable",
                &[
                    name,
                    &values
                        .with_placeholders(pattern)
                        .map_err(|error| error.to_string())?,
                ],
            );
        }
        for pattern in run.output_patterns() {
            key.add("output", &[&pattern]);
        }

        if spec.keys_chunk_numbers() {
            key.add(
                "chunk",
                &[
                    &run.chunk_number().to_le_bytes(),
                    &run.job.chunk_count.to_le_bytes(),
                ],
            );
        }

        // The order of the columns does not matter.
        let mut cells = BTreeMap::new();
        for (position, (factor, index)) in spec.table.positions(run.chunk_number()).enumerate() {
            let before = match &factor.rows {
                FactorRows::Values { values } => equal_values_before(values, index),
                _ => keys.repeats.get(&(position, index)).copied().unwrap_or(0),
            };
            cells.extend(factor.columns.iter().map(|column| (column, before)));
        }
        for (column, before) in cells {
            key.add(
                "cell",
                &[
                    column.as_bytes(),
                    run.row.cell(column).unwrap_or_default(),
                    &before.to_le_bytes(),
                ],
            );
        }

        layout.map_or(Ok(()), |layout| self.add_inputs(&mut key, layout))?;
        Ok(key.0.finish())
    }

    fn add_inputs(&self, key: &mut KeyHasher, layout: &InputLayout) -> Result<(), InputError> {
        for layer in layout.view.iter().flat_map(|view| view.kind.trees()) {
            key.add("layer", &[]);
            key.add_tree(b"", layer.tree());
        }

        let mut inputs: Vec<&InputFile> = layout.files.iter().collect();
        inputs.sort_by_key(|input| &input.path);
        inputs.into_iter().try_for_each(|input| {
            self.add_input(key, input)
                .map_err(|error| error.about(input.address))
        })
    }

    fn add_input(&self, key: &mut KeyHasher, input: &InputFile) -> Result<(), InputError> {
        if !input.is_tree {
            key.add_entry(
                &input.path,
                EntryKind::File,
                input.mode,
                &self.content_of(input)?.0,
            );
            return Ok(());
        }

        key.add("tree", &[&input.path]);
        for file in &input.sparse_files {
            key.add(
                "sparse",
                &[&file.length.to_le_bytes(), &file.mode.to_le_bytes()],
            );
        }

        let decode = |bytes| Tree::decode(bytes).map_err(|error| error.to_string());
        let bytes = self.read_tree(input)?;
        let Some(listing) = Listing::decode(input.address.file, &bytes).transpose()? else {
            key.add_tree(&input.path, &decode(bytes)?);
            return Ok(());
        };

        for first in (0..listing.count()).step_by(PAGE_CHUNKS as usize) {
            let page = ChunkRange::new(first, PAGE_CHUNKS.min(listing.count() - first));
            key.add_tree(&input.path, &decode(listing.tree(page, &self.reader())?)?);
        }
        Ok(())
    }

    /// The hash of a file's bytes. A piece whose hash is not known is read.
    pub(super) fn content_of(&self, input: &InputFile) -> Result<Hash, InputError> {
        if let Some(hash) = input
            .content
            .or(input.hash.filter(|_| input.address.piece.is_none()))
        {
            return Ok(hash);
        }

        let file = input.address.file;
        let mut hasher = Hasher::default();
        self.context.cache.need_for(self.job, file);
        match input.address.piece {
            Some((offset, length)) => {
                self.copy_range(
                    Wanted {
                        file,
                        hash: input.hash,
                        length: input.file_length,
                    },
                    offset,
                    length,
                    &mut hasher,
                )?;
            }
            None => drop(std::io::copy(
                &mut self.open_whole(file, None)?,
                &mut hasher,
            )?),
        }
        Ok(hasher.finish())
    }

    /// Adds the keys of a job's finished chunks, in the place of those that are known.
    fn read_keys(
        &self,
        id: JobId,
        keys: &mut BTreeMap<Hash, Option<Bundle>>,
    ) -> Result<(), InputError> {
        let job = self.masters()?.job(id)?;
        // The answer does not say which files are lost, and a result in one of them would never be
        // made again.
        if job.files_lost > 0 {
            return Ok(());
        }
        self.for_each_record(id, |record| {
            let result = record
                .result
                .filter(|_| record.state == ChunkState::Finished);
            keys.extend(result.and_then(|result| Some((result.cache?.key, result.bundle))));
        })
    }

    fn repeated_rows(&self, job: &JobDetails) -> Result<BTreeMap<(usize, u64), u64>, InputError> {
        let mut repeats = BTreeMap::new();
        for (position, factor) in job.spec.table.factors.iter().enumerate() {
            let mut stored = Vec::new();
            match factor.rows {
                FactorRows::Empty | FactorRows::Values { .. } => continue,
                FactorRows::Listed { .. } => {}
                FactorRows::Stored(_) => {
                    let at = job
                        .spec
                        .input_at(&TableFactor::input_path(position))
                        .expect("the spec was checked");
                    self.context.cache.need_for(self.job, job.inputs[at]);
                    self.open_whole(job.inputs[at], None)?
                        .read_to_end(&mut stored)?;
                }
            }

            let read = |_, (offset, length): (u64, u64)| {
                let piece = stored
                    .get(offset as usize..)
                    .and_then(|rest| rest.get(..length as usize));
                piece
                    .map(<[u8]>::to_vec)
                    .ok_or_else(|| "the stored table is too short".to_owned())
            };

            let alone = JobTable {
                factors: vec![factor.clone()],
            };
            let mut seen = BTreeMap::<Hash, u64>::new();
            for index in 0..factor.count() {
                let cells: Vec<Vec<u8>> = alone
                    .row(index + 1, read)?
                    .0
                    .into_iter()
                    .map(|(_, cell)| cell)
                    .collect();
                let count = seen
                    .entry(content::hash_bytes(&cells.join(&0)))
                    .or_default();
                if *count > 0 {
                    repeats.insert((position, index), *count);
                }
                *count += 1;
            }
        }
        Ok(repeats)
    }
}
