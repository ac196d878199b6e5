//! An account that attacks the worker's machine and other accounts. These tests back the promises of SECURITY.md.
//!
//! `mal` has the Unix user `nobody`. The marker is a file that only root may read.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::containers::{an_image, can_run_containers};
use crate::dev::{CommandOutput, Dev, cases, run, run_cases};
use crate::processes::{Process, program};

const NOBODY: u32 = 65_534;
const SECRET: &str = "only root knows this";

#[test]
fn on_one_cluster() {
    if !can_run_containers() {
        return;
    }
    let dev = Dev::start_with(1, &["--user", "ann", "--user", "mal", "--no-borrow"]);
    for who in ["ann", "mal"] {
        symlink(dev.cluster.join("users").join(who), dev.folder().join(who)).expect("linked");
    }
    dev.wait_until("the accounts exist", || {
        zg(&dev, "mal", &["whoami"]).code == Some(0)
    });
    dev.zg(&["user", "set-unix-user", "mal", "nobody:65534"])
        .expect_success();
    let cases = cases![
        no_option_makes_root_open_a_path_of_the_user,
        a_directory_that_only_root_may_enter_stays_closed,
        a_folder_opens_no_directory_and_changes_nothing_on_the_machine,
        the_streams_of_a_container_are_written_as_its_user,
        a_script_finds_no_interpreter_outside_its_sandbox,
        a_huge_file_delays_no_other_account,
        nothing_passes_from_one_account_to_the_next_in_a_slot,
        fetched_results_stay_in_their_directory,
        a_tree_shows_no_file_of_another_account,
        a_worker_has_no_rights_of_an_operator,
        each_account_has_its_own_name_and_pin_for_a_file,
        a_revoked_key_takes_its_tokens_and_invitations_with_it,
        the_parameters_of_a_task_run_are_private,
        a_worker_that_cannot_change_its_user_serves_one_account,
    ];
    run_cases(dev, cases);
}

/// Runs `zg` as this person.
fn zg(dev: &Dev, who: &str, arguments: &[&str]) -> CommandOutput {
    run(dev.command(&["--cluster", who]).args(arguments))
}

fn json(dev: &Dev, who: &str, arguments: &[&str]) -> Value {
    serde_json::from_slice(
        &zg(dev, who, &[&["--json"], arguments].concat())
            .expect_success()
            .stdout,
    )
    .expect("JSON")
}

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

/// True if a file below `path` contains the secret. Follows no link.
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

fn a_folder_opens_no_directory_and_changes_nothing_on_the_machine(dev: &Dev) {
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
    let submit = |folder: &str| {
        let request =
            serde_json::json!({ "command": ["sh", "-c", look], "places": { "folder": folder } });
        dev.write("folder.json", request.to_string());
        zg(
            dev,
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
        let folder = format!("{top}/{inner}");
        let text = submit(&folder).expect_success().text();
        assert_eq!(
            text.split_once('\n').map(|(_, output)| output),
            Some(&*format!("{folder}\nseen\n"))
        );
    }
    assert_eq!(listing(), before);

    for folder in [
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
        submit(folder).expect_error(2, &["nothing can be mounted"]);
    }
}

/// Holds a lease on `a`, and replaces `z` by a link when someone opens `a`.
const LEASE: &str = "import fcntl, os, signal, sys, time
fd = os.open('a', os.O_WRONLY)
def swap(*_): os.remove('z'); os.symlink(sys.argv[1], 'z'); os._exit(0)
signal.signal(signal.SIGIO, swap); fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_WRLCK); time.sleep(3)";

fn no_option_makes_root_open_a_path_of_the_user(dev: &Dev) {
    let machine = Machine::new();
    let marker = machine.marker();
    let lease = machine.0.path().join("lease.py");
    fs::write(&lease, LEASE).expect("written");
    an_image(dev.folder(), "box", r#"{"Env":["PATH=/bin"]}"#, &[]);
    dev.write("in", "data\n");

    let tricks = [
        ("link", format!("busybox ln -s {marker} z")),
        (
            "proc",
            format!(
                "busybox ln -s /proc/1/root{marker} z
                for n in $(busybox seq 0 20); do busybox ln -s /proc/self/fd/$n{marker} z$n; done"
            ),
        ),
        // The image has no Python, so there the name only changes all the time.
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
        // `release.rs` has one of 15 TB.
        ("sparse", "busybox truncate -s 300M z".into()),
    ];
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
        let again =
            format!("[ $ZG_ATTEMPT = 2 ] && exec cat $ZG_PREVIOUS_DIR/z* <&-; {trick}\nexit 1");
        let options: [(&[&str], String); 5] = [
            (&["--cwd", &cwd, "--output", "[az]*"], trick.clone()),
            (&["--stdout", &stdout], "echo appended".into()),
            (&["--output", "[az]*"], trick.clone()),
            (
                &["--save-every", "1s"],

                format!("cd $ZG_OUTPUT_DIR; {trick}\nsleep 1.2"),
            ),
            (&["--retries", "1", "--retry-wait", "1ms"], again),
        ];
        for (option, script) in options {
            let common = ["--quiet", "submit", "--time-limit", "10s"];
            let submitted = zg(
                dev,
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
        let fetched = dev.folder().join(format!("got-{job}"));
        for attempt in ["1", "2"] {
            zg(
                dev,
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
            .map(|stream| zg(dev, "mal", &[&["job", "logs", job], stream].concat()));
        assert!(
            !has_secret(&fetched) && !logs.iter().any(|log| log.text().contains(SECRET)),
            "{what}"
        );
        // The trick was played, and its result kept.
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

fn a_directory_that_only_root_may_enter_stays_closed(dev: &Dev) {
    let machine = Machine::new();
    let home = machine.home("home");
    let closed = format!("{home}/closed");
    fs::create_dir_all(format!("{closed}/open")).expect("made");
    fs::write(format!("{closed}/open/f"), SECRET).expect("written");
    fs::set_permissions(&closed, Permissions::from_mode(0o700)).expect("it is ours");

    zg(
        dev,
        "mal",
        &["run", "--cwd", &format!("{closed}/open"), "--", "cat", "f"],
    )
    .expect_error(126, &["Permission denied"]);

    assert_ne!(
        zg(
            dev,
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
        !zg(dev, "mal", &["job", "cat", "last.0/closed/open/f"])
            .text()
            .contains(SECRET)
    );
}

fn the_streams_of_a_container_are_written_as_its_user(dev: &Dev) {
    let machine = Machine::new();
    let file = format!("{}/program", machine.home("home"));
    fs::write(&file, "").expect("written");
    fs::set_permissions(&file, Permissions::from_mode(0o4777)).expect("it is ours");
    an_image(dev.folder(), "writer", r#"{"Env":["PATH=/bin"]}"#, &[]);
    zg(
        dev,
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

fn a_script_finds_no_interpreter_outside_its_sandbox(dev: &Dev) {
    for number in 3..24 {
        dev.write(
            "script",
            format!("#!/proc/self/fd/{number}/bin/echo escaped\n"),
        );
        assert_eq!(zg(dev, "ann", &["run", "--", "./script"]).text(), "");
    }
    // Nor can a program break its slot for the next one.
    zg(
        dev,
        "ann",
        &["run", "--cpus", "2", "--", "chmod", "0", "/zg"],
    );
    zg(dev, "ann", &["run", "--cpus", "2", "--", "true"]).expect_success();
}

fn a_huge_file_delays_no_other_account(dev: &Dev) {
    let job = zg(
        dev,
        "mal",
        &["--quiet", "submit", "--", "truncate", "-s", "20G", "big"],
    )
    .text()
    .trim()
    .to_owned();
    assert_eq!(
        zg(dev, "ann", &["run", "--", "echo", "hello"])
            .expect_success()
            .text(),
        "hello\n"
    );
    assert_ne!(dev.job(&job)["state"], "finished", "ann has waited for it");
    dev.zg(&["job", "cancel", &job]).expect_success();
}

fn nothing_passes_from_one_account_to_the_next_in_a_slot(dev: &Dev) {
    // Both slots at once. 248 and 250 are add_key and keyctl, and -3 is the session's keyring.
    let both = |who: &str, script: &str| {
        let script = format!("import ctypes, os; libc = ctypes.CDLL(None); {script}");
        zg(
            dev,
            who,
            &[
                "run",
                "--cpus",
                "2",
                "--",
                "/usr/bin/python3",
                "-c",
                &script,
            ],
        )
        .expect_success()
        .text()
    };

    let (add, search) = if cfg!(target_arch = "x86_64") {
        (248, 250)
    } else {
        (217, 219)
    };
    let leave = "[open(d + '/left', 'w') for d in ['/tmp', '/var/tmp', '/dev/shm', '/run/lock']]";
    both(
        "ann",
        &format!("assert libc.syscall({add}, b'user', b'left', b'42', 2, -3) > 0; {leave}"),
    );

    let look =
        "any(os.path.exists(d + '/left') for d in ['/tmp', '/var/tmp', '/dev/shm', '/run/lock'])";
    assert_eq!(
        both(
            "mal",
            &format!("print(libc.syscall({search}, 10, -3, b'user', b'left', 0), {look})")
        ),
        "-1 False\n"
    );

    let names = zg(
        dev,
        "ann",
        &[
            "run",
            "--",
            "sh",
            "-c",
            "echo $(whoami) $(id -gn) $USER $LOGNAME",
        ],
    );
    assert_eq!(
        names.expect_success().text(),
        "ziggurat ziggurat ziggurat ziggurat\n"
    );
}

fn fetched_results_stay_in_their_directory(dev: &Dev) {
    zg(
        dev,
        "mal",
        &[
            "run",
            "--name",
            ".ssh",
            "--",
            "sh",
            "-c",
            "echo key > authorized_keys",
        ],
    )
    .expect_success();
    let job = json(dev, "mal", &["job", "info", "last"])["job"]["number"].to_string();
    zg(dev, "mal", &["job", "share", &job, "ann"]).expect_success();
    zg(dev, "ann", &["job", "get", &job]).expect_success();
    assert!(
        dev.folder()
            .join(format!("job-{job}/authorized_keys"))
            .exists()
            && !dev.folder().join(".ssh").exists()
    );

    let own = dev.write("own", "mine");
    fs::create_dir(dev.folder().join("into")).expect("made");
    for name in ["big", "big.zg-part"] {
        symlink(&own, dev.folder().join("into").join(name)).expect("linked");
    }
    symlink(dev.folder(), dev.folder().join("into/up")).expect("linked");
    let script = "head -c 20000000 /dev/urandom > big; mkdir up; echo theirs > up/own";
    zg(
        dev,
        "ann",
        &["run", "--get", "into", "--", "sh", "-c", script],
    );
    assert_eq!(fs::read_to_string(own).expect("it is there"), "mine");
}

fn connect(dev: &Dev, who: &str) -> client::Connection {
    client::Connection::open(client::Cluster::load(&dev.folder().join(who)).expect("a cluster"))
        .expect("connected")
}

fn a_tree_shows_no_file_of_another_account(dev: &Dev) {
    fs::create_dir(dev.folder().join("private")).expect("made");
    dev.write("private/large", SECRET.repeat(400_000));

    // The worker caches the file.
    let script = ["--", "sh", "-c", "tail -c 20 private/large"];
    let tree = json(dev, "ann", &["file", "put", "private"])["file"]["id"]
        .as_str()
        .expect("an id")
        .to_owned();
    let read = |who| {
        zg(
            dev,
            who,
            &[&["run", "--input", &format!("{tree}:private")][..], &script].concat(),
        )
    };
    assert_eq!(read("ann").expect_success().text(), SECRET);

    // A tree is only a list of hashes, and mal has learned it.
    let mut bytes = Vec::new();
    let address = wire::FileAddress {
        file: tree.parse().expect("an id"),
        piece: None,
    };
    connect(dev, "ann")
        .read_to(address, &mut bytes)
        .expect("it is hers");
    fs::write(dev.folder().join("forged"), bytes).expect("written");
    assert_eq!(
        json(dev, "mal", &["file", "put", "forged"])["file"]["id"],
        tree
    );
    let output = read("mal");
    assert!(
        output.stdout.is_empty() && output.stderr.contains("the job's owner has not stored"),
        "{output:?}"
    );
}

/// Makes a cluster directory for `zg` that uses this certificate, and returns its name.
fn as_client(dev: &Dev, name: &'static str, certificate: &node::Certificate) -> &'static str {
    let dir = dev.folder().join(name);
    fs::create_dir_all(dir.join("keys")).expect("made");
    fs::copy(dev.cluster.join("cluster.toml"), dir.join("cluster.toml")).expect("copied");
    certificate
        .save_secret(dir.join("keys/client.key_secret"))
        .expect("saved");
    name
}

fn with_token(dev: &Dev, name: &'static str, token: &str) -> &'static str {
    let own =
        node::Certificate::from_secret(client::key::parse(token.trim()).expect("a token is a key"));
    as_client(
        dev,
        name,
        &own.with("role", "client")
            .with("node", wire::NodeId::random()),
    )
}

fn a_worker_has_no_rights_of_an_operator(dev: &Dev) {
    dev.zg(&["invite", "worker"]).expect_success();
    let dir = dev.folder().join("stranger");
    let mut worker = Process::join("zg-worker", &dev.folder().join("worker.invitation"), &dir);
    dev.wait_until("it has joined", || {
        dev.nodes()
            .iter()
            .filter(|node| node["role"] == "worker")
            .count()
            == 2
    });
    worker.stop();
    fs::remove_file(dev.folder().join("worker.invitation")).expect("removed");

    let is_key = |path: &PathBuf| path.extension().is_some_and(|end| end == "key_secret");
    let path = fs::read_dir(&dir)
        .expect("its directory")
        .flatten()
        .map(|entry| entry.path())
        .find(is_key);
    let own = node::Certificate::load(path.expect("its key")).expect("loaded");
    // The masters go by their own list, not by what the certificate says.
    let disguised =
        node::Certificate::from_secret(own.secret.expect("it is secret")).with("role", "client");
    let who = as_client(
        dev,
        "as-worker",
        &disguised.with("node", own.node().expect("it names its node")),
    );

    for query in [
        &["job", "list"][..],
        &["events"],
        &["key", "list"],
        &["file", "ls"],
        &["ledger", "show"],
    ] {
        zg(dev, who, query).expect_error(1, &["only clients"]);
    }

    dev.write("idle", "no live job needs this");
    let address = wire::FileAddress {
        file: dev.put("idle").parse().expect("an id"),
        piece: None,
    };
    let storage = connect(dev, who).nodes().expect("a worker may list them");
    let storage = storage
        .iter()
        .find(|node| node.role == wire::Role::Storage)
        .expect("there is one");
    let refusal = request_file(&dev.folder().join(who), storage, address.file);
    assert_eq!(refusal, Some(wire::ErrorCode::NotAllowed));
}

/// Asks a storage node for a file, as the node whose certificate is in `dir`. Returns the code of its refusal.
fn request_file(
    dir: &Path,
    storage: &wire::record::NodeRecord,
    file: wire::FileId,
) -> Option<wire::ErrorCode> {
    use wire::FixedPart;
    let certificate = node::Certificate::load(dir.join("keys/client.key_secret")).expect("loaded");
    let own = certificate.node().expect("it names its node");
    let config = node::EndpointConfig::new(own, wire::BootNonce(1), certificate);
    let mut endpoint = node::Endpoint::open(config).expect("opened");
    let peer = endpoint
        .connect(
            &storage.endpoint,
            Some(storage.public_key),
            wire::Role::Storage,
            node::PeerClass::Control,
        )
        .expect("connected");

    let request = wire::FileRequest {
        file_uuid: file,
        request: 1,
        ..wire::FileRequest::DEFAULT
    }
    .frame(own, b"");
    let answer = crate::dev::until(|| {
        let _ = endpoint.send(peer, request.clone());
        let mut answer = None;
        endpoint.wait(Some(
            node::Clock::new().now() + wire::Duration::from_millis(200),
        ));
        endpoint.drain(1, &mut |_, _, frames| answer = Some(frames[0].to_vec()));
        answer
    });

    match wire::ToClient::decode(&answer.expect("it answers")).expect("a message") {
        wire::ToClient::Error(error, _) => wire::ErrorCode::from_number(error.code),
        _ => None,
    }
}

fn each_account_has_its_own_name_and_pin_for_a_file(dev: &Dev) {
    dev.write("hers", "the same");
    dev.write("his", "the same");
    let file = json(dev, "ann", &["file", "put", "hers"])["file"]["id"]
        .as_str()
        .expect("an id")
        .to_owned();
    let before = json(dev, "ann", &["file", "stat", &file]);
    assert!(
        before.to_string().contains("hers") && !before["file"]["pinned_until"].is_null(),
        "{before}"
    );
    zg(dev, "mal", &["file", "put", "his"]).expect_success();
    zg(dev, "mal", &["file", "unpin", &file]).expect_success();
    assert!(
        !json(dev, "mal", &["file", "stat", &file])
            .to_string()
            .contains("hers")
    );
    zg(dev, "mal", &["file", "rm", &file]).expect_success();
    assert_eq!(json(dev, "ann", &["file", "stat", &file]), before);
}

fn a_revoked_key_takes_its_tokens_and_invitations_with_it(dev: &Dev) {
    let invite = |who: &str, name: &str| {
        zg(dev, who, &["key", "add"]).expect_success();
        fs::rename(dev.folder().join("ann.invitation"), dev.folder().join(name)).expect("renamed");
    };
    let keys = || {
        json(dev, "ann", &["key", "list"])["keys"]
            .as_array()
            .expect("a list")
            .clone()
    };

    let before = keys();
    invite("ann", "first");
    zg(dev, "laptop", &["login", "first"]).expect_success();
    let stolen = keys()
        .into_iter()
        .find(|key| !before.contains(key))
        .expect("a new key");
    let stolen = stolen["key"].as_str().expect("text");

    let job = zg(dev, "ann", &["--quiet", "submit", "--", "sleep", "1000"])
        .text()
        .trim()
        .to_owned();
    dev.wait_until("it runs", || dev.chunks(&job)[0]["state"] == "running");
    let token = with_token(
        dev,
        "token",
        &zg(dev, "laptop", &["token", "new", "read"])
            .expect_success()
            .text(),
    );
    assert!(
        !json(dev, "ann", &["token", "list"])["tokens"][0]["expires_at"].is_null(),
        "tokens end by default"
    );
    zg(dev, token, &["job", "requeue", &format!("{job}.0")])
        .expect_error(1, &["allows only reading"]);
    dev.zg(&["job", "cancel", &job]).expect_success();

    invite("laptop", "used");
    invite("laptop", "unused");
    zg(dev, "thief", &["login", "used"]).expect_success();
    let listed = zg(dev, "ann", &["key", "revoke", stolen])
        .expect_success()
        .text();
    assert!(
        listed.contains("these joined through it") && listed.contains("--joined"),
        "{listed}"
    );
    assert_eq!(
        json(dev, "ann", &["token", "list"])["tokens"],
        serde_json::json!([])
    );
    assert!(
        !dev.zg(&["--json", "user", "list"])
            .text()
            .contains("invitation\""),
        "the invitation is gone"
    );

    zg(dev, "thief", &["whoami"]).expect_success();
    zg(dev, "ann", &["key", "revoke", stolen, "--joined"]).expect_success();
    zg(dev, "thief", &["whoami"]).expect_error(1, &["revoked"]);
    assert_eq!(keys(), before);
}

fn the_parameters_of_a_task_run_are_private(dev: &Dev) {
    an_image(dev.folder(), "task", r#"{"Env":["PATH=/bin"]}"#, &[]);
    let image = format!(
        "file:{}",
        zg(dev, "ann", &["--quiet", "file", "put", "task.tar"])
            .text()
            .trim()
    );
    zg(dev, "ann", &["task", "register", &image]).expect_success();
    let start = [
        "task",
        "run",
        "1",
        "--parameters",
        "PASSWORD=sesame",
        "--",
        "true",
    ];
    dev.wait_until("the task can be run", || {
        zg(dev, "ann", &start).code == Some(0)
    });

    for query in [
        &["--json", "task", "result", "info", "1"][..],
        &["--json", "task", "result", "list"],
    ] {
        assert!(
            zg(dev, "ann", query)
                .expect_success()
                .text()
                .contains("sesame")
        );
        assert!(
            !zg(dev, "mal", query)
                .expect_success()
                .text()
                .contains("sesame")
        );
    }

    zg(dev, "mal", &["ledger", "audit"]).expect_success();
    let mut connection =
        client::Connection::open(client::Cluster::load(&dev.cluster).expect("a cluster"))
            .expect("it connects");
    let journal = connection
        .ask(&wire::query::ReadJournal { position: 0 })
        .expect("it is public")
        .bytes;
    assert!(!journal.is_empty() && !String::from_utf8_lossy(&journal).contains("sesame"));
}

fn a_worker_that_cannot_change_its_user_serves_one_account(dev: &Dev) {
    let machine = Machine::new();
    let home = machine.home("home");
    let worker = machine.0.path().join("zg-worker");
    fs::copy(program("zg-worker"), &worker).expect("copied");
    dev.zg(&["invite", "worker"]).expect_success();
    let invitation = fs::read_to_string(dev.folder().join("worker.invitation")).expect("written");
    dev.zg(&["node", "drain", "worker1"]).expect_success();

    let start = |options: &[&str]| {
        let mut command = Command::new(&worker);
        command
            .args(["--dir", &home])
            .args(options)
            .env("ZG_JOIN", &invitation)
            .env("HOME", &home);
        Process::of(
            command
                .env_remove("XDG_RUNTIME_DIR")
                .uid(NOBODY)
                .gid(NOBODY),
            &dev.cluster.join("own.log"),
        )
    };

    let mut worker = start(&[]);
    dev.wait_until("it has joined", || {
        dev.nodes().iter().any(|node| node["account"] == "operator")
    });
    assert!(dev.zg(&["node", "list"]).text().contains(" operator "));
    let job = zg(dev, "ann", &["--quiet", "submit", "--", "true"])
        .text()
        .trim()
        .to_owned();
    dev.zg(&["run", "--", "true"]).expect_success();
    assert_eq!(dev.job(&job)["state"], "waiting");

    worker.stop();
    let mut worker = start(&["--trust-all-accounts"]);
    dev.expect_finished(&job);
    worker.stop();
    dev.zg(&["node", "undrain", "worker1"]).expect_success();
}
