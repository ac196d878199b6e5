//! Reserved containers: network access, volumes, and expiry.

use std::io::{Read, Write};
use std::net::TcpStream;

use serde_json::{Value, json};

use crate::support::{
    Dev, an_image, balance, check_all_lists, command, run, shell, typed, wait_until, worker_of,
};

/// Appends a line to a file on the volume with a secret at every start of the container, then
/// serves the volume over HTTP.
const SERVER: &str = "sh /serve";
const SCRIPT: &str = "echo $WORD >> /data/starts; exec busybox httpd -f -h /data -p $PORT";

/// Fetches a page from the container's web server. Returns `None` if the server does not answer.
fn page(path: &str) -> Option<String> {
    // Each cluster gives its first container this port, but each test has a network of its own.
    let mut connection = TcpStream::connect("127.0.0.1:31000").ok()?;
    write!(connection, "GET {path} HTTP/1.0\r\n\r\n").ok()?;
    let mut answer = String::new();
    connection.read_to_string(&mut answer).ok()?;
    Some(answer.split_once("\r\n\r\n")?.1.to_owned())
}

fn next_action(dev: &Dev) -> Value {
    dev.json(&["ledger", "reservation", "info", "1"])["reservation"]["next_action"].clone()
}

#[test]
#[ignore = "ci"]
fn a_reserved_container_serves_its_port_survives_its_worker_and_ends_with_the_reservation() {
    as_root!(
        LoopDevices,
        Program("mkfs.ext4"),
        Program("crun"),
        Program("/bin/busybox")
    );
    let dev = Dev::with_gateway(1);
    let login = "zg user add carol; export ZG_CLUSTER=../carol; zg --cluster ../carol login carol.invitation";
    typed(
        &dev,
        &format!("{login}; echo start | zg secret set OF_CAROL"),
    )
    .expect_success();
    let as_carol = |arguments: &[&str]| dev.zg(&[&["--cluster", "carol"], arguments].concat());

    dev.json(&["ledger", "account", "create-token", "1000.0000 ZIG"]);
    dev.json(&["ledger", "account", "issue", "carol", "10.0000 ZIG"]);
    let offer = [
        "node",
        "offer",
        "worker1",
        "--disk",
        "2",
        "--price",
        "0.6 ZIG/cpu-hour",
        "--sign-orders",
    ];
    as_carol(&offer).expect_error(2, &["'carol' owns no worker 'worker1'"]);
    dev.json(&offer);

    let root = dev.directory().join("page/root");
    std::fs::create_dir_all(&root).expect("made");
    std::fs::write(root.join("serve"), SCRIPT).expect("written");
    an_image(dev.directory(), "page", "{}", &[]);
    let image = format!("file:{}", dev.put("page.tar"));

    let node = dev.json(&["ledger", "market", "workers"])["workers"][0]["node_id"].clone();
    let now = dev.json(&["ledger", "show"])["ledger"]["epoch"]
        .as_u64()
        .expect("a time");
    let container = json!({
        "workload_id": 1, "node_id": node, "flist": image, "entrypoint": SERVER, "capacity": { "cpu": 1, "memory": 64 },
        "volumes": [{ "volume_id": "-2", "mountpoint": "/data" }], "secret_environment": { "WORD": "OF_CAROL" },
    });
    let order = json!({
        "containers": [container], "volumes": [{ "workload_id": 2, "node_id": node, "size": 1 }],
        "signing_request_delete": { "signers": [dev.json(&["ledger", "account", "info", "carol"])["account"]["tid"]], "quorum_min": 1 },
        "expiration_provisioning": now + 3_600, "expiration_reservation": now + 3_600,
    });
    dev.write("order.json", order.to_string());
    as_carol(&["file", "put", "page.tar"]).expect_success();
    as_carol(&["ledger", "reservation", "create", "order.json"]).expect_success();
    as_carol(&["ledger", "reservation", "create", "order.json"])
        .expect_error(1, &["identical reservation"]);

    // The container is started even though the worker has no free resources for more chunks.
    let busy = dev.submit(&["--array", "1-1000", "--", "sleep", "300"]);
    dev.wait_until("the array runs", || {
        dev.job(&busy)["chunks"]["running"] == 2
    });
    let balancer = dev.node("loadbalancer1")["pid"].clone();
    dev.json(&["ledger", "reservation", "sign-farmer", "1"]);
    std::thread::sleep(std::time::Duration::from_secs(2));
    dev.zg(&["job", "cancel", &format!("{busy}.1")])
        .expect_success();

    let expect_starts = |count: usize| {
        dev.wait_until("the container serves its page", || {
            page("/starts") == Some("start\n".repeat(count))
        });
    };
    expect_starts(1);
    assert_eq!(dev.node("loadbalancer1")["pid"], balancer);
    dev.zg(&["job", "cancel", &busy]).expect_success();

    // The container's resources are reserved, so a job that needs all CPUs has to wait, even across
    // a restart.
    let cpus = dev.node("worker1")["cpus"]
        .as_f64()
        .expect("a number")
        .to_string();
    let large = dev.submit(&["--cpus", &cpus, "--", "true"]);
    dev.restart(&["worker1"]);
    expect_starts(2);
    assert_eq!(dev.job(&large)["state"], "waiting");
    dev.wait_until("its node reports it", || {
        dev.json(&["ledger", "reservation", "info", "1"])["reservation"]["results"][0]["message"]
            == "reachable at 127.0.0.1:31000"
    });

    check_all_lists(&dev);
    as_carol(&["ledger", "reservation", "sign-delete", "1"]).expect_success();
    dev.wait_until("the reservation ends", || next_action(&dev) == "DELETED");
    assert_eq!(page("/starts"), None);
    dev.expect_finished(&large);

    let volumes = dev.cluster.join("worker1/volumes");
    dev.wait_until("its volume is deleted", || {
        std::fs::read_dir(&volumes).is_ok_and(|mut entries| entries.next().is_none())
    });

    let balance = |account| {
        dev.json(&["ledger", "account", "balances", account])["balances"][0]["balance"].clone()
    };
    let units = |account| -> u64 {
        let text = balance(account)
            .as_str()
            .unwrap_or("0.0000 ZIG")
            .trim_end_matches(" ZIG")
            .replace('.', "");
        text.parse().expect("a number")
    };
    assert_eq!(units("carol") + units("operator"), 100_000);
}

#[test]
#[ignore = "ci"]
fn a_service_on_the_worker_of_another_account_has_an_address_and_reports_why_it_fails() {
    as_root!(Program("crun"), Program("/bin/busybox"));
    let dev = Dev::start(1);
    shell(&dev, "add bob; add eve").expect_success();
    let worker = worker_of(&dev, "bob");
    an_image(dev.directory(), "page", "{}", &[]);

    let run = "by eve service run --image ../page.tar --port 80 --for 1h --node bob/bob-pc --";
    shell(&dev, &format!("{run} true")).expect_error(2, &["zg node offer"]);
    shell(
        &dev,
        "by bob node offer bob-pc --to eve --price '3.6 ZIG/cpu-hour'",
    )
    .expect_success();
    shell(&dev, &format!("{run} sh -c 'exit 7'")).expect_error(1, &["did not start", "7"]);

    let serve = "sh -c 'echo hello > /tmp/page; exec busybox httpd -f -h /tmp -p 80'";
    let address = shell(&dev, &format!("{run} {serve}"))
        .expect_success()
        .text();
    let fetched = shell(
        &dev,
        &format!("busybox wget -qO - http://{}/page", address.trim()),
    );
    assert_eq!(fetched.expect_success().text(), "hello\n");

    shell(&dev, "by eve service extend 2 1h").expect_success();
    shell(&dev, "by eve service extend 2 1d").expect_error(1, &["ZIG"]);
    worker.signal(libc::SIGKILL);
    dev.wait_until("it is reported", || {
        shell(&dev, "by eve service list")
            .text()
            .contains("is down")
    });
    shell(&dev, "by eve service stop 2; zg ledger audit").expect_success();
    assert!(balance(&dev, "eve").starts_with("9.9") && balance(&dev, "bob").starts_with("10.0"));
}

mod soak {
    use super::*;

    #[test]
    #[ignore = "soak"]
    fn a_service_that_is_removed_before_its_seller_has_signed_costs_nothing() {
        as_root!(Program("crun"), Program("/bin/busybox"));
        let dev = Dev::start(1);
        let offer = "zg node offer worker1 --price '3.6 ZIG/cpu-hour' --sign-orders";
        shell(&dev, &format!("add eve; {offer}")).expect_success();
        an_image(dev.directory(), "page", "{}", &[]);

        std::thread::scope(|scope| {
            let run = "by eve service run --image ../page.tar --for 1h -- sleep 1000";
            let waiting = scope.spawn(|| shell(&dev, run));
            dev.wait_until("the order waits for its seller", || {
                let listed = shell(&dev, "by eve service list").text();
                listed.contains("unsigned")
            });

            shell(&dev, "by eve service remove 1").expect_success();
            let ended = waiting.join().expect("it ends");
            ended.expect_error(1, &["zg service remove 1", "did not start"]);
        });

        shell(&dev, "zg ledger reservation sign-farmer 1").expect_error(1, &["INVALID"]);
        assert_eq!(balance(&dev, "eve"), "10.0000 ZIG");
    }

    /// Runs `examples/research-grid`, which itself checks the results of its jobs and that no money
    /// is lost.
    #[test]
    #[ignore = "soak"]
    fn the_research_grid_example_passes_its_checks() {
        as_root!(Program("crun"), Program("/bin/busybox"), Program("curl"));
        let dev = Dev::start_with(1, &["--phase", "3"]);
        wait_until("the ledger exists", || {
            dev.zg(&["ledger", "show"]).code == Some(0)
        });

        let script = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../examples/research-grid/run.sh"
        );
        let output = run(command(script).env("ZG_CLUSTER", &dev.cluster))
            .expect_success()
            .text();

        for words in [
            "78498 primes",
            "70435 primes",
            "says: 148933 primes",
            "the page is gone",
            "All sums are right",
        ] {
            assert!(output.contains(words), "{words}: {output}");
        }
        check_all_lists(&dev);
    }
}
