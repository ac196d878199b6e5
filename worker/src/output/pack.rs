//! Reads the pack of a run: the files that it has left, with their manifest.
//!
//! The packer runs as the job's user, so nothing that it has written or linked is trusted.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown};
use std::path::{Path, PathBuf};

use content::SourcePart;
use rustix::process::geteuid;
use sandbox::{Credentials, PackManifest, PackedFile, PackedPlace};

use crate::host::directory::Directory;

#[derive(Clone, Debug)]
pub(crate) enum Pack {
    Bytes(Vec<u8>),
    File {
        path: PathBuf,
        /// See `PackOrder::links`. The directory need not exist.
        links: PathBuf,
        /// The id of the packer's user; `None` = the worker's user.
        user: Option<u32>,
    },
}

impl Pack {
    /// The pack that a packer process has written for the run or save with this number.
    pub(crate) fn in_outbox(
        directory: &Directory,
        number: u64,
        user: Option<&Credentials>,
    ) -> Self {
        Self::File {
            path: directory.outbox(number, "pack"),
            links: directory.outbox(number, "links"),
            user: user.map(|it| it.user),
        }
    }

    /// Reads and checks the manifest. Its files may have `size_max` stored bytes in total.
    pub(super) fn manifest(&self, size_max: u64) -> io::Result<PackManifest> {
        let manifest = match self {
            Self::Bytes(bytes) => PackManifest::read(io::Cursor::new(bytes), size_max)?,
            Self::File { path, .. } => PackManifest::read(File::open(path)?, size_max)?,
        };

        let mut linked = Vec::new();
        for file in &manifest.files {
            if let PackedPlace::Linked { number } = file.place {
                linked.push((number, file.entry.length));
            }
        }
        if !linked.is_empty() {
            self.take_links(&linked)?;
        }
        Ok(manifest)
    }

    /// Takes the directory of the links from the packer's user, and checks that these links are
    /// regular files of that user. `linked` has their numbers and lengths.
    fn take_links(&self, linked: &[(u64, u64)]) -> io::Result<()> {
        let wrong_link = || io::Error::other("their list names a file that was not linked");
        let Self::File { links, user, .. } = self else {
            return Err(wrong_link());
        };

        if user.is_some() {
            lchown(links, Some(geteuid().as_raw()), None)?;
            fs::set_permissions(links, Permissions::from_mode(0o700))?;
        }

        for (number, length) in linked {
            let found = fs::symlink_metadata(links.join(number.to_string()))?;
            let is_of_user = user.is_none_or(|user| found.uid() == user);
            if !found.is_file() || found.len() != *length || !is_of_user {
                return Err(wrong_link());
            }
        }
        Ok(())
    }

    /// Returns a range of the pack. The range must come from the manifest.
    pub(super) fn range(&self, offset: u64, length: u64) -> SourcePart {
        match self {
            Self::Bytes(bytes) => {
                SourcePart::Bytes(bytes[offset as usize..][..length as usize].to_vec())
            }
            Self::File { path, .. } => SourcePart::File {
                path: path.clone(),
                offset,
                length,
            },
        }
    }

    /// Returns the stored bytes of a file of the manifest.
    pub(super) fn bytes_of(&self, file: &PackedFile) -> Vec<SourcePart> {
        match (file.place, self) {
            _ if file.entry.stored_length() == 0 => Vec::new(),
            (PackedPlace::Copied { offset }, _) => {
                vec![self.range(offset, file.entry.stored_length())]
            }
            (PackedPlace::Linked { number }, Self::File { links, .. }) => {
                let part = |(offset, length)| SourcePart::File {
                    path: links.join(number.to_string()),
                    offset,
                    length,
                };
                file.entry.stored_parts().into_iter().map(part).collect()
            }
            (PackedPlace::Linked { .. }, Self::Bytes(_)) => {
                unreachable!("the manifest of a pack in memory has no links")
            }
        }
    }

    /// Bytes held in memory.
    pub(super) fn memory(&self) -> usize {
        match self {
            Self::Bytes(bytes) => bytes.len(),
            Self::File { .. } => 0,
        }
    }

    /// The size of the pack and its linked files, in bytes.
    pub(super) fn size(&self) -> u64 {
        let Self::File { path, links, .. } = self else {
            return self.memory() as u64;
        };

        let linked = fs::read_dir(links).into_iter().flatten().flatten();
        let files = linked.map(|it| it.metadata()).chain([fs::metadata(path)]);
        files
            .flatten()
            .map(|it| it.len())
            .fold(0, u64::saturating_add)
    }

    /// The files and directories in the outbox that belong to the pack.
    pub(super) fn paths(&self) -> Vec<&Path> {
        match self {
            Self::Bytes(_) => Vec::new(),
            Self::File { path, links, .. } => vec![path, links],
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use content::Source;
    use wire::result::OutputEntry;

    use super::*;

    /// A pack whose only file is the link `0`. It has six bytes, of which two are a hole.
    fn pack_with_link(directory: &Path, user: Option<u32>) -> Pack {
        let entry = OutputEntry {
            name: b"result".to_vec(),
            length: 6,
            holes: vec![(2, 2)],
            ..OutputEntry::empty()
        };
        let place = PackedPlace::Linked { number: 0 };
        let manifest = PackManifest {
            files: vec![PackedFile { entry, place }],
            ..PackManifest::default()
        };

        let path = directory.join("pack");
        let file = File::create(&path).expect("created");
        manifest.append_to(file).expect("written");
        let links = directory.join("links");
        fs::create_dir_all(&links).expect("created");
        Pack::File { path, links, user }
    }

    #[test]
    fn a_linked_file_is_read_without_its_holes() {
        let directory = tempfile::tempdir().expect("a directory");
        let pack = pack_with_link(directory.path(), Some(geteuid().as_raw()));
        fs::write(directory.path().join("links/0"), "ab\0\0ef").expect("written");

        let manifest = pack.manifest(4).expect("it is valid");
        let mut source = Source::new(pack.bytes_of(&manifest.files[0]));
        assert_eq!(source.length(), 4);
        assert_eq!(source.read(0, 4).expect("readable"), b"abef");
        pack.manifest(3).expect_err("it is above the limit");
    }

    #[test]
    fn a_link_must_be_a_regular_file_of_the_user_with_the_listed_length() {
        let directory = tempfile::tempdir().expect("a directory");
        let link = directory.path().join("links/0");
        let pack = pack_with_link(directory.path(), None);
        pack.manifest(9).expect_err("it is missing");

        fs::write(directory.path().join("key"), "secret").expect("written");
        symlink("../key", &link).expect("created");
        pack.manifest(9).expect_err("it is a symlink");

        fs::remove_file(&link).expect("removed");
        fs::write(&link, "short").expect("written");
        pack.manifest(9).expect_err("it has another length");

        fs::write(&link, "secret").expect("written");
        pack.manifest(9).expect("it is valid");
        let of_other = pack_with_link(directory.path(), Some(geteuid().as_raw() + 1));
        of_other.manifest(9).expect_err("it has another owner");

        let in_memory = Pack::Bytes(fs::read(directory.path().join("pack")).expect("it exists"));
        in_memory.manifest(9).expect_err("it cannot have links");
    }
}
