//! `cargo xtask screenshot`: takes the pictures of the web page and of a terminal for README.md.

use crate::cluster::{self, DevCluster};
use crate::{Result, root, run, setup};

/// Jobs for the page to show: name, array, command.
const JOBS: &[(&str, &str, &str)] = &[
    ("simulate-weather", "1-2000", "sleep 0.5"),
    ("render-film", "1-600", "sleep 0.4; head -c 20000 /dev/urandom | base64"),
    ("align-genomes", "1-300", "sleep 0.3; echo aligned sample $ZG_CHUNK"),
    ("train-models", "1-12", "sleep 2; test $ZG_CHUNK != 7"),
];

pub(crate) fn screenshot() -> Result {
    setup::install(&[&[setup::LIBZMQ], setup::BROWSER].concat())?;
    let programs = cluster::build("demo", &[])?;
    let cluster = DevCluster::start(&programs, "screenshot", &["--workers", "4", "--cpus", "2"])?;
    let page = cluster.page()?;
    for (name, array, script) in JOBS {
        cluster.zg(&["submit", "--name", name, "--array", array, "--", "sh", "-c", script])?;
    }
    let (picture, profile) = (root().join("doc/web-page.png"), cluster.folder.join("browser"));
    let arguments = ["xtask/src/screenshot.py", &page, &picture.to_string_lossy(), &profile.to_string_lossy()];
    run("/usr/bin/python3", &arguments)?;
    cluster.stop()?;

    let cluster = DevCluster::start(&programs, "terminal", &[])?;
    let (programs, dir) = (programs.to_string_lossy(), cluster.folder.join("cluster"));
    run("/usr/bin/python3", &["xtask/src/terminal.py", &programs, &dir.to_string_lossy(), "doc/terminal.svg"])?;
    cluster.stop()
}
