//! Tests which files of a home are stored with a job.

use std::fs;
use std::os::unix::fs::symlink;

use content::tree::{EntryState, Tree};
use job::TemplateNames;
use node::file_systems::TopDirectory;
use serde_json::{Value, json};
use wire::EntryKind;
use wire::path::as_path;

use client::report::Notes;

use super::*;
use crate::local;
use crate::mode::Caller::{Attended, Detached};
use crate::mode::{Caller, Submission};
use crate::table::{Cells, RemoteRows};
use crate::tree::{HashIndex, LocalTree};
use crate::workspace::Rule;

/// A computer whose user is in the project `~/p`.
struct Computer {
    _directory: tempfile::TempDir,
    home: PathBuf,
    surroundings: Surroundings,
}

/// Discards notes, and has no rows.
struct Nobody;

impl Notes for Nobody {
    fn note(&self, _: &str) {}
    fn warn(&self, _: &str) {}
    fn status(&self, _: &str) {}

    fn is_watched(&self) -> bool {
        false
    }

    fn transfer_progress(&self, _: node::Clock) -> Option<client::OnProgress> {
        None
    }
}

impl RemoteRows for Nobody {
    fn stored(&mut self, _: usize) -> Result<Vec<u8>, Failure> {
        unreachable!("all tables are local")
    }

    fn objects(&mut self, _: &str, _: &Text) -> Result<Cells, Failure> {
        unreachable!("all tables are local")
    }

    fn download(&mut self, _: &Text) -> Result<Vec<u8>, Failure> {
        unreachable!("all tables are local")
    }
}

/// A computer with these files in its home, each of which contains its own path.
fn a_computer(files: &str) -> Computer {
    let directory = tempfile::tempdir().unwrap();
    let home = directory.path().canonicalize().unwrap().join("ann");
    let project = home.join("p");
    fs::create_dir_all(&project).unwrap();

    let surroundings = Surroundings {
        here: Here {
            path: project.clone(),
            project: Some(project),
            home: Some(home.clone()),
            ..Here::default()
        },
        top_directories: vec![TopDirectory {
            path: home.clone(),
            real: home.clone(),
            is_directory: true,
        }],
        ..Surroundings::default()
    };
    let computer = Computer {
        _directory: directory,
        home,
        surroundings,
    };
    for path in files.split_whitespace() {
        computer.write(path, path);
    }
    computer
}

impl Computer {
    fn write(&self, path: &str, text: &str) {
        let path = self.home.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn set_rule(&mut self, path: &str, rule: Rule) {
        let rules = &mut self.surroundings.rules;
        rules.paths.insert(self.home.join(path), rule);
    }

    /// Selects the files of a request, in which `~` stands for the home.
    fn select(&self, caller: Caller, options: Value) -> Result<Selection, Failure> {
        let text = options
            .to_string()
            .replace('~', self.home.to_str().unwrap());
        let request = JobRequest::from_json(serde_json::from_str(&text).unwrap())?;
        let (request, rows) = LocalRows::read(&request, &mut Nobody, &Nobody)?;

        let mut inputs = Inputs::default();
        for word in &request.input {
            inputs.local.extend(local::inputs(word.as_os_str())?);
        }
        let submission = Submission::of(&request, caller);
        let job = ObservedJob {
            request: &request,
            rows: &rows,
            environment: &Environment::in_shell(Vec::new(), &request, &TemplateNames::default())?,
            inputs: &inputs,
            surroundings: &self.surroundings,
            mode: &Mode::choose(&request, caller, submission, &self.surroundings)?,
        };
        select(job)
    }

    /// The files whose content is stored: those of layers relative to the home, and the others by
    /// their paths in the working directory.
    fn stored(&self, caller: Caller, options: Value) -> String {
        let mut paths = BTreeSet::new();
        for selected in self.select(caller, options).unwrap().trees {
            let index = &mut HashIndex::default();
            let tree = LocalTree::read(&selected.root, selected.set, index).unwrap();
            add_stored(tree.tree(), 0, Path::new(""), &mut paths);
        }

        let home = self.home.strip_prefix("/").unwrap();
        let shown = paths
            .iter()
            .map(|path| path.strip_prefix(home).unwrap_or(path));
        Vec::from_iter(shown.map(|path| path.to_str().unwrap())).join(" ")
    }

    fn refusal(&self, options: Value) -> String {
        self.select(Detached, options).err().unwrap().message
    }
}

fn add_stored(tree: &Tree<Vec<u8>>, at: usize, path: &Path, paths: &mut BTreeSet<PathBuf>) {
    let entry = &tree.entries()[at];
    if entry.kind() == EntryKind::File && entry.state() == EntryState::Present {
        paths.insert(path.to_owned());
    }
    for child in tree.children(entry) {
        let name = as_path(tree.name(&tree.entries()[child]));
        add_stored(tree, child, &path.join(name), paths);
    }
}

#[test]
fn a_repository_is_stored_without_its_private_and_ignored_files_and_without_the_home() {
    let computer = a_computer("p/.git/HEAD p/a.py p/.env p/data/b notes .ssh/id");
    computer.write("p/.gitignore", "data\n");

    for caller in [Detached, Attended] {
        let stored = computer.stored(caller, json!({}));
        assert_eq!(stored, "p/.git/HEAD p/.gitignore p/a.py");
    }
}

#[test]
fn outside_a_repository_an_attended_job_stores_only_what_its_command_names() {
    let computer = a_computer("p/passwords.txt p/run.sh");
    let options = json!({"command": ["sh", "run.sh"]});

    assert_eq!(computer.stored(Attended, options.clone()), "p/run.sh");

    let detached = computer.select(Detached, options.clone()).unwrap();
    assert!(detached.notes[0].starts_with("storing the directory"));
    assert_eq!(
        computer.stored(Detached, options),
        "p/passwords.txt p/run.sh"
    );
}

#[test]
fn a_command_gets_the_files_that_it_names_unless_they_are_hidden_or_private() {
    let computer = a_computer("data/a data/b data/.env .ssh/id");
    let options = json!({"command": ["cat", "../data/a", "../data/.env", "~/.ssh/id"]});

    assert_eq!(computer.stored(Detached, options), "data/a");
}

#[test]
fn a_symlink_in_the_project_does_not_grant_its_target() {
    let computer = a_computer("diary");
    symlink("../diary", computer.home.join("p/link")).unwrap();

    let stored = computer.stored(Detached, json!({"command": ["cat", "link"]}));

    assert_eq!(stored, "");
}

#[test]
fn a_hidden_file_is_stored_only_if_an_input_names_exactly_that_file() {
    let computer = a_computer("p/a.sec p/b");
    computer.write("p/.zgignore", "*.sec\n");

    for no_input in [false, true] {
        let refusal = computer.refusal(json!({"input": ["~/p/*"], "no_input": no_input}));
        assert!(refusal.ends_with("a.sec is hidden"), "{refusal}");
    }
    let refusal = computer.refusal(json!({"table": [{"each_file": "~/p/*"}]}));
    assert!(refusal.ends_with("a.sec is hidden"), "{refusal}");

    let stored = |input| computer.stored(Detached, json!({"input": [input]}));
    assert_eq!(stored("~/p"), "p/.zgignore p/b");
    assert_eq!(stored("~/p/a.sec"), "p/.zgignore p/a.sec p/b");
}

#[test]
fn a_rule_of_the_user_hides_a_directory_or_allows_a_private_file() {
    let mut computer = a_computer("p/.env p/a p/patients/b");
    computer.set_rule("p/patients", Rule::Hide);
    computer.set_rule("p/.env", Rule::Send);

    assert_eq!(computer.stored(Detached, json!({})), "p/.env p/a");
}

#[test]
fn a_hidden_current_directory_gets_no_workspace() {
    let mut computer = a_computer("p/a");
    computer.set_rule("p", Rule::Hide);

    let selection = computer.select(Detached, json!({})).unwrap();

    assert!(selection.notes[0].starts_with("this directory is hidden"));
    assert!(selection.trees.is_empty() && selection.record.is_none());
}

#[test]
fn a_paid_job_gets_only_its_inputs_and_no_file_requests() {
    let computer = a_computer("p/a data/b");
    let options = json!({"redundancy": 2, "input": ["~/data:in"], "command": ["cat", "a"]});

    assert_eq!(computer.stored(Attended, options.clone()), "in/b");
    assert!(computer.select(Attended, options).unwrap().record.is_none());
}

#[test]
fn an_input_without_a_workspace_is_refused_if_it_has_a_private_file() {
    let computer = a_computer("data/a data/.env");

    let refusal = computer.refusal(json!({"no_input": true, "input": ["~/data"]}));

    assert!(refusal.ends_with(".env needs your consent"), "{refusal}");
}

#[test]
fn a_shared_input_is_not_stored() {
    let mut computer = a_computer("p/a data/b");
    computer.surroundings.sharing.shared = vec![computer.home.clone()];
    let options = json!({"input": ["~/data"]});

    assert_eq!(computer.stored(Detached, options.clone()), "p/a");
    let in_place = computer.select(Detached, options).unwrap().in_place;
    assert_eq!(in_place, [Text::from(computer.home.join("data"))]);
}

#[test]
fn a_copy_has_the_ignored_files_but_no_private_ones_and_allows_no_file_requests() {
    let computer = a_computer("p/.git/HEAD p/.env p/data/b named");
    computer.write("p/.gitignore", "data\n");
    let options = json!({"copy": true, "command": ["cat", "../named"]});

    let stored = computer.stored(Detached, options.clone());
    assert_eq!(stored, "p/.git/HEAD p/.gitignore p/data/b");

    let selection = computer.select(Detached, options).unwrap();
    assert_eq!(selection.left_out, [".env"]);
    assert_eq!(selection.record.unwrap().roots, []);
}

#[test]
fn the_copy_of_a_large_project_needs_consent() {
    let mut computer = a_computer("");
    let large = fs::File::create(computer.home.join("p/large")).unwrap();
    large.set_len(260 << 20).unwrap();

    let refusal = computer.refusal(json!({"copy": true}));
    assert!(refusal.ends_with("needs your consent"), "{refusal}");

    let as_input = json!({"copy": true, "input": ["~/p"]});
    assert!(computer.select(Detached, as_input).is_ok());
    computer.set_rule("p", Rule::Send);
    assert!(computer.select(Detached, json!({"copy": true})).is_ok());
}
