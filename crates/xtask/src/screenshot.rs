//! `cargo xtask screenshot`: takes the picture of a sweep for README.md.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use crate::cluster::{self, DevCluster};
use crate::{Result, output_of, root, run, setup};

/// One file is missing, and the largest rate diverges.
const SWEEP: &str = "submit --name fit --param lr=2,0.2,0.1,0.03,0.01,0.003,0.001,0.0003 \
                     --param site=north,south,west,east --param seed=1-5 -- \
                     python3 train.py data/{site}.csv --lr {lr} --seed {seed} --plot fit.svg";

pub(crate) fn screenshot() -> Result {
    setup::require(setup::BROWSER)?;
    let python = setup::PYTEST_FOR_CI.python()?;
    let programs = cluster::build()?;
    let cluster = DevCluster::start(&programs, "screenshot", &[])?;
    let project = cluster.copy_first_project()?;

    output_of(&mut cluster.command(&project, SWEEP))?;
    // It fails, because some chunks do.
    let _ = output_of(&mut cluster.command(&project, "wait fit"));

    let mut ui = cluster.command(&project, "-q ui fit");
    let ui = ui.env("BROWSER", "true").stdout(Stdio::piped()).spawn();
    let mut ui = ui.map_err(|error| format!("cannot start zg ui: {error}"))?;
    let mut page = String::new();
    // Without an address, the script fails.
    let _ = BufReader::new(ui.stdout.take().expect("it is piped")).read_line(&mut page);

    let page = format!("{}?sort=loss", page.trim());
    let picture = root().join("doc/guides/dashboard.png");
    let profile = cluster.directory.join("browser");
    let arguments = [
        "crates/xtask/src/screenshot.py",
        &page,
        &picture.to_string_lossy(),
        &profile.to_string_lossy(),
    ];
    let taken = run(&python, &arguments);
    run("kill", &[&ui.id().to_string()])?;
    ui.wait()
        .map_err(|error| format!("cannot stop zg ui: {error}"))?;

    taken?;
    cluster.stop()
}
