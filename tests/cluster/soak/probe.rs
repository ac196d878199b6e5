//! A record of what a program sees, and of which results it leaves, for each way of starting it
//! (plain, sandbox, crun, Docker) and of giving it files (overlay, overlay on the machine, copies).

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use insta::assert_snapshot;

use super::docker::Engine;
use crate::support::{Dev, an_image, run, short_directory};

const PROBE: &str = r#"
say() {
    echo "$*" | busybox sed -E 's,/[^ ]*/(slot|view)/[0-9]+-[0-9a-f]+(/zg)?,SLOT,g
        s,[^ ]*/jobs?/[0-9a-f-]+(/files)?,INPUTS,g; s,/tmp/zg-test-[^/]*/f,WORKER,'
}
try() { if (eval "$1") 2> /dev/null; then say "can: $1"; else say "cannot: $1"; fi; }

say "pwd $(pwd -P), home $HOME, tmp $TMPDIR"
say "in $ZG_INPUT_DIR, out $ZG_OUTPUT_DIR, scratch $ZG_SCRATCH_DIR, arguments $*"
say $(busybox find . ../data | busybox sort | busybox xargs busybox stat -c '%n:%a')  2> /dev/null
say $(ls "$ZG_OUTPUT_DIR/..")
try 'cat "$ZG_INPUT_DIR/changed" > /dev/null'
row=$1; try 'cat "$row" > /dev/null'

echo more >> changed; echo new > new; : >> opened; busybox rm deleted
busybox rm -r replaced; busybox mkdir replaced empty; echo new > replaced/new
busybox ln -s new relative; busybox ln -s "$PWD/new" absolute; busybox ln -s opened to-input
echo tmp > "$TMPDIR/tmp"; busybox ln -s "$TMPDIR/tmp" to-tmp
echo out > "$ZG_OUTPUT_DIR/out"
try 'echo new > ../data/new'
try 'busybox rm ../data/row'
"#;

const JOBS: [&str; 8] = [
    "",
    "--copy",
    "--checkpoint",
    "--cache",
    "--output=new --output=replaced",
    "--each-file=../data/r*",
    "--each-file=../data/r* --copy",
    "--no-input --input=[cdopr]*",
];

/// Returns the working directory in a new project.
fn a_project(home: &Path) -> PathBuf {
    let project = home.join("project");
    for name in [
        "changed",
        "opened",
        "deleted",
        "replaced/old",
        "../data/row",
    ] {
        let path = project.join("src").join(name);
        fs::create_dir_all(path.parent().expect("it has one")).expect("made");
        fs::write(path, "old\n").expect("written");
    }
    shell("git init -q", &project);
    fs::write(project.join("src/probe"), PROBE).expect("written");
    symlink("../data", project.join("src/link")).expect("linked");
    project.join("src")
}

/// Lists the files below `directory` with their modes and contents.
fn list(top: &Path, directory: &Path, lines: &mut Vec<String>) {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let mut paths: Vec<_> = entries.map(|entry| entry.path()).collect();
    paths.sort();

    for path in paths {
        let name = path.strip_prefix(top).expect("it is below").display();
        let found = path.symlink_metadata().expect("it exists");
        if let Ok(target) = path.read_link() {
            lines.push(format!("result {name} -> {}", target.display()));
        } else if let Ok(text) = fs::read_to_string(&path) {
            let mode = found.permissions().mode() & 0o777;
            lines.push(format!("result {name} {mode:o} {text:?}"));
        } else if path.read_dir().expect("a directory").next().is_none() {
            lines.push(format!("result {name}/"));
        }
        if found.is_dir() {
            list(top, &path, lines);
        }
    }
}

/// Runs the probe, and returns its output and its results.
fn probe(dev: &Dev, options: &str) -> String {
    // Directories below /tmp are no part of a workspace.
    let home = tempfile::tempdir_in("/home").expect("a directory");
    let home = home.path();
    let directory = a_project(home);
    let row = home.join("project/data/row");

    let zg = |words: &[&str]| run(dev.command(words).env("HOME", home).current_dir(&directory));
    let mut words = vec!["run"];
    words.extend(options.split_whitespace());
    words.extend(["--", "sh", "probe", row.to_str().expect("text")]);
    let output = zg(&words);

    let output = output.expect_success().text();
    let mut lines: Vec<_> = output.lines().map(str::to_owned).collect();
    let chunks = dev.chunks("last");
    for output in chunks[0]["outputs"].as_array().into_iter().flatten() {
        let name = output["name"].as_str().expect("text");
        lines.extend(
            name.strip_prefix(".zg/deleted")
                .map(|path| format!("deleted {path}")),
        );
    }

    let results = home.join("results");
    zg(&["get", "last", results.to_str().expect("text")]);
    list(&results, &results, &mut lines);

    let home = home.to_str().expect("text");
    lines.join("\n").replace(&home[1..], "HOME")
}

fn shell(script: &str, directory: &Path) {
    let mut command = Command::new("sh");
    run(command.args(["-ec", script]).current_dir(directory)).expect_success();
}

#[test]
#[ignore = "soak"]
fn each_kind_of_worker_shows_the_recorded_files_and_returns_the_recorded_results() {
    as_root!(Program("crun"), Program("dockerd"), Program("/bin/busybox"));
    let engine = Engine::start();
    let docker = format!("docker_socket = '{}'", engine.socket.display());

    // An overlay cannot be the upper layer of another one.
    let outside = short_directory();
    let outside = outside.path();
    let no_overlay = format!("scratch_dir = '{}/merged'", outside.display());
    let image = an_image(outside, "image", r#"{"Env":["PATH=/bin"]}"#, &[]);
    let image = format!("--image={}", image.display());

    let workers = [
        ("sandbox", String::new(), ""),
        ("sandbox, no mount", "fuse = false".into(), ""),
        ("sandbox, no overlay", no_overlay.clone(), ""),
        ("no sandbox", "sandbox = false".into(), ""),
        ("crun", String::new(), &image),
        ("Docker", docker.clone(), &image),
        (
            "Docker, no overlay",
            format!("{docker}\n{no_overlay}"),
            &image,
        ),
    ];

    // The cases that have given each record.
    let mut records = BTreeMap::<String, Vec<String>>::new();
    for (kind, settings, image) in workers {
        let dev = Dev::start(1);
        shell(
            "rm -rf lower upper work; mkdir -p lower upper work merged
             mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work none merged",
            outside,
        );
        dev.configure(&["worker1"], |own| {
            let own = own
                .replace("\nfuse = true", "")
                .replace("\nsandbox = true", "");
            format!("{settings}\n{own}")
        });
        dev.map_to_root();

        for options in JOBS {
            let record = probe(&dev, &format!("{options} {image}"));
            let title = format!("# {kind}: {options}");
            records.entry(record).or_default().push(title);
        }
        drop(dev);
        shell("umount -l merged", outside);
    }

    let sections = records.iter().map(|(record, titles)| {
        let titles: Vec<_> = titles.iter().map(|title| title.trim_end()).collect();
        format!("{}\n{record}\n", titles.join("\n"))
    });
    assert_snapshot!("probe", sections.collect::<Vec<_>>().join("\n"));
}
