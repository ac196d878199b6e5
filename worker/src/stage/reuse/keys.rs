//! The keys of `--cache`: a hash of everything that a chunk's program gets from its job, except for
//! its workspace. Only the workspace files that the program reads count (`reads.rs`).
//!
//! A key covers contents, never times or the ids of trees and stored files, so equal work has the
//! same key in any job and on any kind of worker. Each part has a name and a length, so that
//! different parts never give the same bytes.

use std::collections::BTreeMap;

use content::Hasher;
use content::tree::Tree;
use job::ObjectList;
use job::environment_variables::is_ours;
use wire::job::{JobSpec, MountKind, Project};
use wire::stream::ClientStdin;
use wire::{ChunkRange, EntryKind, Hash, JobId, Record};

use crate::core::JobDetails;
use crate::mount::fetcher::InputError;
use crate::mount::listing::PAGE_CHUNKS;
use crate::plan::chunk::Chunk;
use crate::stage::input_file::{InputFile, stored_input};
use crate::stage::source::urls::{PlacedObject, objects_of};
use crate::stage::stored_files::StoredFiles;

#[derive(Default)]
pub(super) struct KeyHasher(Hasher);

impl KeyHasher {
    pub(super) fn add(&mut self, name: &str, parts: &[&[u8]]) {
        self.0.update(&(parts.len() as u64).to_le_bytes());
        for part in [name.as_bytes()].iter().chain(parts) {
            self.0.update(&(part.len() as u64).to_le_bytes());
            self.0.update(part);
        }
    }

    pub(super) fn finish(self) -> Hash {
        self.0.finish()
    }

    /// Adds an entry to the key. Only the executable bit of the mode is included.
    pub(super) fn add_entry(&mut self, path: &[u8], kind: EntryKind, mode: u32, content: &[u8]) {
        let is_executable = kind == EntryKind::File && mode & 0o100 != 0;
        self.add(
            "input",
            &[path, &[kind as u8, is_executable.into()], content],
        );
    }

    /// Adds the options that decide the environment and the directories of a job's programs.
    fn add_options(&mut self, spec: &JobSpec) {
        let JobSpec {
            command,
            host,
            project,
            ..
        } = spec;

        self.add(
            "flags",
            &[&[command.is_noop, host.no_sandbox, host.host_tmp].map(u8::from)],
        );
        if command.is_of_slurm {
            self.add("of Slurm", &[]);
        }
        if let Some(umask) = host.umask {
            self.add("umask", &[&umask.to_le_bytes()]);
        }
        if let Some(bytes) = host.stack_limit {
            self.add("stack limit", &[&bytes.to_le_bytes()]);
        }
        for (name, value) in command
            .environment
            .iter()
            .filter(|(name, _)| !is_ours(name))
        {
            self.add("variable", &[name, value]);
        }

        // The files of individual chunks and of the workspace are accounted for separately.
        let mut mounts = project.mounts.clone();
        mounts.retain(|mount| mount.kind != MountKind::ChunkFiles);
        self.add(
            "project",
            &[&Project {
                mounts,
                chunk_inputs: Vec::new(),
                workspace: job::keyed_workspace(spec),
                ..project.clone()
            }
            .to_record()],
        );
    }

    /// Adds the entries of a tree below `path`, depth first.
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
            open.extend(
                tree.children(entry)
                    .rev()
                    .map(|child| (path.clone(), child)),
            );
        }
    }
}

/// Computes the keys of a job and of its runs.
pub(super) struct Keys<'a> {
    pub(super) files: &'a StoredFiles,
    /// The id under which the inputs that have to be read are needed.
    pub(super) inputs: JobId,
}

impl Keys<'_> {
    /// Hashes the parts that all chunks of a job share, among them the inputs `files`.
    pub(super) fn shared_key(
        &self,
        job: &JobDetails,
        files: &[InputFile],
    ) -> Result<Hash, InputError> {
        let inputs = &job.spec.inputs;
        let mut key = KeyHasher::default();
        key.add_options(&job.spec);

        key.add("program", &[&job.program]);
        // A run that has read the client's stdin has no key. A run with empty input may have read
        // its input, so the two cases need different keys.
        if inputs.client_stdin != ClientStdin::Unused {
            key.add("unread standard input", &[]);
        }
        if let Some(position) = inputs.stdin {
            key.add(
                "standard input",
                &[inputs.files[position as usize].path.as_bytes()],
            );
        }
        for (name, position) in [("stored program", inputs.program), ("image", inputs.image)] {
            if let Some(position) = position {
                key.add(
                    name,
                    &[&self.content_of(&stored_input(job, position as usize))?.0],
                );
            }
        }
        self.add_inputs(&mut key, files)?;
        Ok(key.finish())
    }

    /// The key of a run whose row is known. `files` are the inputs that only its chunk gets, and
    /// `secrets` is `JobSecrets::digest`.
    pub(super) fn chunk_key(
        &self,
        run: &Chunk,
        shared: Hash,
        objects: &ObjectList,
        files: &[InputFile],
        secrets: Option<Hash>,
    ) -> Result<Hash, InputError> {
        let spec = &run.job.spec;
        let values = run.values();
        let mut key = KeyHasher::default();
        key.add("job", &[&shared.0]);
        for argument in values.arguments(&spec.command) {
            key.add("argument", &[&argument]);
        }
        for (name, pattern) in &spec.command.chunk_environment {
            key.add("variable", &[name, &values.with_placeholders(pattern)]);
        }
        for (name, value) in run.chunk_variables() {
            key.add("variable", &[name.as_bytes(), value.as_bytes()]);
        }
        if let Some(digest) = secrets {
            key.add("secrets", &[&digest.0]);
        }
        for pattern in run.output_patterns() {
            key.add("output", &[&pattern]);
        }

        // The order of the columns does not matter.
        for (column, cell) in BTreeMap::from_iter(run.row.0.iter().cloned()) {
            key.add("cell", &[column.as_bytes(), &cell]);
        }

        // A copy has only the files of its own row, but its reads cover the files of all rows.
        for input in run.local_inputs().filter(|_| spec.project.is_copy) {
            key.add("copied", &[&values.argument(&input.path)]);
        }

        for PlacedObject { to, object } in objects_of(run, objects)? {
            let size = object.size.unwrap_or(u64::MAX).to_le_bytes();
            key.add(
                "object",
                &[&to, object.url.as_bytes(), object.version.as_bytes(), &size],
            );
        }

        self.add_inputs(&mut key, files)?;
        Ok(key.finish())
    }

    fn add_inputs(&self, key: &mut KeyHasher, files: &[InputFile]) -> Result<(), InputError> {
        let mut inputs: Vec<&InputFile> = files.iter().collect();
        inputs.sort_by_key(|input| &input.path);
        inputs.into_iter().try_for_each(|input| {
            self.add_input(key, input)
                .map_err(|error| error.about(input.address))
        })
    }

    fn add_input(&self, key: &mut KeyHasher, input: &InputFile) -> Result<(), InputError> {
        if !input.is_tree {
            key.add_entry(
                input.path.as_bytes(),
                EntryKind::File,
                input.mode,
                &self.content_of(input)?.0,
            );
            return Ok(());
        }

        key.add("tree", &[input.path.as_bytes()]);

        self.for_each_page(input, |page| {
            key.add_tree(input.path.as_bytes(), page);
            Ok(())
        })
    }

    /// Visits an input that is a tree. The listing of an array's results is visited as several
    /// trees.
    fn for_each_page(
        &self,
        input: &InputFile,
        mut visit: impl FnMut(&Tree<Vec<u8>>) -> Result<(), InputError>,
    ) -> Result<(), InputError> {
        let decode = |bytes| Tree::decode(bytes).map_err(|error| error.to_string());
        let Some(listing) = &input.listing else {
            return visit(&decode(self.files.read_tree(input)?)?);
        };

        for first in (0..listing.count()).step_by(PAGE_CHUNKS as usize) {
            let page = ChunkRange::new(first, PAGE_CHUNKS.min(listing.count() - first));
            visit(&decode(listing.tree(page, &self.files.reader())?)?)?;
        }
        Ok(())
    }

    /// The hash of a file's bytes. A piece whose hash is not known is read.
    fn content_of(&self, input: &InputFile) -> Result<Hash, InputError> {
        if let Some(hash) = input
            .content
            .or(input.hash.filter(|_| input.address.piece.is_none()))
        {
            return Ok(hash);
        }

        let file = input.address.file;
        let mut hasher = Hasher::default();
        self.files.cache.need_for(self.inputs, file);
        match input.address.piece {
            Some((offset, length)) => {
                self.files
                    .copy_range(input.wanted(), offset, length, &mut hasher)?;
            }
            None => drop(std::io::copy(
                &mut self.files.open_whole(file, None)?,
                &mut hasher,
            )?),
        }
        Ok(hasher.finish())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn options_that_a_program_can_notice_give_different_keys() {
        let changes: [fn(&mut JobSpec); 8] = [
            |_| (),
            |spec| spec.command.is_noop = true,
            |spec| spec.command.is_of_slurm = true,
            |spec| spec.host.no_sandbox = true,
            |spec| spec.host.host_tmp = true,
            |spec| spec.host.umask = Some(0o077),
            |spec| spec.host.stack_limit = Some(1 << 20),
            |spec| spec.project.is_copy = true,
        ];

        let mut keys = BTreeSet::new();
        for (number, change) in changes.iter().enumerate() {
            let mut spec = JobSpec::of_command(["work"]);
            change(&mut spec);

            let mut key = KeyHasher::default();
            key.add_options(&spec);
            assert!(keys.insert(key.finish().0), "change {number} repeats a key");
        }
    }

    #[test]
    fn the_umask_and_stack_limit_of_the_shell_are_not_part_of_the_key() {
        let key_of = |spec: &JobSpec| {
            let mut key = KeyHasher::default();
            key.add_options(spec);
            key.finish()
        };

        let mut spec = JobSpec::default();
        spec.command.inherited.umask = Some(0o077);
        spec.command.inherited.stack_limit = Some(1 << 20);
        assert_eq!(key_of(&spec), key_of(&JobSpec::default()));
    }
}
