//! The roles of inputs and outputs, and the names below `.zg` that stand for them.
//!
//! Jobs and results are stored with these names, so none of them may change.

use std::path::Path;
use std::str::FromStr;

use crate::FileId;
use crate::path::{RelativePath, as_path};

const RESERVED: &[u8] = b".zg/";

/// What an input of a job is for. Only a `File` appears in the working directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum InputRole<'a> {
    /// A file or tree at this path in the working directory.
    File(&'a Path),
    Program,
    Stdin,
    Image,
    Table(TablePart),
    /// The tree with the files of single chunks, each at its `job::FilePlace::key`.
    ChunkFiles,
    /// The content of the mount at this absolute path.
    Mount(&'a Path),
    /// A layer of the workspace. Layers take precedence in the order of the inputs.
    Layer(LayerKind),
    /// Any other name below `.zg`.
    Other(&'a Path),
}

/// A file that belongs to the table of a job. Chunks do not see it, it is no part of a cache key,
/// and it is kept as long as the results, which it names.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TablePart {
    /// The rows of the stored factor at this position.
    Factor(usize),
    /// A stored factor that names the results of another job.
    FactorOfResults(FileId),
    /// The `job::ObjectList` of the URLs that single chunks get.
    Objects,
    /// What `--resume` compares of the files of each row.
    Fingerprints,
}

/// What a layer of a workspace holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LayerKind {
    /// The project's small stored files.
    Project,
    /// The entries that are new or changed since `Project` was stored. It comes just before that.
    ProjectEdits,
    /// The project's large stored files.
    LargeFiles,
    /// One environment. The number tells those of a job apart.
    Software(usize),
    /// Like `Software`, but most of the files are only listed, and are uploaded while the job runs.
    ListedSoftware(usize),
    /// The files of `--input` that keep their paths.
    Inputs,
    /// The files of `--input` that get other paths.
    Placed,
    /// The files of the table's rows.
    Rows,
    /// In copy mode, the files of rows that are in the project, and that all chunks get.
    ProjectRows,
    /// The settings in the user's home.
    Settings,
    /// The files that earlier jobs have requested.
    Hints,
    /// The last layer, with the directories and the files that are not stored.
    Listing,
    /// Like `ProjectEdits`, for `Listing`.
    ListingEdits,
    /// A layer that another client has named.
    Other,
}

impl LayerKind {
    /// The kind of the layer that has the edits of this one, if it can have such a layer.
    pub fn edits(self) -> Option<Self> {
        match self {
            Self::Project => Some(Self::ProjectEdits),
            Self::Listing => Some(Self::ListingEdits),
            _ => None,
        }
    }

    /// The kind that this layer would have, or be part of, if its files were stored in one layer.
    pub fn whole(self) -> Self {
        match self {
            Self::ProjectEdits => Self::Project,
            Self::ListingEdits => Self::Listing,
            Self::ListedSoftware(number) => Self::Software(number),
            other => other,
        }
    }
}

/// The roles that have one name.
const NAMES: [(InputRole<'static>, &str); 18] = [
    (InputRole::Program, "program"),
    (InputRole::Stdin, "stdin"),
    (InputRole::Image, "image"),
    (InputRole::ChunkFiles, "chunks"),
    (InputRole::Table(TablePart::Objects), "table/objects"),
    (
        InputRole::Table(TablePart::Fingerprints),
        "table/fingerprints",
    ),
    (InputRole::Layer(LayerKind::Project), "view/project"),
    (
        InputRole::Layer(LayerKind::ProjectEdits),
        "view/project-edits",
    ),
    (InputRole::Layer(LayerKind::LargeFiles), "view/large"),
    (InputRole::Layer(LayerKind::Inputs), "view/inputs"),
    (InputRole::Layer(LayerKind::Placed), "view/placed"),
    (InputRole::Layer(LayerKind::Rows), "view/rows"),
    (
        InputRole::Layer(LayerKind::ProjectRows),
        "view/project-rows",
    ),
    (InputRole::Layer(LayerKind::Settings), "view/settings"),
    (InputRole::Layer(LayerKind::Hints), "view/asked"),
    (InputRole::Layer(LayerKind::Listing), "view/listing"),
    (
        InputRole::Layer(LayerKind::ListingEdits),
        "view/listing-edits",
    ),
    (InputRole::Layer(LayerKind::Other), "view/other"),
];

const FACTOR: &str = "table/";
const FACTOR_OF_RESULTS: &str = "table/results/";
const LAYER: &str = "view/";
const SOFTWARE: &str = "view/software-";
const LISTED_SOFTWARE: &str = "view/listed-software-";
const OUTSIDE: &str = "root";
const DELETED: &str = "deleted";
const SHADOWED: &str = "shadowed";

impl<'a> InputRole<'a> {
    pub fn of(path: &'a [u8]) -> Self {
        let Some(name) = path.strip_prefix(RESERVED) else {
            return Self::File(as_path(path));
        };

        if let Some((role, _)) = NAMES.iter().find(|(_, known)| known.as_bytes() == name) {
            *role
        } else if let Some(number) = parse_after(SOFTWARE, name) {
            Self::Layer(LayerKind::Software(number))
        } else if let Some(number) = parse_after(LISTED_SOFTWARE, name) {
            Self::Layer(LayerKind::ListedSoftware(number))
        } else if name.starts_with(LAYER.as_bytes()) {
            Self::Layer(LayerKind::Other)
        } else if let Some(position) = parse_after(FACTOR, name) {
            Self::Table(TablePart::Factor(position))
        } else if let Some(file) = parse_after(FACTOR_OF_RESULTS, name) {
            Self::Table(TablePart::FactorOfResults(file))
        } else if let Some(path) = absolute_after(OUTSIDE, name) {
            Self::Mount(path)
        } else {
            Self::Other(as_path(name))
        }
    }

    pub fn path(self) -> RelativePath {
        match self {
            Self::File(path) => path.into(),
            Self::Mount(path) => reserved(OUTSIDE, path),
            Self::Other(name) => reserved("", name),
            Self::Layer(LayerKind::Software(number)) => reserved(SOFTWARE, number.to_string()),
            Self::Layer(LayerKind::ListedSoftware(number)) => {
                reserved(LISTED_SOFTWARE, number.to_string())
            }
            Self::Table(TablePart::Factor(position)) => reserved(FACTOR, position.to_string()),
            Self::Table(TablePart::FactorOfResults(file)) => {
                reserved(FACTOR_OF_RESULTS, file.to_string())
            }
            Self::Program
            | Self::Stdin
            | Self::Image
            | Self::ChunkFiles
            | Self::Table(_)
            | Self::Layer(_) => {
                let named = NAMES.iter().find(|(role, _)| *role == self);
                reserved(named.expect("the other roles have one name").1, "")
            }
        }
    }

    pub fn is_file(self) -> bool {
        matches!(self, Self::File(_))
    }

    pub fn is_table(self) -> bool {
        matches!(self, Self::Table(_))
    }

    pub fn is_software(self) -> bool {
        matches!(self.whole_layer(), Some(LayerKind::Software(_)))
    }

    /// For a layer, its `LayerKind::whole`.
    pub fn whole_layer(self) -> Option<LayerKind> {
        match self {
            Self::Layer(kind) => Some(kind.whole()),
            _ => None,
        }
    }
}

/// What an entry among the outputs of a chunk stands for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OutputRole<'a> {
    /// An entry at this path in the working directory, or in `$ZG_OUTPUT_DIR`.
    File(&'a Path),
    /// An entry at this absolute path, outside the working directory.
    Outside(&'a Path),
    /// An empty file, which records that this absolute path was deleted.
    Deleted(&'a Path),
    /// In a checkpoint, an entry of the working directory whose name `$ZG_OUTPUT_DIR` has taken.
    Shadowed(&'a Path),
}

impl<'a> OutputRole<'a> {
    pub fn of(name: &'a [u8]) -> Self {
        let rest = name.strip_prefix(RESERVED).unwrap_or_default();
        if let Some(path) = absolute_after(OUTSIDE, rest) {
            Self::Outside(path)
        } else if let Some(path) = absolute_after(DELETED, rest) {
            Self::Deleted(path)
        } else if let Some(path) = absolute_after(SHADOWED, rest) {
            Self::Shadowed(path.strip_prefix("/").expect("it is absolute"))
        } else {
            Self::File(as_path(name))
        }
    }

    pub fn name(self) -> RelativePath {
        match self {
            Self::File(path) => path.into(),
            Self::Outside(path) => reserved(OUTSIDE, path),
            Self::Deleted(path) => reserved(DELETED, path),
            Self::Shadowed(path) => reserved(SHADOWED, Path::new("/").join(path)),
        }
    }

    pub fn is_file(self) -> bool {
        matches!(self, Self::File(_))
    }
}

/// The name `.zg/PREFIX`, followed by `rest` unless that is `/`.
fn reserved(prefix: &str, rest: impl AsRef<Path>) -> RelativePath {
    let rest = rest.as_ref().as_os_str().as_encoded_bytes();
    let rest = if rest == b"/" { b"" } else { rest };
    [RESERVED, prefix.as_bytes(), rest].concat().into()
}

fn parse_after<T: FromStr>(prefix: &str, name: &[u8]) -> Option<T> {
    str::from_utf8(name)
        .ok()?
        .strip_prefix(prefix)?
        .parse()
        .ok()
}

fn absolute_after<'a>(prefix: &str, name: &'a [u8]) -> Option<&'a Path> {
    match name.strip_prefix(prefix.as_bytes())? {
        [] => Some(Path::new("/")),
        path @ [b'/', ..] => Some(as_path(path)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_role_has_the_name_that_stored_jobs_use() {
        let file = FileId::NIL;
        let of_results = format!(".zg/table/results/{file}");
        let others = [
            (InputRole::File(Path::new(".zgignore")), ".zgignore"),
            (InputRole::Mount(Path::new("/a/b")), ".zg/root/a/b"),
            (InputRole::Other(Path::new("rooted")), ".zg/rooted"),
            (
                InputRole::Layer(LayerKind::Software(2)),
                ".zg/view/software-2",
            ),
            (InputRole::Layer(LayerKind::Hints), ".zg/view/asked"),
            (InputRole::Table(TablePart::Factor(0)), ".zg/table/0"),
            (
                InputRole::Table(TablePart::FactorOfResults(file)),
                &of_results,
            ),
        ];
        for (role, path) in others {
            assert_eq!(role.path().as_bytes(), path.as_bytes());
            assert_eq!(InputRole::of(path.as_bytes()), role);
        }
        for (role, _) in NAMES {
            assert_eq!(InputRole::of(role.path().as_bytes()), role);
        }
        assert_eq!(
            InputRole::of(b".zg/view/0"),
            InputRole::Layer(LayerKind::Other)
        );
    }

    #[test]
    fn each_role_has_the_name_that_stored_results_use() {
        for (role, name) in [
            (OutputRole::File(Path::new("root/a")), "root/a"),
            (OutputRole::File(Path::new(".zg/rooted")), ".zg/rooted"),
            (OutputRole::Outside(Path::new("/")), ".zg/root"),
            (OutputRole::Outside(Path::new("/a")), ".zg/root/a"),
            (OutputRole::Deleted(Path::new("/a")), ".zg/deleted/a"),
            (OutputRole::Shadowed(Path::new("")), ".zg/shadowed"),
            (OutputRole::Shadowed(Path::new("a")), ".zg/shadowed/a"),
        ] {
            assert_eq!(role.name().as_bytes(), name.as_bytes());
            assert_eq!(OutputRole::of(name.as_bytes()), role);
        }
    }
}
