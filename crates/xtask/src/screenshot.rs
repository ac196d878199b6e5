//! `cargo xtask screenshot`: takes the pictures of the web page and of a terminal for README.md.

use crate::cluster::{self, DevCluster};
use crate::{Result, root, run, setup};

/// Jobs for the page to show: owner, name, options, command.
const JOBS: &[(&str, &str, &str, &str)] = &[
    (
        "ann",
        "train-models",
        "--param lr=0.1,0.01 --param seed=1-6",
        "sleep 2; test $ZG_CHUNK != 7",
    ),
    (
        "bob",
        "align-genomes",
        "--array 1-100",
        "sleep 0.3; echo aligned sample $ZG_CHUNK",
    ),
    ("ann", "simulate-weather", "--array 1-2000", "sleep 0.5"),
    (
        "bob",
        "render-film",
        "--array 1-900 --mem 200M",
        "sleep 0.4; head -c 20000 /dev/urandom | base64",
    ),
    ("bob", "encode-film", "--after render-film", "echo encoded"),
];

pub(crate) fn screenshot() -> Result {
    setup::install(&[&[setup::LIBZMQ], setup::BROWSER].concat())?;
    let programs = cluster::build("demo", &[])?;
    let options = [
        "--workers",
        "4",
        "--cpus",
        "2",
        "--user",
        "ann",
        "--user",
        "bob",
    ];
    let cluster = DevCluster::start(&programs, "screenshot", &options)?;
    let page = cluster.page()?;
    // `zg dev` prints this line when it has added the accounts.
    cluster.printed_after("user bob: ")?;
    for (owner, name, options, script) in JOBS {
        let login = cluster
            .folder
            .join("cluster/users")
            .join(owner)
            .to_string_lossy()
            .into_owned();
        let options: Vec<&str> = options.split(' ').collect();
        let submit = ["--cluster", &login, "submit", "--no-input", "--name", name];
        cluster.zg(&[&submit[..], &options, &["--", "sh", "-c", script]].concat())?;
    }
    let (picture, profile) = (
        root().join("doc/web-page.png"),
        cluster.folder.join("browser"),
    );
    let arguments = [
        "crates/xtask/src/screenshot.py",
        &page,
        &picture.to_string_lossy(),
        &profile.to_string_lossy(),
    ];
    run("/usr/bin/python3", &arguments)?;
    cluster.stop()?;

    let cluster = DevCluster::start(&programs, "terminal", &[])?;
    let (programs, dir) = (programs.to_string_lossy(), cluster.folder.join("cluster"));
    run(
        "/usr/bin/python3",
        &[
            "crates/xtask/src/terminal.py",
            &programs,
            &dir.to_string_lossy(),
            "doc/terminal.svg",
        ],
    )?;
    cluster.stop()
}
