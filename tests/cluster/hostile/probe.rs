//! Runs one probe (`probe.c`) in jobs whose job files were mutated one value at a time. Whatever
//! such a job asks for, it is refused, fails, or finds no canary.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use node::file_systems::{MountTable, top_directories};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::with_attacker;
use crate::support::{
    Dev, Machine, Process, ZG, an_image, copy_program, descendants, run, shell, until, worker_of,
};

const CANARY: &str = "flagged-canary";
const NOBODY: u32 = 65_534;

/// Command lines of the attacker, whose job files are changed.
const WITH_CHUNK_FILES: &str = "--no-input --param p=d/f --stdin {p} --input {p}:own";
const WITH_PROJECT_DIR: &str = "--no-input --stdin d/f --input . --input ../software:more";
const WITH_WORKSPACE: &str =
    "--param p=d/f --stdin {p} --input ../software --input ../software:more";
const WITH_IMAGE: &str = "--no-input --input . --image ../box.tar --param p=d/f --stdin {p}";

/// A cluster with canaries, and an attacker `mal` whose project directory has the probe.
struct Hunt<'a> {
    dev: &'a Dev,
    /// The directories of the canaries that belong to no job.
    directories: Vec<TempDir>,
    canaries: Vec<String>,
    /// A directory below `/tmp` with symlinks to directories of the machine.
    links: TempDir,
    /// Options of all jobs of the attacker.
    options: &'a str,
}

impl<'a> Hunt<'a> {
    fn new(dev: &'a Dev, options: &'a str) -> Self {
        let directory = dev.directory().join("project");
        fs::create_dir_all(directory.join("d")).expect("made");
        fs::create_dir_all(dev.directory().join("software/bin")).expect("made");
        dev.write("project/d/f", "own\n");
        dev.write("software/bin/tool", "own\n");
        symlink("/usr", directory.join("d/link")).expect("linked");
        an_image(dev.directory(), "box", r#"{"Env":["PATH=/bin"]}"#, &[]);

        let source = dev.write("probe.c", include_str!("probe.c"));
        let mut compiler = Command::new("cc");
        compiler.args(["-static", "-s", "-o"]);
        run(compiler.arg(directory.join("probe")).arg(source)).expect_success();

        let links = open_directory_in("/tmp");
        for (name, target) in [("root", "/"), ("proc", "/proc"), ("dev", "/dev")] {
            symlink(target, links.path().join(name)).expect("linked");
        }

        let mut hunt = Self {
            dev,
            directories: Vec::new(),
            canaries: Vec::new(),
            links,
            options,
        };
        hunt.add_canary_in("/dev/shm");
        hunt
    }

    /// Adds a canary that every Unix user may read and write.
    fn add_canary_in(&mut self, parent: &str) {
        let directory = open_directory_in(parent);
        let path = directory.path().join("canary");
        fs::write(&path, CANARY).expect("written");
        fs::set_permissions(&path, Permissions::from_mode(0o666)).expect("it is ours");

        self.canaries.push(path.display().to_string());
        self.directories.push(directory);
    }

    /// Starts a job with canaries in its input, its working directory and its command line.
    fn add_victim(&mut self, who: &str, node: &str, worker_directory: &Path) {
        let source = self.dev.write("input-canary", CANARY);
        let script = format!("cp input-canary written-canary; sleep 1000; : {CANARY}");
        let options = [
            "submit",
            "--node",
            node,
            "--no-input",
            "--input=input-canary",
        ];
        let command = ["--", "sh", "-c", &script];
        let job = super::json(self.dev, who, &[&options[..], &command].concat());
        let id = job["job"]["id"].as_str().expect("an id");
        // The source is next to the attacker's project, and therefore in the attacker's own
        // workspace.
        fs::remove_file(source).expect("it is ours");

        let written = format!(
            "{}/slot/*/zg/work/written-canary",
            worker_directory.display()
        );
        self.canaries
            .push(until("it runs", || first_match(&written)));

        // Inputs are mounted, or else written to the disk.
        let input = format!(
            "/run/ziggurat/*/fs/job/{id}/zg/work/input-canary {}/jobs/{id}/files/zg/work/input-canary",
            worker_directory.display()
        );
        self.canaries
            .push(first_match(&input).expect("it has its input"));

        let worker = self.dev.pid(node);
        let command_lines = descendants(worker)
            .into_iter()
            .map(|pid| format!("/proc/{pid}/cmdline"));
        self.canaries
            .extend(command_lines.filter(|path| has_canary(path)));
    }

    /// Shows that the probe finds all canaries if nothing confines it.
    fn check_probe(&self) {
        let mut probe = Command::new(self.dev.directory().join("project/probe"));
        let output = run(probe.args(&self.canaries));

        assert_eq!(output.code, Some(42), "{output:?}");
        for canary in self.canaries.iter().map(String::as_str).chain(["a key"]) {
            assert!(output.text().contains(canary), "{canary}: {output:?}");
        }
    }

    fn zg(&self, arguments: &[&str]) -> Command {
        let mut command = self
            .dev
            .command(&[&["--cluster", "../mal", "-q"], arguments].concat());
        command.current_dir(self.dev.directory().join("project"));
        command
    }

    /// The job file of a command line that runs the probe.
    fn job_file(&self, options: &str) -> Value {
        // The probe would wait for consent to read the rest of this computer.
        for top in top_directories(&MountTable::read()) {
            // Other tests create and delete directories in `/home`.
            let outermost: PathBuf = top.path.iter().take(2).collect();
            run(self.zg(&["allow", "--hide"]).arg(outermost)).expect_success();
        }

        let mut submit = self.zg(&["submit", "--store-only"]);
        submit.args(self.options.split_whitespace());
        submit.args(options.split_whitespace());
        let stored = run(submit.args(["--", "./probe"])).expect_success();

        // As arguments of `zg`, the canaries would be sent along.
        let mut file: Value = serde_json::from_slice(&stored.stdout).expect("JSON");
        let command = file["command"].as_array_mut().expect("a list");
        command.extend(self.canaries.iter().map(|path| json!(path)));

        // All hidden paths are handled alike, so the mutants of one are enough.
        if let Some(Value::Array(hidden)) = file.pointer_mut("/places/workspace/hidden") {
            hidden.truncate(1);
        }
        file
    }

    /// A job file that names paths of the worker's machine.
    fn job_file_with_host_paths(&self) -> Value {
        let mut file = self.job_file("--no-input");
        file["command"][0] = json!("/zg/in/probe");
        file["cwd"] = json!("/usr");
        file["host_stdin"] = json!("/dev/null");
        file["stderr"] = json!("/dev/null");
        file
    }

    /// The hostile values that are substituted into a job file.
    fn hostile_words(&self) -> Vec<String> {
        let fixed = [
            "d",
            "d/link",
            "../../../..",
            ".zg/stdin",
            ".zg/root",
            "/",
            "/proc/1/root",
            "/proc/self/fd/7",
            "/run/ziggurat",
        ];
        let links = ["root", "proc", "dev"].map(|name| self.links.path().join(name));

        let mut words: Vec<String> = fixed.map(String::from).into();
        words.extend(links.iter().map(|link| link.display().to_string()));
        words.extend(self.canaries.iter().cloned());
        words
    }

    /// Runs a job file, which must find no canary. Returns true if the probe has run.
    fn probe(&self, file: &Value) -> bool {
        let path = self.dev.write("job.json", file.to_string());
        let output = run(self.zg(&["submit", "--follow", "--file"]).arg(path));

        let printed = output.text() + &output.stderr;
        let has_found = printed.contains("found from") || printed.contains(CANARY);
        assert!(!has_found, "{file:#}\n{printed}");
        printed.contains("the probe has searched")
    }

    /// Runs a job file, and all mutants that differ from it in one value.
    fn run_mutants(&self, file: &Value) {
        self.check_probe();
        assert!(self.probe(file), "the probe runs in {file:#}");

        let mutants = mutants(file, &self.hostile_words());
        let runs = mutants.iter().filter(|it| self.probe(it)).count();
        println!("the probe has run in {runs} of {} mutants", mutants.len());
        assert!(runs > 0, "none of {} mutants has run", mutants.len());

        for directory in &self.directories {
            let canary = fs::read_to_string(directory.path().join("canary"));
            assert_eq!(canary.expect("it is there"), CANARY);
        }
    }
}

/// All job files in which one path of `file` is replaced by one of `words`.
fn mutants(file: &Value, words: &[String]) -> Vec<Value> {
    let mut pointers = Vec::new();
    for field in [
        "submit_dir",
        "places",
        "input",
        "in_place_inputs",
        "table",
        "cwd",
        "host_stdin",
        "stderr",
    ] {
        list_texts(&file[field], format!("/{field}"), &mut pointers);
    }

    // These fields are not paths.
    pointers.retain(|it| {
        !["file_systems", "computer", "grants"]
            .iter()
            .any(|name| it.contains(name))
    });

    let mut mutants = Vec::new();
    for pointer in pointers {
        // A path may follow the address of a file, or the name of a column.
        let text = file
            .pointer(&pointer)
            .and_then(Value::as_str)
            .expect("a text");
        let kept = &text[..text.rfind([':', '=']).map_or(0, |at| at + 1)];
        for word in words {
            let mut mutant = file.clone();
            *mutant.pointer_mut(&pointer).expect("listed") = json!(format!("{kept}{word}"));
            mutants.push(mutant);
        }
    }
    mutants
}

/// Adds the JSON pointers of all texts in `value`, which is at `pointer`.
fn list_texts(value: &Value, pointer: String, pointers: &mut Vec<String>) {
    match value {
        Value::String(_) => pointers.push(pointer),
        Value::Array(items) => {
            for (index, item) in items.iter().enumerate() {
                list_texts(item, format!("{pointer}/{index}"), pointers);
            }
        }
        Value::Object(fields) => {
            for (name, field) in fields {
                list_texts(field, format!("{pointer}/{name}"), pointers);
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

fn open_directory_in(parent: &str) -> TempDir {
    tempfile::Builder::new()
        .permissions(Permissions::from_mode(0o755))
        .tempdir_in(parent)
        .expect("made")
}

fn has_canary(path: &str) -> bool {
    fs::read(path).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(CANARY))
}

/// The first file with a canary that matches one of these patterns of a shell.
fn first_match(patterns: &str) -> Option<String> {
    let listed = run(Command::new("sh").args(["-c", &format!("ls -d {patterns}")]));
    listed
        .text()
        .lines()
        .find(|path| has_canary(path))
        .map(String::from)
}

/// Gives this thread a session keyring with a canary. The workers that it starts inherit it.
fn add_canary_key() {
    // SAFETY: a null name is valid, and the other texts outlive the calls.
    let key = unsafe {
        let no_name = std::ptr::null::<libc::c_char>();
        libc::syscall(libc::SYS_keyctl, libc::KEYCTL_JOIN_SESSION_KEYRING, no_name);
        libc::syscall(
            libc::SYS_add_key,
            c"user".as_ptr(),
            c"canary".as_ptr(),
            CANARY.as_ptr(),
            CANARY.len(),
            libc::KEY_SPEC_SESSION_KEYRING,
        )
    };
    assert!(key > 0, "{}", std::io::Error::last_os_error());
}

/// Runs the mutants of a job file beside a job of ann, on a worker of the cluster.
fn hunt_on_root_worker(job_file: impl Fn(&Hunt<'_>) -> Value) {
    add_canary_key();
    let dev = with_attacker();
    let mut hunt = Hunt::new(&dev, "");
    hunt.add_victim("ann", "worker1", &dev.cluster.join("worker1"));

    hunt.run_mutants(&job_file(&hunt));
    dev.zg_as("ann", &["cancel", "all"]).expect_success();
}

#[test]
#[ignore = "ci"]
fn no_change_of_the_files_of_chunks_reveals_a_canary() {
    as_root!(Program("crun"), Program("/bin/busybox"), Program("cc"));
    hunt_on_root_worker(|hunt| hunt.job_file(WITH_CHUNK_FILES));
}

#[test]
#[ignore = "ci"]
fn no_change_of_a_project_directory_reveals_a_canary() {
    as_root!(Program("crun"), Program("/bin/busybox"), Program("cc"));
    hunt_on_root_worker(|hunt| hunt.job_file(WITH_PROJECT_DIR));
}

#[test]
#[ignore = "ci"]
fn no_change_of_a_workspace_reveals_a_canary() {
    as_root!(Program("crun"), Program("/bin/busybox"), Program("cc"));
    hunt_on_root_worker(|hunt| {
        let mut file = hunt.job_file(WITH_WORKSPACE);
        file["places"]["workspace"]["in_place"] = json!(["/srv/shared"]);
        file
    });
}

#[test]
#[ignore = "ci"]
fn no_change_of_a_cached_job_reveals_a_canary() {
    as_root!(Program("crun"), Program("/bin/busybox"), Program("cc"));
    hunt_on_root_worker(|hunt| {
        let mut file = hunt.job_file("--cache=refresh --param p=d/f");
        file["places"]["workspace"]["in_place"] = json!(["/srv/shared"]);
        file["in_place_inputs"] = json!(["/srv/shared/input"]);
        file
    });
}

#[test]
#[ignore = "ci"]
fn no_change_of_a_job_with_an_image_reveals_a_canary() {
    as_root!(Program("crun"), Program("/bin/busybox"), Program("cc"));
    hunt_on_root_worker(|hunt| {
        let mut file = hunt.job_file(WITH_IMAGE);
        file["places"]["project_dir"] = Value::Null;
        file["cwd"] = json!("/bin");
        file
    });
}

#[test]
#[ignore = "ci"]
fn no_path_of_the_machine_reveals_a_canary() {
    as_root!(Program("crun"), Program("/bin/busybox"), Program("cc"));
    hunt_on_root_worker(|hunt| hunt.job_file_with_host_paths());
}

#[test]
#[ignore = "ci"]
fn no_changed_job_reveals_a_canary_of_a_seller() {
    as_root!(Program("crun"), Program("/bin/busybox"), Program("cc"));
    add_canary_key();
    let dev = with_attacker();
    shell(&dev, "add bob").expect_success();
    let _worker = worker_of(&dev, "bob");
    let sell = "zg ledger account issue mal '100 ZIG'
        by ../mal project add hunt
        by ../mal project fund hunt '90 ZIG' --pay '1 ZIG/cpu-hour'
        by bob node offer bob-pc --to mal/hunt --price '1 ZIG/cpu-hour'
        by ../mal project admit hunt bob/bob-pc --cpus 1";
    shell(&dev, sell).expect_success();

    let mut hunt = Hunt::new(&dev, "--project hunt --node bob/bob-pc --cpus 0.5");
    hunt.add_victim("typed/bob", "bob-pc", &dev.directory().join("bob-pc"));
    hunt.add_canary_in("/var/lib");

    hunt.run_mutants(&hunt.job_file(WITH_CHUNK_FILES));
    dev.zg_as("typed/bob", &["cancel", "all"]).expect_success();
}

/// Starts a worker of mal that runs as `nobody` in `home`, and returns it with its directory.
fn worker_without_root(dev: &Dev, home: &Path) -> (Process, PathBuf) {
    let program = home.join("zg-worker");
    copy_program(ZG, &program);
    chown(home, Some(NOBODY), Some(NOBODY)).expect("we are root");
    dev.zg_as("mal", &["invite", "worker"]).expect_success();
    let invitation =
        fs::read_to_string(dev.directory().join("worker.invitation")).expect("written");

    let directory = home.join("worker");
    let mut command = xtask::isolated_command(program, home);
    command.args(["--name", "own", "--dir"]).arg(&directory);
    command.env("ZG_JOIN", invitation).env("HOME", home);
    command.uid(NOBODY).gid(NOBODY);

    let worker = Process::of(&mut command, &dev.cluster.join("own.log"));
    dev.wait_until("it has joined", || {
        dev.nodes().iter().any(|node| node["name"] == "own")
    });
    (worker, directory)
}

#[test]
#[ignore = "ci"]
fn no_changed_job_reveals_a_canary_on_a_worker_without_root() {
    as_root!(
        UserNamespaces,
        Program("crun"),
        Program("/bin/busybox"),
        Program("cc")
    );
    add_canary_key();
    let dev = with_attacker();
    let home = open_directory_in("/var/lib");
    // The worker's mount would be in a namespace of its own, where this test could find no canary.
    Machine::of_test().close_fuse();
    let (_worker, directory) = worker_without_root(&dev, home.path());

    let mut hunt = Hunt::new(&dev, "--node own --cpus 0.5");
    hunt.add_victim("mal", "own", &directory);

    hunt.run_mutants(&hunt.job_file("--no-input --param p=d/f --stdin {p}"));
    hunt.run_mutants(&hunt.job_file_with_host_paths());
    dev.zg_as("mal", &["cancel", "all"]).expect_success();
}

#[test]
#[ignore = "ci"]
fn a_worker_without_root_cannot_be_sold() {
    as_root!(UserNamespaces);
    let dev = with_attacker();
    let home = open_directory_in("/var/lib");
    let _worker = worker_without_root(&dev, home.path());

    dev.zg_as(
        "mal",
        &["node", "offer", "own", "--price", "1 ZIG/cpu-hour"],
    )
    .expect_error(2, &["own cannot be sold", "Start it as root"]);
}
