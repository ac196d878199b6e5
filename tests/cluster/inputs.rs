//! How workers fetch input files, and the metrics that nodes report.

use std::fs;
use std::process::Command;
use std::time::UNIX_EPOCH;

use crate::support::{Dev, SmallDisk, signal};

const MIB: usize = 1 << 20;

/// Pseudo-random bytes that depend on `seed`.
fn bytes(length: usize, seed: u32) -> Vec<u8> {
    (0..length as u32)
        .map(|at| ((at ^ seed).wrapping_mul(2_654_435_761) >> 11) as u8)
        .collect()
}

#[test]
#[ignore = "ci"]
fn a_node_reports_how_its_programs_have_read_their_inputs() {
    as_root!();
    let dev = Dev::start_with(1, &["--no-borrow", "--no-gateway"]);
    let before = dev.inputs_of("worker1");
    dev.write("small", bytes(1000, 1));
    dev.write("middle", bytes(3 * MIB, 1));
    dev.write("large", bytes(40 * MIB, 1));
    let inputs = ["small", "middle", "large"]
        .map(|name| ["--input", name])
        .concat();
    let script = "cd $ZG_INPUT_DIR; cat small middle >/dev/null; dd if=large of=/dev/null bs=1M skip=20 count=1 2>&1";
    dev.zg(&[&["run"], &inputs[..], &["--", "sh", "-c", script]].concat())
        .expect_success();

    // The worker sends its counters with the chunk's result, so they are up to date.
    let now = dev.inputs_of("worker1");
    let count =
        |name: &str| now[name].as_u64().expect("a number") - before[name].as_u64().unwrap_or(0);
    // Where the kernel does not allow passthrough, everything is read through the worker.
    let passthrough = count("opens_passthrough");
    assert!(
        passthrough <= 1 && count("opens_cached") + passthrough == 3 && now["reads_failed"] == 0,
        "{now}"
    );
    assert!(
        (4 * MIB as u64..12 * MIB as u64).contains(&count("bytes_fetched")),
        "{now}"
    );
    let outcome = dev.zg(&["node", "info", "worker1"]).expect_success();
    assert!(outcome.text().contains("passthrough"), "{outcome:?}");
}

#[test]
#[ignore = "ci"]
fn jobs_that_share_a_file_have_one_inode_and_fetch_it_once() {
    as_root!();
    let dev = Dev::start_with(1, &["--no-borrow", "--no-gateway"]);
    let fetched = || {
        dev.inputs_of("worker1")["bytes_fetched"]
            .as_u64()
            .unwrap_or(0)
    };
    let before = fetched();
    dev.write("shared", bytes(9 * MIB, 3));

    let go = dev.directory().join("go");
    let look = "stat -c '%d %i' \"$ZG_INPUT_DIR/$1\" && cat \"$ZG_INPUT_DIR/$1\" | sha256sum";
    // The first job keeps the file open until the second job has read it too.
    let hold = format!(
        "exec 3<\"$ZG_INPUT_DIR/$1\"; {look}; touch '{0}.is'; until test -e '{0}'; do sleep 0.01; done",
        go.display()
    );
    let first = dev.submit(&[
        "--host-tmp",
        "--no-input",
        "--input",
        "shared:one",
        "--",
        "sh",
        "-c",
        &hold,
        "sh",
        "one",
    ]);
    dev.wait_until("the first job has read", || {
        go.with_extension("is").exists()
    });

    let second = dev
        .zg(&[
            "run",
            "--host-tmp",
            "--no-input",
            "--input",
            "shared:another",
            "--",
            "sh",
            "-c",
            look,
            "sh",
            "another",
        ])
        .expect_success();
    fs::write(&go, "").expect("written");
    dev.expect_finished(&first);

    assert_eq!(
        dev.zg(&["job", "logs", &first]).text(),
        second.text(),
        "both jobs see one inode and share its page cache"
    );
    assert_eq!(second.text().lines().count(), 2);
    assert_eq!(
        (fetched() - before) / 1024,
        9 * 1024,
        "besides the file, only two small trees"
    );
}

#[test]
#[ignore = "ci"]
fn a_large_input_is_read_from_the_storage_node_of_this_machine() {
    as_root!();
    let dev = Dev::start(1);
    let large = dev.write("large", bytes(20 * MIB, 4));
    let stdin = fs::File::open(large).expect("it is there");
    let hashed = Command::new("sha256sum")
        .stdin(stdin)
        .output()
        .expect("it starts");
    let hashed = String::from_utf8(hashed.stdout).expect("text");
    let id = dev.put("large");
    let input = format!("{id}:it");

    let hash = || {
        dev.zg(&[
            "run",
            "--no-input",
            "--input",
            &input,
            "--",
            "sh",
            "-c",
            "sha256sum <\"$ZG_INPUT_DIR/it\"",
        ])
    };

    let fetched = || {
        dev.inputs_of("worker1")["bytes_fetched"]
            .as_u64()
            .unwrap_or(0)
    };
    let before = fetched();
    assert_eq!(hash().expect_success().text(), hashed);
    assert_eq!(fetched(), before);

    // Corrupt a byte of the only replica. No job reads the damaged replica, and putting the file
    // again repairs it, even if it still has the modification time of a sealed file.
    let stored = dev.path_in("storage1", &id);
    let script = r#"chmod 600 "$0" && printf X | dd of="$0" bs=1 seek=9000000 conv=notrunc 2>&1"#;
    for is_seen in [true, false] {
        assert!(
            Command::new("sh")
                .args(["-c", script])
                .arg(&stored)
                .status()
                .expect("sh starts")
                .success()
        );
        if is_seen {
            let outcome = hash();
            assert!(
                outcome.code != Some(0) || outcome.text() == hashed,
                "{outcome:?}"
            );
        } else {
            let open = fs::File::options().write(true).open(&stored);
            open.and_then(|file| file.set_modified(UNIX_EPOCH + content::SEALED_AT))
                .expect("it is ours");
        }
        assert_eq!(dev.put("large"), id);
        assert_eq!(hash().expect_success().text(), hashed);
    }
}

/// While an overlay copies up a directory, it blocks the renames of its disk and waits for the
/// mount. The cluster has its own disk, so that a deadlock stops no other test.
#[test]
#[ignore = "ci"]
fn directories_of_the_inputs_can_be_changed_while_files_arrive() {
    as_root!();
    let disk = SmallDisk::mount(512);
    let dev = Dev::start_on(&disk);
    for number in 0..2000 {
        fs::create_dir_all(dev.directory().join(format!("data/empty/{number}"))).expect("created");
    }

    // Enough readers of the same file to occupy every thread of the mount.
    let script = "for _ in 1 2 3 4 5 6 7 8; do cat data/*.txt | wc -l & done
        chmod 700 data/empty/*; wait";
    for round in 0..8 {
        for number in 0..400 {
            dev.write(&format!("data/{number}.txt"), format!("{round} {number}\n"));
        }
        let job = dev.submit(&["--input", "data", "--shell", script]);

        dev.expect_finished(&job);
        let counted = dev.zg(&["logs", &job]).expect_success().text();
        assert_eq!(counted, "400\n".repeat(8));
    }
}

#[test]
#[ignore = "ci"]
fn changing_a_directory_of_results_does_not_wait_for_storage() {
    as_root!();
    let disk = SmallDisk::mount(512);
    let dev = Dev::start_on(&disk);

    // The results of a large array are listed only when the program needs them.
    let make = "test $ZG_CHUNK -gt 3 || echo $ZG_CHUNK >part";
    let array = dev.submit(&["--no-input", "--array=1-1001", "--shell", make]);
    dev.expect_finished(&array);
    let input = format!("job:{array}:parts");
    let script = format!(
        "touch {0}/started; until test -e {0}/go; do sleep 0.05; done
        chmod 700 parts/0002 && touch {0}/changed; ls parts/0002; cat parts/*/part",
        dev.directory().display()
    );
    let job = dev.submit(&["--host-tmp", "--input", &input, "--shell", &script]);
    let exists = |name: &str| dev.directory().join(name).exists();
    dev.wait_until("the program runs", || exists("started"));

    let storage = dev.pid("storage1");
    signal(storage, libc::SIGSTOP);
    dev.write("go", "");
    dev.wait_until("the directory is changed", || exists("changed"));
    signal(storage, libc::SIGCONT);

    dev.expect_finished(&job);
    let listed = dev.zg(&["logs", &job]).expect_success().text();
    assert_eq!(listed, "part\n1\n2\n3\n");
}
