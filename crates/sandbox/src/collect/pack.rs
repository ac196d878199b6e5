//! Copies the outputs of a run into its pack, and hashes them while copying. A large file that
//! nothing can write to any more is linked instead, so it needs no further disk space.
//!
//! Small files are copied first, so that one huge file cannot use up the size limit or the time
//! before them. Files that cannot be copied are listed in the manifest, and the chunk then does not
//! count as finished.
//!
//! A checkpoint has the files that would be results without `--output`, but keeps symlinks as they
//! are, and records which directory each file comes from. A save, which is the checkpoint of a
//! frozen run, copies only the files whose stamps have changed since the last one.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use content::Hasher;
use rustix::fs::{AtFlags, CWD, Mode, OFlags, fchmod, fstatvfs, linkat, openat};
use rustix::io::Errno;
use wire::job::OutputRole;
use wire::limit::MIB;
use wire::result::OutputEntry;
use wire::{EntryKind, FileId, Hash, bytes_text};

use super::PackFiles;
use super::deletion_marks::add_deleted;
use super::host_writes::refuse_changes;
use super::leftover::{Leftovers, PYTHON_CACHE};
use super::manifest::{
    MANIFEST_SIZE_MAX, PackManifest, PackedFile, PackedPlace, components, shown,
};
use super::select_outputs::{Finder, FoundOutput};
use super::workspace::note_hidden;
use super::written::{WrittenAreas, existing, note_image_directory, slot_area};
use crate::area::{Area, allow, check_time, joined, path};
use crate::backend::Changes;
use crate::linux::path::descriptor_path;
use crate::protocol::outputs::SharedInputs;
use crate::protocol::pack::{PackOrder, PackScope};
use crate::stamps::{Stamps, has_no_writer};

/// Holes are skipped only if they total at least `HOLES_SIZE_MIN` bytes. At most `HOLES_MAX` of
/// them are skipped, and the others are stored as zeros.
const HOLES_SIZE_MIN: u64 = MIB as u64;
const HOLES_MAX: usize = 1000;
/// Bytes per read.
const STEP: u64 = MIB as u64;
/// The free disk space is checked each time the pack has grown by this many bytes.
const SPACE_CHECK_SIZE: u64 = 8 * STEP;
/// Minimum size of a file that is linked, in bytes. Copying a smaller file is cheaper.
const LINKED_SIZE_MIN: u64 = 64 * 1024;
/// Upper bound for the bytes of an entry in the manifest, without its name, target and holes.
const ENTRY_SIZE: usize = 96;

/// Where a pack is written.
pub(super) enum PackTarget<'a> {
    Memory(&'a mut Vec<u8>),
    File(&'a File),
}

impl PackTarget<'_> {
    /// Writes at the end of the pack, which is at `end`. Fails if a growing file leaves fewer than
    /// `free_bytes_min` bytes free on its disk.
    fn append(&mut self, end: u64, bytes: &[u8], free_bytes_min: u64) -> io::Result<()> {
        match self {
            Self::Memory(pack) => pack.extend_from_slice(bytes),
            Self::File(pack) => {
                pack.write_all_at(bytes, end)?;
                if end % SPACE_CHECK_SIZE + bytes.len() as u64 >= SPACE_CHECK_SIZE {
                    let disk = fstatvfs(pack)?;
                    if disk.f_bavail.saturating_mul(disk.f_frsize) < free_bytes_min {
                        return Err(io::Error::other("the disk of the worker is full"));
                    }
                }
            }
        }
        Ok(())
    }

    fn truncate(&mut self, length: u64) -> io::Result<()> {
        match self {
            Self::Memory(pack) => pack.truncate(length as usize),
            Self::File(pack) => pack.set_len(length)?,
        }
        Ok(())
    }
}

/// Writes the pack with its manifest.
pub(super) fn pack(
    order: &PackOrder,
    files: &PackFiles<'_>,
    pack: PackTarget<'_>,
) -> io::Result<()> {
    let mut manifest = PackManifest::default();
    let mut writer = PackWriter {
        pack,
        changes: &*files.changes,
        links: files.links.as_ref(),
        link_count: 0,
        order,
        length: 0,
        listed: 0,
        buffer: Vec::new(),
        saved: files.saved_stamps.as_ref().map(Stamps::read),
        stamps: Stamps::default(),
        uncopied_length: 0,
    };

    let is_live = order.scope == PackScope::Save;
    if !is_live {
        allow(&files.slot, 0o700);
        writer.copy_error_file(
            &slot_area(order, files, Path::new(""), true)?,
            &mut manifest,
        );
    }

    if order.scope != PackScope::ErrorFile {
        let out = existing(
            slot_area(order, files, Path::new("out"), !is_live),
            "$ZG_OUTPUT_DIR",
            &mut manifest,
        );
        let written = WrittenAreas::open(order, files, &mut manifest);

        let finder = find(
            order,
            &*files.changes,
            out.as_ref(),
            &written,
            &mut manifest,
        );
        let deleted = finder.deleted;
        let shadowed = finder.shadowed;
        writer.copy_outputs(finder.found.into_values().collect(), b"", &mut manifest);
        if order.scope.is_checkpoint() {
            let prefix = OutputRole::Shadowed(Path::new("")).name();
            writer.copy_outputs(shadowed, prefix.as_bytes(), &mut manifest);
        } else {
            writer.compare_shadowed(shadowed, &mut manifest);
        }
        add_deleted(deleted, &mut manifest);
    }

    if order.scope == PackScope::Checkpoint {
        note_image_directory(order, files, &mut manifest);
    }
    if order.scope == PackScope::Results && files.is_in_sandbox {
        refuse_changes(order, files, &mut manifest);
    }

    if !is_live
        && !order
            .outputs
            .shared_inputs
            .iter()
            .all(SharedInputs::are_unchanged)
    {
        manifest.fail(
            "a program of this job has changed $ZG_INPUT_DIR, which its chunks share on a worker \
             without a sandbox. Change only the files in the working directory"
                .to_owned(),
        );
    }

    if !is_live {
        refuse_files_beside(order, files, &mut manifest)?;
    }

    manifest.is_checkpoint =
        order.scope.is_checkpoint() && !manifest.is_incomplete && files.shows_deletions(order);
    if is_live && manifest.is_incomplete {
        return Err(io::Error::other(manifest.notes.join("; ")));
    } else if is_live {
        // The notes about the files come with the end of the run.
        manifest.notes.clear();
        manifest.notes_omitted = 0;
        manifest.stamps = reliable(writer.stamps, files).unwrap_or_default();
    } else if order.scope == PackScope::Checkpoint && !manifest.is_checkpoint {
        manifest
            .note("these files are not a complete checkpoint, so no attempt starts in them".into());
    }

    let mut bytes = Vec::new();
    manifest.append_to(&mut bytes)?;
    writer.pack.truncate(writer.length)?;
    writer.pack.append(writer.length, &bytes, 0)
}

/// Removes the stamps that a later change might not alter.
fn reliable(mut stamps: Stamps, files: &PackFiles<'_>) -> io::Result<Stamps> {
    let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
    let probe = openat(&files.slot, c".", flags, Mode::RUSR | Mode::WUSR)?;
    stamps.check_with(&probe.into())?;
    Ok(stamps)
}

/// Fails a run that has written to `..`, if that is its slot. Those files would be lost.
fn refuse_files_beside(
    order: &PackOrder,
    files: &PackFiles<'_>,
    manifest: &mut PackManifest,
) -> io::Result<()> {
    for name in files.changes.misplaced(&files.slot)? {
        if !order.outputs.has_agent || name != job::gang::AGENT_DIRECTORY {
            manifest.fail(format!(
                "it has created ../{}, which is outside the project directory. Write results \
                 inside that directory",
                name.display()
            ));
        }
    }
    Ok(())
}

/// Finds the outputs, and the files in the working directory whose names collide with them.
fn find<'a, 'm>(
    order: &'a PackOrder,
    changes: &'a dyn Changes,
    out: Option<&'a Area>,
    written: &'a WrittenAreas,
    manifest: &'m mut PackManifest,
) -> Finder<'a, 'm> {
    let is_checkpoint = order.scope.is_checkpoint();
    let patterns = &order.outputs.patterns;
    let keeps_caches = patterns
        .iter()
        .any(|pattern| String::from_utf8_lossy(pattern).contains(PYTHON_CACHE));
    let leftovers = Leftovers {
        areas: written.work.iter().chain(&written.outer).collect(),
        keeps_caches,
        order,
        changes,
    };
    let mut finder = Finder {
        found: BTreeMap::new(),
        shadowed: Vec::new(),
        leftovers,
        manifest,
        is_full: false,
        deleted: Vec::new(),
        hidden: BTreeSet::new(),
    };

    if let Some(out) = out {
        finder.add_all(out);
    }
    for output in finder.found.values_mut() {
        output.entry.is_in_output_dir = is_checkpoint;
    }

    let work = written.work.as_ref().map(|work| &work.changes);
    let mut is_success = order.scope == PackScope::Results;
    for pattern in patterns.iter().filter(|_| !is_checkpoint) {
        let is_matched = work.is_some_and(|work| finder.add_matches(work, pattern));
        if !is_matched && order.scope == PackScope::Results {
            finder
                .manifest
                .fail(format!("no output matches '{}'", bytes_text(pattern)));
            is_success = false;
        }
    }

    // If the program failed, or a pattern was mistyped, the other files may be wanted too.
    if patterns.is_empty() || !is_success {
        let outer = written.outer.iter().map(|outer| &outer.changes);
        for area in work
            .filter(|work| work.is_disposable || is_checkpoint)
            .into_iter()
            .chain(outer)
        {
            finder.add_all(area);
        }
        finder.deleted.extend_from_slice(&written.deleted);
    } else if let Some(work) = work {
        finder.add_deleted_in_found(work, &written.deleted);
    }

    note_hidden(&finder.hidden, finder.manifest);
    finder.drop_input_directories();
    if is_checkpoint {
        return finder;
    }

    let is_declared =
        |area: &Area| out.is_some_and(|out| std::ptr::eq(out, area)) || !patterns.is_empty();
    let is_required =
        |area: &Area| order.scope == PackScope::Results && area.is_disposable && is_declared(area);
    finder.settle_symlinks(
        &out.into_iter().chain(work).collect::<Vec<_>>(),
        is_required,
    );
    finder
}

struct PackWriter<'a, 'p> {
    pack: PackTarget<'p>,
    changes: &'a dyn Changes,
    /// See `PackOrder::links`.
    links: Option<&'a OwnedFd>,
    link_count: u64,
    order: &'a PackOrder,
    /// Bytes of the files that were copied completely.
    length: u64,
    /// Upper bound for the size of the copied files' entries in the manifest, in bytes.
    listed: usize,
    buffer: Vec<u8>,
    /// For a save, the stamps of the files that are stored already.
    saved: Option<Stamps>,
    /// For a save, the stamps of its own files.
    stamps: Stamps,
    /// Bytes of the files that were not copied, because they are linked or stored already.
    uncopied_length: u64,
}

impl PackWriter<'_, '_> {
    fn copy_error_file(&mut self, slot: &Area, manifest: &mut PackManifest) {
        let Some(metadata) = slot
            .metadata(b"error")
            .ok()
            .filter(|metadata| metadata.is_file())
        else {
            return;
        };
        let length = metadata.len().min(self.order.size_max);
        if length < metadata.len() {
            manifest.fail(format!(
                "$ZG_ERROR_FILE is truncated: {} bytes are lost",
                metadata.len() - length
            ));
        }
        match slot
            .open_file(b"error")
            .and_then(|file| self.append(&file, length, &[]))
        {
            Ok(_) => manifest.error_length = length,
            Err(error) => manifest.leave_out(b"$ZG_ERROR_FILE", error),
        }
    }

    /// Copies outputs, and lists them below the directory `prefix`.
    fn copy_outputs(
        &mut self,
        mut found: Vec<FoundOutput<'_>>,
        prefix: &[u8],
        manifest: &mut PackManifest,
    ) {
        found.sort_by_key(|output| output.entry.length);
        for mut output in found {
            let name = joined(prefix, &output.entry.name);
            match self.copy(&mut output, &name) {
                Ok(place) => manifest.files.push(PackedFile {
                    entry: OutputEntry {
                        name,
                        ..output.entry
                    },
                    place,
                }),
                Err(error) => manifest.leave_out(&output.entry.name, error),
            }
        }
        manifest.sort();
    }

    /// Copies or links the content of an output, if it has any, and completes its entry. `name` is
    /// its name in the pack.
    fn copy(&mut self, output: &mut FoundOutput<'_>, name: &[u8]) -> io::Result<PackedPlace> {
        let copied = PackedPlace::Copied {
            offset: self.length,
        };
        let FoundOutput {
            entry,
            area,
            linked,
        } = output;
        self.list(ENTRY_SIZE + name.len() + entry.target.len())?;
        if entry.kind != EntryKind::File {
            return Ok(copied);
        }

        let file = match linked {
            Some((target, real)) => area.open_target(&entry.name, target, real)?,
            None => area.open_file(&entry.name)?,
        };
        let metadata = file.metadata()?;
        entry.length = metadata.len();
        if metadata
            .blocks()
            .saturating_mul(512)
            .saturating_add(HOLES_SIZE_MIN)
            <= entry.length
        {
            entry.holes = holes(&file, entry.length)?;
            self.list(entry.holes.len() * 20)?;
        }

        let length = entry.stored_length();
        let space = self.order.size_max - self.length - self.uncopied_length;
        if length > space {
            let why = format!(
                "it has {length} bytes, but only {space} are left of the limit for outputs"
            );
            return Err(io::Error::other(why));
        }

        if let Some(saved) = &self.saved {
            let is_unchanged = saved.vouch_for(path(name), &metadata);
            if has_no_writer(&file) {
                self.list(ENTRY_SIZE + name.len())?;
                self.stamps.insert(path(name), &metadata);
            }
            if is_unchanged {
                self.uncopied_length += length;
                entry.earlier = Some((FileId::NIL, 0));
                return Ok(copied);
            }
        }

        let may_link = area.is_disposable
            && linked.is_none()
            && metadata.nlink() == 1
            && length >= LINKED_SIZE_MIN;
        let Some(number) = may_link.then(|| self.link(&file)).flatten() else {
            entry.hash = self.append(&file, entry.length, &entry.holes)?;
            return Ok(copied);
        };

        self.changes.release(area, &entry.name)?;
        entry.hash = read(&mut self.buffer, &file, entry.length, &entry.holes, |_| {
            Ok(())
        })?;
        self.uncopied_length += length;
        Ok(PackedPlace::Linked { number })
    }

    /// Makes a file read-only, links it, and returns the number of the link. Returns `None` if the
    /// file must be copied: a process outside the run has it open for writing, it belongs to
    /// another user, or it is on another file system.
    fn link(&mut self, file: &File) -> Option<u64> {
        let links = self.links?;
        fchmod(file, Mode::RUSR).ok()?;
        if !has_no_writer(file) {
            return None;
        }

        let number = self.link_count;
        let source = descriptor_path(file);
        linkat(
            CWD,
            source,
            links,
            number.to_string(),
            AtFlags::SYMLINK_FOLLOW,
        )
        .ok()?;
        self.link_count += 1;
        Some(number)
    }

    /// Reserves bytes in the manifest.
    fn list(&mut self, size: usize) -> io::Result<()> {
        // The remaining space is reserved for the notes.
        if self.listed + size > MANIFEST_SIZE_MAX - MIB {
            return Err(io::Error::other("the list of the outputs is too long"));
        }
        self.listed += size;
        Ok(())
    }

    /// Appends a file without its holes, and returns the hash of all its `length` bytes.
    fn append(&mut self, file: &File, length: u64, holes: &[(u64, u64)]) -> io::Result<Hash> {
        let mut end = self.length;
        let hashed = read(&mut self.buffer, file, length, holes, |bytes| {
            self.pack.append(end, bytes, self.order.free_bytes_min)?;
            end += bytes.len() as u64;
            Ok(())
        });

        match hashed {
            Ok(_) => self.length = end,
            Err(_) => self.pack.truncate(self.length)?,
        }
        hashed
    }

    /// Reports the files in the working directory that are lost because the output directory has
    /// files with the same names. Nothing is lost if the two files are identical.
    fn compare_shadowed(&mut self, shadowed: Vec<FoundOutput<'_>>, manifest: &mut PackManifest) {
        for FoundOutput { entry, area, .. } in shadowed {
            let position = manifest
                .files
                .binary_search_by(|it| components(&it.entry.name).cmp(components(&entry.name)));
            let is_same =
                position.is_ok_and(|at| self.is_same(area, &entry, &manifest.files[at].entry));
            if is_same && entry.kind == EntryKind::Symlink {
                let name = shown(&entry.name);
                manifest.note(format!(
                    "the symlink '{name}' is not kept: $ZG_OUTPUT_DIR has a file with this name"
                ));
            } else if !is_same {
                let why =
                    "$ZG_OUTPUT_DIR has another file with this name. Rename or delete one of them";
                manifest.leave_out(&entry.name, why);
            }
        }
    }

    fn is_same(&mut self, area: &Area, entry: &OutputEntry, kept: &OutputEntry) -> bool {
        match entry.kind {
            // A symlink has no content of its own.
            EntryKind::Symlink => true,
            EntryKind::Directory => false,
            // The file in the output directory may have been a symlink to this file, and been
            // replaced by its content.
            EntryKind::File => {
                let hash = area
                    .open_file(&entry.name)
                    .and_then(|file| read(&mut self.buffer, &file, entry.length, &[], |_| Ok(())));
                hash.is_ok_and(|hash| hash == kept.hash)
            }
        }
    }
}

/// Hashes a file, and passes the bytes outside its holes to `take`.
fn read(
    buffer: &mut Vec<u8>,
    file: &File,
    length: u64,
    holes: &[(u64, u64)],
    mut take: impl FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<Hash> {
    buffer.resize(buffer.len().max(length.min(STEP) as usize), 0);

    let mut hasher = Hasher::default();
    let mut at = 0;
    for (hole, hole_length) in holes.iter().copied().chain([(length, 0)]) {
        while at < hole {
            check_time()?;
            let bytes = &mut buffer[..(hole - at).min(STEP) as usize];
            file.read_exact_at(bytes, at)
                .map_err(|error| match error.kind() {
                    ErrorKind::UnexpectedEof => io::Error::other("it is still being written"),
                    _ => error,
                })?;
            hasher.update(bytes);
            take(bytes)?;
            at += bytes.len() as u64;
        }

        buffer[..hole_length.min(STEP) as usize].fill(0);
        while at < hole + hole_length {
            check_time()?;
            let zeros = &buffer[..(hole + hole_length - at).min(STEP) as usize];
            hasher.update(zeros);
            at += zeros.len() as u64;
        }
    }
    Ok(hasher.finish())
}

/// The first `HOLES_MAX` holes of a file.
fn holes(file: &File, length: u64) -> io::Result<Vec<(u64, u64)>> {
    let mut holes = Vec::new();
    let mut at = 0;
    while at < length && holes.len() < HOLES_MAX {
        // There is always a hole at the end of a file.
        let begin = rustix::fs::seek(file, rustix::fs::SeekFrom::Hole(at))?.min(length);
        let end = match rustix::fs::seek(file, rustix::fs::SeekFrom::Data(begin)) {
            Ok(end) => end.min(length),
            Err(Errno::NXIO) => length,
            Err(errno) => return Err(errno.into()),
        };
        if end > begin {
            holes.push((begin, end - begin));
        }
        at = end.max(begin);
    }
    Ok(holes)
}
