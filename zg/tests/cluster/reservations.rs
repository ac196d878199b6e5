//! Reserved containers: network access, volumes, and expiry.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;

use serde_json::{Value, json};

use crate::containers::{an_image, can_run_containers};
use crate::dev::{Dev, run, until};

/// Appends a line to a file on the volume with a secret at every start of the container, then serves the volume over HTTP.
const SERVER: &str = "sh /serve";
const SCRIPT: &str = "echo $WORD >> /data/starts; exec busybox httpd -f -h /data -p $PORT";

/// Fetches a page from the container's web server. Returns `None` if the server does not answer.
fn page(path: &str) -> Option<String> {
    let mut connection = TcpStream::connect("127.0.0.1:31000").ok()?;
    write!(connection, "GET {path} HTTP/1.0\r\n\r\n").ok()?;
    let mut answer = String::new();
    connection.read_to_string(&mut answer).ok()?;
    Some(answer.split_once("\r\n\r\n")?.1.to_owned())
}

fn next_action(dev: &Dev) -> Value {
    dev.json(&["reservation", "info", "1"])["reservation"]["next_action"].clone()
}

/// The two cases cannot run in parallel, because each cluster gives its first container the same port.
#[test]
fn on_two_clusters() {
    if can_run_containers() {
        a_reserved_container_serves_its_port_survives_its_worker_and_ends_with_the_reservation();
        the_research_grid_example_passes_its_checks();
    }
}

fn a_reserved_container_serves_its_port_survives_its_worker_and_ends_with_the_reservation() {
    let dev = Dev::start(1);
    let opens = |name| until(|| (dev.zg(&["account", "new", name]).code == Some(0)).then_some(()));
    assert!(["farmer", "node"].into_iter().all(|name| opens(name).is_some()), "{}", dev.logs());
    let login = "zg user add carol; export ZG_CLUSTER=../carol; zg --cluster ../carol login carol.invitation";
    crate::commands::typed(&dev, &format!("{login}; echo start | zg secret set OF_CAROL")).expect_success();
    let as_carol = |arguments: &[&str]| dev.zg(&[&["--cluster", "carol"], arguments].concat());
    dev.json(&["account", "create-token", "1000.0000 ZIG"]);
    dev.json(&["account", "issue", "carol", "10.0000 ZIG"]);
    dev.json(&["account", "bind", "node", "worker1"]);
    let size = |cpus| ["--cpu", cpus, "--memory", "512", "--hdd", "2", "--ssd", "0", "--rate", "0.6 ZIG/cpu-hour"];
    let offer = |cpus| {
        [&["reservation", "add-node", "worker1", "--account", "node", "--as", "farmer"][..], &size(cpus)].concat()
    };
    dev.zg(&offer("4000")).expect_error(2, &["worker1 has", "offer at most that"]);
    dev.json(&offer("1"));

    let root = dev.folder().join("page/root");
    std::fs::create_dir_all(&root).expect("made");
    std::fs::write(root.join("serve"), SCRIPT).expect("written");
    an_image(dev.folder(), "page", "{}", &[]);
    let image = format!("file:{}", dev.put("page.tar"));
    let node = dev.json(&["reservation", "nodes"])["nodes"][0]["node_id"].clone();
    let now = dev.json(&["ledger", "show"])["ledger"]["epoch"].as_u64().expect("a time");
    let container = json!({
        "workload_id": 1, "node_id": node, "flist": image, "entrypoint": SERVER, "capacity": { "cpu": 1, "memory": 64 },
        "volumes": [{ "volume_id": "-2", "mountpoint": "/data" }], "secret_environment": { "WORD": "OF_CAROL" },
    });
    let order = json!({
        "containers": [container], "volumes": [{ "workload_id": 2, "node_id": node, "size": 1 }],
        "signing_request_delete": { "signers": [dev.json(&["account", "info", "carol"])["account"]["tid"]], "quorum_min": 1 },
        "expiration_provisioning": now + 3_600, "expiration_reservation": now + 3_600,
    });
    dev.write("order.json", order.to_string());
    as_carol(&["file", "put", "page.tar"]).expect_success();
    as_carol(&["reservation", "create", "order.json"]).expect_success();
    as_carol(&["reservation", "create", "order.json"]).expect_error(1, &["identical reservation"]);
    // The container gets its place although the worker has no room for more chunks.
    let busy = dev.submit(&["--array", "1-1000", "--", "sleep", "300"]);
    dev.wait_until("the array runs", || dev.job(&busy)["chunks"]["running"] == 2);
    let balancer = dev.node("loadbalancer1")["pid"].clone();
    dev.json(&["reservation", "sign-farmer", "1", "--as", "farmer"]);
    std::thread::sleep(std::time::Duration::from_secs(2));
    dev.zg(&["job", "cancel", &format!("{busy}.1")]).expect_success();
    let starts = |count: usize| until(|| (page("/starts")? == "start\n".repeat(count)).then_some(()));
    assert!(starts(1).is_some(), "{}\n{}", dev.json(&["reservation", "info", "1"]), dev.logs());
    assert_eq!(dev.node("loadbalancer1")["pid"], balancer);
    dev.zg(&["job", "cancel", &busy]).expect_success();

    // The container's resources are reserved, so a job that needs all CPUs has to wait, even across a restart.
    let cpus = dev.node("worker1")["cpus"].as_f64().expect("a number").to_string();
    let large = dev.submit(&["--cpus", &cpus, "--", "true"]);
    dev.restart(&["worker1"]);
    assert!(starts(2).is_some(), "{}", dev.logs());
    assert_eq!(dev.job(&large)["state"], "waiting");
    dev.wait_until("its node reports it", || {
        dev.json(&["reservation", "info", "1"])["reservation"]["results"][0]["message"]
            == "reachable at 127.0.0.1:31000"
    });

    crate::openapi::all_lists_match_the_openapi_document(&dev);
    as_carol(&["reservation", "sign-delete", "1"]).expect_success();
    dev.wait_until("the reservation ends", || next_action(&dev) == "DELETED");
    assert_eq!(page("/starts"), None);
    dev.expect_finished(&large);
    let volumes = dev.cluster.join("worker1/volumes");
    dev.wait_until("its volume is deleted", || {
        std::fs::read_dir(&volumes).is_ok_and(|mut entries| entries.next().is_none())
    });
    let balance = |account| dev.json(&["account", "balances", account])["balances"][0]["balance"].clone();
    let units = |account| -> u64 {
        let text = balance(account).as_str().unwrap_or("0.0000 ZIG").trim_end_matches(" ZIG").replace('.', "");
        text.parse().expect("a number")
    };
    assert_eq!(units("carol") + units("farmer"), 100_000);
}

/// Runs `examples/research-grid`, which itself checks the results of its jobs and that no money is lost.
fn the_research_grid_example_passes_its_checks() {
    let dev = Dev::start_with(3, &["--phase", "3"]);
    assert!(until(|| (dev.zg(&["ledger", "show"]).code == Some(0)).then_some(())).is_some(), "{}", dev.logs());
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/research-grid/run.sh");
    let programs = std::path::Path::new(env!("CARGO_BIN_EXE_zg")).parent().expect("a directory").display();
    let path = format!("{programs}:{}", std::env::var("PATH").expect("it is set"));
    let output = run(Command::new(script).env("PATH", path).env("ZG_CLUSTER", &dev.cluster)).expect_success().text();
    for words in
        ["78498 primes", "mallory        ", "0            20  fail", "31000 says: 148933 primes", "the page is gone"]
    {
        assert!(output.contains(words), "{words}: {output}");
    }
    crate::openapi::all_lists_match_the_openapi_document(&dev);
}
