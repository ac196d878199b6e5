//! Tests of inputs through a real mount, and of the mount when the worker exits, is suspended, or
//! is killed.

use std::fs;
use std::io::Read;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::site::Running;
use crate::site::mounted::{MIB, Mounted, bytes, signal, stored};
use crate::site::wait_until;
use node::Clock;
use rustix::process::Signal;
use wire::job::Input;
use wire::{Cause, JobId};

/// Starts a shell command in a process that does not belong to the worker.
fn reader(command: &str) -> Child {
    Command::new("sh")
        .args(["-c", command])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("started")
}

#[test]
fn inputs_of_any_name_and_size_are_read_through_the_mount() {
    xtask::needs!(Root, Fuse, Program("tar"));
    let mut mounted = Mounted::new();
    let running = mounted.site.start_in_cluster();
    let sizes = [0, 1, MIB - 1, MIB, MIB + 1, 9 * MIB + 7];
    let names: [&[u8]; 6] = [
        b"empty",
        b"a b/one",
        b"line\nfeed",
        b"it's \"quoted\"",
        b"\xff\xfe",
        "ä/ö".as_bytes(),
    ];
    let mut inputs = Vec::new();
    let mut expected = String::new();
    for (size, name) in sizes.into_iter().zip(names) {
        inputs.push(mounted.input(&bytes(size), name));
        expected += &format!("{} {size}\n", content::hash_bytes(&bytes(size)));
    }
    inputs.push((
        inputs[4].0,
        Input {
            path: "again".into(),
            ..inputs[4].1.clone()
        },
    ));
    expected += &format!("{} {}\n", content::hash_bytes(&bytes(MIB + 1)), MIB + 1);
    let by_id = inputs[5].0;
    let read = mounted.site.path("read");
    let script = format!(
        "set -e; cd \"$ZG_INPUT_DIR\"; case $PWD in /run/ziggurat/*/zg/work) ;; *) echo $PWD; exit 9;; esac
         find . -type f -printf x | wc -c; stat -c '%a %Y %s' again; cmp again \"$(printf \"it's \\\"quoted\\\"\")\" >&2 || :
         tar -cf '{0}' .; cmp \"ä/ö\" ../../../../by-id/{by_id}; ls ../../../../by-id | wc -l
         touch x 2>/dev/null && exit 8; rm -f again 2>/dev/null && exit 7; ( : >>again ) 2>/dev/null && exit 6; :",
        read.display()
    );
    let (cause, stdout, stderr) = mounted.run(&inputs, &script);
    assert_eq!(
        (cause, &*stdout),
        (Cause::None, "7\n644 315619200 1048577\n0\n"),
        "{stderr}"
    );
    let unpacked = mounted.site.path("unpacked");
    fs::create_dir(&unpacked).expect("created");
    assert!(
        Command::new("tar")
            .arg("-xf")
            .arg(read)
            .arg("-C")
            .arg(&unpacked)
            .status()
            .expect("it runs")
            .success()
    );
    let mut found = String::new();
    for (_, input) in &inputs {
        use std::os::unix::ffi::OsStrExt;
        let read = fs::read(unpacked.join(std::ffi::OsStr::from_bytes(input.path.as_bytes())))
            .expect("it was read");
        found += &format!("{} {}\n", content::hash_bytes(&read), read.len());
    }
    assert_eq!(found, expected);
    drop(running);
}

#[test]
fn stopping_the_worker_unmounts_even_if_the_mount_is_in_use() {
    xtask::needs!(Root, Fuse);
    let mut mounted = Mounted::new();
    let mut running = mounted.site.start_in_cluster();
    let inputs = [mounted.input(&bytes(9 * MIB), b"f")];
    let job = mounted.begin(
        &inputs,
        "cd \"$ZG_INPUT_DIR\"; exec 3<f; echo begun; exec sleep 1000",
        "said",
    );
    assert_eq!(mounted.listed().len(), 2);
    // A process that the worker did not start.
    let mut stranger = reader(&format!(
        "cd {}/fs/job/{job}/zg/work; exec 3<f; echo in; exec sleep 1000",
        mounted.dir().display()
    ));
    wait_until(
        "the other process has the file open",
        Duration::from_secs(10),
        || fs::read_link(format!("/proc/{}/fd/3", stranger.id())).is_ok(),
    );
    assert_eq!(running.terminate(), Some(0));
    assert_eq!(mounted.listed(), [""; 0]);
    assert!(!mounted.dir().exists());
    stranger.kill().expect("it runs");
    stranger.wait().expect("it exits");
}

#[test]
fn a_killed_worker_leaves_no_mount_and_no_waiting_process() {
    xtask::needs!(Root, Fuse);
    let mut mounted = Mounted::new();
    let content = bytes(64 * MIB);
    let inputs = [mounted.input(&content, b"f")];
    let mut running = mounted.site.start_in_cluster();

    // Only a verified file is opened with passthrough, and it is verified after its last block.
    mounted.run(&inputs, "cat \"$ZG_INPUT_DIR/f\" >/dev/null");
    let cached = stored(&mounted, &inputs[0]);
    mounted.site.until("it is verified", |_| cached.exists());

    let read = "cat \"$ZG_INPUT_DIR/f\" >/dev/null; echo begun; exec sleep 1000";
    let job = mounted.begin(&inputs, read, "said");
    let path = format!("{}/fs/job/{job}/zg/work/f", mounted.dir().display());
    // With passthrough, this reader reads the cache file directly and does not depend on the
    // worker.
    let mut passing = fs::File::open(&path).expect("it is mounted");
    let mut readers: Vec<Child> = (0..8)
        .map(|_| reader(&format!("while cat {path} >/dev/null 2>&1; do :; done")))
        .collect();
    running.kill();
    wait_until("the mount is gone", Duration::from_secs(5), || {
        mounted.listed().is_empty()
    });
    wait_until("its directories are gone", Duration::from_secs(5), || {
        !mounted.dir().exists()
    });
    // A reader that was still blocked on the dead file system would never exit.
    for reader in &mut readers {
        wait_until("the reader fails", Duration::from_secs(15), || {
            reader.try_wait().expect("we own it").is_some()
        });
    }

    let mut read = Vec::new();
    passing.read_to_end(&mut read).expect("it needs no worker");
    assert!(read == content, "the {} bytes differ", read.len());
}

#[test]
fn the_next_start_removes_a_leftover_mount() {
    xtask::needs!(Root, Fuse);
    let mut mounted = Mounted::new();
    let mut running = mounted.site.start_in_cluster();
    // Kill the watchdog and then the worker, so that neither can unmount.
    for process in watchdogs(&running) {
        signal(process, Signal::KILL);
    }
    running.kill();
    assert_eq!(mounted.listed().len(), 2);
    let mut running = mounted.site.start_in_cluster();
    assert_eq!(mounted.listed().len(), 2);
    let inputs = [mounted.input(b"text", b"f")];
    let (cause, stdout, _) = mounted.run(&inputs, "cat \"$ZG_INPUT_DIR/f\"");
    assert_eq!((cause, &*stdout), (Cause::None, "text"));
    assert_eq!(running.terminate(), Some(0));
    assert_eq!(mounted.listed(), [""; 0]);
}

/// Returns the process ids of a worker's watchdogs.
fn watchdogs(running: &Running) -> Vec<u32> {
    let mut tasks: Vec<u32> = Vec::new();
    for task in fs::read_dir(format!("/proc/{}/task", running.child.id()))
        .expect("it runs")
        .flatten()
    {
        let children = fs::read_to_string(task.path().join("children")).unwrap_or_default();
        tasks.extend(
            children
                .split_whitespace()
                .filter_map(|child| child.parse::<u32>().ok()),
        );
    }
    let is_one = |process: &u32| {
        fs::read(format!("/proc/{process}/cmdline"))
            .is_ok_and(|line| line.split(|byte| *byte == 0).nth(1) == Some(b"watch"))
    };
    tasks.into_iter().filter(is_one).collect()
}

#[test]
fn a_stopped_worker_blocks_readers_only_briefly_and_mounts_again_when_it_continues() {
    xtask::needs!(Root, Fuse);
    let mut mounted = Mounted::new();
    let running = mounted.site.start_in_cluster();
    let inputs = [mounted.input(&bytes(9 * MIB), b"f")];
    mounted.begin(&inputs, "echo begun; exec sleep 1000", "said");
    signal(running.child.id(), Signal::STOP);
    // The kernel has not cached this name and must ask the worker.
    let mut waiting = reader(&format!(
        "ls -l {}/fs/job/{}",
        mounted.dir().display(),
        JobId::now()
    ));
    wait_until("the reader is released", Duration::from_secs(15), || {
        waiting.try_wait().expect("we own it").is_some()
    });
    assert_eq!(mounted.listed(), [""; 0]);
    signal(running.child.id(), Signal::CONT);
    wait_until("the worker mounts again", Duration::from_secs(10), || {
        mounted.listed().len() == 2
    });
    let (cause, stdout, stderr) = mounted.run(&inputs, "cksum <\"$ZG_INPUT_DIR/f\" | wc -l");
    assert_eq!((cause, &*stdout), (Cause::None, "1\n"), "{stderr}");
}

#[test]
fn without_a_mount_programs_find_the_same_input_directory() {
    xtask::needs!(Root, Fuse);
    let mut mounted = Mounted::new();
    let mut inputs: Vec<_> = [(&b"a"[..], 5), (b"d/b c", MIB + 1), (b"d/e/f", 0)]
        .map(|(name, size)| mounted.input(&bytes(size), name))
        .into();
    inputs.push((
        inputs[1].0,
        Input {
            path: "piece".into(),
            piece: Some((10, 2000)),
            ..inputs[1].1.clone()
        },
    ));
    inputs.push((
        inputs[0].0,
        Input {
            path: "tool".into(),
            executable: true,
            ..inputs[0].1.clone()
        },
    ));
    let script = "cd \"$ZG_INPUT_DIR\"; find . -type f -printf '%p %m %s %T@\\n' | sort; find . -type d | sort
        find . -type f -print0 | sort -z | xargs -0 cksum; case $PWD in /run/*) exit 1;; esac";
    let mut running = mounted.site.start_in_cluster();
    let (cause, with, _) = mounted.run(&inputs, script);
    assert_eq!(cause, Cause::Exit, "it is mounted");
    assert_eq!(running.terminate(), Some(0));
    let mut running = mounted.site.start_in_cluster_with("fuse = false");
    assert_eq!(mounted.listed(), [""; 0]);
    let (cause, without, stderr) = mounted.run(&inputs, script);
    assert_eq!(cause, Cause::None, "{stderr}");
    assert_eq!(with, without);
    assert_eq!(running.terminate(), Some(0));
}

#[test]
fn a_cached_input_that_was_changed_is_never_shown() {
    xtask::needs!(Root, Fuse);
    let mut mounted = Mounted::new();
    let mut running = mounted.site.start_in_cluster();
    let inputs = [mounted.input(&bytes(9 * MIB), b"f")];
    let sum = "cksum <\"$ZG_INPUT_DIR/f\"";
    let (_, right, _) = mounted.run(&inputs, sum);
    let path = stored(&mounted, &inputs[0]);
    let flip = || {
        let mut bytes = fs::read(&path).expect("it exists");
        bytes[5 * MIB] ^= 1;
        fs::write(&path, bytes).expect("root may write");
    };
    for round in 0..3 {
        flip();
        if round == 2 {
            assert_eq!(running.terminate(), Some(0));
            running = mounted.site.start_in_cluster();
        }
        let mut outcome = mounted.run(&inputs, sum);
        if outcome.0 == Cause::Interrupted {
            // This happens in one of 25 runs under load, and the cause is not confirmed. Probably
            // the previous program's file is closed only now, and a change detected at that point
            // is attributed to every run that uses the file. The bytes that were read must still be
            // right.
            assert_eq!(outcome.1, right, "round {round}");
            outcome = mounted.run(&inputs, sum);
        }
        assert_eq!(
            outcome,
            (Cause::None, right.clone(), String::new()),
            "round {round}"
        );
    }
    assert_eq!(running.terminate(), Some(0));
}

#[test]
fn a_failed_read_fails_the_chunk_whatever_its_program_reports() {
    xtask::needs!(Root, Fuse);
    let mut mounted = Mounted::new();
    let mut running = mounted.site.start_in_cluster();
    let go = mounted.site.path("go");
    for (number, end) in ["", "; true"].into_iter().enumerate() {
        // Too large to be fetched before it is read.
        let inputs = [mounted.input(&bytes(9 * MIB + number), b"f")];
        let wait = format!(
            "echo begun; until [ -e '{}' ]; do sleep 0.01; done; cat \"$ZG_INPUT_DIR/f\"",
            go.display()
        );
        let job = mounted.begin(&inputs, &(wait + end), "said");
        mounted.site.store.evict(inputs[0].0).expect("it exists");
        fs::write(&go, "").expect("written");
        mounted
            .site
            .until("the result", |site| site.results.contains_key(&(job, 0)));
        assert_eq!(
            mounted.site.results[&(job, 0)].cause,
            Cause::InputMissing,
            "{end}"
        );
        let _ = (
            fs::remove_file(&go),
            fs::remove_file(mounted.site.path("said")),
        );
    }
    assert_eq!(running.terminate(), Some(0));
}

#[test]
fn unread_blocks_are_not_fetched() {
    xtask::needs!(Root, Fuse);
    let mut mounted = Mounted::new();
    let content = bytes(200 * MIB);
    // Store the file before the worker starts. The simulated peers do not respond meanwhile, so a
    // running worker would consider them dead.
    let inputs = [mounted.input(&content, b"f")];
    let mut running = mounted.site.start_in_cluster();
    let before = mounted.site.bytes_asked;
    let script = "for at in 150 3 77 120 41 9 190 60 100 30; do
        dd if=\"$ZG_INPUT_DIR/f\" bs=1M skip=$at count=1 2>/dev/null; done | cksum";
    let (cause, sum, stderr) = mounted.run(&inputs, script);
    let ten = [150, 3, 77, 120, 41, 9, 190, 60, 100, 30]
        .map(|at| &content[at * MIB..(at + 1) * MIB])
        .concat();
    let piece = mounted.site.path("piece");
    fs::write(&piece, ten).expect("written");
    let expected = Command::new("cksum")
        .stdin(fs::File::open(&piece).expect("it exists"))
        .output()
        .expect("it runs");
    assert_eq!(
        (cause, sum.as_bytes()),
        (Cause::None, &*expected.stdout),
        "{stderr}"
    );
    let moved = mounted.site.bytes_asked - before;
    assert!(moved <= 20 * MIB as u64, "{moved}");
    // Cached blocks are not fetched again, even after a restart. So reading the whole file fetches
    // only the rest.
    assert_eq!(running.terminate(), Some(0));
    let mut running = mounted.site.start_in_cluster();
    let (cause, whole, _) = mounted.run(&inputs, "cksum <\"$ZG_INPUT_DIR/f\"");
    fs::write(&piece, content).expect("written");
    let expected = Command::new("cksum")
        .stdin(fs::File::open(&piece).expect("it exists"))
        .output()
        .expect("it runs");
    assert_eq!((cause, whole.as_bytes()), (Cause::None, &*expected.stdout));
    let moved = mounted.site.bytes_asked - before;
    assert!(moved <= 220 * MIB as u64, "{moved}");
    assert_eq!(running.terminate(), Some(0));
}

#[test]
fn unresponsive_storage_blocks_reads_only_until_their_timeout() {
    xtask::needs!(Root, Fuse, Program("perl"));
    let mut mounted = Mounted::new();
    let mut running = mounted.site.start_in_cluster_with("read_timeout_ms = 2000");
    let inputs = [
        mounted.input(&bytes(9 * MIB), b"f"),
        mounted.input(&bytes(10 * MIB), b"g"),
    ];
    let go = mounted.site.path("go");
    let script = format!(
        "echo begun; until [ -e '{}' ]; do sleep 0.01; done; cd \"$ZG_INPUT_DIR\"
         cat f >/dev/null; perl -e 'open(F, q(<), q(g)) && read(F, $x, 1) or exit 5'; echo $?",
        go.display()
    );
    let job = mounted.begin(&inputs, &script, "said");
    mounted.site.is_storage_silent = true;
    let clock = Clock::new();
    let begun = clock.now();
    fs::write(&go, "").expect("written");
    mounted
        .site
        .until("the result", |site| site.results.contains_key(&(job, 0)));
    let took = clock.now().since(begun);
    assert!(took < Duration::from_secs(9), "{took:?}");
    assert_eq!(
        fs::read_to_string(mounted.site.path("said")).expect("it said"),
        "begun\n5\n"
    );
    mounted.site.is_storage_silent = false;
    // The failure is not specific to the job: for a while, new requests fail immediately.
    let begun = clock.now();
    while mounted.run(&inputs, "cat \"$ZG_INPUT_DIR\"/* | wc -c").0 != Cause::None {
        assert!(
            clock.now().since(begun) < Duration::from_secs(15),
            "storage answers again"
        );
    }
    assert_eq!(running.terminate(), Some(0));
}

#[test]
fn the_contents_of_a_tree_are_fetched_when_they_are_read() {
    xtask::needs!(Root, Fuse);
    let mut mounted = Mounted::new();
    let mut running = mounted.site.start_in_cluster();
    let (pack, large) = (b"onetwo#!/bin/sh\necho ran".to_vec(), bytes(3 * MIB));
    let mut to = content::tree::TreeWriter::new(1000);
    let packed = to.add_stored(mounted.site.store(&pack).1, pack.len() as u64);
    let whole = to.add_stored(mounted.site.store(&large).1, large.len() as u64);
    to.open_directory(0);
    let directory = to.add_directory(b"d", 1, 0o755);
    let tool = to.add_file(b"tool", 1_700_000_000, 0o755, 18);
    let two = to.add_file(b"two", -5, 0o644, 3);
    to.close_directory(0);
    to.open_directory(directory);
    let big = to.add_file(b"large", 7, 0o644, large.len() as u64);
    to.add_symlink(b"link", 7, b"../two");
    to.close_directory(directory);
    to.set_content(tool, content::hash_bytes(&pack[6..]), Some((packed, 6)));
    to.set_content(two, content::hash_bytes(b"two"), Some((packed, 3)));
    to.set_content(big, content::hash_bytes(&large), Some((whole, 0)));
    let (file, input) = mounted.input(&to.finish(), b"tree");
    let inputs = [(
        file,
        Input {
            is_tree: true,
            ..input
        },
    )];
    let script =
        "cd \"$ZG_INPUT_DIR/tree\"; find . -mindepth 1 -printf '%p %y %m %s %T@ %l\n' | sort
        cat d/link; ./tool; wc -c <d/large; cksum <d/large";
    let (cause, with, stderr) = mounted.run(&inputs, script);
    assert_eq!((cause, &*stderr), (Cause::None, ""));
    assert!(
        with.contains("./two f 644 3 -5.0000000000 \n") && with.contains("\ntworan\n3145728\n"),
        "{with}"
    );
    assert_eq!(running.terminate(), Some(0));
    let _running = mounted.site.start_in_cluster_with("fuse = false");
    let (cause, without, stderr) = mounted.run(&inputs, script);
    assert_eq!((cause, &*stderr), (Cause::None, ""));
    let plain = |outcome: &str| {
        outcome
            .lines()
            .filter(|line| !line.contains(" d ") && !line.contains(" l "))
            .map(str::to_owned)
            .collect::<Vec<_>>()
    };
    assert_eq!(plain(&with), plain(&without));
}

/// Checks that readers blocked on missing data are released after the worker receives this signal.
fn waiting_readers_are_released_after(killing: Signal) {
    let mut mounted = Mounted::new();
    let inputs = [mounted.input(&bytes(64 * MIB), b"f")];
    let running = mounted
        .site
        .start_in_cluster_with("read_timeout_ms = 60000");
    let job = mounted.begin(&inputs, "echo begun; exec sleep 1000", "said");
    mounted.site.is_storage_silent = true;
    let path = format!("{}/fs/job/{job}/zg/work/f", mounted.dir().display());
    let mut readers: Vec<Child> = (0..8)
        .map(|number| match number % 2 {
            0 => reader(&format!(
                "exec dd if={path} bs=4k skip={} count=1 status=none",
                number * 1000
            )),
            _ => reader(&format!("exec grep -c x {path}")),
        })
        .collect();
    // Give the readers time to block.
    std::thread::sleep(Duration::from_secs(1));
    assert!(
        readers
            .iter_mut()
            .all(|reader| reader.try_wait().expect("we own it").is_none()),
        "all readers wait"
    );
    signal(running.child.id(), killing);
    for reader in &mut readers {
        wait_until("the reader is released", Duration::from_secs(15), || {
            reader.try_wait().expect("we own it").is_some()
        });
        assert!(!reader.wait().expect("it has exited").success());
    }
    wait_until("the mount is gone", Duration::from_secs(2), || {
        mounted.listed().is_empty()
    });
    if killing == Signal::STOP {
        signal(running.child.id(), Signal::CONT);
    }
}

#[test]
fn waiting_readers_of_a_killed_worker_are_released() {
    xtask::needs!(Root, Fuse);
    waiting_readers_are_released_after(Signal::KILL);
}

#[test]
fn waiting_readers_of_a_stopped_worker_are_released() {
    xtask::needs!(Root, Fuse);
    waiting_readers_are_released_after(Signal::STOP);
}

#[test]
fn a_flipped_bit_in_the_cache_is_repaired_and_one_in_storage_fails_the_read() {
    xtask::needs!(Root, Fuse);
    let mut mounted = Mounted::new();
    let mut running = mounted.site.start_in_cluster();
    let content = bytes(24 * MIB);
    let inputs = [mounted.input(&content, b"f")];
    let some = "dd if=\"$ZG_INPUT_DIR/f\" bs=1M skip=10 count=2 status=none | cksum";
    let (cause, right, _) = mounted.run(&inputs, some);
    assert_eq!(cause, Cause::None);
    assert_eq!(running.terminate(), Some(0));
    let part = mounted
        .site
        .path("data/cache/partial")
        .join(format!("{}.part", inputs[0].0));
    {
        use std::os::unix::fs::FileExt;
        let part = fs::File::options()
            .read(true)
            .write(true)
            .open(&part)
            .expect("it is here in part");
        let mut byte = [0];
        part.read_exact_at(&mut byte, 10 * MIB as u64 + 5)
            .expect("it exists");
        part.write_all_at(&[byte[0] ^ 1], 10 * MIB as u64 + 5)
            .expect("we own it");
    }
    let running = mounted.site.start_in_cluster_with("read_timeout_ms = 3000");
    assert_eq!(
        mounted.run(&inputs, some),
        (Cause::None, right, String::new())
    );
    // Storage has wrong content under this id, which must never be shown.
    let file = inputs[0].0;
    let id = file.to_string();
    let stored = mounted
        .site
        .path("store/files")
        .join(&id[..2])
        .join(&id[2..4])
        .join(format!("{id}.dat"));
    {
        use std::os::unix::fs::FileExt;
        let stored = fs::File::options()
            .write(true)
            .open(&stored)
            .expect("it exists");
        stored
            .write_all_at(&[content[20 * MIB + 5] ^ 1], 20 * MIB as u64 + 5)
            .expect("we own it");
    }
    let other = "dd if=\"$ZG_INPUT_DIR/f\" bs=1M skip=20 count=1 status=none | cksum;                  dd if=\"$ZG_INPUT_DIR/f\" of=/dev/null bs=1M skip=20 count=1";
    let (cause, stdout, stderr) = mounted.run(&inputs, other);
    assert_eq!(
        (cause, &*stdout),
        (Cause::InputMissing, "4294967295 0\n"),
        "{stderr}"
    );
    assert!(stderr.contains("Input/output error"), "{stderr}");
    drop(running);
}
