//! The names that an account chooses for its workers and projects do not affect other accounts.

use serde_json::Value;

use crate::support::{Dev, Http, Process, check_all_lists, role_command, shell};

fn json(dev: &Dev, line: &str) -> Value {
    serde_json::from_slice(&shell(dev, line).expect_success().stdout).expect("JSON")
}

/// Starts a worker of mal with this name.
fn worker_of_mal(dev: &Dev, name: &str) -> Process {
    let invite = format!("by mal invite worker; mv worker.invitation ../mal-{name}.invitation");
    shell(dev, &invite).expect_success();

    let dir = dev.directory().join(format!("mal-{name}"));
    let mut command = role_command("zg-worker");
    command.arg("--join").arg(dir.with_extension("invitation"));
    command.arg("--dir").arg(&dir).args(["--name", name]);
    let worker = Process::of(&mut command, &dir.with_extension("log"));

    let is_up = |node: &Value| node["full_name"] == format!("mal/{name}") && node["state"] == "up";
    dev.wait_until("it is up", || dev.nodes().iter().any(is_up));
    worker
}

#[test]
#[ignore = "ci"]
fn the_name_of_a_worker_shadows_no_node_of_the_cluster() {
    as_root!();
    let dev = Dev::with_gateway(1);
    shell(&dev, "add mal; add ann").expect_success();
    let _workers = ["worker1", "gpu"].map(|name| worker_of_mal(&dev, name));

    let shown = |line: &str| json(&dev, line)["node"]["full_name"].clone();
    assert_eq!(shown("zg --json node info worker1"), "worker1");
    assert_eq!(shown("zg --json node info mal/worker1"), "mal/worker1");
    assert_eq!(shown("by mal --json node info gpu"), "mal/gpu");

    let http = Http::of(&dev);
    let served = |word: &str| http.get(&format!("/api/v1/nodes/{word}")).json();
    assert_eq!(served("worker1")["full_name"], "worker1");
    assert_eq!(served("mal%2Fworker1")["full_name"], "mal/worker1");
    assert_eq!(served("gpu")["full_name"], Value::Null);

    // The cluster has no such node yet.
    shell(&dev, "echo x | by ann secret set KEY --allow-node gpu").expect_error(3, &["OWNER/gpu"]);
    shell(&dev, "by ann run --node gpu -- true").expect_error(2, &["OWNER/NAME"]);
    shell(&dev, "by mal run --node mal/gpu -- true").expect_success();
}

#[test]
#[ignore = "ci"]
fn the_name_of_a_project_blocks_no_other_project_and_no_account() {
    as_root!();
    let dev = Dev::with_gateway(1);
    let take = "by mal project add chem --member bob; by mal project add carol
        by mal project add phys; by mal project remove phys";
    shell(&dev, &format!("add mal; add bob; {take}")).expect_success();
    shell(&dev, "by mal project add bob/chem").expect_error(1, &["begins with mal/"]);
    shell(&dev, &format!("by mal project add {}", "a".repeat(29)))
        .expect_error(2, &["more than 32 characters"]);

    shell(&dev, "zg user add carol; zg project add phys --member bob").expect_success();
    shell(&dev, "zg user set-unix-user bob nobody:65534").expect_success();
    let charged = |word: &str| {
        let sbatch = "ZG_CLUSTER=bob $(zg slurm links)/sbatch --hold -D /usr --wrap true";
        let line = format!("{sbatch} -A {word} >&2; by bob --json job info last");
        json(&dev, &line)["job"]["project"].clone()
    };
    assert_eq!(charged("chem"), Value::Null);
    assert_eq!(charged("mal/chem"), "mal/chem");
    assert_eq!(charged("phys"), "phys");

    shell(&dev, "by bob project add chem").expect_success();
    assert_eq!(charged("chem"), "bob/chem");
    shell(&dev, "zg budget set bob/chem 1; zg usage bob/chem").expect_success();

    check_all_lists(&dev);
}
