//! Unpacks an image: reads each layer once, and creates one directory from all of them.

use std::cell::Cell;
use std::fs::{self, File, FileTimes, Permissions};
use std::io::{self, ErrorKind, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use sha2::{Digest, Sha256};

use crate::archive::{Archive, ArchivePart, ProcessConfig};
use crate::compression::{decompress, is_compressed};
use crate::entry::{HEADERS_SIZE_MAX, Limited, TarEntry};
use crate::error::ImageError;
use crate::tree::{DirectoryNode, FileTree, Rights, TreeNode};
use crate::user::{self, User};

/// Limits for an unpacked image, so that a small archive cannot fill the disk or the memory.
#[derive(Clone, Copy, Debug)]
pub struct UnpackLimits {
    /// The maximum size of all uncompressed layers together, and of the disk space that they need.
    pub bytes_max: u64,
    /// The maximum number of files, directories and links in all layers together.
    pub entries_max: u64,
}

/// How to start programs in an unpacked image.
#[derive(Clone, Debug)]
pub struct Image {
    /// The first arguments of every command; may be empty.
    pub entrypoint: Vec<String>,
    /// The default for the arguments after the entrypoint; may be empty.
    pub command: Vec<String>,
    /// The environment variables, each as `NAME=value`.
    pub environment: Vec<String>,
    /// The image's working directory; may be empty.
    pub working_directory: String,
    pub user: User,
    /// The contents of `/etc/passwd` and `/etc/group`; empty if the image has none.
    pub user_files: [String; 2],
}

/// Only this many bytes of `/etc/passwd` and `/etc/group` are read.
const USERS_SIZE_MAX: u64 = 1 << 20;
/// The maximum total size of all names and symlink targets, in bytes. They are held in memory.
const NAMES_SIZE_MAX: u64 = 256 << 20;
/// The unit of disk space, in bytes. Each name is assumed to need one block.
const DISK_BLOCK_SIZE: u64 = 4096;

/// A file of the image. Until the tree is complete, it is stored under its number.
struct StagedFile {
    rights: Rights,
    mtime: u64,
    /// The first path that the file was moved to. Further names become hard links.
    placed: Option<PathBuf>,
}

struct Unpacking {
    /// The directory for files that have no name yet.
    staging: PathBuf,
    tree: FileTree,
    files: Vec<StagedFile>,
    entries: u64,
    /// The disk space that the contents of files need, in bytes.
    contents_size: u64,
    limits: UnpackLimits,
    can_chown: bool,
}

/// Unpacks an image into the new directory `into`, with the root file system in `into/rootfs`.
/// After an error, the caller has to remove the directory.
///
/// Owners are set if the process has the permission to. Devices, extended attributes, and setuid
/// and setgid bits are dropped. The archive may be compressed with gzip or zstd.
pub fn unpack(archive: &File, into: &Path, mut limits: UnpackLimits) -> Result<Image, ImageError> {
    let plain = decompressed(archive, into, limits.bytes_max)?;
    // The uncompressed copy of the archive counts against the disk space limit too.
    limits.bytes_max -= plain.as_ref().map_or(0, |(_, length)| *length);
    let archive = Archive::open(plain.as_ref().map_or(archive, |(file, _)| file))?;
    let description = archive.describe()?;

    let staging = into.join("files");
    let root = into.join("rootfs");
    fs::create_dir_all(&staging).map_err(|error| machine(&staging, error))?;
    // Trying is the only reliable test for the permission to change owners.
    let can_chown = lchown(&staging, Some(0), Some(0)).is_ok();
    let tree = FileTree::new();
    let files = Vec::new();
    let mut unpacking = Unpacking {
        staging,
        tree,
        files,
        entries: 0,
        contents_size: 0,
        limits,
        can_chown,
    };

    let bytes_left = Cell::new(limits.bytes_max);
    for (number, (part, id)) in description.layers.into_iter().enumerate() {
        let name = format!("layer {}", number + 1);
        match unpacking.read(part, &id, &name, &bytes_left) {
            // The layer was cut off at the limit, which may appear as any error.
            Err(ImageError::Wrong(_)) if bytes_left.get() == 0 => {
                return Err(ImageError::TooLarge {
                    what: "bytes",
                    max: limits.bytes_max,
                });
            }
            read => read?,
        }
    }

    let image = unpacking.image(description.settings)?;
    let tree = std::mem::replace(&mut unpacking.tree, FileTree::new());
    unpacking
        .write(&tree.root, &root)
        .map_err(|(path, error)| unwritten(&root, &path, error))?;
    fs::remove_dir_all(&unpacking.staging).map_err(|error| machine(&unpacking.staging, error))?;
    Ok(image)
}

/// If the archive is compressed, returns an uncompressed copy and its length. The copy is needed
/// because members are read out of order. It is unlinked, so it disappears when it is closed.
fn decompressed(
    archive: &File,
    into: &Path,
    bytes_max: u64,
) -> Result<Option<(File, u64)>, ImageError> {
    let unread = |error| ImageError::of_read("the archive", error);
    let whole = ArchivePart::whole(archive).map_err(unread)?;
    if !is_compressed(whole).map_err(unread)? {
        return Ok(None);
    }
    let path = into.join("archive.tar");
    let create = || {
        fs::create_dir_all(into)?;
        let file = File::create_new(&path)?;
        fs::remove_file(&path).map(|()| file)
    };
    let mut plain = create().map_err(|error| machine(&path, error))?;
    let mut from = decompress(whole).map_err(unread)?.take(bytes_max);
    match io::copy(&mut from, &mut plain).map_err(unread)? {
        length if length == bytes_max => Err(ImageError::TooLarge {
            what: "bytes",
            max: bytes_max,
        }),
        length => Ok(Some((plain, length))),
    }
}

impl Unpacking {
    /// Adds a layer to the tree, and writes its files to the staging directory.
    fn read(
        &mut self,
        part: ArchivePart<'_>,
        id: &str,
        name: &str,
        left: &Cell<u64>,
    ) -> Result<(), ImageError> {
        let unread = |error| ImageError::of_read(name, error);
        let layer = Measured {
            from: decompress(part).map_err(unread)?,
            left,
            sha256: Sha256::new(),
        };
        let headers_left = Cell::new(HEADERS_SIZE_MAX);
        let mut archive = tar::Archive::new(Limited {
            from: layer,
            left: &headers_left,
        });

        self.tree.begin_layer();
        for content in archive.entries().map_err(unread)? {
            let mut content = content.map_err(unread)?;
            let entry = TarEntry::of(&mut content).map_err(unread)?;
            let wrong = |why| {
                ImageError::Wrong(format!(
                    "{name}: '{}': {why}",
                    String::from_utf8_lossy(&entry.name)
                ))
            };

            let is_file = self.tree.add(&entry, self.files.len()).map_err(wrong)?;
            self.entries += 1;
            if is_file {
                let size = entry
                    .size
                    .checked_next_multiple_of(DISK_BLOCK_SIZE)
                    .unwrap_or(u64::MAX);
                self.contents_size = self.contents_size.saturating_add(size);
            }
            self.check_limits()?;

            headers_left.set(u64::MAX);
            if is_file {
                self.write_staged(&entry, &mut content, name)?;
            }
            // Skips the unread rest.
            io::copy(&mut content, &mut io::sink()).map_err(unread)?;
            headers_left.set(HEADERS_SIZE_MAX);
        }

        // The hash includes the padding at the end.
        let mut layer = archive.into_inner().from;
        io::copy(&mut layer, &mut io::sink()).map_err(unread)?;
        let hash = layer.sha256.finalize();
        let hash: String = hash.iter().map(|byte| format!("{byte:02x}")).collect();
        if format!("sha256:{hash}") != id {
            return Err(ImageError::Wrong(format!(
                "{name} has the hash sha256:{hash}, expected {id}"
            )));
        }
        Ok(())
    }

    /// Checks the limits before anything is written.
    fn check_limits(&self) -> Result<(), ImageError> {
        let UnpackLimits {
            bytes_max,
            entries_max,
        } = self.limits;
        let entries = self.entries + self.tree.implied;
        let bytes = self.contents_size.saturating_add(entries * DISK_BLOCK_SIZE);
        let bounds = [
            ("files", entries, entries_max),
            ("bytes of names", self.tree.names_size, NAMES_SIZE_MAX),
            ("bytes", bytes, bytes_max),
        ];
        match bounds.into_iter().find(|(_, count, max)| count > max) {
            Some((what, _, max)) => Err(ImageError::TooLarge { what, max }),
            None => Ok(()),
        }
    }

    fn write_staged(
        &mut self,
        entry: &TarEntry,
        content: &mut impl Read,
        name: &str,
    ) -> Result<(), ImageError> {
        let path = self.staging.join(self.files.len().to_string());
        let mut file = File::create_new(&path).map_err(|error| machine(&path, error))?;
        let written =
            io::copy(content, &mut file).map_err(|error| ImageError::of_read(name, error))?;
        if written < entry.size {
            return Err(ImageError::Wrong(format!("{name} is incomplete")));
        }
        self.files.push(StagedFile {
            rights: Rights::of(entry),
            mtime: entry.mtime,
            placed: None,
        });
        Ok(())
    }

    fn image(&self, settings: ProcessConfig) -> Result<Image, ImageError> {
        let name = settings.user.unwrap_or_default();
        let user_files = [
            self.read_text(b"etc/passwd")?,
            self.read_text(b"etc/group")?,
        ];
        let user = user::find(&name, &user_files[0], &user_files[1]);
        Ok(Image {
            entrypoint: settings.entrypoint.unwrap_or_default(),
            command: settings.cmd.unwrap_or_default(),
            environment: settings.env.unwrap_or_default(),
            working_directory: settings.working_dir.unwrap_or_default(),
            user: user.map_err(|error| ImageError::Wrong(error.to_string()))?,
            user_files,
        })
    }

    /// Reads a short file of the image; empty if it does not exist.
    fn read_text(&self, name: &[u8]) -> Result<String, ImageError> {
        let Some(number) = self.tree.file(name) else {
            return Ok(String::new());
        };
        let path = self.staging.join(number.to_string());
        let mut bytes = Vec::new();
        let read =
            File::open(&path).and_then(|file| file.take(USERS_SIZE_MAX).read_to_end(&mut bytes));
        read.map_err(|error| machine(&path, error))?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Creates the directory at `path` with all its contents. An error contains the path that
    /// failed.
    fn write(
        &mut self,
        directory: &DirectoryNode,
        path: &Path,
    ) -> Result<(), (PathBuf, io::Error)> {
        self.write_files(directory, path)?;
        self.finish(directory, path)
    }

    fn write_files(
        &mut self,
        directory: &DirectoryNode,
        path: &Path,
    ) -> Result<(), (PathBuf, io::Error)> {
        let at = |path: &Path, done: io::Result<()>| done.map_err(|error| (path.to_owned(), error));
        at(path, fs::create_dir(path))?;
        for (name, child) in &directory.children {
            let path = path.join(std::ffi::OsStr::from_bytes(name));
            match &child.node {
                TreeNode::Directory(directory) => self.write_files(directory, &path)?,
                TreeNode::File(number) => at(&path, self.place(*number, &path))?,
                // Created by `finish`.
                TreeNode::Link { .. } => {}
            }
        }
        Ok(())
    }

    /// Moves a file to its path, or creates a hard link there if the file was already placed.
    fn place(&mut self, number: usize, path: &Path) -> io::Result<()> {
        let content = &mut self.files[number];
        if let Some(first) = &content.placed {
            return fs::hard_link(first, path);
        }
        fs::rename(self.staging.join(number.to_string()), path)?;
        let Rights { mode, uid, gid } = content.rights;
        if self.can_chown {
            lchown(path, Some(uid), Some(gid))?;
        }
        // The time matters: Python, for example, recompiles a module whose modification time has
        // changed.
        let mtime = UNIX_EPOCH
            .checked_add(Duration::from_secs(content.mtime))
            .unwrap_or(UNIX_EPOCH);
        File::open(path)?.set_times(FileTimes::new().set_modified(mtime))?;
        fs::set_permissions(path, Permissions::from_mode(mode))?;
        content.placed = Some(path.to_owned());
        Ok(())
    }

    /// Creates the symbolic links, and then sets the owners and permissions of directories.
    fn finish(&self, directory: &DirectoryNode, path: &Path) -> Result<(), (PathBuf, io::Error)> {
        let own = |path: &Path, rights: &Rights| {
            if self.can_chown {
                lchown(path, Some(rights.uid), Some(rights.gid))
            } else {
                Ok(())
            }
        };
        for (name, child) in &directory.children {
            let path = path.join(std::ffi::OsStr::from_bytes(name));
            match &child.node {
                TreeNode::Directory(directory) => self.finish(directory, &path)?,
                TreeNode::File(_) => {}
                TreeNode::Link { target, rights } => {
                    let made = symlink(std::ffi::OsStr::from_bytes(target), &path)
                        .and_then(|()| own(&path, rights));
                    made.map_err(|error| (path, error))?;
                }
            }
        }
        let done = own(path, &directory.rights).and_then(|()| {
            fs::set_permissions(path, Permissions::from_mode(directory.rights.mode))
        });
        done.map_err(|error| (path.to_owned(), error))
    }
}

/// Classifies an error from writing below `root`. An invalid name or too many hard links is a fault
/// of the image.
fn unwritten(root: &Path, path: &Path, error: io::Error) -> ImageError {
    if matches!(
        error.kind(),
        ErrorKind::InvalidFilename | ErrorKind::TooManyLinks
    ) {
        let name = path.strip_prefix(root).unwrap_or(path);
        return ImageError::Wrong(format!("'{}': {error}", name.display()));
    }
    machine(path, error)
}

fn machine(path: &Path, source: io::Error) -> ImageError {
    ImageError::Machine {
        what: path.display().to_string(),
        source,
    }
}

/// Hashes an uncompressed layer, and fails when the limit for all layers is exceeded.
struct Measured<'a, R> {
    from: R,
    /// Bytes left until the limit.
    left: &'a Cell<u64>,
    sha256: Sha256,
}

impl<R: Read> Read for Measured<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.from.read(buffer)?;
        let left = self.left.get().saturating_sub(read as u64);
        self.left.set(left);
        if left == 0 && read > 0 {
            return Err(io::Error::other("the image is too large"));
        }
        self.sha256.update(&buffer[..read]);
        Ok(read)
    }
}
