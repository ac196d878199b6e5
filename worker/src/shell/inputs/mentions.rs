//! Searches the files that a cached run gets outside its view for `$ZG_CHUNK` and
//! `$ZG_CHUNK_COUNT`.
//!
//! The mount does not record which of them a run reads. So all programs among them are searched,
//! and the beginning of each input that is a single file. `reads.rs` searches the view.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Cursor, Read, Seek, SeekFrom};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::{Mutex, OnceLock};

use content::{SEARCHED_HEAD_SIZE, SearchedFile};
use wire::EntryKind;
use wire::job::{as_path, is_system_software};
use wire::reads::Access;
use wire::tree::Tree;

use super::layout::part_of;
use super::named_paths::MachineAccess;
use super::stage::{InputFile, Stager};
use super::stamps::is_executable;
use crate::fetcher::InputError;
use crate::lock;
use crate::shell::runs::chunk_run::ChunkRun;

/// Number of programs that are fetched at the same time.
const BATCH_SIZE: usize = 8;
/// Bytes that are fetched at once. A program that is larger is read in parts.
const PART_SIZE: u64 = 1 << 20;

/// For each variable that is mentioned, one of the files that do.
pub(super) type Mentions = BTreeMap<Access, Vec<u8>>;

/// What is searched only once for a job, when the first of its chunks has to run.
#[derive(Debug, Default)]
pub(super) struct JobMentions {
    /// The inputs that all chunks share.
    pub(super) files: Vec<InputFile>,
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

    /// Searches the programs among the paths of the machine in `reads`.
    pub(super) fn on_machine(
        &self,
        access: &MachineAccess,
        reads: &[wire::reads::Read],
    ) -> Mentions {
        let search_all = || {
            let mut found = Mentions::new();
            let mut known = lock(&self.of_machine);
            for wire::reads::Read { access, path, .. } in reads {
                if *access == Access::Machine && !is_system_software(as_path(path)) {
                    let search = || mentions_in_program(as_path(path), path);
                    found.extend(known.entry(path.clone()).or_insert_with(search).clone());
                }
            }
            found
        };
        access
            .as_user(search_all)
            .unwrap_or_else(|| all_mentions(b"/"))
    }
}

/// A stored file, which `fetch` returns in parts, by offset and length.
pub(super) struct RangeReader<F> {
    fetch: F,
    length: u64,
    position: u64,
    /// The part that was fetched last, and its offset.
    part: (u64, Vec<u8>),
}

impl<F: Fn(u64, u64) -> Result<Vec<u8>, InputError>> RangeReader<F> {
    pub(super) fn new(length: u64, fetch: F) -> Self {
        Self {
            fetch,
            length,
            position: 0,
            part: (0, Vec::new()),
        }
    }
}

impl<F: Fn(u64, u64) -> Result<Vec<u8>, InputError>> Read for RangeReader<F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.position >= self.length {
            return Ok(0);
        }

        let start = self.position - self.position % PART_SIZE;
        if self.part.0 != start || self.part.1.is_empty() {
            let part = (self.fetch)(start, PART_SIZE.min(self.length - start));
            self.part = (start, part.map_err(|error| io::Error::other(error.why))?);
        }

        let rest = self.part.1.get((self.position - start) as usize..);
        let count = rest.ok_or(io::ErrorKind::UnexpectedEof)?.read(buffer)?;
        self.position += count as u64;
        Ok(count)
    }
}

impl<F> Seek for RangeReader<F> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let position = match to {
            SeekFrom::Start(offset) => Some(offset),
            SeekFrom::End(offset) => self.length.checked_add_signed(offset),
            SeekFrom::Current(offset) => self.position.checked_add_signed(offset),
        };
        self.position = position.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.position)
    }
}

fn mentions_of(file: SearchedFile<'_>, content: io::Result<impl Read + Seek>) -> Mentions {
    let found = file.variables(content, SEARCHED_HEAD_SIZE).into_iter();
    found.map(|it| (it, file.path.to_vec())).collect()
}

/// A file that cannot be read may have both.
fn all_mentions(path: &[u8]) -> Mentions {
    [Access::ChunkNumber, Access::ChunkCount]
        .map(|it| (it, path.to_vec()))
        .into()
}

impl Stager {
    /// `files` are the inputs that only this run's chunk gets.
    pub(super) fn mentions(
        &self,
        run: &ChunkRun,
        job: &JobMentions,
        files: &[InputFile],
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

    /// Reads an input that is a single file.
    pub(super) fn reader_of(&self, input: &InputFile) -> Result<impl Read + Seek, InputError> {
        let (offset, length) = match input.address.piece {
            Some(piece) => piece,
            None => (0, self.length_of(input.wanted())?),
        };
        Ok(RangeReader::new(length, move |start, length| {
            let mut bytes = Vec::new();
            self.copy_range(input.wanted(), offset + start, length, &mut bytes)?;
            Ok(bytes)
        }))
    }

    fn search_file(&self, input: &InputFile, found: &mut Mentions) -> Result<(), InputError> {
        found.extend(mentions_of(searched(input), Ok(self.reader_of(input)?)));
        Ok(())
    }

    fn search_tree(&self, tree: &Tree<Vec<u8>>, found: &mut Mentions) -> Result<(), InputError> {
        let programs = files_in(tree, |file| searched(file).is_program());
        let is_small = |file: &InputFile| {
            file.address
                .piece
                .is_some_and(|(_, length)| length <= PART_SIZE)
        };
        let (small, large): (Vec<_>, Vec<_>) = programs.into_iter().partition(is_small);
        for file in &large {
            self.search_file(file, found)?;
        }

        for batch in small.chunks(BATCH_SIZE) {
            let addresses = Vec::from_iter(batch.iter().map(|file| file.address));
            for (file, bytes) in batch.iter().zip(self.reader().read_all(&addresses)?) {
                found.extend(mentions_of(searched(file), Ok(Cursor::new(bytes))));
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
                        found.extend(mentions_in_program(&entry.path(), name.as_bytes()));
                    }
                    Ok(_) | Err(_) => {}
                }
            }
        }
        found
    }
}

/// The chosen files of a tree, each with its path in there, and with its piece of a stored file.
pub(super) fn files_in(
    tree: &Tree<Vec<u8>>,
    is_chosen: impl Fn(&InputFile) -> bool,
) -> Vec<InputFile> {
    let mut files = Vec::new();
    let mut open = vec![(Vec::new(), 0)];
    while let Some((path, at)) = open.pop() {
        let entry = &tree.entries()[at];
        for child in tree.children(entry) {
            let name = tree.name(&tree.entries()[child]);
            let path = as_path(&path).join(as_path(name));
            open.push((path.into_os_string().into_encoded_bytes(), child));
        }

        let has_bytes = entry.kind() == EntryKind::File && entry.length() > 0;
        if let Some(mut file) = part_of(tree, at, path).filter(|_| has_bytes) {
            file.address.piece.get_or_insert((0, entry.length()));
            files.extend(Some(file).filter(&is_chosen));
        }
    }
    files
}

pub(super) fn searched(input: &InputFile) -> SearchedFile<'_> {
    SearchedFile {
        path: &input.path,
        is_executable: input.mode & 0o100 != 0,
    }
}

/// Searches a file of this machine, if it is a program.
fn mentions_in_program(path: &Path, shown: &[u8]) -> Mentions {
    let Some(metadata) = path.metadata().ok().filter(|it| it.is_file()) else {
        return Mentions::new();
    };
    let searched = SearchedFile {
        path: path.as_os_str().as_bytes(),
        is_executable: is_executable(&metadata),
    };
    if !searched.is_program() {
        return Mentions::new();
    }

    let searched = SearchedFile {
        path: shown,
        ..searched
    };
    mentions_of(searched, open_unblocked(path))
}

/// Opens a file of this machine, which may have become a pipe since it was examined.
pub(super) fn open_unblocked(path: &Path) -> io::Result<fs::File> {
    let flags = rustix::fs::OFlags::NONBLOCK.bits() as i32;
    fs::File::options()
        .read(true)
        .custom_flags(flags)
        .open(path)
}
