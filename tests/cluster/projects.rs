//! The cost of project directories, software and tables, and their behavior on unusual workers.
//! `../project` compares ordinary runs with local ones.

use std::fs;

use crate::support::{Dev, sample, typed};

const MIB: f64 = (1 << 20) as f64;

/// Runs a script in a new project directory, and returns its output.
fn in_project_dir(dev: &Dev, name: &str, script: &str) -> String {
    typed(
        dev,
        &format!("set -e; mkdir -p ../{name}; cd ../{name}; {script}"),
    )
    .expect_success()
    .text()
}

/// How much a counter of a node grows while `work` runs. The metrics may lag, so this waits until
/// it has grown by `min`.
fn growth(dev: &Dev, node: &str, counter: &str, min: f64, work: impl FnOnce()) -> f64 {
    let current = || sample(dev, node, counter);
    let before = current();
    work();
    dev.wait_until(&format!("{counter} has grown by {min}"), || {
        current() - before >= min
    });
    current() - before
}

#[test]
#[ignore = "ci"]
fn a_start_that_waits_for_storage_can_be_canceled_and_times_out() {
    as_root!();
    let dev = Dev::start_with(1, &["--no-borrow", "--no-gateway"]);
    // The worker has the tree. Its programs are so large that they are fetched only when they are
    // read.
    let programs =
        "for n in 1 2 3; do (cat /bin/true; head -c 20M /dev/urandom) > p$n; chmod +x p$n; done";
    in_project_dir(
        &dev,
        "away",
        &format!("{programs}; zg run --input . -- ./p1"),
    );

    let submit = |line: &str| {
        in_project_dir(
            &dev,
            "away",
            &format!("zg -q submit --hold --input . {line}"),
        )
        .trim()
        .to_owned()
    };
    let (canceled, late) = (submit("-- ./p2"), submit("--time-limit 2s -- ./p3"));

    dev.signal("storage1", libc::SIGSTOP);
    dev.zg(&["job", "release", &format!("{canceled},{late}")])
        .expect_success();
    dev.wait_until("they start", || {
        [&canceled, &late]
            .iter()
            .all(|job| dev.job(job)["chunks"]["running"] == 1)
    });
    dev.zg(&["job", "cancel", &canceled]).expect_success();
    // Both slots become free. The results need storage, because they have a message.
    dev.expect_finished(&dev.submit(&["--no-input", "--cpus", "2", "--", "true"]));

    dev.signal("storage1", libc::SIGCONT);
    assert_eq!(
        (&dev.wait(&late)["state"], &dev.chunks(&late)[0]["cause"]),
        (&"failed".into(), &"timeout".into())
    );
}

#[test]
#[ignore = "ci"]
fn every_chunk_of_a_slot_keeps_a_large_file_of_the_same_name() {
    as_root!();
    let dev = Dev::start_with(1, &["--no-borrow", "--no-gateway"]);
    for path in ["$ZG_OUTPUT_DIR/out", "out"] {
        let write = format!("test ! -e {path} && head -c 200K /dev/urandom > {path}");
        let script = format!(
            "echo > in; zg run --input in --array 1-40 --shell '{write}'; zg job ls last | wc -l"
        );
        assert_eq!(in_project_dir(&dev, "same", &script), "40\n");
    }
}

#[test]
#[ignore = "ci"]
fn the_output_of_python_is_not_held_back() {
    as_root!(Program("/usr/bin/python3"));
    let dev = Dev::start_with(1, &["--no-borrow", "--no-gateway"]);
    let job = dev.submit(&[
        "--",
        "python3",
        "-c",
        "import time; print('loss'); time.sleep(1000)",
    ]);
    dev.wait_until("the line appears", || {
        dev.zg(&["job", "logs", &job]).text() == "loss\n"
    });
    dev.zg(&["job", "cancel", &job]).expect_success();
    dev.wait_until("the line is stored", || {
        dev.zg(&["job", "logs", &job]).text() == "loss\n"
    });
}

#[test]
#[ignore = "ci"]
fn a_million_rows_add_a_constant_number_of_bytes_to_the_log() {
    as_root!();
    let dev = Dev::start_with(1, &["--no-borrow", "--metrics", "--no-gateway"]);
    let logged = |table: &str| {
        let script = format!(
            "seq 1000000 | zg submit --hold --no-input {table} -- echo {{line}}; zg job cancel last.[1-999998]"
        );
        let received = "ziggurat_received_bytes_total{kind=\"submit_job\"}";
        let bytes = growth(&dev, "master1", received, 1.0, || {
            drop(in_project_dir(&dev, "rows", &script))
        });
        let last = in_project_dir(
            &dev,
            "rows",
            "zg -q job release last >&2; zg -q job wait last --ignore-failures >&2; zg job logs last.[999999-1000000]",
        );
        assert_eq!(last, "999999\n1000000\n");
        bytes
    };
    assert!(
        logged("--each-line -") < 4096.0
            && logged("--param other=x --param line=1-1000000") < 4096.0
    );
}

mod soak {
    use super::*;

    #[test]
    #[ignore = "soak"]
    fn the_files_of_chunks_leave_storage_once() {
        as_root!();
        let dev = Dev::start_with(4, &["--no-borrow", "--metrics", "--no-gateway"]);
        in_project_dir(
            &dev,
            "large",
            "head -c 160M /dev/urandom | split -b 1M - part-",
        );
        let script = "zg run -k --each-file 'part-*' -- cksum {file} > ../sums; cksum part-* | cmp - ../sums";
        let sent = "ziggurat_sent_bytes_total{kind=\"file_response\"}";
        let sent = growth(&dev, "storage1", sent, 160.0 * MIB, || {
            drop(in_project_dir(&dev, "large", script))
        });
        assert!(sent < 1.1 * 160.0 * MIB, "{sent}");
        let mut workers: Vec<String> = dev
            .chunks("last")
            .iter()
            .map(|chunk| chunk["node"].to_string())
            .collect();
        workers.sort();
        workers.dedup();
        assert!(workers.len() > 1, "{workers:?}");
    }

    #[test]
    #[ignore = "soak"]
    fn a_project_directory_is_read_and_stored_only_where_it_has_changed() {
        as_root!(Program("strace"));
        let dev = Dev::start_with(1, &["--no-borrow", "--no-gateway"]);
        let directory = dev.directory().join("many");
        for number in 0..30_000 {
            let subdirectory = directory.join(format!("d{}", number / 500));
            fs::create_dir_all(&subdirectory).expect("made");
            fs::write(
                subdirectory.join(format!("file-{number}")),
                format!("{number:0999}"),
            )
            .expect("written");
        }

        let submit = "XDG_CACHE_HOME=$PWD/../cache/c strace -e trace=open,openat -o ../cache/opened zg -q submit --hold -- true";
        let stored = || dev.list(&["file", "list", "--all"], "files").len();
        in_project_dir(
            &dev,
            "many",
            &format!("mkdir ../cache; echo '*.o' > .gitignore; sleep 0.1; {submit}"),
        );

        let before = stored();
        let opened = in_project_dir(
            &dev,
            "many",
            &format!("{submit} >&2; grep -o -e /file- -e '/many/.gitignore\"' ../cache/opened"),
        );
        assert_eq!(
            (opened.as_str(), stored()),
            ("/many/.gitignore\"\n", before)
        );

        in_project_dir(&dev, "many", &format!("echo new > d7/file-new; {submit}"));
        assert!(
            (3..=4).contains(&(stored() - before)),
            "two layers and at most two packs"
        );
    }
}
