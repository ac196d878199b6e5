//! `cargo xtask demo`: a cluster on this machine runs a sweep of `examples/first-project`, and
//! prints its table of results.
//!
//! Each row must equal what the same command prints without a cluster.

use std::path::Path;
use std::process::Command;

use crate::cluster::{self, DevCluster};
use crate::{Result, output_of, setup};

/// The largest rate diverges, so its rows show how the table treats `NaN`.
const SWEEP: &str = "run --name sweep --param lr=2,0.3,0.1,0.01,0.001 --param seed=1-3 -- \
                     python3 train.py --lr {lr} --seed {seed}";
const TABLE: &str = "table sweep --sort loss";

const NEXT_STEPS: &str = "  zg up                         # start a cluster on this computer
  cd examples/first-project
  zg run -- python3 train.py    # run a program on it
  zg ui                         # open the dashboard
  zg down                       # stop the cluster";

pub(crate) fn demo() -> Result {
    setup::require(&[setup::program("/usr/bin/python3", "python3")])?;
    let programs = cluster::build()?;
    let cluster = DevCluster::start(&programs, "demo", &["--workers", "2", "--no-gateway"])?;
    let project = cluster.copy_first_project()?;

    println!("\nexamples/first-project fits a line to points, and knows nothing of clusters.");
    println!("A cluster with two workers tries five learning rates, each with three seeds:\n");
    println!("$ zg {SWEEP}");
    output_of(&mut cluster.command(&project, SWEEP))?;

    println!("$ zg {TABLE}");
    let status = cluster.command(&project, TABLE).status();
    if !status.is_ok_and(|status| status.success()) {
        return Err("zg table has failed".to_owned());
    }

    let table = output_of(&mut cluster.command(&project, &format!("--json {TABLE}")))?;
    compare_with_local_runs(&project, &table)?;
    cluster.stop()?;

    println!("\nEach loss matches a local run. Now try it yourself:\n");
    println!("  export PATH=\"{}:$PATH\"", programs.display());
    println!("{NEXT_STEPS}");
    Ok(())
}

fn compare_with_local_runs(project: &Path, table: &str) -> Result {
    let table = cluster::parse(table)?;
    let rows = table["rows"].as_array().filter(|rows| !rows.is_empty());

    for row in rows.ok_or("the table has no rows")? {
        let cell = |name: &str| row[name].as_str().unwrap_or_default();
        let mut train = Command::new("python3");
        train.args(["train.py", "--lr", cell("lr"), "--seed", cell("seed")]);

        let local = output_of(train.current_dir(project).env("PATH", cluster::SYSTEM_PATH))?;
        if local.trim() != cell("last_line") {
            return Err(format!(
                "a local run prints {local}, but the cluster has {row}"
            ));
        }
    }
    Ok(())
}
