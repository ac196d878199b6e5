//! Builds archives of images, valid and hostile.

use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;

use image::{Image, ImageError, UnpackLimits, unpack};
use sha2::{Digest, Sha256};
use tar::{EntryType, Header};
use tempfile::TempDir;

pub const LIMITS: UnpackLimits = UnpackLimits {
    bytes_max: 64 << 20,
    entries_max: 10_000,
};

/// Builds a layer. Names are written unchecked; the builder of the `tar` package would refuse some.
#[derive(Clone, Default)]
pub struct Layer(pub Vec<u8>);

impl Layer {
    pub fn add(
        mut self,
        kind: EntryType,
        name: &str,
        mode: u32,
        link: &str,
        content: &[u8],
    ) -> Self {
        let mut header = Header::new_gnu();
        {
            let old = header.as_old_mut();
            old.name[..name.len()].copy_from_slice(name.as_bytes());
            old.linkname[..link.len()].copy_from_slice(link.as_bytes());
        }
        header.set_entry_type(kind);
        header.set_mode(mode);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(1_000_000_000);
        header.set_size(content.len() as u64);
        header.set_cksum();
        self.0.extend_from_slice(header.as_bytes());
        self.0.extend_from_slice(content);
        self.0.resize(self.0.len().next_multiple_of(512), 0);
        self
    }

    pub fn file(self, name: &str, content: &str) -> Self {
        self.add(EntryType::Regular, name, 0o644, "", content.as_bytes())
    }

    pub fn directory(self, name: &str) -> Self {
        self.add(EntryType::Directory, name, 0o755, "", b"")
    }

    pub fn symlink(self, name: &str, target: &str) -> Self {
        self.add(EntryType::Symlink, name, 0o777, target, b"")
    }

    pub fn hard_link(self, name: &str, target: &str) -> Self {
        self.add(EntryType::Link, name, 0o644, target, b"")
    }

    /// Appends the end marker and returns the tar archive.
    pub fn end(mut self) -> Vec<u8> {
        self.0.resize(self.0.len() + 1024, 0);
        self.0
    }
}

pub fn digest(bytes: &[u8]) -> String {
    let hex: String = Sha256::digest(bytes)
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    format!("sha256:{hex}")
}

/// The configuration of an image with these uncompressed layers.
pub fn config(layers: &[Vec<u8>], settings: &str) -> String {
    let ids: Vec<String> = layers
        .iter()
        .map(|layer| format!("\"{}\"", digest(layer)))
        .collect();
    let ids = ids.join(",");
    format!(
        r#"{{"os":"linux","config":{settings},"rootfs":{{"type":"layers","diff_ids":[{ids}]}}}}"#
    )
}

/// An archive in the format of `docker save`. `stored` holds the layers, possibly compressed.
pub fn saved(config: &str, stored: &[Vec<u8>]) -> Vec<u8> {
    let mut archive = Layer::default();
    let mut names = Vec::new();
    for (number, layer) in stored.iter().enumerate() {
        names.push(format!("\"{number}/layer.tar\""));
        archive = archive.add(
            EntryType::Regular,
            &format!("{number}/layer.tar"),
            0o644,
            "",
            layer,
        );
    }
    let manifest = format!(
        r#"[{{"Config":"c.json","RepoTags":null,"Layers":[{}]}}]"#,
        names.join(",")
    );
    archive
        .file("c.json", config)
        .file("manifest.json", &manifest)
        .end()
}

/// An image with one layer and these settings.
pub fn image_with(settings: &str, layer: &Layer) -> Vec<u8> {
    let layers = [layer.clone().end()];
    saved(&config(&layers, settings), &layers)
}

/// An image with these layers.
pub fn image_of(layers: Vec<Layer>) -> Vec<u8> {
    let layers: Vec<Vec<u8>> = layers.into_iter().map(Layer::end).collect();
    saved(&config(&layers, "{}"), &layers)
}

/// A directory to unpack an archive in, beside a file that must stay unchanged.
pub struct Site {
    dir: TempDir,
}

impl Site {
    pub fn new() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        fs::write(dir.path().join("outside"), "untouched").expect("written");
        Self { dir }
    }

    pub fn unpack(&self, archive: &[u8]) -> Result<Image, ImageError> {
        self.unpack_within(archive, LIMITS)
    }

    pub fn unpack_within(&self, archive: &[u8], limits: UnpackLimits) -> Result<Image, ImageError> {
        let path = self.dir.path().join("archive");
        File::create(&path)
            .and_then(|mut file| file.write_all(archive))
            .expect("written");
        let unpacked = unpack(
            &File::open(&path).expect("it is there"),
            &self.dir.path().join("image"),
            limits,
        );
        // Nothing outside the target directory has changed.
        let mut names: Vec<_> = fs::read_dir(self.dir.path())
            .expect("it reads")
            .map(|entry| entry.expect("it reads").file_name())
            .collect();
        names.retain(|name| name != "image");
        names.sort();
        assert_eq!(names, ["archive", "outside"]);
        assert_eq!(
            fs::read_to_string(self.dir.path().join("outside")).expect("it reads"),
            "untouched"
        );
        unpacked
    }

    /// Unpacks an invalid image and returns the error message.
    pub fn refusal(&self, archive: &[u8]) -> String {
        let refused = self.unpack(archive).expect_err("it is refused");
        assert!(!refused.is_of_machine(), "{refused}");
        refused.to_string()
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join("image/rootfs").join(name)
    }

    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
    }

    /// The sorted names below the root. Directories end in a slash.
    pub fn names(&self) -> Vec<String> {
        let mut names = Vec::new();
        let mut waiting = vec![String::new()];
        while let Some(directory) = waiting.pop() {
            for entry in fs::read_dir(self.path(&directory)).expect("it reads") {
                let entry = entry.expect("it reads");
                let name = format!("{directory}{}", entry.file_name().to_string_lossy());
                if entry.file_type().expect("it has one").is_dir() {
                    waiting.push(format!("{name}/"));
                    names.push(format!("{name}/"));
                } else {
                    names.push(name);
                }
            }
        }
        names.sort();
        names
    }
}
