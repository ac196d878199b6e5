//! The files of the working directory: the folder, the paths that the command names, and those of
//! `--input`.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs::Metadata;
use std::path::{Path, PathBuf};

use client::quantity::size_text;
use client::report::Failure;
use client::{FileSet, GIT_IGNORE, LinkRule, ResultDirectories, WalkReport, WalkRules, ZG_IGNORE};
use wire::job::{FilePlace, SpecError, check_path};

use super::chunk_files::ChunkFiles;
use super::named::NamedPaths;
use super::software::{SoftwareSet, is_environment};
use super::{Here, LocalOptions, PlannedTree, ProjectPlan};

/// A folder with more bytes is not sent by default.
pub(super) const DEFAULT_SIZE_MAX: u64 = 256 << 20;
/// Number of paths that a remark lists.
const LISTED_MAX: usize = 8;
/// Building a Python package leaves these in its source. They are usually ignored, but an editable
/// package needs them.
const BUILD_PRODUCTS: [&str; 3] = ["!*.so", "!_version.py", "!*.egg-info"];

/// How much of the folder is sent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Extent {
    /// Only the program, if it is in there.
    Nothing,
    /// All of it, unless that is too much. Then only the paths that the command names.
    Default,
    Whole,
}

pub(super) struct FolderFiles<'a> {
    here: &'a Here,
    chunks: &'a ChunkFiles,
    named: &'a NamedPaths,
    options: &'a LocalOptions,
    results: ResultDirectories,
    set: FileSet,
    title: Option<&'static str>,
    /// True if the set has all that is not ignored.
    pub(super) is_whole: bool,
    report: WalkReport,
    /// The directories that were left out whatever the ignore files say.
    skipped: RefCell<Vec<PathBuf>>,
    note: Option<String>,
}

/// The rules for a directory that an option names.
pub(super) fn explicit_rules() -> WalkRules<'static> {
    WalkRules {
        ignore_files: &[ZG_IGNORE],
        links: LinkRule::FollowLeaving(&[]),
        ..WalkRules::default()
    }
}

/// True for the directory of a cluster, which has secret keys.
pub(super) fn is_cluster(path: &Path) -> bool {
    path.join("cluster.toml").is_file() && client::Cluster::load(path).is_ok()
}

/// True for a directory that is never sent as a part of another one.
pub(super) fn is_apart(path: &Path, metadata: &Metadata) -> bool {
    path.ends_with(".git") || metadata.is_dir() && (is_environment(path) || is_cluster(path))
}

/// Adds the sources of a project, without what its ignore files exclude.
pub(super) fn add_sources(
    set: &mut FileSet,
    [to, source]: [&Path; 2],
    skips: &dyn Fn(&Path, &Metadata) -> bool,
    size_max: Option<u64>,
    is_package: bool,
) -> Result<WalkReport, Failure> {
    let exclude: Vec<String> = BUILD_PRODUCTS
        .iter()
        .filter(|_| is_package)
        .map(ToString::to_string)
        .collect();
    let (ignore_files, skips) = (&[GIT_IGNORE, ZG_IGNORE][..], Some(skips));
    let rules = WalkRules {
        ignore_files,
        exclude: &exclude,
        skips,
        is_lenient: true,
        size_max,
        ..explicit_rules()
    };
    Ok(set.add(to, source, &rules)?)
}

impl<'a> FolderFiles<'a> {
    pub(super) fn new(
        here: &'a Here,
        chunks: &'a ChunkFiles,
        named: &'a NamedPaths,
        options: &'a LocalOptions,
    ) -> Self {
        let (set, report, skipped) = Default::default();
        let results = ResultDirectories::open();
        Self {
            here,
            chunks,
            named,
            options,
            results,
            set,
            title: None,
            is_whole: false,
            report,
            skipped,
            note: None,
        }
    }

    pub(super) fn add_all(&mut self, extent: Extent, has_editables: bool) -> Result<(), Failure> {
        let places = self.input_places(extent)?;
        let mut named: BTreeSet<PathBuf> = self.named.program_inside.iter().cloned().collect();
        if extent != Extent::Nothing {
            named.extend(
                self.named
                    .inside
                    .iter()
                    .filter(|path| !self.is_in_cluster(path))
                    .cloned(),
            );
            // These are added below whatever their size, so they do not count here.
            let later = named
                .iter()
                .chain(places.iter().map(|(to, _)| to))
                .chain(&self.options.stored);
            let later: BTreeSet<&PathBuf> = later.filter(|path| !path.is_symlink()).collect();
            self.add_folder(extent, &later, has_editables)?;
        }
        let mut last: Option<&PathBuf> = None;
        for path in &named {
            // The directory above it has brought it, unless it was left out of that.
            if !last.is_some_and(|above| path.starts_with(above)) || !self.set.contains(path) {
                self.add_named(path)?;
                last = Some(path);
            }
        }
        for (to, source) in places {
            self.add_input(&to, source)?;
        }
        // As without a folder, the command finds an input by its name.
        for input in self
            .options
            .inputs
            .iter()
            .filter(|input| self.named.bare.contains(input.to.as_os_str()))
        {
            if !self.set.contains(&input.to) && !self.options.stored.contains(&input.to) {
                self.add_input(&input.to, &input.path)?;
            }
        }
        for path in self
            .named
            .parents
            .iter()
            .filter(|_| extent != Extent::Nothing)
        {
            self.set.add_empty(path);
        }
        self.named
            .program_inside
            .iter()
            .for_each(|program| self.set.make_executable(program));
        Ok(())
    }

    fn add_input(&mut self, to: &Path, source: &Path) -> Result<(), Failure> {
        let report = self.set.add(to, source, &explicit_rules())?;
        self.report.leaving.extend(report.leaving);
        self.report.followed.extend(report.followed);
        Ok(())
    }

    /// The path in the working directory of each `--input`, with its source. In a folder, files
    /// keep their paths.
    fn input_places(&self, extent: Extent) -> Result<Vec<(PathBuf, &'a Path)>, Failure> {
        let mut places = Vec::new();
        let mut taken: Vec<(PathBuf, Option<PathBuf>)> = self
            .options
            .stored
            .iter()
            .map(|to| (to.clone(), None))
            .collect();
        for input in &self.options.inputs {
            let to = match self.here.locate(&input.path) {
                FilePlace::Inside(inner) if input.is_unplaced && extent != Extent::Nothing => inner,
                FilePlace::Inside(_) | FilePlace::Outside(_) => input.to.clone(),
            };
            check_path(to.as_os_str().as_encoded_bytes()).map_err(client::ClientError::from)?;
            taken.push((to.clone(), Some(self.here.absolute(&input.path))));
            places.push((to, input.path.as_path()));
        }
        taken.sort();
        for pair in taken.windows(2).filter(|pair| pair[0].0 != Path::new("")) {
            let [(above, source), (to, own)] = pair else {
                unreachable!("a window has two")
            };
            let is_part = |rest: &Path| {
                own.is_some() && source.as_ref().map(|source| source.join(rest)) == *own
            };
            if to.strip_prefix(above).is_ok_and(|rest| !is_part(rest)) {
                let hint = "Give one of them another path with --input SRC:DST, or pass the directory that contains them";
                return Err(Failure::usage(
                    SpecError::InputTwice {
                        path: to.display().to_string(),
                    }
                    .to_string(),
                )
                .hint(hint));
            }
        }
        places.sort();
        Ok(places)
    }

    fn add_folder(
        &mut self,
        extent: Extent,
        later: &BTreeSet<&PathBuf>,
        has_editables: bool,
    ) -> Result<(), Failure> {
        let here = &self.here.path;
        let is_home = std::env::home_dir()
            .and_then(|home| home.canonicalize().ok())
            .as_ref()
            == Some(here);
        let reason = match extent {
            Extent::Default if is_home => "is your home directory".to_owned(),
            Extent::Default if here == Path::new("/") => "is the root directory".to_owned(),
            Extent::Default if is_cluster(here) => "has the keys of a cluster".to_owned(),
            _ => {
                let mut set = FileSet::default();
                let is_later = |path: &Path| {
                    path.strip_prefix(here)
                        .is_ok_and(|inner| later.contains(&inner.to_owned()))
                };
                let skips = |path: &Path, metadata: &Metadata| {
                    is_later(path)
                        || self.skips(path, metadata)
                        || self.is_unkeyed(path, metadata, extent)
                };
                let size_max = (extent == Extent::Default).then_some(DEFAULT_SIZE_MAX);
                let report = add_sources(
                    &mut set,
                    [Path::new(""), here],
                    &skips,
                    size_max,
                    has_editables,
                )?;
                if !report.is_too_large {
                    self.set = set;
                    self.report = report;
                    self.is_whole = true;
                    self.title = Some("this folder");
                    return Ok(());
                }
                self.skipped.take();
                format!("has more than {}", size_text(DEFAULT_SIZE_MAX))
            }
        };
        self.title = Some("the named paths");
        self.note = Some(format!(
            "this folder {reason}, so only the paths that the command names are sent; to send all, add --input ."
        ));
        Ok(())
    }

    /// True for an entry that is left out whatever the ignore files say.
    fn skips(&self, path: &Path, metadata: &Metadata) -> bool {
        let is_results = metadata.is_dir() && self.results.contains(path, metadata);
        let is_own_result = || self.options.is_own_result(&self.here.absolute(path));
        if is_results || metadata.is_dir() && is_apart(path, metadata) || is_own_result() {
            self.skipped.borrow_mut().push(path.to_owned());
            return true;
        }
        let is_of_chunk = !self.chunks.sources.is_empty()
            && self.chunks.sources.contains(&self.here.locate(path));
        is_of_chunk || is_apart(path, metadata)
    }

    /// True for an entry that a cached job gets only if its command names it, or a directory above
    /// it.
    fn is_unkeyed(&self, path: &Path, metadata: &Metadata, extent: Extent) -> bool {
        let Some(unkeyed) = &self.options.unkeyed else {
            return false;
        };
        let is_named = path
            .strip_prefix(&self.here.path)
            .is_ok_and(|inner| self.named.has_match(inner));
        let is_result = || {
            extent == Extent::Default && !self.named.names_all && unkeyed.is_result(path, metadata)
        };
        let is_unkeyed = !is_named && (unkeyed.rows.contains(path) || is_result());
        self.skipped
            .borrow_mut()
            .extend(is_unkeyed.then(|| path.to_owned()));
        is_unkeyed
    }

    fn is_in_cluster(&self, path: &Path) -> bool {
        path.ancestors()
            .any(|above| above != Path::new("") && is_cluster(above))
    }

    /// Adds a path that the command names, even if it is ignored.
    fn add_named(&mut self, path: &Path) -> Result<(), Failure> {
        let mut path = path.to_owned();
        if self.set.passes_link(&path) {
            let real = path
                .canonicalize()
                .ok()
                .and_then(|real| Some(real.strip_prefix(&self.here.path).ok()?.to_owned()));
            let Some(real) = real.filter(|real| real != Path::new("")) else {
                return Ok(());
            };
            path = real;
        }
        if !path.is_file() && !path.is_dir() {
            return Ok(());
        }
        let mut set = std::mem::take(&mut self.set);
        let skips = |path: &Path, metadata: &Metadata| self.skips(path, metadata);
        let report = set.add(
            &path,
            &path,
            &WalkRules {
                skips: Some(&skips),
                is_lenient: true,
                ..explicit_rules()
            },
        )?;
        self.set = set;
        self.report.leaving.extend(report.leaving);
        self.report.followed.extend(report.followed);
        self.report.unfit.extend(report.unfit);
        Ok(())
    }

    /// Adds an editable package that lies in the folder. Returns false if it is too large.
    pub(super) fn add_package(&mut self, inner: &Path) -> Result<bool, Failure> {
        if self.is_whole && self.set.contains(inner) {
            return Ok(true);
        }
        if inner == Path::new("") {
            return Ok(false);
        }
        Ok(!add_sources(
            &mut self.set,
            [inner, inner],
            &is_apart,
            Some(DEFAULT_SIZE_MAX),
            true,
        )?
        .is_too_large)
    }

    /// The remarks about the entries that the folder has here, but not on the workers, and about
    /// the opposite surprise.
    fn remarks(&self, software: &SoftwareSet<'_>) -> impl Iterator<Item = String> + use<> {
        let here = self.here;
        let name = |path: &PathBuf| here.shown(path) + if path.is_dir() { "/" } else { "" };
        let skipped = self.skipped.borrow();
        let (mut left_out, mut named): (BTreeSet<&PathBuf>, BTreeSet<String>) = Default::default();
        for path in self
            .report
            .ignored
            .iter()
            .chain(&*skipped)
            .chain(&self.report.unfit)
        {
            let Ok(inner) = path.strip_prefix(&here.path) else {
                continue;
            };
            let below = self
                .named
                .inside
                .range(inner.to_owned()..)
                .take_while(|other| other.starts_with(inner));
            named.extend(below.filter(|other| self.set.contains(other)).map(name));
            let is_input = self
                .options
                .inputs
                .iter()
                .any(|input| path.starts_with(here.absolute(&input.path)));
            let is_sent =
                self.named.inside.contains(inner) && self.set.contains(inner) || software.has(path);
            let is_expected = path.ends_with(".git") || path.ends_with("__pycache__");
            if !is_input
                && !is_sent
                && !is_expected
                && !self.chunks.sources.contains(&here.locate(path))
            {
                left_out.insert(path);
            }
        }
        named.extend(
            self.named
                .inside
                .iter()
                .filter(|path| path.starts_with(".git") && self.is_whole)
                .map(name),
        );
        let mut left_out: Vec<&PathBuf> = left_out.into_iter().collect();
        left_out.sort_by_cached_key(|path| (path.components().count(), !path.is_dir()));
        let target = |link: &PathBuf| {
            format!(
                "{} to {}",
                here.shown(link),
                link.canonicalize().unwrap_or_default().display()
            )
        };
        let remarks = [
            remark("left out", left_out.into_iter().map(name)),
            remark("ignored, but named by the command", named),
            remark("followed links", self.report.followed.iter().map(target)),
            remark(
                "links to files that were not sent",
                self.report.leaving.iter().map(|path| here.shown(path)),
            ),
        ];
        remarks.into_iter().flatten()
    }

    pub(super) fn finish(self, plan: &mut ProjectPlan, software: &SoftwareSet<'_>) {
        plan.remarks.extend(self.remarks(software));
        plan.notes.extend(self.note);
        if !self.set.is_empty() {
            let title = self.title.map(str::to_owned);
            plan.trees.push(PlannedTree {
                paths: vec![Vec::new()],
                root: self.here.path.clone(),
                set: self.set,
                title,
            });
        }
    }
}

fn remark(subject: &str, paths: impl IntoIterator<Item = String>) -> Option<String> {
    let mut paths = paths.into_iter();
    let listed: Vec<String> = paths.by_ref().take(LISTED_MAX).collect();
    let more = match paths.count() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    (!listed.is_empty()).then(|| format!("{subject}: {}{more}", listed.join(", ")))
}
