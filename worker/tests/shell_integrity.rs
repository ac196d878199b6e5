//! A chunk fails if it may have missed an input or read wrong data, even if its program succeeds.

use std::fs;
use std::path::Path;
use std::time::Duration;

use crate::site::mounted::{MIB, Mounted, bytes, flip, script_over, signal, stored};
use crate::site::wait_until;
use rustix::process::Signal;
use wire::job::{Input, JobSpec};
use wire::{ArraySpec, Cause, FileId, JobId};

const SUM: &str = "cksum <\"$ZG_INPUT_DIR/f\"";

/// A script that writes a line to `printed`, and continues when `go` exists.
fn waits(printed: &Path, go: &Path) -> String {
    format!(
        "echo begun >'{}'; until [ -e '{}' ]; do sleep 0.01; done",
        printed.display(),
        go.display()
    )
}

/// Assigns chunks of a job with several chunks, numbered from 0.
fn assign(
    mounted: &mut Mounted,
    job: JobId,
    first: u32,
    count: u32,
    inputs: &[(FileId, Input)],
    script: &str,
) {
    let array = ArraySpec::parse("0-9").expect("an array");
    let spec = JobSpec {
        array,
        ..script_over(inputs, script)
    };
    let files: Vec<FileId> = inputs.iter().map(|(file, _)| *file).collect();
    mounted.site.assign(job, first, count, b"", &files, &spec);
}

fn cause(mounted: &mut Mounted, job: JobId, chunk: u32) -> Cause {
    mounted.site.until("the result", |site| {
        site.results.contains_key(&(job, chunk))
    });
    mounted.site.results[&(job, chunk)].cause
}

#[test]
fn a_chunk_runs_again_if_its_open_input_is_changed() {
    xtask::needs!(Root, Fuse);
    let mut mounted = Mounted::new();
    let mut running = mounted.site.start_in_cluster();
    let inputs = [(b"f", 9 * MIB), (b"p", 24 * MIB), (b"s", 40_000)];
    let inputs = inputs.map(|(name, length)| mounted.input(&bytes(length), name));
    let sum = "cd \"$ZG_INPUT_DIR\"; dd if=p bs=1M skip=10 count=1 status=none | cksum; cksum f s";
    let (_, right, _) = mounted.run(&inputs, sum);
    let (_, right_sum, _) = mounted.run(&inputs, SUM);
    // The program exits with 9 on wrong data, but the cause must show that the worker detected the
    // change itself.
    let is_right = format!("[ \"$(cksum <&3)\" = '{}' ] || exit 9", right_sum.trim());
    let closed = format!("{is_right}; exec 3<&-; sleep 0.3");
    let (printed, go) = (mounted.site.path("printed"), mounted.site.path("go"));
    let part = mounted
        .site
        .path("data/cache/partial")
        .join(format!("{}.part", inputs[1].0));
    // Four ways to read the input: with FUSE passthrough; with passthrough, closing the file long
    // before the program ends; through the worker from a partly cached file; and through the worker
    // from a fully cached file, where every read is verified.
    let ways = [
        (&inputs[0], "exec 3<f", &*is_right, Cause::Interrupted),
        (&inputs[0], "exec 3<f", &closed, Cause::Interrupted),
        (
            &inputs[1],
            "exec 3<p",
            "dd bs=1M skip=10 count=1 <&3 >/dev/null; true",
            Cause::Interrupted,
        ),
        (
            &inputs[2],
            "dd if=s iflag=nocache count=0 status=none; exec 3<s",
            "cksum f s >&2 <&3; true",
            Cause::None,
        ),
    ];
    for (input, open, read, expected) in ways {
        let script = format!(
            "cd \"$ZG_INPUT_DIR\"; {open}; {}; {read}",
            waits(&printed, &go)
        );
        let job = JobId::now();
        assign(&mut mounted, job, 0, 1, &inputs, &script);
        mounted.site.until("the file is open", |_| printed.exists());
        let path = if input.1.path.as_bytes() == b"p" {
            part.clone()
        } else {
            stored(&mounted, input)
        };
        flip(&path, 10 * MIB as u64 % input.1.file_length + 5);
        fs::write(&go, "").expect("written");
        assert_eq!(cause(&mut mounted, job, 0), expected, "{read}");
        let _ = (fs::remove_file(&printed), fs::remove_file(&go));
        assert_eq!(
            mounted.run(&inputs, sum),
            (Cause::None, right.clone(), String::new()),
            "the next chunk reads correct data"
        );
    }
    // A chunk that only read correct data succeeds.
    assert_eq!(
        mounted.run(&inputs, sum),
        (Cause::None, right, String::new())
    );
    assert_eq!(running.terminate(), Some(0));
}

#[test]
fn a_changed_input_is_detected_even_if_its_modification_time_is_restored() {
    xtask::needs!(Root, Fuse);
    let mut mounted = Mounted::new();
    let mut running = mounted.site.start_in_cluster();
    let inputs = [mounted.input(&bytes(9 * MIB), b"f")];
    let (_, right, _) = mounted.run(&inputs, SUM);
    let (printed, go) = (mounted.site.path("printed"), mounted.site.path("go"));
    let job = JobId::now();
    let is_right = format!("[ \"$(cksum <&3)\" = '{}' ] || exit 9", right.trim());
    let script = format!(
        "exec 3<\"$ZG_INPUT_DIR/f\"; {}; {is_right}",
        waits(&printed, &go)
    );
    assign(&mut mounted, job, 0, 1, &inputs, &script);
    mounted.site.until("the file is open", |_| printed.exists());
    let path = stored(&mounted, &inputs[0]);
    let modified = fs::metadata(&path)
        .and_then(|it| it.modified())
        .expect("it has a time");
    flip(&path, 5 * MIB as u64);
    let times = fs::FileTimes::new().set_modified(modified);
    fs::File::open(&path)
        .and_then(|file| file.set_times(times))
        .expect("we own it");
    fs::write(&go, "").expect("written");
    assert_eq!(cause(&mut mounted, job, 0), Cause::Interrupted);
    assert_eq!(
        mounted.run(&inputs, SUM),
        (Cause::None, right, String::new()),
        "the next chunk reads correct data"
    );
    assert_eq!(running.terminate(), Some(0));
}

#[test]
fn chunks_that_lost_their_mount_run_again_and_the_next_ones_succeed() {
    xtask::needs!(Root, Fuse);
    let mut mounted = Mounted::new();
    let mut running = mounted.site.start_in_cluster();
    let inputs = [mounted.input(&bytes(9 * MIB), b"f")];
    let (_, right, _) = mounted.run(&inputs, SUM);
    let printed = mounted.site.path("printed");
    let read = "while cat \"$ZG_INPUT_DIR/f\" >/dev/null 2>&1; do :; done";
    let script = format!(
        "[ $ZG_CHUNK = 2 ] && exec {SUM}; echo >>'{}'; {read}; exit $ZG_CHUNK",
        printed.display()
    );
    let job = JobId::now();
    // There are two slots: the third chunk starts when one of the others has ended.
    assign(&mut mounted, job, 0, 3, &inputs, &script);
    mounted.site.until("both chunks read", |_| {
        fs::read(&printed).is_ok_and(|printed| printed.len() == 2)
    });
    signal(running.child.id(), Signal::STOP);
    wait_until("the mount is gone", Duration::from_secs(15), || {
        mounted.listed().is_empty()
    });
    std::thread::sleep(Duration::from_secs(1));
    signal(running.child.id(), Signal::CONT);
    for chunk in [0, 1] {
        assert_eq!(
            cause(&mut mounted, job, chunk),
            Cause::Interrupted,
            "{chunk}"
        );
    }
    assert_eq!(cause(&mut mounted, job, 2), Cause::None);
    let bundle = mounted.site.results[&(job, 2)].bundle;
    assert_eq!(mounted.site.streams(bundle).stdout(), right);
    assert_eq!(running.terminate(), Some(0));
}

#[test]
fn a_failed_read_fails_only_the_chunk_that_read() {
    xtask::needs!(Root, Fuse);
    let mut mounted = Mounted::new();
    let mut running = mounted.site.start_in_cluster();
    let (printed, go) = (mounted.site.path("printed"), mounted.site.path("go"));
    // Too large to be fetched before it is read.
    let inputs = [
        mounted.input(&bytes(9 * MIB), b"f"),
        mounted.input(b"text", b"g"),
    ];
    let [reader, idle, later] = [
        format!("setsid {SUM}; exit 0"),
        format!("until [ -e '{}2' ]; do sleep 0.01; done", go.display()),
        "exec cat \"$ZG_INPUT_DIR/g\"".to_owned(),
    ];
    let script = format!(
        "[ $ZG_CHUNK = 2 ] && {later}; echo >>'{}'; until [ -e '{}' ]; do sleep 0.01; done
         [ $ZG_CHUNK = 0 ] && {{ {reader}; }}; {idle}",
        printed.display(),
        go.display()
    );
    let job = JobId::now();
    assign(&mut mounted, job, 0, 2, &inputs, &script);
    mounted.site.until("both run", |_| {
        fs::read(&printed).is_ok_and(|printed| printed.len() == 2)
    });
    mounted.site.store.evict(inputs[0].0).expect("it exists");
    fs::write(&go, "").expect("written");
    assert_eq!(cause(&mut mounted, job, 0), Cause::InputMissing);
    assign(&mut mounted, job, 2, 1, &inputs, &script);
    assert_eq!(cause(&mut mounted, job, 2), Cause::None, "it started later");
    fs::write(mounted.site.path("go2"), "").expect("written");
    assert_eq!(
        cause(&mut mounted, job, 1),
        Cause::None,
        "it has read nothing"
    );
    assert_eq!(running.terminate(), Some(0));
}
