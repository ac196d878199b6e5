//! Results as files and directories, including the files of chunks that did not finish.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt};

use crate::support::{Dev, run};

#[test]
#[ignore = "ci"]
fn a_program_made_by_a_job_runs_in_the_next() {
    as_root!();
    let dev = Dev::start(1);
    dev.write(
        "make.sh",
        "#!/bin/sh\nprintf '#!/bin/sh\\necho ran\\n' > tool\nchmod 755 tool\n",
    );
    fs::set_permissions(
        dev.directory().join("make.sh"),
        PermissionsExt::from_mode(0o755),
    )
    .expect("it is ours");
    dev.zg(&["run", "--output", "tool", "--", "./make.sh"])
        .expect_success();
    let ran = dev
        .zg(&["run", "--input", "job:last/tool", "--", "./tool"])
        .expect_success();
    assert_eq!(ran.text(), "ran\n", "{}", ran.stderr);
}

#[test]
fn the_results_of_an_array_are_a_directory() {
    rootless!();
    let dev = Dev::start(1);
    let script =
        "echo part $ZG_CHUNK > part.txt; mkdir empty; touch done.flag; ln -s part.txt link";
    dev.zg(&[
        "run", "--name", "parts", "--array", "1-12", "--", "sh", "-c", script,
    ])
    .expect_success();

    let listed = dev.list(&["job", "ls", "last"], "results");
    assert_eq!(listed.len(), 12 * 4);
    assert_eq!(
        (&listed[0]["name"], &listed[0]["length"]),
        (&"01/done.flag".into(), &0.into())
    );
    assert_eq!(
        dev.list(&["job", "ls", "last/*/part.txt"], "results").len(),
        12
    );
    assert_eq!(dev.list(&["job", "ls", "last.3-4"], "results").len(), 8);

    let joined: String = (1..=12).map(|chunk| format!("part {chunk}\n")).collect();
    assert_eq!(
        dev.zg(&["job", "cat", "last/*/part.txt"])
            .expect_success()
            .text(),
        joined
    );
    assert_eq!(
        dev.zg(&["job", "cat", "last.7/part.txt"])
            .expect_success()
            .text(),
        "part 7\n"
    );

    // Fetching a second time succeeds too, although all files already exist.
    for _ in 0..2 {
        dev.zg(&["job", "get", "last"]).expect_success();
        let read = |name: &str| {
            fs::read_to_string(dev.directory().join("parts").join(name)).expect("it is there")
        };
        assert_eq!(
            (read("12/part.txt"), read("03/link"), read("03/done.flag")),
            ("part 12\n".into(), "part 3\n".into(), "".into())
        );
        assert!(dev.directory().join("parts/01/empty").is_dir());
    }
    fs::write(dev.directory().join("parts/05/part.txt"), "mine").expect("written");
    dev.zg(&["job", "get", "last"])
        .expect_error(1, &["05/part.txt", "a different file already exists"]);
    assert_eq!(
        fs::read(dev.directory().join("parts/05/part.txt")).expect("it is there"),
        b"mine"
    );

    dev.zg(&["job", "cat", "last"])
        .expect_error(2, &["zg job ls"]);
    dev.zg(&["job", "ls", "--attempt", "1", "last"])
        .expect_error(2, &["single chunk"]);
    dev.zg(&["job", "ls", "last.13"])
        .expect_error(3, &["no chunk 13", "1-12"]);
    dev.zg(&["job", "ls", "last/missing"])
        .expect_error(3, &["no such result"]);
}

#[test]
fn results_are_inputs_without_being_copied() {
    rootless!();
    let dev = Dev::start(1);
    let script = "echo part $ZG_CHUNK > part.txt; head -c 100000 /dev/urandom > noise";
    dev.zg(&["run", "--array", "1-30", "--", "sh", "-c", script])
        .expect_success();
    let job = dev.zg(&["--json", "job", "info", "last"]).text();
    let number =
        serde_json::from_str::<serde_json::Value>(&job).expect("JSON")["job"]["number"].to_string();

    let run = |input: &str, script: &str| {
        dev.zg(&[
            "run",
            "--input",
            &format!("job:{number}{input}"),
            "--",
            "sh",
            "-c",
            script,
        ])
        .expect_success()
        .text()
    };

    assert_eq!(
        run(
            "",
            "cat job-*/*/part.txt | wc -l; ls job-* | head -n 1; ls job-*/07"
        ),
        "30\n01\nnoise\npart.txt\n"
    );
    assert_eq!(run(":parts", "tail -n 1 parts/30/part.txt"), "part 30\n");
    assert_eq!(
        run(
            "/*/part.txt:all.txt",
            "sort -c -k2n all.txt && wc -l < all.txt"
        ),
        "30\n"
    );
    assert_eq!(run(".4/part.txt", "cat part.txt"), "part 4\n");
    assert_eq!(run(".4-5:some", "ls some"), "04\n05\n");
    assert_eq!(run("/*/part.txt", "wc -l < part.txt"), "30\n");
    assert_eq!(run(".4/*", "ls"), "noise\npart.txt\n");
    assert_eq!(run(":.", "ls | wc -l; cat 07/part.txt"), "30\npart 7\n");
    assert_eq!(run(".4:.", "cat part.txt"), "part 4\n");
    assert_eq!(run(".4/part.txt:some/", "cat some/part.txt"), "part 4\n");

    dev.zg(&[
        "run",
        "--input",
        &format!("job:{number}/*/p*"),
        "--",
        "true",
    ])
    .expect_error(126, &["named 'part.txt'", ":DIR/"]);

    dev.zg(&[
        "run",
        "--array",
        "1-2",
        "--",
        "sh",
        "-c",
        "echo $ZG_CHUNK > out; test $ZG_CHUNK = 1",
    ]);
    dev.zg(&["run", "--input", "job:last", "--", "true"])
        .expect_error(2, &["1 failed chunk", ".finished"]);
    let ran = dev
        .zg(&[
            "run",
            "--input",
            "job:last.finished:some",
            "--",
            "ls",
            "some",
        ])
        .expect_success();
    assert_eq!(ran.text(), "1\n");
}

#[test]
#[ignore = "ci"]
fn names_modes_times_and_holes_are_kept() {
    as_root!();
    let dev = Dev::start(1);
    let script = "printf x > \"$(printf '\\377 1')\"; chmod 640 *; touch -d '2001-02-03 04:05:06.123456789Z' *
        mkdir -m 750 private; truncate -s 1G sparse; printf end >> sparse";
    dev.zg(&["run", "--get", "kept", "--", "sh", "-c", script])
        .expect_success();

    let look = |name: &[u8]| {
        fs::metadata(dev.directory().join("kept").join(OsStr::from_bytes(name)))
            .expect("it is there")
    };
    let exact = run(dev
        .command(&["job", "cat"])
        .arg(OsStr::from_bytes(b"last/\xff 1")));
    assert_eq!(
        (
            exact.text(),
            dev.zg(&["job", "cat", "last/\u{fffd} 1"]).text()
        ),
        ("x".into(), "x".into())
    );
    run(dev
        .command(&["job", "cat"])
        .arg(OsStr::from_bytes(b"last/\xfe 1")))
    .expect_error(3, &["no such result"]);

    let named = look(b"\xff 1");
    assert_eq!(
        (named.mode() & 0o777, named.mtime(), named.mtime_nsec()),
        (0o640, 981_173_106, 123_456_789)
    );
    assert_eq!(look(b"private").mode() & 0o777, 0o750);
    let sparse = look(b"sparse");
    assert_eq!(sparse.len(), (1 << 30) + 3);
    assert!(sparse.blocks() < 1000, "{} blocks", sparse.blocks());
}

#[test]
#[ignore = "ci"]
fn an_empty_or_sparse_file_of_a_job_that_has_not_ended_is_an_input() {
    as_root!();
    let dev = Dev::start(1);
    let maker = dev.submit(&["--hold", "--shell", "touch empty; truncate -s 3M sparse"]);
    let [empty, sparse] = ["empty", "sparse"].map(|name| format!("job:{maker}/{name}"));
    let reader = dev.submit(&[
        "--input",
        &empty,
        "--input",
        &sparse,
        "--shell",
        "cat empty sparse | wc -c",
    ]);
    dev.zg(&["job", "release", &maker]).expect_success();
    dev.expect_finished(&reader);
    assert_eq!(dev.zg(&["job", "logs", &reader]).text(), "3145728\n");
}

#[test]
fn everything_that_a_canceled_chunk_wrote_can_be_read() {
    rootless!();
    let dev = Dev::start(1);
    dev.zg(&[
        "submit",
        "--",
        "sh",
        "-c",
        "echo data > partial; echo started; sleep 1000",
    ]);
    dev.wait_until("the chunk writes", || {
        dev.zg(&["job", "logs", "last"]).text() == "started\n"
    });
    dev.zg(&["job", "cancel", "last"]).expect_success();
    dev.wait_until("its files are stored", || {
        dev.zg(&["job", "cat", "last/partial"]).text() == "data\n"
    });
    assert_eq!(
        dev.zg(&["job", "logs", "last"]).expect_success().text(),
        "started\n"
    );
    assert_eq!(
        dev.list(&["chunk", "list", "last"], "chunks")[0]["state"],
        "canceled"
    );
    dev.zg(&["run", "--input", "job:last", "--", "true"])
        .expect_error(2, &["1 canceled chunk"]);
}

#[test]
#[ignore = "ci"]
fn other_files_can_be_read_if_a_declared_output_is_missing() {
    as_root!();
    let dev = Dev::start(1);
    let made = [
        "run",
        "--output",
        "x.bam",
        "--output",
        "x.bai",
        "--",
        "sh",
        "-c",
        "echo data > x.bam",
    ];
    assert_ne!(dev.zg(&made).code, Some(0));
    dev.wait_until("its files are stored", || {
        dev.zg(&["job", "cat", "last/x.bam"]).text() == "data\n"
    });

    assert_ne!(
        dev.zg(&[
            "run",
            "--output",
            "*.bm",
            "--",
            "sh",
            "-c",
            "echo data > y.bam"
        ])
        .code,
        Some(0)
    );
    dev.wait_until("all its files are stored", || {
        dev.zg(&["job", "cat", "last/y.bam"]).text() == "data\n"
    });

    assert_ne!(
        dev.zg(&[
            "run",
            "--retries",
            "1",
            "--",
            "sh",
            "-c",
            "echo log > log.txt; exit 3"
        ])
        .code,
        Some(0)
    );
    dev.wait_until("its log is stored", || {
        dev.zg(&["job", "cat", "last.0/log.txt", "--attempt", "1"])
            .text()
            == "log\n"
    });
}

#[test]
#[ignore = "ci"]
fn files_of_the_working_and_output_directories_are_kept() {
    as_root!();
    let dev = Dev::start(1);
    let script = "mkdir res $ZG_OUTPUT_DIR/res; echo table > res/t; echo log > $ZG_OUTPUT_DIR/res/log; echo 2 > same
        echo 2 > $ZG_OUTPUT_DIR/same; mkdir D; echo d > D/f; ln -s $PWD/D $ZG_OUTPUT_DIR/link; echo e > $(printf 'M\\374')";
    for sandbox in [&["--host-tmp"][..], &["--no-sandbox"]] {
        let differ = [
            &["run"],
            sandbox,
            &[
                "--",
                "sh",
                "-c",
                "echo 1 > same; echo 2 > $ZG_OUTPUT_DIR/same",
            ],
        ]
        .concat();
        dev.zg(&differ).expect_error(1, &["'same' is not kept"]);
        dev.zg(&[&["run"], sandbox, &["--", "sh", "-c", script]].concat())
            .expect_success();
        let print = |path: &str| dev.zg(&["job", "cat", path]).expect_success().text();
        assert_eq!(
            print("last/res") + &print("last/same") + &print("last/link"),
            "log\ntable\n2\nd\n"
        );
        assert_eq!(print("last/M*"), "e\n", "a name that is not text");
    }
}

#[test]
#[ignore = "ci"]
fn symlinks_are_followed_inside_the_results() {
    as_root!();
    let dev = Dev::start(1);
    let script = "echo $ZG_CHUNK > part; ln -s part latest; mkdir d; mv part d; ln -sf d/part latest; ln -s d dir";
    dev.zg(&[
        "run", "--name", "..", "--array", "1-3", "--", "sh", "-c", script,
    ])
    .expect_success();
    assert_eq!(
        dev.zg(&["job", "cat", "last/latest"])
            .expect_success()
            .text(),
        "1\n2\n3\n"
    );

    let job = dev.json(&["job", "info", "last"])["job"]["number"].to_string();
    let run = |input: &str, script: &str| {
        let input = format!("job:{job}{input}");
        dev.zg(&["run", "--input", &input, "--", "sh", "-c", script])
            .expect_success()
            .text()
    };
    assert_eq!(
        run("/*/latest:all", "cat all") + &run("/latest:all", "cat all"),
        "1\n2\n3\n1\n2\n3\n"
    );
    assert_eq!(
        run(".2/latest", "cat latest") + &run(".2/dir", "cat dir/part"),
        "2\n2\n"
    );
    assert_eq!(
        run("/3:three", "cat three/latest") + &run("", "cat job-*/1/latest"),
        "3\n1\n"
    );
}

#[test]
#[ignore = "ci"]
fn a_chunk_can_read_the_same_numbered_chunk_of_another_job() {
    as_root!();
    let dev = Dev::start(1);
    dev.zg(&[
        "run",
        "--array",
        "1-3",
        "--",
        "sh",
        "-c",
        "echo $ZG_CHUNK > part",
    ])
    .expect_success();
    let next = [
        "run",
        "--array",
        "1-3",
        "-I",
        "N",
        "--input",
        "job:last.N/part:cN",
        "--",
        "cat",
        "cN",
    ];
    dev.zg(&next).expect_success();
    assert_eq!(
        dev.zg(&["job", "logs", "last"]).expect_success().text(),
        "1\n2\n3\n"
    );
}

#[test]
#[ignore = "ci"]
fn results_with_holes_are_inputs_too() {
    as_root!();
    let dev = Dev::start(1);
    let script = "printf end | dd of=db bs=1M seek=3 2>/dev/null; echo x > log";
    dev.zg(&["run", "--", "sh", "-c", script]).expect_success();
    let ran = dev.zg(&[
        "run",
        "--input",
        "job:last:made",
        "--",
        "sh",
        "-c",
        "tail -c 3 made/db; wc -c < made/db",
    ]);
    assert_eq!(ran.expect_success().text(), "end3145731\n");
}

#[test]
#[ignore = "ci"]
fn a_result_that_cannot_be_copied_is_not_an_ignored_failure() {
    as_root!();
    let dev = Dev::start(1);
    fs::create_dir_all(dev.directory().join("taken/a/b")).expect("created");
    let ran = dev.zg(&[
        "run",
        "--ignore-failures",
        "--get",
        "taken",
        "--",
        "sh",
        "-c",
        "echo a > a",
    ]);
    ran.expect_error(1, &["a: cannot write"]);
}

#[test]
#[ignore = "ci"]
fn a_job_without_files_is_not_an_error() {
    as_root!();
    let dev = Dev::start(1);
    assert!(
        dev.zg(&["run", "--get", "none", "--", "true"])
            .expect_success()
            .stderr
            .contains("has no files")
    );
    dev.zg(&[
        "run",
        "--get",
        "failed",
        "--",
        "sh",
        "-c",
        "echo a > a; exit 4",
    ])
    .expect_error(4, &["not finished"]);
    assert_eq!(
        fs::read(dev.directory().join("failed/a")).expect("it is fetched"),
        b"a\n"
    );
    dev.zg(&["run", "--input", "job:last", "--", "true"])
        .expect_error(2, &["1 failed chunk"]);
}

#[test]
#[ignore = "ci"]
fn a_path_that_is_too_long_hides_no_other_file() {
    as_root!(Program("/usr/bin/python3"));
    let dev = Dev::start(1);
    let script = "import os; open('p', 'w').write('precious')
for i in range(45): name = '%0100d' % i; os.mkdir(name); os.chdir(name)";
    dev.zg(&["run", "--", "python3", "-c", script])
        .expect_error(1, &["is not kept: its path has"]);
    assert_eq!(
        dev.zg(&["job", "cat", "last/p"]).expect_success().text(),
        "precious"
    );
}

#[test]
#[ignore = "ci"]
fn an_output_that_is_a_symlink_resolves_to_its_target() {
    as_root!();
    let dev = Dev::start(1);
    dev.zg(&[
        "run",
        "--",
        "sh",
        "-c",
        "echo w > real; ln -s real link; ln -s /etc/passwd away",
    ])
    .expect_success();
    let script = "cat link; test ! -L away";
    let ran = dev.zg(&["run", "--input", "job:last:.", "--shell", script]);
    assert_eq!(ran.expect_success().text(), "w\n");
    dev.zg(&["run", "--input", "job:last/*", "--", "true"]);
    let script = "echo w > real; ln -s real model.bin";
    dev.zg(&["run", "--output", "model.bin", "--", "sh", "-c", script])
        .expect_success();
    assert_eq!(
        dev.zg(&["job", "cat", "last/model.bin"])
            .expect_success()
            .text(),
        "w\n"
    );
}

#[test]
fn the_outputs_of_a_running_program_are_saved() {
    rootless!();
    let dev = Dev::start(1);
    let script = "echo started; cd $ZG_OUTPUT_DIR; echo 1 > state; sleep 2; echo 2 > state; ln -s state last; sleep 1000";
    dev.submit(&["--checkpoint=500ms", "--", "sh", "-c", script]);
    dev.wait_until("both states were saved", || {
        dev.zg(&["job", "cat", "last.0/last"]).text() == "2\n"
    });
    assert_eq!(
        dev.zg(&["job", "logs", "last.0", "--attempt", "1"]).text(),
        "started\n"
    );
    dev.zg(&["job", "cancel", "last"]).expect_success();
}

#[test]
#[ignore = "ci"]
fn files_of_a_run_on_a_killed_worker_can_be_read() {
    as_root!();
    let dev = Dev::start(1);
    let script = "test $ZG_ATTEMPT = 2 && exit; echo data > result; echo out > $ZG_OUTPUT_DIR/out; echo log; sleep 1000";
    let job = dev.submit(&["--", "sh", "-c", script]);
    dev.wait_until("the chunk writes", || {
        dev.zg(&["job", "logs", &job]).text() == "log\n"
    });
    let of_attempt = |attempt| dev.zg(&["job", "logs", &job, "--attempt", attempt]).text();
    assert_eq!([of_attempt("1"), of_attempt("2")], ["log\n", ""]);

    // Once a second, a worker records each run in the slot's file `run`. A first byte of 1 marks a
    // valid record.
    let slots = || {
        fs::read_dir(dev.cluster.join("worker1/slot"))
            .expect("it reads")
            .flatten()
    };
    let is_noted = || {
        slots()
            .any(|slot| fs::read(slot.path().join("run")).is_ok_and(|run| run.first() == Some(&1)))
    };
    dev.wait_until("the worker has recorded the run", is_noted);

    dev.signal("worker1", libc::SIGKILL);
    let print = |path: &str| {
        dev.zg(&["job", "cat", &format!("{job}.0/{path}"), "--attempt", "1"])
            .text()
    };
    dev.wait_until("its files are stored", || {
        print("result") + &print("out") == "data\nout\n"
    });

    let logs = |stream: &[&str]| {
        dev.zg(&[
            &["job", "logs", &format!("{job}.0"), "--attempt", "1"],
            stream,
        ]
        .concat())
            .text()
    };
    assert_eq!(logs(&[]), "log\n");
    assert_eq!(
        logs(&["--stderr"]),
        "zg: the worker stopped while this program was running\n"
    );
    dev.expect_finished(&job);
}

#[test]
fn a_failed_chunk_keeps_only_the_requested_outputs() {
    rootless!();
    let dev = Dev::start(1);
    for (keep, files, log) in [
        ("all", "x\n", "log\n"),
        ("streams", "", "log\n"),
        ("none", "", ""),
    ] {
        let script = "echo log; echo x > file; exit 3";
        assert_eq!(
            dev.zg(&["run", "--keep", keep, "--", "sh", "-c", script])
                .code,
            Some(3)
        );
        let read = (
            dev.zg(&["job", "cat", "last/file"]).text(),
            dev.zg(&["job", "logs", "last"]).text(),
        );
        assert_eq!(read, (files.to_owned(), log.to_owned()), "{keep}");
    }
    dev.zg(&["run", "--keep", "some", "--", "true"])
        .expect_error(2, &["all, streams or none"]);
}

#[test]
fn a_shell_sees_the_files_of_a_chunk() {
    rootless!(UserNamespaces);
    let dev = Dev::start(1);
    let script = "echo data > state; export X=1; test $ZG_CHUNK = 1 && exit 3; sleep 1000";
    let job = dev.submit(&["--no-input", "--array", "1-2", "--shell", script]);
    let shell = |chunk: u32, command: &str| {
        dev.zg(&[
            "job",
            "shell",
            &format!("{job}.{chunk}"),
            "--",
            "sh",
            "-c",
            command,
        ])
    };

    dev.wait_until("the second chunk runs", || {
        shell(2, "cat state").text() == "data\n"
    });
    assert_eq!(
        shell(
            2,
            "pwd; echo $ZG_CHUNK; echo more > file; ls /zg/work; exit 7"
        )
        .text(),
        "/zg/work\n2\nfile\nstate\n"
    );
    assert_eq!(shell(2, "exit 7").code, Some(7));
    shell(2, "no-such-program").expect_error(127, &[]);

    let both = shell(2, "echo out; echo err >&2; sleep 777 & exit 3");
    assert_eq!(
        (both.code, both.text().as_str(), both.stderr.as_str()),
        (Some(3), "out\n", "err\n")
    );

    dev.wait_until("the files of the first chunk are stored", || {
        shell(1, "cat state").text() == "data\n"
    });
    dev.zg(&["job", "shell", &job])
        .expect_error(2, &["2 chunks", &format!("{job}.1")]);
    dev.zg(&["job", "cancel", &job]).expect_success();
}

#[test]
#[ignore = "ci"]
fn a_damaged_result_does_not_hide_its_neighbours() {
    as_root!();
    let dev = Dev::start(1);
    dev.zg(&[
        "run",
        "--name",
        "four",
        "--array",
        "1-4",
        "--",
        "sh",
        "-c",
        "echo result $ZG_CHUNK > part",
    ])
    .expect_success();

    let chunks = dev.chunks("last");
    let place = chunks[2]["outputs"][0]["file"]
        .as_str()
        .expect("an address")
        .to_owned();
    let (file, piece) = place.split_once('@').expect("it is a part of a file");
    let offset: usize = piece
        .split('+')
        .next()
        .and_then(|offset| offset.parse().ok())
        .expect("an offset");
    let stored = &dev.path_in("storage1", file);
    let mut bytes = fs::read(stored).expect("read");
    assert_eq!(&bytes[offset..offset + 9], b"result 3\n");
    bytes[offset] ^= 1;
    fs::set_permissions(stored, PermissionsExt::from_mode(0o600)).expect("it is ours");
    fs::write(stored, &bytes).expect("it is ours");

    for _ in 0..2 {
        let check = dev.zg(&["file", "fsck", file]);
        assert!(
            check.code == Some(1) && check.text().contains("1 are lost"),
            "{}",
            check.text()
        );
        assert_eq!(dev.chunks("last").len(), 4);
        dev.zg(&["job", "get", "last"]).expect_error(1, &["3/part"]);
        let read = |chunk: u32| {
            fs::read_to_string(dev.directory().join(format!("four/{chunk}/part"))).ok()
        };
        let expected = [1, 2, 4].map(|chunk| Some(format!("result {chunk}\n")));
        assert_eq!(([1, 2, 4].map(read), read(3)), (expected, None));
    }

    let four = dev.job("last")["number"].to_string();
    let cat = |results: &str| {
        let input = format!("job:{four}{results}");
        dev.zg(&[
            "run",
            "--input",
            &input,
            "--",
            "sh",
            "-c",
            "cat part || cat four/*/part",
        ])
    };
    let missing = ["the input from job 1", "no storage node has the file"];
    cat("").expect_error(126, &missing);

    // Workers do not read damaged files. Which results share a file depends on when they end.
    for (record, chunk) in chunks.iter().zip(1..) {
        let place = record["outputs"][0]["file"].as_str().expect("an address");
        for results in [format!("/{chunk}/part"), format!(".{chunk}/part")] {
            if place.starts_with(file) {
                cat(&results).expect_error(126, &missing);
            } else {
                let text = cat(&results).expect_success().text();
                assert_eq!(text, format!("result {chunk}\n"));
            }
        }
    }
}

mod soak {
    use super::*;

    #[test]
    #[ignore = "soak"]
    fn results_of_a_large_array_are_listed_on_first_access() {
        as_root!();
        let dev = Dev::start(1);
        let make = "test $ZG_CHUNK = 7 || { mkdir d; echo $ZG_CHUNK > d/part; }
        test $ZG_CHUNK != 9 || printf end | dd of=sparse bs=1M seek=3 2>/dev/null";
        let parts = dev.submit(&["--array", "1-1100", "--", "sh", "-c", make]);
        dev.expect_finished(&parts);

        let input = format!("job:{parts}:parts");
        let script = "ls parts | wc -l; cat parts/0600/d/part; ls parts/0007; cat parts/*/d/part | sort -n | tail -1; \
                  tail -c 3 parts/0009/sparse; wc -c < parts/0009/sparse
                  echo more >> parts/0003/d/part; wc -l < parts/0003/d/part";
        for sandbox in ["--host-tmp", "--no-sandbox"] {
            let script = if sandbox == "--host-tmp" {
                script
            } else {
                script.lines().next().expect("a line")
            };
            let ran = dev
                .zg(&["run", sandbox, "--input", &input, "--", "sh", "-c", script])
                .expect_success();
            let lines: Vec<&str> = ran
                .stdout
                .split(|byte| *byte == b'\n')
                .map(|line| std::str::from_utf8(line).unwrap_or("?"))
                .collect();
            assert_eq!(
                lines[..4],
                ["1100", "600", "1100", "end3145731"],
                "{}",
                ran.stderr
            );
            assert!(sandbox != "--host-tmp" || lines[4] == "2");
        }

        let user = dev.submit(&["--input", &input, "--", "sleep", "1000"]);
        dev.zg(&["job", "forget", &parts])
            .expect_error(2, &[&format!("job {user} uses the results of job {parts}")]);
        dev.zg(&["job", "cancel", &user]).expect_success();
        dev.zg(&["job", "forget", &parts]).expect_success();
    }
}
