//! Writes tar archives of images (in the format of `docker save`) and of directories.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use tar::{Builder, EntryType, Header};

/// Writes an image archive from the layers (lowest first) and the configuration that a registry
/// returned.
pub fn pack(name: &str, config: &str, layers: &mut [File], to: &mut File) -> io::Result<()> {
    let mut archive = Builder::new(to);
    let names: Vec<String> = (0..layers.len())
        .map(|number| format!("{number}.layer"))
        .collect();
    for (name, layer) in names.iter().zip(layers) {
        archive.append_file(name, layer)?;
    }
    let list =
        serde_json::json!([{ "Config": "config.json", "RepoTags": [name], "Layers": names }])
            .to_string();
    for (name, content) in [("config.json", config), ("manifest.json", &list)] {
        let mut header = Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o644);
        // The fields of a new header are blank, which is not a valid number.
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(0);
        archive.append_data(&mut header, name, content.as_bytes())?;
    }
    archive.finish()
}

/// Writes the archive of a directory. A file with several names is stored once.
pub(crate) fn pack_tree(root: &Path, to: impl Write) -> io::Result<()> {
    let mut archive = Builder::new(to);
    archive.follow_symlinks(false);
    archive.append_dir(".", root)?;
    let mut packed = BTreeMap::new();
    let mut directories = vec![PathBuf::new()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(root.join(&directory))? {
            let entry = entry?;
            let name = directory.join(entry.file_name());
            let metadata = entry.metadata()?;
            let file = (metadata.is_file() && metadata.nlink() > 1)
                .then(|| (metadata.dev(), metadata.ino()));
            if let Some(first) = file.and_then(|file| packed.get(&file)) {
                let mut header = Header::new_gnu();
                header.set_metadata(&metadata);
                header.set_entry_type(EntryType::Link);
                header.set_size(0);
                archive.append_link(&mut header, &name, first)?;
                continue;
            }
            archive.append_path_with_name(entry.path(), &name)?;
            packed.extend(file.map(|file| (file, name.clone())));
            if metadata.is_dir() {
                directories.push(name);
            }
        }
    }
    archive.into_inner()?.flush()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_with_two_names_is_stored_once() {
        let root = tempfile::tempdir().expect("a directory");
        let at = |name: &str| root.path().join(name);
        fs::create_dir(at("bin")).expect("made");
        fs::write(at("bin/a"), [7; 5000]).expect("written");
        fs::hard_link(at("bin/a"), at("b")).expect("linked");
        std::os::unix::fs::symlink("/etc", at("link")).expect("linked");
        let mut packed = Vec::new();
        pack_tree(root.path(), &mut packed).expect("it reads");

        let copy = tempfile::tempdir().expect("a directory");
        tar::Archive::new(&packed[..])
            .unpack(copy.path())
            .expect("it is an archive");
        let ino = |name: &str| {
            fs::metadata(copy.path().join(name))
                .expect("it is there")
                .ino()
        };
        assert_eq!(ino("bin/a"), ino("b"));
        assert_eq!(
            fs::read(copy.path().join("b")).expect("it reads"),
            [7; 5000]
        );
        assert_eq!(
            fs::read_link(copy.path().join("link")).expect("a link"),
            Path::new("/etc")
        );
        assert!(packed.len() < 10_000, "{}", packed.len());
    }
}
