//! Makes the working directory, and the rest of the workspace, match the inputs. The copier
//! (`process/copying.rs`) does this before a run.
//!
//! The directory may be empty, or as the job's previous chunk left it. A file whose stamp
//! (`stamps.rs`) is unchanged is kept, so a large input is copied once per slot. Everything else is
//! deleted, and copied again if it is an input. The kernel makes a reflink instead of a copy if the
//! file system supports it.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File, FileType, Metadata, Permissions};
use std::io::{self, ErrorKind, Read, Seek, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};

use node::remove::{metadata, remove_tree, set_directory_mode};
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, llistxattr, lremovexattr, utimensat};
use rustix::process::{fchdir, getegid};

use crate::linux::path::{descriptor_path, is_directory};
use crate::protocol::files::CopyOrder;
use crate::protocol::paths::WORKSPACE;
use crate::protocol::relocation::Relocation;
use crate::protocol::{MESSAGE_SIZE_MAX, StartError};
use crate::stamps::Stamps;

/// The working directory, and a name beside it, relative to the slot's `zg`.
const WORK: &str = "work";
const PROBE: &str = "probe";
/// The mode of the working directory, as with an overlay.
const WORK_MODE: u32 = 0o755;
/// The kernel's limit for the names of a file's extended attributes, in bytes.
const ATTRIBUTE_NAMES_SIZE_MAX: usize = 64 * 1024;

/// A file that could not be copied.
#[derive(Debug)]
pub(super) struct CopyError {
    /// See `copy_path`.
    path: PathBuf,
    source: io::Error,
}

impl CopyError {
    fn at(path: &Path) -> impl Fn(io::Error) -> Self {
        move |source| Self {
            path: Path::new(".").join(path),
            source,
        }
    }

    pub(super) fn to_start_error(&self) -> StartError {
        let mut path = self.path.display().to_string();
        path.truncate(path.floor_char_boundary(MESSAGE_SIZE_MAX / 2));
        StartError {
            message: format!("cannot copy the input {path}: {}", self.source),
            ..StartError::of_slot(&self.source)
        }
    }
}

/// Makes the directories in `slot` match those in `inputs`, and writes their stamps to `file`.
pub(super) fn copy_inputs(
    order: &CopyOrder,
    slot: &OwnedFd,
    inputs: &OwnedFd,
    file: &File,
) -> Result<(), CopyError> {
    let root = Path::new("");
    fchdir(slot)
        .map_err(io::Error::from)
        .map_err(CopyError::at(root))?;

    let mut mirror = Mirror {
        inputs: descriptor_path(inputs).into(),
        slot: ".".into(),
        renewed: &order.renewed,
        relocation: order.relocation.as_ref(),
        old: Stamps::read(file),
        new: Stamps::default(),
    };
    mirror.restore_directory(root)?;

    let workspace = Path::new("/");
    if is_directory(&mirror.input_of(workspace)) {
        mirror.restore_directory(workspace)?;
    } else {
        remove_tree(&mirror.copy_of(workspace)).map_err(CopyError::at(workspace))?;
    }

    let mut stamps = mirror.new;
    stamps
        .keep_reliable(Path::new(PROBE))
        .and_then(|()| stamps.write(file))
        .map_err(CopyError::at(root))
}

/// Makes the directories in `slot` match the directories in `inputs`. Its methods take paths in the
/// form of `copy_path`.
struct Mirror<'a> {
    inputs: PathBuf,
    slot: PathBuf,
    /// See `CopyOrder::renewed`.
    renewed: &'a [PathBuf],
    relocation: Option<&'a Relocation>,
    /// The stamps from before the previous run.
    old: Stamps,
    new: Stamps,
}

impl Mirror<'_> {
    fn restore_directory(&mut self, path: &Path) -> Result<(), CopyError> {
        let entries = self.clear_directory(path).map_err(CopyError::at(path))?;

        for (name, kind) in entries {
            let path = path.join(name);
            if kind.is_dir() {
                self.restore_directory(&path)?;
            } else {
                self.restore_file(&path).map_err(CopyError::at(&path))?;
            }
        }

        self.finish_directory(path).map_err(CopyError::at(path))
    }

    /// Creates a directory if necessary, and deletes its entries that are not inputs. Returns the
    /// entries of the input directory.
    fn clear_directory(&self, path: &Path) -> io::Result<BTreeMap<OsString, FileType>> {
        let mut entries = BTreeMap::new();
        for entry in fs::read_dir(self.input_of(path))? {
            let entry = entry?;
            entries.insert(entry.file_name(), entry.file_type()?);
        }

        let copy = self.copy_of(path);
        let Some(found) = metadata(&copy)?.filter(Metadata::is_dir) else {
            remove_tree(&copy)?;
            fs::create_dir(&copy)?;
            return Ok(entries);
        };

        if found.mode() & 0o700 != 0o700 {
            set_directory_mode(CWD, &copy, 0o700)?;
        }
        if !self.is_intact(path, &found) {
            reset_attributes(&copy, &found)?;
            for entry in fs::read_dir(&copy)? {
                let entry = entry?;
                if !entries.contains_key(&entry.file_name()) {
                    remove_tree(&entry.path())?;
                }
            }
        }
        Ok(entries)
    }

    /// Gives a directory the mode and the time of its input.
    fn finish_directory(&mut self, path: &Path) -> io::Result<()> {
        let copy = self.copy_of(path);
        let mut found = fs::symlink_metadata(&copy)?;

        if !self.is_intact(path, &found) {
            let input = fs::symlink_metadata(self.input_of(path))?;
            let is_root = path.parent().is_none();
            let mode = if is_root { WORK_MODE } else { input.mode() };
            set_directory_mode(CWD, &copy, mode)?;
            set_time(&copy, time_of(&input))?;
            found = fs::symlink_metadata(&copy)?;
        }

        self.new.insert(path, &found);
        Ok(())
    }

    /// Restores a regular file or a symlink.
    fn restore_file(&mut self, path: &Path) -> io::Result<()> {
        let copy = self.copy_of(path);
        let found = match metadata(&copy)? {
            Some(found) if self.is_intact(path, &found) => found,
            Some(_) | None => {
                remove_tree(&copy)?;
                self.copy_file(path, &copy)?;
                fs::symlink_metadata(&copy)?
            }
        };

        self.new.insert(path, &found);
        Ok(())
    }

    fn copy_file(&self, path: &Path, to: &Path) -> io::Result<()> {
        let from = self.input_of(path);
        let input = fs::symlink_metadata(&from)?;
        if input.is_symlink() {
            symlink(fs::read_link(from)?, to)?;
            return set_time(to, time_of(&input));
        }
        if !input.is_file() {
            return Err(io::Error::other("it is not a regular file"));
        }

        let mut from = File::open(from)?;
        let mut options = File::options();
        let mut copy = options.write(true).create_new(true).mode(0o600).open(to)?;
        let mut time = time_of(&input);
        if let Some(relocation) = self.relocation.filter(|it| it.covers(path, input.len())) {
            let mut content = Vec::new();
            from.read_to_end(&mut content)?;
            let adapted = relocation.adapt(&content);
            copy.write_all(&adapted)?;

            // Python would trust the bytecode of a file with the same length and time.
            time.tv_sec += i64::from(adapted != content);
        } else {
            io::copy(&mut from, &mut copy)?;
        }
        if from.stream_position()? != input.len() {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        copy.set_permissions(Permissions::from_mode(input.mode()))?;

        // A network file system writes the data when the file is closed, which changes its time.
        drop(copy);
        set_time(to, time)
    }

    /// True if neither a copy nor its input has changed.
    fn is_intact(&self, path: &Path, copy: &Metadata) -> bool {
        let is_renewed = self
            .renewed
            .iter()
            .any(|renewed| path.starts_with(renewed) || renewed.starts_with(path));
        !is_renewed && self.old.vouch_for(path, copy)
    }

    fn input_of(&self, path: &Path) -> PathBuf {
        self.inputs.join(place_of(path))
    }

    fn copy_of(&self, path: &Path) -> PathBuf {
        self.slot.join(place_of(path))
    }
}

/// The path of a copy in the slot's `zg`. It has no trailing slash, which would cause a symlink to
/// be followed.
fn place_of(path: &Path) -> PathBuf {
    match path.strip_prefix("/") {
        Ok(inner) => Path::new(WORKSPACE).iter().chain(inner).collect(),
        Err(_) => Path::new(WORK).iter().chain(path).collect(),
    }
}

fn time_of(file: &Metadata) -> Timespec {
    Timespec {
        tv_sec: file.mtime(),
        tv_nsec: file.mtime_nsec(),
    }
}

fn set_time(path: &Path, time: Timespec) -> io::Result<()> {
    let times = Timestamps {
        last_access: time,
        last_modification: time,
    };
    Ok(utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}

/// Removes the group, access control lists and other attributes that a program has set on a
/// directory. Attributes set by the system cannot be removed.
fn reset_attributes(directory: &Path, found: &Metadata) -> io::Result<()> {
    let group = getegid().as_raw();
    if found.gid() != group {
        // A file server may choose the group itself.
        let _ = lchown(directory, None, Some(group));
    }

    let mut names = vec![0; ATTRIBUTE_NAMES_SIZE_MAX];
    let length = llistxattr(directory, &mut names[..]).unwrap_or(0);
    for name in names[..length].split(|byte| *byte == 0) {
        if name.starts_with(b"user.") || name.starts_with(b"system.posix_acl_") {
            lremovexattr(directory, name)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use tempfile::TempDir;

    use super::*;

    /// Inputs, a working directory, and the stamps of its last restoration.
    struct Bench {
        dir: TempDir,
        stamps: Stamps,
    }

    impl Bench {
        fn new() -> Self {
            let bench = Self {
                dir: tempfile::tempdir().expect("a directory"),
                stamps: Stamps::default(),
            };
            bench.run(
                "mkdir -p inputs/work; ln -s inputs/work in; cd in; mkdir -p data/deep empty locked
                 echo a > a; echo b > data/b
                 echo c > data/deep/c; echo d > locked/d; ln -s data/b link
                 chmod 750 a; chmod 555 locked; chmod 755 .",
            );
            bench
        }

        fn run(&self, script: &str) -> String {
            let mut shell = Command::new("sh");
            let output = shell.args(["-ec", script]).current_dir(&self.dir).output();
            let output = output.expect("sh is installed");
            assert!(output.status.success(), "{script}: {output:?}");
            String::from_utf8(output.stdout).expect("text")
        }

        fn restore(&mut self, renewed: &[&str]) {
            let mut mirror = Mirror {
                inputs: self.dir.path().join("inputs"),
                slot: self.dir.path().to_owned(),
                renewed: &renewed.iter().map(PathBuf::from).collect::<Vec<_>>(),
                relocation: None,
                old: std::mem::take(&mut self.stamps),
                new: Stamps::default(),
            };
            mirror.restore_directory(Path::new("")).expect("we own it");

            self.stamps = mirror.new;
            let probe = self.dir.path().join(PROBE);
            self.stamps.keep_reliable(&probe).expect("we own it");
        }

        fn listing(&self, name: &str) -> String {
            self.run(&format!(
                "cd {name}; find . -printf '%p %y %m %T@ %l\\n' -type f -exec cat {{}} ';' | sort"
            ))
        }
    }

    #[test]
    fn every_change_of_a_program_is_put_back() {
        let mut bench = Bench::new();
        bench.restore(&[]);

        for change in [
            "echo x > a; touch -r ../in/a a",
            "rm a data/b; mkdir a; echo x > a/x",
            "mv data other; mkdir data; mv other/deep/c data/b",
            "mv data/b t; mv data/deep/c data/b; mv t data/deep/c",
            "rm -r data; ln -s ../in/data data",
            "ln -sfn a link; ln a empty/hard",
            "chmod 755 locked; echo x > locked/new; chmod 0 a locked data",
            "cd ..; mv work gone; ln -s in work",
        ] {
            let inputs = bench.listing("in");
            bench.run(&format!("cd work; {change}"));
            bench.restore(&[]);

            assert_eq!(bench.listing("work"), inputs, "{change}");
            assert_eq!(bench.listing("in"), inputs, "{change}");
        }
    }

    #[test]
    fn an_input_of_one_chunk_is_replaced_by_the_input_of_the_next() {
        let mut bench = Bench::new();
        bench.restore(&[]);

        bench.run("cd in/data; echo x > new; touch -r b new; mv new b; rm deep/c");
        bench.restore(&["data/b", "data/deep/c"]);

        assert_eq!(bench.listing("work"), bench.listing("in"));
    }
}
