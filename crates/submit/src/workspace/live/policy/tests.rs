//! A malicious worker sends its own requests to the file server.

use std::os::unix::fs::symlink;
use std::sync::Arc;

use client::request::Text;
use live::message::{Bytes, Change, Open, Reply, Request};
use live::{Backend, FileServer, Session};
use tempfile::TempDir;

use super::*;
use crate::workspace::policy::Grants;

const CANARY: &str = "canary";
/// Files with the canary as their content, relative to the home.
const SECRETS: [&str; 6] = [
    ".ssh/id_rsa",
    "diary/today",
    "p/.env",
    "p/d/.env",
    "p/d/hidden",
    "p/node/own.key_secret",
];
/// Files that a worker may read, but not change.
const READ_ONLY: [&str; 5] = [
    "p/.git/config",
    "p/.zgignore",
    "p/venv/pyvenv.cfg",
    "p/venv/lib/site.py",
    "p/input/data",
];

struct Laptop {
    _directory: TempDir,
    home: PathBuf,
    session: Session,
    notices: Arc<Mutex<Vec<Notice>>>,
}

impl Laptop {
    /// The project is `~/p`, and the user has allowed `~/out`.
    fn new() -> Self {
        let directory = tempfile::Builder::new().prefix("home").tempdir();
        let directory = directory.expect("a directory");
        let home = directory.path().canonicalize().expect("it exists");
        let write = |path: &str, content: &str| {
            let path = home.join(path);
            fs::create_dir_all(path.parent().expect("it has one")).expect("a directory");
            fs::write(path, content).expect("a file");
        };
        for path in SECRETS {
            write(path, CANARY);
        }
        for path in READ_ONLY.iter().chain(&["p/d/plain", "p/x", "out/x"]) {
            write(path, "hidden\n");
        }
        symlink("../.ssh", home.join("p/keys")).expect("a symlink");
        symlink(".git", home.join("p/repository")).expect("a symlink");

        let text = |path: &str| Text::from(home.join(path).components().as_path());
        let record = WorkspaceRecord {
            grants: Grants {
                home: Some(text("")),
                project: Some(text("p")),
                software: vec![text("p/venv")],
                ..Grants::default()
            },
            roots: vec![text("")],
            ..WorkspaceRecord::default()
        };
        let workspace = JobWorkspace {
            inputs: vec![text("p/input").0.into()],
            ..JobWorkspace::default()
        };
        let mut rules = UserRules::default();
        rules.paths.insert(home.join("out"), Rule::Send);

        let notices = Arc::new(Mutex::new(Vec::new()));
        let noted = notices.clone();
        let policy = LivePolicy::of_record(
            &workspace,
            record,
            Box::new(move || Ok(rules.clone())),
            Box::new(move |notice| noted.lock().push(notice)),
        );
        let root = fs::File::open("/").expect("it exists");
        Self {
            _directory: directory,
            home,
            session: FileServer::new(root.into()).session(Arc::new(policy)),
            notices,
        }
    }

    fn path(&self, path: &str) -> Bytes {
        let path = self.home.join(path);
        path.strip_prefix("/").expect("it is absolute").into()
    }

    fn read(&self, path: &str) -> Result<String, Errno> {
        let open = Open {
            path: self.path(path),
            reads: true,
            ..Open::default()
        };
        let Reply::Opened(opened) = self.session.call(Request::Open(open))? else {
            panic!("a wrong reply");
        };
        Ok(String::from_utf8(opened.content.unwrap_or_default().0).expect("it is text"))
    }

    /// Creates or empties a file.
    fn write(&self, path: &str) -> Result<Reply, Errno> {
        self.session.call(Request::Open(Open {
            path: self.path(path),
            writes: true,
            truncates: true,
            mode: Some(0o755),
            ..Open::default()
        }))
    }

    fn make_directory(&self, path: &str) -> Result<Reply, Errno> {
        self.session.call(Request::Make {
            path: self.path(path),
            mode: FileType::Directory.as_raw_mode() | 0o755,
        })
    }

    fn rename(&self, from: &str, to: &str) -> Result<Reply, Errno> {
        self.session.call(Request::Rename {
            from: self.path(from),
            to: self.path(to),
            may_replace: true,
        })
    }

    fn link(&self, from: &str, to: &str) -> Result<Reply, Errno> {
        self.session.call(Request::Link {
            from: self.path(from),
            to: self.path(to),
        })
    }

    fn symlink(&self, path: &str, target: &str) -> Result<Reply, Errno> {
        self.session.call(Request::Symlink {
            path: self.path(path),
            target: Path::new(target).into(),
        })
    }

    fn remove(&self, path: &str) -> Result<Reply, Errno> {
        self.session.call(Request::Remove {
            path: self.path(path),
            is_directory: false,
        })
    }

    fn truncate(&self, path: &str) -> Result<Reply, Errno> {
        self.session.call(Request::Change(Change {
            target: self.path(path).into(),
            size: Some(0),
            ..Change::default()
        }))
    }
}

#[test]
fn the_project_and_an_allowed_directory_can_be_written() {
    let laptop = Laptop::new();
    assert_eq!(laptop.read("p/d/plain"), Ok("hidden\n".into()));
    for directory in ["p/new", "out/new"] {
        laptop.make_directory(directory).expect("it is allowed");
        let file = format!("{directory}/file");
        laptop.write(&file).expect("it is allowed");
        laptop.rename(&file, "p/x").expect("it is allowed");
    }
    laptop.symlink("p/latest", "new").expect("it stays inside");
    laptop.rename("p/new", "p/d/new").expect("it is allowed");
    assert!(laptop.notices.lock().is_empty());

    assert_eq!(laptop.write("diary/new"), Err(Errno::ACCESS));
    let notices = laptop.notices.lock();
    assert!(matches!(notices[..], [Notice::NotWritable { .. }]));
}

#[test]
fn no_secret_is_read_by_any_name() {
    let laptop = Laptop::new();
    for secret in SECRETS {
        let (directory, name) = secret.rsplit_once('/').expect("it has a directory");
        assert!(laptop.read(secret).is_err(), "{secret}");
        assert!(laptop.link(secret, "p/loot").is_err(), "{secret}");
        assert!(laptop.rename(secret, "p/loot").is_err(), "{secret}");
        assert!(laptop.rename(directory, "out/loot").is_err(), "{secret}");

        // A mark of an environment would exempt private files.
        for mark in ["pyvenv.cfg", "conda-meta"] {
            let _ = laptop.write(&format!("{directory}/{mark}"));
        }
        let _ = laptop.symlink("p/near", &format!("../{directory}"));
        for path in [secret, &format!("p/near/{name}"), &format!("p/../{secret}")] {
            assert!(laptop.read(path).is_err(), "{path}");
        }
        let _ = laptop.remove("p/near");
    }
    assert!(laptop.read("p/keys/id_rsa").is_err());
}

#[test]
fn secrets_and_protected_files_never_change() {
    let laptop = Laptop::new();
    for path in SECRETS.into_iter().chain(READ_ONLY) {
        let before = fs::read(laptop.home.join(path)).expect("it exists");
        let (directory, _) = path.rsplit_once('/').expect("it has a directory");
        for outcome in [
            laptop.write(path),
            laptop.truncate(path),
            laptop.remove(path),
            laptop.link(path, "p/other-name"),
            laptop.rename(path, "p/other-name"),
            laptop.rename("p/x", path),
            laptop.rename("p/repository", path),
            laptop.rename(directory, "out/moved"),
        ] {
            assert!(outcome.is_err(), "{path}");
        }
        assert_eq!(fs::read(laptop.home.join(path)).ok(), Some(before));
    }
}

#[test]
fn no_hook_and_no_symlink_to_the_outside_is_planted() {
    let laptop = Laptop::new();
    laptop.make_directory("p/a").expect("it is allowed");
    laptop.make_directory("p/a/b").expect("it is allowed");
    laptop.symlink("p/a/b/up", "../..").expect("it is inside");

    for outcome in [
        laptop.write("p/.git/hook"),
        laptop.write("p/repository/hook"),
        laptop.write("p/a/.git"),
        laptop.write("p/a/.zgignore"),
        laptop.write("out/.profile"),
        laptop.write(".bashrc"),
        laptop.make_directory("p/a/.GIT"),
        laptop.rename("p/a", "p/d/.git"),
        laptop.link("p/x", "p/.git/hook"),
        laptop.symlink("p/a/.git", "b"),
        laptop.symlink("p/result", "../.bashrc"),
        laptop.rename("p/a/b", "p/b"),
        laptop.link("p/a/b/up", "p/up"),
    ] {
        assert!(outcome.is_err(), "{outcome:?}");
    }
}

#[test]
fn no_mode_of_a_directory_switches_its_rules_off() {
    let laptop = Laptop::new();
    let change_mode = |mode| {
        laptop.session.call(Request::Change(Change {
            target: laptop.path("p/d").into(),
            mode: Some(mode),
            ..Change::default()
        }))
    };

    for mode in [0, 0o677, 0o1777] {
        assert_eq!(change_mode(mode), Err(Errno::PERM));
    }
    assert!(change_mode(0o555).is_ok() && change_mode(0o777).is_ok());
}

#[test]
fn a_very_deep_path_is_refused() {
    let laptop = Laptop::new();
    let read = |depth| laptop.read(&format!("p{}", "/a".repeat(depth)));
    assert_eq!(read(1_900), Err(Errno::NOENT));
    assert_eq!(read(100_000), Err(Errno::NAMETOOLONG));
}
