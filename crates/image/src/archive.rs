//! The archive of an image: its layers and its configuration.
//!
//! There are two formats, both tar archives. `docker save` lists the files in `manifest.json`; an
//! OCI layout starts at `index.json` and names each file by its hash. Newer versions of
//! `docker save` write both.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::unix::fs::FileExt;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use tar::EntryType;

use crate::compression::is_compressed;
use crate::entry::{HEADERS_SIZE_MAX, Limited};
use crate::error::ImageError;

/// The maximum number of entries in the archive itself. An image has at most 127 layers.
const ENTRIES_MAX: usize = 10_000;
/// The maximum size of a JSON file in the archive, in bytes.
const JSON_SIZE_MAX: u64 = 4 << 20;
/// Contents are padded to a multiple of this size, in bytes.
const TAR_BLOCK_SIZE: u64 = 512;
/// The maximum length of a chain of links, and the maximum depth of nested indexes.
const HOPS_MAX: u32 = 4;

/// A range of bytes of the archive.
#[derive(Clone, Copy)]
pub(crate) struct ArchivePart<'a> {
    file: &'a File,
    at: u64,
    end: u64,
}

/// An entry of the archive.
enum Member {
    /// The start and end offsets of the content.
    Bytes(u64, u64),
    /// A link to another entry. Older versions of Docker store repeated layers as links.
    Link(Vec<u8>),
}

pub(crate) struct Archive<'a> {
    file: &'a File,
    members: BTreeMap<Vec<u8>, Member>,
}

/// The image that an archive contains.
pub(crate) struct Description<'a> {
    pub(crate) settings: ProcessConfig,
    /// The layers, lowest first, each with the hash of its uncompressed tar.
    pub(crate) layers: Vec<(ArchivePart<'a>, String)>,
}

/// How to start programs, from the image's configuration.
#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct ProcessConfig {
    pub(crate) entrypoint: Option<Vec<String>>,
    pub(crate) cmd: Option<Vec<String>>,
    pub(crate) env: Option<Vec<String>>,
    pub(crate) working_dir: Option<String>,
    pub(crate) user: Option<String>,
}

#[derive(Deserialize)]
struct ImageConfig {
    architecture: Option<String>,
    os: Option<String>,
    config: Option<ProcessConfig>,
    rootfs: RootFs,
}

#[derive(Deserialize)]
struct RootFs {
    diff_ids: Vec<String>,
}

/// An entry of `manifest.json`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Saved {
    config: String,
    layers: Vec<String>,
}

/// `index.json`, or a nested index of images for several platforms.
#[derive(Deserialize)]
struct Index {
    manifests: Vec<Descriptor>,
}

#[derive(Deserialize)]
struct Manifest {
    config: Descriptor,
    layers: Vec<Descriptor>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Descriptor {
    media_type: Option<String>,
    digest: String,
    platform: Option<Platform>,
}

#[derive(Deserialize)]
struct Platform {
    architecture: String,
    os: String,
}

impl<'a> ArchivePart<'a> {
    pub(crate) fn whole(file: &'a File) -> io::Result<Self> {
        Ok(Self {
            file,
            at: 0,
            end: file.metadata()?.len(),
        })
    }
}

impl Read for ArchivePart<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let size = buffer
            .len()
            .min(usize::try_from(self.end - self.at).unwrap_or(usize::MAX));
        let read = self.file.read_at(&mut buffer[..size], self.at)?;
        self.at += read as u64;
        Ok(read)
    }
}

impl<'a> Archive<'a> {
    pub(crate) fn open(mut file: &'a File) -> Result<Self, ImageError> {
        let unread = |error| ImageError::of_read("the archive", error);
        let wrong = |why: &str| Err(ImageError::Wrong(why.into()));
        if !is_tar(ArchivePart::whole(file).map_err(unread)?) {
            return wrong("not a tar archive: create one with `docker save`");
        }

        let length = file.metadata().map_err(unread)?.len();
        file.rewind().map_err(unread)?;
        let left = Cell::new(HEADERS_SIZE_MAX);
        let mut archive = tar::Archive::new(Limited {
            from: file,
            left: &left,
        });

        let mut members = BTreeMap::new();
        for entry in archive.entries_with_seek().map_err(unread)? {
            let entry = entry.map_err(unread)?;
            left.set(HEADERS_SIZE_MAX);
            let name = entry.path_bytes();
            let at = entry.raw_file_position();
            let end = at.saturating_add(entry.size());
            if end
                .checked_next_multiple_of(TAR_BLOCK_SIZE)
                .is_none_or(|end| end > length)
            {
                return wrong("the archive is incomplete");
            }

            let member = match entry.header().entry_type() {
                EntryType::Regular | EntryType::Continuous => Member::Bytes(at, end),
                EntryType::Symlink => {
                    let target = entry.link_name_bytes().unwrap_or_default();
                    Member::Link(normalized(&[&name[..], b"/../", &target].concat()))
                }
                _ => continue,
            };
            members.insert(normalized(&name), member);
            if members.len() > ENTRIES_MAX {
                return Err(ImageError::Wrong(format!(
                    "the archive has more than {ENTRIES_MAX} entries"
                )));
            }
        }
        Ok(Self { file, members })
    }

    pub(crate) fn describe(&self) -> Result<Description<'a>, ImageError> {
        let (config, layers) = if self.members.contains_key(&b"manifest.json"[..]) {
            self.docker_files()?
        } else if self.members.contains_key(&b"index.json"[..]) {
            self.oci_files()?
        } else {
            let why = "not an image archive: it has neither manifest.json nor index.json. Create one with `docker save`";
            return Err(ImageError::Wrong(why.into()));
        };

        let description: ImageConfig = self.read(&config)?;
        let own = architecture();
        let os = description.os;
        let architecture = description.architecture;
        if os.as_deref().is_some_and(|os| !matches!(os, "" | "linux"))
            || architecture
                .as_deref()
                .is_some_and(|it| !it.is_empty() && it != own)
        {
            let [os, architecture] = [os, architecture].map(Option::unwrap_or_default);
            return Err(ImageError::Wrong(format!(
                "the image is for {os}/{architecture}, this machine is linux/{own}"
            )));
        }

        let ids = description.rootfs.diff_ids;
        if ids.len() != layers.len() {
            let why = format!(
                "'{config}' lists {} layers, but the archive has {}",
                ids.len(),
                layers.len()
            );
            return Err(ImageError::Wrong(why));
        }

        let layers = layers.iter().map(|name| self.part(name));
        let layers = layers
            .zip(ids)
            .map(|(part, id)| Ok((part?, id)))
            .collect::<Result<_, ImageError>>()?;
        Ok(Description {
            settings: description.config.unwrap_or_default(),
            layers,
        })
    }

    /// Returns the names of the configuration and the layers, according to `manifest.json`.
    fn docker_files(&self) -> Result<(String, Vec<String>), ImageError> {
        let images: Vec<Saved> = self.read("manifest.json")?;
        match <[Saved; 1]>::try_from(images) {
            Ok([image]) => Ok((image.config, image.layers)),
            Err(images) => {
                let why = format!("manifest.json must list one image, not {}", images.len());
                Err(ImageError::Wrong(why))
            }
        }
    }

    /// Returns the names of the configuration and the layers in an OCI layout.
    fn oci_files(&self) -> Result<(String, Vec<String>), ImageError> {
        let own = architecture();
        let mut name = "index.json".to_owned();
        for _ in 0..HOPS_MAX {
            let index: Index = self.read(&name)?;
            let is_usable = |it: &&Descriptor| {
                it.platform
                    .as_ref()
                    .is_none_or(|platform| platform.os == "linux" && platform.architecture == own)
            };
            let Some(image) = index.manifests.iter().find(is_usable) else {
                let platforms = index.manifests.iter().filter_map(|it| it.platform.as_ref());
                let platforms: Vec<_> = platforms
                    .map(|it| format!("{}/{}", it.os, it.architecture))
                    .collect();
                let why = format!(
                    "the image is for {}, this machine is linux/{own}",
                    platforms.join(", ")
                );
                return Err(ImageError::Wrong(why));
            };

            name = blob(&image.digest);
            let is_list =
                |kind: &String| kind.contains("image.index") || kind.contains("manifest.list");
            if !image.media_type.as_ref().is_some_and(is_list) {
                let manifest: Manifest = self.read(&name)?;
                let layers = manifest
                    .layers
                    .iter()
                    .map(|layer| blob(&layer.digest))
                    .collect();
                return Ok((blob(&manifest.config.digest), layers));
            }
        }

        Err(ImageError::Wrong(
            "the indexes of the archive are nested too deeply".into(),
        ))
    }

    fn read<T: DeserializeOwned>(&self, name: &str) -> Result<T, ImageError> {
        let mut bytes = Vec::new();
        let part = self.part(name)?;
        part.take(JSON_SIZE_MAX)
            .read_to_end(&mut bytes)
            .map_err(|error| ImageError::of_read(name, error))?;
        serde_json::from_slice(&bytes)
            .map_err(|error| ImageError::Wrong(format!("{name}: {error}")))
    }

    fn part(&self, name: &str) -> Result<ArchivePart<'a>, ImageError> {
        let mut member = normalized(name.as_bytes());
        for _ in 0..HOPS_MAX {
            match self.members.get(&member) {
                Some(Member::Bytes(from, end)) => {
                    return Ok(ArchivePart {
                        file: self.file,
                        at: *from,
                        end: *end,
                    });
                }
                Some(Member::Link(target)) => member = target.clone(),
                None => break,
            }
        }
        Err(ImageError::Wrong(format!(
            "the archive has no file '{name}'"
        )))
    }
}

/// Returns true if a file is a tar archive. A compressed file is assumed to contain one.
pub fn is_archive(file: &File) -> io::Result<bool> {
    let whole = ArchivePart::whole(file)?;
    Ok(is_compressed(whole)? || is_tar(whole))
}

fn is_tar(mut part: ArchivePart<'_>) -> bool {
    let mut head = [0; 262];
    part.read_exact(&mut head).is_ok() && head.ends_with(b"ustar")
}

/// The name of a file in an OCI layout.
fn blob(digest: &str) -> String {
    format!("blobs/{}", digest.replacen(':', "/", 1))
}

/// This machine's CPU architecture, under the name that images use.
fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// Resolves `.`, `..` and empty components. The result is only looked up among the members, never
/// used as a path.
fn normalized(name: &[u8]) -> Vec<u8> {
    let mut components: Vec<&[u8]> = Vec::new();
    for component in name.split(|byte| *byte == b'/') {
        match component {
            b"" | b"." => {}
            b".." => drop(components.pop()),
            name => components.push(name),
        }
    }
    components.join(&b'/')
}
