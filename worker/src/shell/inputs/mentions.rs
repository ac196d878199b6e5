//! Searches the files that a cached run gets outside its view for `$ZG_CHUNK` and `$ZG_CHUNK_COUNT`.
//!
//! The mount does not record which of them a run reads. So all programs among them are searched, and
//! the beginning of each input that is a single file. `reads.rs` searches the view.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::{Mutex, OnceLock};

use sandbox::AsUser;
use wire::job::{as_path, is_system_software};
use wire::reads::{Access, COUNT_WORD, NUMBER_WORD, SEARCHED_HEAD_SIZE, is_program};
use wire::tree::Tree;
use wire::{EntryKind, FileAddress};

use super::layout::part_of;
use super::stage::{InputFile, Stager};
use crate::lock;
use crate::shell::runs::chunk_run::ChunkRun;
use crate::supply::InputError;

/// Bytes that are searched of a program, or of a file that a run has read.
pub(super) const SEARCHED_SIZE_MAX: u64 = 64 << 20;

/// Number of programs that are fetched at the same time.
const BATCH_SIZE: usize = 8;

/// For each variable that is mentioned, one of the files that do.
pub(super) type Mentions = BTreeMap<Access, Vec<u8>>;

/// What is searched only once for a job, when the first of its chunks has to run.
#[derive(Debug, Default)]
pub(super) struct JobMentions {
    /// The inputs that all chunks share.
    files: Vec<InputFile>,
    shared: OnceLock<Mentions>,
    of_machine: Mutex<BTreeMap<Vec<u8>, Mentions>>,
}

impl JobMentions {
    pub(super) fn of(files: &[InputFile]) -> Self {
        Self {
            files: files.to_vec(),
            ..Self::default()
        }
    }
}

pub(super) fn variables_in(bytes: &[u8]) -> impl Iterator<Item = Access> {
    let first = NUMBER_WORD.as_bytes()[0];
    let starts = (0..bytes.len()).filter(move |at| bytes[*at] == first);

    starts.filter_map(|at| match &bytes[at..] {
        rest if rest.starts_with(COUNT_WORD.as_bytes()) => Some(Access::ChunkCount),
        rest => rest
            .starts_with(NUMBER_WORD.as_bytes())
            .then_some(Access::ChunkNumber),
    })
}

fn mentions_of(path: &[u8], bytes: &[u8]) -> Mentions {
    variables_in(bytes).map(|it| (it, path.to_vec())).collect()
}

/// A file that cannot be read may have both.
fn all_mentions(path: &[u8]) -> Mentions {
    [Access::ChunkNumber, Access::ChunkCount]
        .map(|it| (it, path.to_vec()))
        .into()
}

impl Stager {
    /// `files` are the inputs that only this run's chunk gets, and `named` the paths of the machine
    /// that its command names.
    pub(super) fn mentions(
        &self,
        run: &ChunkRun,
        job: &JobMentions,
        files: &[InputFile],
        named: &[wire::reads::Read],
    ) -> Mentions {
        if run.job.spec.keys_chunk_count() || run.job.spec.is_transfer() {
            return Mentions::new();
        }

        let search_shared = || {
            let mut found = self.mentions_in_image(run);
            found.extend(self.mentions_in_inputs(&job.files));
            found
        };
        let mut found = job.shared.get_or_init(search_shared).clone();
        found.extend(self.mentions_in_inputs(files));

        let user = self.context.user_rules.user_of(&run.job);
        let acting = user.map(|user| AsUser::of(user.as_ref().map(|user| &user.ids)));
        let Ok(Ok(_acting)) = acting else {
            return all_mentions(b"/");
        };

        let mut known = lock(&job.of_machine);
        for path in named.iter().map(|it| &it.path) {
            if !is_system_software(as_path(path)) {
                let search = || mentions_in_program(as_path(path), path, SEARCHED_SIZE_MAX);
                found.extend(known.entry(path.clone()).or_insert_with(search).clone());
            }
        }
        found
    }

    fn mentions_in_inputs(&self, files: &[InputFile]) -> Mentions {
        let search = |input: &InputFile| {
            let mut found = Mentions::new();
            let searched = if input.is_tree {
                self.for_each_page(input, |page| self.search_tree(page, &mut found))
            } else {
                self.search_file(input, &mut found)
            };
            searched.map_or_else(|_| all_mentions(&input.path), |()| found)
        };
        files.iter().flat_map(search).collect()
    }

    fn search_file(&self, input: &InputFile, found: &mut Mentions) -> Result<(), InputError> {
        let (offset, length) = match input.address.piece {
            Some(piece) => piece,
            None => (0, self.length_of(input.wanted())?),
        };
        let size_max = if is_program(&input.path, input.mode & 0o100 != 0) {
            SEARCHED_SIZE_MAX
        } else {
            SEARCHED_HEAD_SIZE
        };

        let mut bytes = Vec::new();
        self.copy_range(input.wanted(), offset, length.min(size_max), &mut bytes)?;
        found.extend(mentions_of(&input.path, &bytes));
        Ok(())
    }

    fn search_tree(&self, tree: &Tree<Vec<u8>>, found: &mut Mentions) -> Result<(), InputError> {
        let mut programs = Vec::new();
        let mut open = vec![(Vec::new(), 0)];
        while let Some((path, at)) = open.pop() {
            let entry = &tree.entries()[at];
            for child in tree.children(entry) {
                let name = tree.name(&tree.entries()[child]);
                let path = as_path(&path).join(as_path(name));
                open.push((path.into_os_string().into_encoded_bytes(), child));
            }

            let has_bytes = entry.kind() == EntryKind::File && entry.length() > 0;
            if has_bytes && is_program(&path, entry.is_executable()) {
                let file = part_of(tree, at, path).expect("it is a file");
                let offset = file.address.piece.map_or(0, |(offset, _)| offset);
                let piece = Some((offset, entry.length().min(SEARCHED_SIZE_MAX)));
                programs.push((
                    file.path,
                    FileAddress {
                        piece,
                        ..file.address
                    },
                ));
            }
        }

        for batch in programs.chunks(BATCH_SIZE) {
            let addresses = Vec::from_iter(batch.iter().map(|(_, address)| *address));
            for ((path, _), bytes) in batch.iter().zip(self.reader().read_all(&addresses)?) {
                found.extend(mentions_of(path, &bytes));
            }
        }
        Ok(())
    }

    fn mentions_in_image(&self, run: &ChunkRun) -> Mentions {
        let file = run
            .job
            .spec
            .inputs
            .image
            .map(|at| run.job.inputs[at as usize]);
        let image = file.and_then(|file| self.context.images.at(file));

        let mut found = Mentions::new();
        let mut open = Vec::from_iter(image.as_ref().map(|it| it.root.clone()));
        while let Some(directory) = open.pop() {
            for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
                match entry.file_type() {
                    Ok(kind) if kind.is_dir() => open.push(entry.path()),
                    Ok(kind) if kind.is_file() => {
                        let name = entry.file_name();
                        let size_max = SEARCHED_HEAD_SIZE;
                        found.extend(mentions_in_program(
                            &entry.path(),
                            name.as_bytes(),
                            size_max,
                        ));
                    }
                    Ok(_) | Err(_) => {}
                }
            }
        }
        found
    }
}

/// Searches a file of this machine, if it is a program.
fn mentions_in_program(path: &Path, shown: &[u8], size_max: u64) -> Mentions {
    let is_searched = |it: fs::Metadata| {
        it.is_file() && is_program(path.as_os_str().as_bytes(), it.mode() & 0o111 != 0)
    };
    if !path.metadata().is_ok_and(is_searched) {
        return Mentions::new();
    }

    // It may have become a pipe meanwhile.
    let flags = rustix::fs::OFlags::NONBLOCK.bits() as i32;
    let file = fs::File::options()
        .read(true)
        .custom_flags(flags)
        .open(path);

    let mut bytes = Vec::new();
    match file.and_then(|it| it.take(size_max).read_to_end(&mut bytes)) {
        Ok(_) => mentions_of(shown, &bytes),
        Err(_) => all_mentions(shown),
    }
}
