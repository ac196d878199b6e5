//! Decides which results a `job:` input selects, and at which paths the program finds them.
//!
//! The results of several chunks are laid out as `--get` writes them, and PATH is matched against
//! that layout. There are two additions: a first `*` stands for the directory of each chunk, however
//! deep it is, and a PATH that matches no chunk's directory is looked up in each chunk.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Included, Unbounded};

use content::{PathPattern, PatternError};
use wire::path::as_path;
use wire::{EntryKind, bytes_text};

use crate::mount::listing::{Placed, directory};

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum SelectionError {
    #[error(transparent)]
    Pattern(#[from] PatternError),
    #[error("no result matches '{0}'")]
    NoMatch(String),
    #[error("'{path}' is a symlink to '{target}', which was not kept")]
    Dangling { path: String, target: String },
    #[error(
        "several results are named '{0}'. End the input with :FILE to join them into one file, or \
         with :DIR/ to keep their directories"
    )]
    SameName(String),
}

/// The results that become one input.
#[derive(Debug)]
pub(super) enum Selected {
    /// One file, or the concatenation of several.
    Files(Vec<Placed>),
    /// The entries of a directory, with paths relative to it.
    Directory(Vec<Placed>),
}

/// A result that PATH selects.
#[derive(Debug)]
struct Match {
    /// The result, with its path in the layout.
    result: Placed,
    /// The entries of a directory, with paths relative to it.
    below: Vec<Placed>,
}

/// What PATH selects of one chunk.
#[derive(Debug, Default)]
pub(super) struct ChunkPart {
    /// If set, all results are selected, because PATH matches this many levels of the chunk's
    /// directory.
    levels: Option<usize>,
    /// Patterns of paths in the chunk's directory.
    patterns: Vec<PathPattern>,
}

/// The results that an input has selected so far.
#[derive(Debug)]
pub(super) struct Selection {
    pattern: String,
    /// PATH with the values of its placeholders as they are, and not escaped.
    literal: Vec<u8>,
    matches: Vec<Match>,
    /// The positions in `matches` of the directories that hold whole chunks.
    directories: BTreeMap<Vec<u8>, usize>,
}

impl Selection {
    pub(super) fn new(pattern: String, literal: Vec<u8>) -> Self {
        Self {
            pattern,
            literal,
            matches: Vec::new(),
            directories: BTreeMap::new(),
        }
    }

    /// Returns the part that is selected of the chunk with each directory, or `None` if its results
    /// need not be listed. The directory of a chunk that is selected alone is empty.
    pub(super) fn parts(
        &self,
        directories: &[Vec<u8>],
    ) -> Result<Vec<Option<ChunkPart>>, SelectionError> {
        let whole = || ChunkPart {
            levels: Some(0),
            patterns: Vec::new(),
        };
        if self.pattern.is_empty() {
            return Ok(directories.iter().map(|_| Some(whole())).collect());
        }

        let mut parts = Vec::from_iter(directories.iter().map(|_| None::<ChunkPart>));
        for alternative in PathPattern::new(&self.pattern)?.alternatives() {
            let pattern = SplitPattern::new(&alternative)?;
            let levels = Vec::from_iter(directories.iter().map(|it| pattern.levels_of(it)));
            let names_chunks = levels.iter().any(Option::is_some);

            for (part, levels) in parts.iter_mut().zip(levels) {
                let (levels, used) = match levels {
                    Some(found) => found,
                    None if names_chunks => continue,
                    None => (0, 0),
                };
                let part = part.get_or_insert_default();
                match pattern.rests.get(used) {
                    Some(rest) => part.patterns.push(rest.clone()),
                    None => part.levels = Some(levels),
                }
            }
        }
        Ok(parts)
    }

    /// Adds the selected outputs of the next chunk. `ended_ns` is the time of its directory.
    pub(super) fn add(&mut self, name: &[u8], ended_ns: u64, part: &ChunkPart, outputs: &[Placed]) {
        if let Some(levels) = part.levels {
            return self.add_whole(name, ended_ns, levels, outputs);
        }

        let outputs = Outputs::new(outputs);
        let mut matched = BTreeSet::new();
        for path in outputs.0.keys() {
            let text = String::from_utf8_lossy(path);
            let is_match =
                |pattern: &PathPattern| pattern.as_str() == text || pattern.matches(text.as_ref());
            if !part.patterns.iter().any(is_match) {
                continue;
            }
            if as_path(path).ancestors().any(|it| matched.contains(it)) {
                continue;
            }

            matched.insert(as_path(path));
            self.matches.push(outputs.resolve(path, name));
        }
    }

    fn add_whole(&mut self, name: &[u8], ended_ns: u64, levels: usize, outputs: &[Placed]) {
        let names = Vec::from_iter(name.split(|byte| *byte == b'/'));
        let top = names[..levels].join(&b'/');
        let inner = names[levels..].join(&b'/');

        let position = *self.directories.entry(top.clone()).or_insert_with(|| {
            self.matches.push(Match {
                result: (top, directory(ended_ns), None),
                below: Vec::new(),
            });
            self.matches.len() - 1
        });
        let below = &mut self.matches[position].below;
        if !inner.is_empty() {
            below.push((inner.clone(), directory(ended_ns), None));
        }
        for (path, entry, place) in outputs {
            below.push((joined(&inner, path), entry.clone(), *place));
        }
    }

    /// Returns the inputs, each with its path. See `ResultInput::to`.
    pub(super) fn place(mut self, to: &[u8]) -> Result<Vec<(Vec<u8>, Selected)>, SelectionError> {
        if self.pattern.is_empty() {
            let all = self.matches.pop().map_or(Vec::new(), |all| all.below);
            if !to.is_empty() {
                let to = to.strip_suffix(b"/").unwrap_or(to);
                return Ok(vec![(to.to_vec(), Selected::Directory(all))]);
            }
            let outputs = Outputs::new(&all);
            let top = outputs.0.keys().filter(|path| !path.contains(&b'/'));
            return by_own_names(top.map(|path| outputs.resolve(path, b"")));
        }

        // An input cannot be a symlink. Those that a wildcard finds among other files are left out.
        let is_alone = self.matches.iter().all(|it| it.is(EntryKind::Symlink));
        let dangling = self.matches.iter().find(|it| it.is(EntryKind::Symlink));
        if let Some(Match { result, .. }) = dangling.filter(|_| is_alone || !to.is_empty()) {
            return Err(SelectionError::Dangling {
                path: bytes_text(&result.0),
                target: bytes_text(&result.1.target),
            });
        }
        if self.matches.is_empty() {
            return Err(SelectionError::NoMatch(bytes_text(&self.literal)));
        }
        if to.is_empty() {
            return by_own_names(self.matches.into_iter());
        }

        let matches = self.matches;
        let selected = match &matches[..] {
            _ if to.ends_with(b"/") => with_paths(matches),
            _ if matches.iter().all(|it| it.is(EntryKind::File)) => {
                Selected::Files(matches.into_iter().map(|it| it.result).collect())
            }
            [only] if only.result.0 == self.literal => Selected::Directory(only.below.clone()),
            _ => with_paths(matches),
        };
        let to = to.strip_suffix(b"/").unwrap_or(to);
        Ok(vec![(to.to_vec(), selected)])
    }
}

impl Match {
    fn is(&self, kind: EntryKind) -> bool {
        self.result.1.kind == kind
    }
}

/// Makes one directory in which the matches keep their paths.
fn with_paths(matches: Vec<Match>) -> Selected {
    let mut entries = Vec::new();
    for Match { result, below } in matches {
        for (path, entry, place) in below {
            entries.push((joined(&result.0, &path), entry, place));
        }
        entries.push(result);
    }
    Selected::Directory(entries)
}

/// Makes an input of each match, named after the last component of its path.
fn by_own_names(
    matches: impl Iterator<Item = Match>,
) -> Result<Vec<(Vec<u8>, Selected)>, SelectionError> {
    let mut inputs = BTreeMap::new();
    for Match { result, below } in matches {
        let name = result.0.rsplit(|byte| *byte == b'/').next();
        let name = name.unwrap_or_default().to_vec();
        let selected = match result.1.kind {
            EntryKind::File => Selected::Files(vec![result]),
            EntryKind::Directory => Selected::Directory(below),
            EntryKind::Symlink => continue,
        };
        match inputs.entry(name) {
            Entry::Vacant(free) => free.insert(selected),
            Entry::Occupied(taken) => {
                return Err(SelectionError::SameName(bytes_text(taken.key())));
            }
        };
    }
    Ok(inputs.into_iter().collect())
}

fn joined(directory: &[u8], path: &[u8]) -> Vec<u8> {
    if directory.is_empty() {
        path.to_vec()
    } else {
        [directory, b"/", path].concat()
    }
}

/// A pattern without braces, split at its slashes.
struct SplitPattern {
    names: Vec<PathPattern>,
    /// For each of the names, the pattern that begins with it.
    rests: Vec<PathPattern>,
}

impl SplitPattern {
    fn new(text: &str) -> Result<Self, PatternError> {
        let texts = Vec::from_iter(text.split('/'));

        let mut names = Vec::new();
        let mut rests = Vec::new();
        for (position, name) in texts.iter().enumerate() {
            names.push(PathPattern::new(name)?);
            rests.push(PathPattern::new(&texts[position..].join("/"))?);
        }
        Ok(Self { names, rests })
    }

    /// Matches the beginning of the pattern against a chunk's directory. Returns how many levels of
    /// the directory match, and how many names of the pattern that takes.
    fn levels_of(&self, directory: &[u8]) -> Option<(usize, usize)> {
        if directory.is_empty() {
            return None;
        }

        let directory = String::from_utf8_lossy(directory);
        let levels = Vec::from_iter(directory.split('/'));
        if self.names[0].as_str() == "*" {
            return Some((levels.len(), 1));
        }

        let mut used = 0;
        for (name, level) in self.names.iter().zip(&levels) {
            if name.as_str() == "**" {
                return Some((levels.len(), used));
            }
            if !name.matches(level) {
                return None;
            }
            used += 1;
        }
        Some((used, used))
    }
}

/// Results by their paths, with the directories that only appear in the paths of others.
struct Outputs<'a>(BTreeMap<&'a [u8], Option<&'a Placed>>);

impl<'a> Outputs<'a> {
    fn new(outputs: &'a [Placed]) -> Self {
        let mut by_path = BTreeMap::new();
        for output in outputs {
            let path = &output.0[..];
            for slash in (0..path.len()).filter(|at| path[*at] == b'/') {
                by_path.entry(&path[..slash]).or_insert(None);
            }
            by_path.insert(path, Some(output));
        }
        Self(by_path)
    }

    /// Returns the match for the output at `path` of the chunk with the directory `chunk`. A symlink
    /// is replaced by its target, if that is among the outputs.
    fn resolve(&self, path: &[u8], chunk: &[u8]) -> Match {
        let entry_at = |path: &[u8]| self.0.get(path).copied().flatten().map(|it| &it.1);
        let symlink = entry_at(path).filter(|entry| entry.kind == EntryKind::Symlink);
        let target = symlink.and_then(|symlink| symlink.follow(entry_at));
        let real = target.as_deref().filter(|it| self.0.contains_key(it));
        let real = real.unwrap_or(path);

        let result = match self.0[real] {
            Some((_, entry, place)) => (joined(chunk, path), entry.clone(), *place),
            None => (joined(chunk, path), directory(0), None),
        };

        let prefix = [real, b"/"].concat();
        let later = self.0.range::<[u8], _>((Included(&prefix[..]), Unbounded));
        let below = later
            .take_while(|(inner, _)| inner.starts_with(&prefix))
            .filter_map(|(_, output)| *output)
            .map(|(inner, entry, place)| (inner[prefix.len()..].to_vec(), entry.clone(), *place));
        Match {
            result,
            below: below.collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use wire::result::OutputEntry;

    use super::*;

    const SWEEP: [&str; 3] = ["lr=2/seed=1", "lr=1/seed=1", "lr=1/seed=2"];

    /// Selects from chunks that all have the same files, and describes the inputs.
    fn select(directories: &[&str], path: &str, to: &str) -> String {
        let output = |name: &str, kind, target: &str| {
            let entry = OutputEntry {
                name: name.into(),
                kind,
                target: target.into(),
                ..OutputEntry::empty()
            };
            (entry.name.clone(), entry, None)
        };
        let outputs = [
            output("away", EntryKind::Symlink, "/etc/passwd"),
            output("d/part", EntryKind::File, ""),
            output("dir", EntryKind::Symlink, "d"),
            output("latest", EntryKind::Symlink, "d/part"),
            output("part", EntryKind::File, ""),
        ];

        let directories = Vec::from_iter(directories.iter().map(|it| it.as_bytes().to_vec()));
        let mut selection = Selection::new(path.into(), path.into());
        for (part, name) in selection
            .parts(&directories)
            .unwrap()
            .iter()
            .zip(&directories)
        {
            if let Some(part) = part {
                selection.add(name, 0, part, &outputs);
            }
        }

        let files = |all: &[Placed]| {
            let files = all.iter().filter(|it| it.1.kind == EntryKind::File);
            Vec::from_iter(files.map(|it| bytes_text(&it.0)))
        };
        let describe = |(to, selected): &(Vec<u8>, Selected)| match selected {
            Selected::Files(all) => format!("{} < {}", bytes_text(to), files(all).join(" + ")),
            Selected::Directory(all) => format!("{}: {}", bytes_text(to), files(all).join(" ")),
        };
        match selection.place(to.as_bytes()) {
            Ok(inputs) => Vec::from_iter(inputs.iter().map(describe)).join("; "),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn a_first_star_stands_for_each_chunk_in_their_order() {
        let joined = "all < lr=2/seed=1/part + lr=1/seed=1/part + lr=1/seed=2/part";
        assert_eq!(select(&SWEEP, "*/part", "all"), joined);
        assert_eq!(select(&SWEEP, "part", "all"), joined);
        assert_eq!(select(&["1", "2"], "*/part", "x/"), "x: 1/part 2/part");
        assert_eq!(select(&["1", "2"], "*/d", "x"), "x: 1/d/part 2/d/part");
        assert_eq!(select(&["1"], "**/part", "x"), "x < 1/d/part + 1/part");
    }

    #[test]
    fn chunks_are_selected_by_the_names_of_their_directories() {
        assert_eq!(
            select(&SWEEP, "lr=1", "x"),
            "x: seed=1/d/part seed=1/part seed=2/d/part seed=2/part"
        );
        assert_eq!(select(&SWEEP, "lr=1/seed=2/d", "x"), "x: part");
        assert_eq!(
            select(&SWEEP, "lr=*/seed=1/part", "x"),
            "x < lr=2/seed=1/part + lr=1/seed=1/part"
        );
        assert_eq!(select(&SWEEP, "lr=3", "x"), "no result matches 'lr=3'");
    }

    #[test]
    fn results_in_the_working_directory_keep_their_own_names() {
        let all = "d: part; dir: part; latest < latest; part < part";
        assert_eq!(select(&[""], "", ""), all);
        assert_eq!(select(&[""], "*", ""), all);
        assert_eq!(
            select(&[""], "{d/p*,la*}", ""),
            "latest < latest; part < d/part"
        );
        assert_eq!(select(&["a/1"], "", ""), "a: 1/d/part 1/part");
        assert!(select(&SWEEP, "*/p*", "").starts_with("several results are named 'part'"));
    }

    #[test]
    fn a_named_symlink_is_replaced_by_its_target() {
        assert_eq!(select(&[""], "latest", "x"), "x < latest");
        assert_eq!(select(&[""], "dir", "x"), "x: part");
        assert!(select(&[""], "away", "x").contains("'/etc/passwd', which was not kept"));
    }

    #[test]
    fn no_chunks_are_an_empty_directory() {
        assert_eq!(select(&[], "", "x"), "x: ");
    }
}
