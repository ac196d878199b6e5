//! Compares the indexed scan with a fresh one, after random changes of a project and of everything that
//! the upload policy reads.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use crate::workspace::UserRules;
use crate::workspace::policy::Grants;
use crate::workspace::scan::{ReadLimit, Scan};

const DIRECTORIES: &[&str] = &["", "a", "a/b", "c"];
/// Ordinary names, private ones, and the names of ignore files and marks.
#[rustfmt::skip]
const NAMES: &[&str] = &[
    "x", "y.log", ".env", "b", "c", ".zgignore", ".gitignore", "pyvenv.cfg", "conda-meta", "receipt.key",
];
const TEXTS: &[&str] = &["x\n", "b\n", "*.log\n", "*\n!x\n", ".env\n"];
/// A change after this pause gets a new time, even from a coarse clock.
const CLOCK_TICK: Duration = Duration::from_millis(11);

#[derive(Clone, Debug)]
enum Change {
    Write(PathBuf, &'static str),
    CreateDirectory(PathBuf),
    Link(PathBuf, PathBuf),
    Remove(PathBuf),
    Rename(PathBuf, PathBuf),
    Rule(PathBuf, Option<Rule>),
    /// Sets the kind of grants with this number.
    Grant(u8, PathBuf),
    Track(PathBuf),
    Untrack(PathBuf),
    Exclude(&'static str),
    /// Mounts a network file system, or unmounts it.
    Mount(Option<&'static str>),
}

struct Project {
    top: PathBuf,
    rules: UserRules,
    grants: Grants,
    mount: Option<PathBuf>,
    directory: tempfile::TempDir,
}

fn a_path() -> impl Strategy<Value = PathBuf> {
    (select(DIRECTORIES), select(NAMES))
        .prop_map(|(directory, name)| Path::new(directory).join(name))
}

fn a_change() -> impl Strategy<Value = Change> {
    prop_oneof![
        6 => (a_path(), select(TEXTS)).prop_map(|(path, text)| Change::Write(path, text)),
        1 => a_path().prop_map(Change::CreateDirectory),
        1 => (a_path(), a_path()).prop_map(|(path, target)| Change::Link(path, target)),
        2 => a_path().prop_map(Change::Remove),
        2 => (a_path(), a_path()).prop_map(|(from, to)| Change::Rename(from, to)),
        2 => (a_path(), prop::option::of(select(&Rule::ALL[..]))).prop_map(|(path, rule)| Change::Rule(path, rule)),
        2 => (0..6_u8, a_path()).prop_map(|(kind, path)| Change::Grant(kind, path)),
        2 => select(DIRECTORIES).prop_map(|directory| Change::Track(Path::new(directory).join(".env"))),
        1 => select(DIRECTORIES).prop_map(|directory| Change::Untrack(Path::new(directory).join(".env"))),
        1 => select(TEXTS).prop_map(Change::Exclude),
        1 => prop::option::of(select(&DIRECTORIES[1..])).prop_map(Change::Mount),
    ]
}

impl Project {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let top = directory.path().canonicalize().unwrap().join("project");
        for inner in DIRECTORIES {
            fs::create_dir_all(top.join(inner)).unwrap();
            for name in ["x", "y.log", ".env"] {
                fs::write(top.join(inner).join(name), "x\n").unwrap();
            }
        }

        let grants = Grants {
            project: Some((&top).into()),
            ..Grants::default()
        };
        let project = Self {
            top,
            rules: UserRules::default(),
            grants,
            mount: None,
            directory,
        };
        project.git(&["init", "--quiet", "--template="], Path::new("."));
        project
    }

    fn git(&self, arguments: &[&str], path: &Path) {
        let mut git = Command::new("git");
        git.current_dir(&self.top)
            .args(arguments)
            .arg(path)
            .output()
            .unwrap();
    }

    /// A change that is impossible does nothing.
    fn apply(&mut self, change: Change) {
        let at = |path: &Path| self.top.join(path);
        match change {
            Change::Write(path, text) => drop(fs::write(at(&path), text)),
            Change::CreateDirectory(path) => drop(fs::create_dir(at(&path))),
            Change::Link(path, target) => drop(symlink(at(&target), at(&path))),
            Change::Remove(path) => {
                drop(fs::remove_file(at(&path)).or(fs::remove_dir_all(at(&path))))
            }
            Change::Rename(from, to) => drop(fs::rename(at(&from), at(&to))),
            Change::Rule(path, Some(rule)) => drop(self.rules.paths.insert(at(&path), rule)),
            Change::Rule(path, None) => drop(self.rules.paths.remove(&at(&path))),
            Change::Grant(0, path) => self.grants.named = vec![at(&path)],
            Change::Grant(1, path) => self.grants.inputs = vec![at(&path).into()],
            Change::Grant(2, path) => self.grants.software = vec![at(&path).into()],
            Change::Grant(3, path) => self.grants.in_place = vec![at(&path).into()],
            Change::Grant(4, path) => self.grants.searched = vec![at(&path).into()],
            Change::Grant(..) => self.grants.has_zg_ignore ^= true,
            Change::Track(path) => self.git(&["add", "--force"], &path),
            Change::Untrack(path) => self.git(&["rm", "--cached", "--force"], &path),
            Change::Exclude(text) => {
                fs::create_dir_all(at(Path::new(".git/info"))).unwrap();
                fs::write(at(Path::new(".git/info/exclude")), text).unwrap();
            }
            Change::Mount(point) => self.mount = point.map(|point| at(Path::new(point))),
        }
    }

    /// The index, for which no change counts as recent.
    fn index(&self) -> ScanIndex {
        ScanIndex::open(self.index_file(), WallTime(u64::MAX))
    }

    fn index_file(&self) -> CacheFile {
        CacheFile(Some(self.directory.path().join("index")))
    }

    fn policy(&self) -> UploadPolicy {
        let mut policy = UploadPolicy::new(&self.rules, &self.grants);
        let mounts = self
            .mount
            .iter()
            .map(|point| format!("2 1 0:2 / {} rw - nfs server:/ rw\n", point.display()));
        let mounts = format!(
            "1 0 0:1 / / rw - ext4 disk rw\n{}",
            String::from_iter(mounts)
        );
        policy.network_mounts = NetworkMounts::of(&MountTable::new(
            node::file_systems::parse_mounts(mounts.as_bytes()),
        ));

        policy
    }

    fn fingerprint(&self, directory: &str) -> Option<Fingerprint> {
        let policy = self.policy();
        let mut scan = Scan::with_index(&policy, self.index().read_ahead()).unwrap();
        let top = scan.find(&self.top.join(directory))?;
        scan.fingerprint(top, ())
    }

    /// Describes all entries of the project.
    fn scan(&self, index: ScanIndex) -> Vec<String> {
        let policy = self.policy();
        let mut scan = Scan::with_index(&policy, index).unwrap();
        let top = scan.find(&self.top).unwrap();
        scan.read_ahead(&[top], ReadLimit::NONE, |entry| !entry.is_unvisited);
        scan.index.save();

        let entries = scan
            .ids()
            .map(|id| &scan[id])
            .filter(|entry| entry.path.starts_with(&self.top));
        let described = entries.map(|entry| {
            let status = (!entry.is_unvisited).then_some(entry.metadata);
            format!(
                "{:?}",
                (&entry.path, status, entry.verdict, entry.is_hidden)
            )
        });
        described.collect()
    }
}

fn below_a(entries: &[String]) -> Vec<&String> {
    entries
        .iter()
        .filter(|entry| entry.contains("/project/a"))
        .collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn an_indexed_scan_equals_a_fresh_one(changes in prop::collection::vec((a_change(), any::<bool>()), 1..16)) {
        let mut project = Project::new();
        project.scan(project.index());

        for (change, reads_ahead) in changes {
            thread::sleep(CLOCK_TICK);
            project.apply(change);

            let index = if reads_ahead { project.index().read_ahead() } else { project.index() };
            prop_assert_eq!(project.scan(index), project.scan(ScanIndex::default()));
        }
    }

    #[test]
    fn a_tree_keeps_its_fingerprint_only_while_its_scan_is_the_same(changes in prop::collection::vec(a_change(), 1..16)) {
        let mut project = Project::new();
        let mut before = project.scan(project.index());
        let mut known = project.fingerprint("a");
        prop_assert_eq!(known.map(|fingerprint| fingerprint.entries), Some(8));
        prop_assert_eq!(known, project.fingerprint("a"));

        for change in changes {
            thread::sleep(CLOCK_TICK);
            project.apply(change);

            let fingerprint = project.fingerprint("a");
            let after = project.scan(project.index());
            if fingerprint.is_some() && fingerprint == known {
                prop_assert_eq!(below_a(&before), below_a(&after));
            }
            known = project.fingerprint("a");
            before = after;
        }
    }
}

#[test]
fn the_verdicts_of_an_unchanged_project_come_from_the_index() {
    let project = Project::new();
    let fresh = project.scan(project.index());

    let mut index = project.index();
    for code in index
        .directories
        .iter_mut()
        .flat_map(|known| &mut known.verdicts)
    {
        *code ^= 1;
    }

    let ignored = |entries: &[String]| {
        entries
            .iter()
            .filter(|entry| entry.contains("y.log") && entry.contains("is_ignored: true"))
            .count()
    };
    assert_eq!(
        (ignored(&fresh), ignored(&project.scan(index))),
        (0, DIRECTORIES.len())
    );
}

#[test]
fn a_directory_that_has_just_changed_is_not_indexed() {
    let project = Project::new();
    let first_change =
        crate::tree::changed_at(&Stamp::of(&project.top.join("a/b").metadata().unwrap()));

    project.scan(ScanIndex::open(project.index_file(), first_change));
    assert_eq!(
        project
            .index()
            .position(project.top.join("a/b").as_os_str()),
        None
    );
}
