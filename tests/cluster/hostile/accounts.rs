//! Attacks on the jobs and files of another account.

use std::fs;
use std::os::unix::fs::symlink;

use super::{SECRET, json, with_attacker, with_attacker_and};
use crate::support::{an_image, connect};

#[test]
#[ignore = "ci"]
fn a_huge_file_delays_no_other_account() {
    as_root!();
    let dev = with_attacker();
    let job = dev
        .zg_as(
            "mal",
            &["--quiet", "submit", "--", "truncate", "-s", "20G", "big"],
        )
        .text()
        .trim()
        .to_owned();
    assert_eq!(
        dev.zg_as("ann", &["run", "--", "echo", "hello"])
            .expect_success()
            .text(),
        "hello\n"
    );
    assert_ne!(dev.job(&job)["state"], "finished", "ann has waited for it");
    dev.zg(&["job", "cancel", &job]).expect_success();
}

#[test]
#[ignore = "ci"]
fn nothing_passes_from_one_account_to_the_next_in_a_slot() {
    as_root!(Program("/usr/bin/python3"));
    let dev = with_attacker();

    // Run in both slots at once. 248 and 250 are add_key and keyctl, and -3 is the session's
    // keyring.
    let both = |who: &str, script: &str| {
        let script = format!("import ctypes, os; libc = ctypes.CDLL(None); {script}");
        dev.zg_as(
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

    let names = dev.zg_as(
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

#[test]
#[ignore = "ci"]
fn fetched_results_stay_in_their_directory() {
    as_root!();
    let dev = with_attacker();
    dev.zg_as(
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
    let job = json(&dev, "mal", &["job", "info", "last"])["job"]["number"].to_string();
    dev.zg_as("mal", &["job", "share", &job, "ann"])
        .expect_success();
    dev.zg_as("ann", &["job", "get", &job]).expect_success();
    assert!(
        dev.directory()
            .join(format!("job-{job}/authorized_keys"))
            .exists()
            && !dev.directory().join(".ssh").exists()
    );

    let own = dev.write("own", "mine");
    fs::create_dir(dev.directory().join("into")).expect("made");
    for name in ["big", "big.zg-part"] {
        symlink(&own, dev.directory().join("into").join(name)).expect("linked");
    }
    symlink(dev.directory(), dev.directory().join("into/up")).expect("linked");
    let script = "head -c 20000000 /dev/urandom > big; mkdir up; echo theirs > up/own";
    dev.zg_as("ann", &["run", "--get", "into", "--", "sh", "-c", script]);
    assert_eq!(fs::read_to_string(own).expect("it is there"), "mine");
}

#[test]
#[ignore = "ci"]
fn a_tree_shows_no_file_of_another_account() {
    as_root!();
    let dev = with_attacker();
    fs::create_dir(dev.directory().join("private")).expect("made");
    dev.write("private/large", SECRET.repeat(400_000));

    // The worker caches the file.
    let script = ["--no-input", "--shell", "tail -c 20 private/large"];
    let tree = json(&dev, "ann", &["file", "put", "private"])["file"]["id"]
        .as_str()
        .expect("an id")
        .to_owned();
    let read = |who| {
        dev.zg_as(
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
    connect(&dev.directory().join("ann"))
        .read_to(address, &mut bytes)
        .expect("it is hers");
    fs::write(dev.directory().join("forged"), bytes).expect("written");
    assert_eq!(
        json(&dev, "mal", &["file", "put", "forged"])["file"]["id"],
        tree
    );
    let output = read("mal");
    assert!(
        output.stdout.is_empty() && output.stderr.contains("the job's owner has not stored"),
        "{output:?}"
    );
}

#[test]
fn each_account_has_its_own_name_and_pin_for_a_file() {
    rootless!();
    let dev = with_attacker();
    dev.write("hers", "the same");
    dev.write("his", "the same");
    let file = json(&dev, "ann", &["file", "put", "hers"])["file"]["id"]
        .as_str()
        .expect("an id")
        .to_owned();
    let before = json(&dev, "ann", &["file", "stat", &file]);
    assert!(
        before.to_string().contains("hers") && !before["file"]["pinned_until"].is_null(),
        "{before}"
    );
    dev.zg_as("mal", &["file", "put", "his"]).expect_success();
    dev.zg_as("mal", &["file", "unpin", &file]).expect_success();
    assert!(
        !json(&dev, "mal", &["file", "stat", &file])
            .to_string()
            .contains("hers")
    );
    dev.zg_as("mal", &["file", "rm", &file]).expect_success();
    assert_eq!(json(&dev, "ann", &["file", "stat", &file]), before);
}

#[test]
#[ignore = "ci"]
fn the_parameters_of_a_task_run_are_private() {
    as_root!(Program("crun"), Program("/bin/busybox"));
    let dev = with_attacker_and(&[]);
    an_image(dev.directory(), "task", r#"{"Env":["PATH=/bin"]}"#, &[]);
    let image = format!(
        "file:{}",
        dev.zg_as("ann", &["--quiet", "file", "put", "task.tar"])
            .text()
            .trim()
    );
    dev.zg_as("ann", &["task", "register", &image])
        .expect_success();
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
        dev.zg_as("ann", &start).code == Some(0)
    });

    for query in [
        &["--json", "task", "result", "info", "1"][..],
        &["--json", "task", "result", "list"],
    ] {
        assert!(
            dev.zg_as("ann", query)
                .expect_success()
                .text()
                .contains("sesame")
        );
        assert!(
            !dev.zg_as("mal", query)
                .expect_success()
                .text()
                .contains("sesame")
        );
    }

    dev.zg_as("mal", &["ledger", "audit"]).expect_success();
    let mut connection = connect(&dev.cluster);
    let journal = connection
        .ask(&wire::query::ReadJournal { position: 0 })
        .expect("it is public")
        .bytes;
    assert!(!journal.is_empty() && !String::from_utf8_lossy(&journal).contains("sesame"));
}
