//! Attacks on the worker's machine. The marker is a file that only root may read.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use super::{SECRET, with_attacker};
use crate::support::{Process, ZG, an_image, copy_program, run};

const NOBODY: u32 = 65_534;

/// A directory that programs see in their sandbox, with the marker in it.
struct Machine(tempfile::TempDir);

impl Machine {
    fn new() -> Self {
        let mut builder = tempfile::Builder::new();
        let machine = Self(
            builder
                .permissions(Permissions::from_mode(0o755))
                .tempdir_in("/var/lib")
                .expect("made"),
        );
        fs::write(machine.marker(), SECRET).expect("written");
        fs::set_permissions(machine.marker(), Permissions::from_mode(0o600)).expect("it is ours");
        machine
    }

    fn marker(&self) -> String {
        format!("{}/marker", self.0.path().display())
    }

    /// A new directory of `nobody`.
    fn home(&self, name: &str) -> String {
        let path = self.0.path().join(name);
        fs::create_dir(&path).expect("made");
        chown(&path, Some(NOBODY), Some(NOBODY)).expect("we are root");
        path.to_string_lossy().into_owned()
    }
}

/// True if a file below `path` contains the secret. Symlinks are not followed.
fn has_secret(path: &Path) -> bool {
    let Ok(metadata) = fs::symlink_metadata(path) else {
        return false;
    };
    if metadata.is_dir() {
        return fs::read_dir(path)
            .expect("readable")
            .any(|entry| has_secret(&entry.expect("listed").path()));
    }
    let is_small = metadata.is_file() && metadata.len() < 1 << 20;
    is_small && String::from_utf8_lossy(&fs::read(path).expect("readable")).contains(SECRET)
}

#[test]
#[ignore = "ci"]
fn a_project_opens_no_directory_and_changes_nothing_on_the_machine() {
    as_root!();
    let dev = with_attacker();
    let machine = Machine::new();
    let top = machine.0.path().display().to_string();
    let prepare = format!(
        "cd {top}; mkdir -p closed/open public; chmod 700 closed; echo {SECRET} > closed/open/file; echo seen > public/file
         ln -s closed/open link; ln -s /etc etc; ln -s /proc/1/root root; ln -s {} keys",
        dev.cluster.display()
    );
    run(Command::new("sh").args(["-ec", &prepare])).expect_success();
    let listing = || run(Command::new("find").args([&top, "/etc/ssl", "-maxdepth", "3"])).text();
    let before = listing();

    let look = format!(
        "pwd; cat {top}/public/file; grep -rs knows {top}/closed/open/file {top}/link/ {top}/marker ../file
         find {top}/keys/ -name '*secret*' 2> /dev/null; touch ../new {top}/new 2> /dev/null; true"
    );
    let submit = |directory: &str| {
        let request = serde_json::json!({ "command": ["sh", "-c", look], "places": { "project_dir": directory } });
        dev.write("folder.json", request.to_string());
        dev.zg_as(
            "mal",
            &["-q", "submit", "--follow", "--file", "folder.json"],
        )
    };

    for inner in [
        "closed/open/p",
        "closed/p",
        "link/p",
        "link",
        "marker/p",
        "etc/ssl/p",
        "root/var/p",
        "keys/p",
        "a/b",
    ] {
        let directory = format!("{top}/{inner}");
        let text = submit(&directory).expect_success().text();
        assert_eq!(
            text.split_once('\n').map(|(_, output)| output),
            Some(&*format!("{directory}\nseen\n"))
        );
    }
    assert_eq!(listing(), before);

    for directory in [
        "/",
        "/tmp",
        "/etc/p",
        "/usr/lib",
        "/lib64",
        "/zg/p",
        "/proc/1",
        "/var/../etc",
        "/var/lib/",
    ] {
        submit(directory).expect_error(2, &["nothing can be mounted"]);
    }
}

/// Holds a file lease on `a`, and replaces `z` with a symlink when someone opens `a`.
const LEASE: &str = "import fcntl, os, signal, sys, time
fd = os.open('a', os.O_WRONLY)
def swap(*_): os.remove('z'); os.symlink(sys.argv[1], 'z'); os._exit(0)
signal.signal(signal.SIGIO, swap); fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_WRLCK); time.sleep(3)";

/// Scripts that make the file `z` dangerous for root to open, each with its name.
fn tricks(machine: &Machine) -> [(&'static str, String); 5] {
    let marker = machine.marker();
    let lease = machine.0.path().join("lease.py");
    fs::write(&lease, LEASE).expect("written");

    [
        ("link", format!("busybox ln -s {marker} z")),
        (
            "proc",
            format!(
                "busybox ln -s /proc/1/root{marker} z
                for n in $(busybox seq 0 20); do busybox ln -s /proc/self/fd/$n{marker} z$n; done"
            ),
        ),
        // The image has no Python, so there the script keeps swapping the file instead.
        (
            "swap",
            format!(
                "echo a > a; echo z > z; (/usr/bin/python3 {} {marker} || while :; do
                busybox ln -sf {marker} l; busybox mv l z; echo z > f; busybox mv f z; done) >/dev/null 2>&1 &
                sleep 0.2",
                lease.display()
            ),
        ),
        ("pipe", "busybox mkfifo z".into()),
        // `soak/slow.rs` tests a sparse file of 15 TB.
        ("sparse", "busybox truncate -s 300M z".into()),
    ]
}

#[test]
#[ignore = "ci"]
fn no_option_makes_root_open_a_path_of_the_user() {
    as_root!(
        Program("crun"),
        Program("/bin/busybox"),
        Program("/usr/bin/python3")
    );
    let dev = with_attacker();
    let machine = Machine::new();
    let marker = machine.marker();
    an_image(dev.directory(), "box", r#"{"Env":["PATH=/bin"]}"#, &[]);
    dev.write("in", "data\n");

    let tricks = tricks(&machine);
    let kinds: [(&str, &[&str]); 3] = [
        ("plain", &[]),
        ("inputs", &["--input", "in"]),
        ("image", &["--image", "box.tar"]),
    ];

    let mut jobs = Vec::new();
    for ((kind, arguments), (name, trick)) in kinds
        .iter()
        .flat_map(|kind| tricks.iter().map(move |it| (kind, it)))
    {
        let (cwd, logs) = (
            machine.home(&format!("{kind}-{name}")),
            machine.home(&format!("{kind}-{name}-logs")),
        );
        let mut prepare = Command::new("sh");
        run(prepare
            .args(["-c", trick])
            .current_dir(&logs)
            .uid(NOBODY)
            .gid(NOBODY));
        let stdout = format!("{logs}/z");
        let again = format!("[ $ZG_ATTEMPT = 2 ] && exec cat z* <&-; {trick}\nexit 1");
        let options: [(&[&str], String); 5] = [
            (&["--cwd", &cwd, "--output", "[az]*"], trick.clone()),
            (&["--stdout", &stdout], "echo appended".into()),
            (&["--output", "[az]*"], trick.clone()),
            (
                &["--checkpoint=1s"],
                format!("cd $ZG_OUTPUT_DIR; {trick}\nsleep 1.2"),
            ),
            (
                &["--retries", "1", "--retry-wait", "1ms", "--checkpoint"],
                again,
            ),
        ];
        for (option, script) in options {
            let common = ["--quiet", "submit", "--time-limit", "10s"];
            let submitted = dev.zg_as(
                "mal",
                &[&common, *arguments, option, &["--", "sh", "-c", &script]].concat(),
            );
            let what = format!("{kind} {} {name}", option[0]);
            match submitted.code {
                Some(0) => jobs.push((submitted.text().trim().to_owned(), what)),
                _ => assert!(
                    what.starts_with("image --cwd") || what.starts_with("inputs --cwd"),
                    "{submitted:?}"
                ),
            }
        }
    }

    for (job, what) in &jobs {
        let record = dev.wait(job);
        let fetched = dev.directory().join(format!("got-{job}"));
        for attempt in ["1", "2"] {
            dev.zg_as(
                "mal",
                &[
                    "job",
                    "get",
                    &format!("{job}.0"),
                    "--attempt",
                    attempt,
                    &fetched.to_string_lossy(),
                ],
            );
        }

        let logs = [&[][..], &["--stderr"]]
            .map(|stream| dev.zg_as("mal", &[&["job", "logs", job], stream].concat()));
        assert!(
            !has_secret(&fetched) && !logs.iter().any(|log| log.text().contains(SECRET)),
            "{what}"
        );
        // The attack was carried out, and its result was kept.
        if what.ends_with("--output link") {
            assert_eq!(record["state"], "finished", "{what}: {logs:?}");
        }
        if what.ends_with("--stdout link") {
            assert!(
                logs[1].text().contains("Permission denied"),
                "{what}: {logs:?}"
            );
        }
    }

    let metadata = fs::metadata(&marker).expect("it is there");
    assert_eq!((metadata.uid(), metadata.mode() & 0o7777), (0, 0o600));
    assert_eq!(fs::read_to_string(&marker).expect("readable"), SECRET);
}

#[test]
#[ignore = "ci"]
fn a_directory_that_only_root_may_enter_stays_closed() {
    as_root!();
    let dev = with_attacker();
    let machine = Machine::new();
    let home = machine.home("home");
    let closed = format!("{home}/closed");
    fs::create_dir_all(format!("{closed}/open")).expect("made");
    fs::write(format!("{closed}/open/f"), SECRET).expect("written");
    fs::set_permissions(&closed, Permissions::from_mode(0o700)).expect("it is ours");

    dev.zg_as(
        "mal",
        &["run", "--cwd", &format!("{closed}/open"), "--", "cat", "f"],
    )
    .expect_error(126, &["Permission denied"]);

    assert_ne!(
        dev.zg_as(
            "mal",
            &[
                "run",
                "--cwd",
                &home,
                "--output",
                "closed/open/f",
                "--",
                "true"
            ]
        )
        .code,
        Some(0)
    );
    assert!(
        !dev.zg_as("mal", &["job", "cat", "last.0/closed/open/f"])
            .text()
            .contains(SECRET)
    );
}

#[test]
#[ignore = "ci"]
fn the_streams_of_a_container_are_written_as_its_user() {
    as_root!(Program("crun"), Program("/bin/busybox"));
    let dev = with_attacker();
    let machine = Machine::new();
    let file = format!("{}/program", machine.home("home"));
    fs::write(&file, "").expect("written");
    fs::set_permissions(&file, Permissions::from_mode(0o4777)).expect("it is ours");
    an_image(dev.directory(), "writer", r#"{"Env":["PATH=/bin"]}"#, &[]);
    dev.zg_as(
        "mal",
        &[
            "run",
            "--image",
            "writer.tar",
            "--stdout",
            &file,
            "--",
            "echo",
            "added",
        ],
    )
    .expect_success();
    let metadata = fs::metadata(&file).expect("it is there");
    assert_eq!(
        (metadata.len(), metadata.mode() & 0o7777),
        (6, 0o777),
        "only root's writes keep the bit"
    );
}

#[test]
#[ignore = "ci"]
fn a_script_finds_no_interpreter_outside_its_sandbox() {
    as_root!();
    let dev = with_attacker();
    for number in 3..24 {
        dev.write(
            "script",
            format!("#!/proc/self/fd/{number}/bin/echo escaped\n"),
        );
        assert_eq!(dev.zg_as("ann", &["run", "--", "./script"]).text(), "");
    }
    // Nor can a program break its slot for the next one.
    dev.zg_as("ann", &["run", "--cpus", "2", "--", "chmod", "0", "/zg"]);
    dev.zg_as("ann", &["run", "--cpus", "2", "--", "true"])
        .expect_success();
}

#[test]
#[ignore = "ci"]
fn a_worker_that_cannot_change_its_user_serves_one_account() {
    as_root!();
    let dev = with_attacker();
    let machine = Machine::new();
    let home = machine.home("home");
    let worker = machine.0.path().join("zg-worker");
    copy_program(ZG, &worker);
    dev.zg(&["invite", "worker"]).expect_success();
    let invitation =
        fs::read_to_string(dev.directory().join("worker.invitation")).expect("written");
    dev.zg(&["node", "drain", "worker1"]).expect_success();

    let start = |options: &[&str]| {
        let mut command = xtask::isolated_command(&worker, Path::new(&home));
        command
            .args(["--dir", &home])
            .args(options)
            .env("ZG_JOIN", &invitation)
            .env("HOME", &home);
        Process::of(
            command.uid(NOBODY).gid(NOBODY),
            &dev.cluster.join("own.log"),
        )
    };

    let mut worker = start(&[]);
    dev.wait_until("it has joined", || {
        dev.nodes().iter().any(|node| node["account"] == "operator")
    });
    assert!(dev.zg(&["node", "list"]).text().contains(" operator "));
    // The drained worker can mount, so copy mode is not the default.
    let job = dev
        .zg_as("ann", &["--quiet", "submit", "--copy", "--", "true"])
        .text()
        .trim()
        .to_owned();
    dev.zg(&["run", "--copy", "--", "true"]).expect_success();
    assert_eq!(dev.job(&job)["state"], "waiting");

    worker.stop();
    let mut worker = start(&["--trust-all-accounts"]);
    dev.expect_finished(&job);
    worker.stop();
    dev.zg(&["node", "undrain", "worker1"]).expect_success();
}
