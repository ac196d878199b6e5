//! The market, used from the command line by buyers and sellers.

use client::Connection;
use serde_json::{Value, json};

use crate::support::{Dev, Process, check_all_lists, connect, shell, until, worker_of};

const ENDPOINT: &str = "tcp://10.0.0.5:7021";
/// Each of these accounts offers the time of one worker, for 3 units (0.0003 ZIG) per block. dave
/// also tests.
const SELLERS: [&str; 3] = ["bob", "carol", "dave"];

/// Adds alice and the sellers, who offer their own workers.
fn open_market(dev: &Dev) -> [Process; 3] {
    shell(dev, "add alice").expect_success();
    SELLERS.map(|seller| {
        shell(dev, &format!("add {seller}")).expect_success();
        let worker = worker_of(dev, seller);
        let tester = if seller == "dave" { "--tester" } else { "" };
        let offer =
            format!("by {seller} ledger market register {seller} --max-length 100 --price '0.0003 ZIG' {tester}");
        shell(dev, &offer).expect_success();
        worker
    })
}

/// Runs `zg --json` with the login of a person.
fn json_of(dev: &Dev, who: &str, arguments: &[&str]) -> Value {
    dev.json(&[&["--cluster", &format!("typed/{who}")], arguments].concat())
}

/// Lets alice buy blocks from these sellers, and returns the address of the agreement.
fn buy(dev: &Dev, sellers: &[&str], blocks: &str) -> String {
    let (workers, count) = (sellers.join(","), sellers.len().to_string());
    let order = [
        "ledger",
        "market",
        "buy",
        blocks,
        "0.2 ZIG",
        "--workers",
        &workers,
        "--redundancy",
        &count,
    ];
    json_of(dev, "alice", &order)["result"]["address"]
        .as_str()
        .expect("an address")
        .into()
}

fn settled(dev: &Dev, agreement: &str) -> Value {
    let shown = || dev.json(&["ledger", "market", "agreement", agreement])["agreement"].clone();
    until("it is settled", || {
        Some(shown()).filter(|shown| shown["state"] == "SETTLED")
    })
}

fn verdicts(agreement: &Value) -> Vec<&Value> {
    agreement["workers"]
        .as_array()
        .expect("a list")
        .iter()
        .map(|worker| &worker["verdict"])
        .collect()
}

/// Returns the balance of an account in units of 0.0001 ZIG.
fn units(dev: &Dev, account: &str) -> i64 {
    let balances = dev.json(&["ledger", "account", "balances", account]);
    let balance = balances["balances"][0]["balance"]
        .as_str()
        .expect("a balance");
    balance
        .trim_end_matches(" ZIG")
        .replace('.', "")
        .parse()
        .expect("a number")
}

fn uuid_of(dev: &Dev, node: &str) -> String {
    let nodes = dev.json(&["node", "list"])["nodes"].clone();
    let node = nodes
        .as_array()
        .expect("a list")
        .iter()
        .find(|known| known["name"] == node)
        .expect("it is there");
    node["id"].as_str().expect("an id").to_owned()
}

/// Buys time from the given sellers, runs a command on it, and returns the settled agreement.
fn buy_and_run(dev: &Dev, sellers: &[&str], array: &str, program: &str) -> Value {
    let agreement = buy(dev, sellers, "90");
    let submit = [
        "--cluster",
        "typed/alice",
        "submit",
        "--agreement",
        &agreement,
        "--array",
        array,
        "--wait",
    ];
    dev.zg(&[&submit[..], &["--", "sh", "-c", program]].concat());
    settled(dev, &agreement)
}

/// The output of alice's last job.
fn logs(dev: &Dev) -> String {
    shell(dev, "by alice job logs last").text()
}

#[test]
#[ignore = "ci"]
fn bought_workers_run_the_job_and_are_paid_for_it() {
    as_root!();
    let dev = Dev::with_gateway(1);
    let _workers = open_market(&dev);

    let (before, quote) = (
        units(&dev, "alice"),
        shell(&dev, "by alice ledger market quote 90 --workers bob").text(),
    );
    assert!(
        quote.contains("0.0270 ZIG") && quote.contains("testing"),
        "{quote}"
    );

    let agreement = buy_and_run(
        &dev,
        &["bob", "carol"],
        "1-12",
        "sleep 0.3; echo $ZG_CHUNK | tee $ZG_OUTPUT_DIR/n",
    );
    assert_eq!(verdicts(&agreement), ["pass", "pass"], "{agreement}");
    assert_eq!(
        (
            &agreement["workers"][0]["checks_passed"],
            &agreement["testers"][0]["agreed"]
        ),
        (&json!(1), &json!(1))
    );

    let blocks = agreement["workers"][0]["blocks_up"]
        .as_i64()
        .expect("a number");
    let earned = SELLERS.map(|seller| units(&dev, seller) - 100_000);
    assert_eq!(
        (earned[0], earned.iter().sum::<i64>()),
        (3 * blocks, before - units(&dev, "alice"))
    );
    let usage = json_of(&dev, "alice", &["usage", "--by", "node"])["usage"].to_string();
    assert!(
        usage.contains("bob-pc") && !usage.contains("dave-pc"),
        "the tester has run nothing of hers: {usage}"
    );

    check_all_lists(&dev);
}

#[test]
#[ignore = "ci"]
fn a_bought_job_sees_nothing_of_the_sellers_machine() {
    as_root!(Program("/usr/bin/python3"));
    let dev = Dev::start(1);
    let _workers = open_market(&dev);

    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("an address").port();
    let look = format!(
        "for path in /home/* /root/.[a-z]* /var/log /etc/shadow /etc/fstab {}; do test -e $path && echo $path; done
        bash -c 'echo > /dev/tcp/127.0.0.1/{port}' && echo connected; python3 -c 'print(6 * 7)'",
        env!("CARGO_MANIFEST_DIR")
    );
    buy_and_run(&dev, &["bob"], "1", &look);
    assert_eq!(logs(&dev), "42\n");

    let agreement = buy(&dev, &["bob"], "90");
    shell(&dev, "zg user set-unix-user alice nobody:65534").expect_success();
    shell(
        &dev,
        &format!("by alice submit --agreement {agreement} --cwd /usr -- true"),
    )
    .expect_error(2, &["--cwd"]);
    shell(
        &dev,
        &format!("by alice submit --agreement {agreement} --redundancy 3 -- true"),
    )
    .expect_error(2, &["zg ledger market buy LENGTH VALUE --redundancy N"]);
    shell(&dev, &format!("by bob ledger market end {agreement}")).expect_success();
    settled(&dev, &agreement);
}

#[test]
#[ignore = "ci"]
fn a_failed_check_ends_the_rental() {
    as_root!();
    let dev = Dev::with_gateway(1);
    let _workers = open_market(&dev);

    let check = format!(
        "test $ZG_NODE_ID != {} && echo $CHECK_SEED",
        uuid_of(&dev, "carol-pc")
    );
    dev.json(&["ledger", "market", "set-check", "--", "sh", "-c", &check]);
    let agreement = settled(&dev, &buy(&dev, &["carol"], "90"));
    dev.json(&["ledger", "market", "set-check"]);
    assert_eq!(verdicts(&agreement), ["fail"], "{agreement}");
    assert_eq!(
        dev.json(&["ledger", "market", "worker", "carol"])["worker"]["reputation"]["failed"],
        1
    );

    check_all_lists(&dev);
}

#[test]
#[ignore = "ci"]
fn the_majority_of_three_redundant_runs_decides_and_the_differing_run_is_kept() {
    as_root!();
    let dev = Dev::with_gateway(1);
    let _workers = open_market(&dev);

    let lie = format!(
        "test $ZG_NODE_ID = {} && echo 4 || {{ sleep 1; echo 5; }}",
        uuid_of(&dev, "bob-pc")
    );
    let agreement = buy_and_run(&dev, &SELLERS, "1-4", &lie);
    assert_eq!(verdicts(&agreement), ["fail", "pass", "pass"]);
    let explained = shell(&dev, "by alice explain last").text();
    assert!(
        explained.contains("the redundant run on bob/bob-pc was wrong")
            && explained.contains("in standard output"),
        "{explained}"
    );

    assert_eq!(logs(&dev), "5\n".repeat(4));
    let job = json_of(&dev, "alice", &["job", "info", "last"])["job"].clone();
    let [kept] = &job["kept_redundant_runs"].as_array().expect("a list")[..] else {
        panic!("equal copies are deleted: {job}")
    };
    assert!(
        dev.zg(&["job", "logs", &kept.to_string()])
            .text()
            .contains('4')
    );
    dev.zg(&["ledger", "audit"]).expect_success();
    dev.zg(&["submit", "--redundancy", "2", "--", "true"])
        .expect_error(2, &["2 different owners", "the maximum here is 1"]);

    check_all_lists(&dev);
}

/// Returns the senders of the letters in an account's mailbox.
fn writers(connection: &mut Connection, account: &str) -> Vec<Value> {
    let account = connection
        .view(&format!("accounts/{account}"))
        .expect("it is there")
        .body;
    let key = account["pubkey"].as_str().expect("it has a key");
    let letters = connection
        .view(&format!("market/mailbox?to={key}"))
        .expect("a list")
        .body;
    letters
        .as_array()
        .expect("a list")
        .iter()
        .map(|letter| letter["from"].clone())
        .collect()
}

#[test]
#[ignore = "ci"]
fn a_waiting_worker_exchanges_endpoints_with_its_buyer() {
    as_root!();
    let dev = Dev::with_gateway(1);
    let _workers = open_market(&dev);

    std::thread::scope(|scope| {
        let worker = scope.spawn(|| {
            json_of(
                &dev,
                "bob",
                &["ledger", "market", "meet", "--endpoint", ENDPOINT],
            )
        });
        let agreement = &buy(&dev, &["bob"], "40");
        let seen = json_of(&dev, "alice", &["ledger", "market", "meet", agreement]);
        assert_eq!(
            seen["workers"],
            json!([{ "account": "bob", "endpoint": ENDPOINT }])
        );
        let met = worker.join().expect("it ends");
        assert_eq!(
            met["agreement"],
            json!({ "address": agreement, "client": "alice", "endpoint": ENDPOINT })
        );

        let served = dev.json(&["ledger", "market", "agreement", agreement])["agreement"].clone();
        assert_eq!(
            (&served["state"], &served["workers"][0]["port"]),
            (&json!("ACTIVE"), &json!(7021))
        );
        shell(&dev, &format!("by bob ledger market meet {agreement}"))
            .expect_error(1, &["belongs to alice", "--as alice"]);
        shell(&dev, "by bob ledger market meet").expect_error(2, &["--endpoint"]);
    });

    let mut connection = connect(&dev.cluster);
    assert_eq!(writers(&mut connection, "alice"), ["bob"]);
    assert!(
        writers(&mut connection, "bob")
            .iter()
            .all(|writer| writer == "alice")
    );

    check_all_lists(&dev);
}

mod soak {
    use super::*;

    #[test]
    #[ignore = "soak"]
    fn anybody_can_verify_the_history_and_see_who_earned_what() {
        as_root!();
        let dev = Dev::with_gateway(1);
        let _workers = open_market(&dev);

        for _ in 0..2 {
            buy_and_run(&dev, &["bob", "carol"], "1-3", "sleep 1");
        }
        let verified = dev.json(&["ledger", "audit"])["audit"].clone();
        assert!(verified["commands"].as_u64() > Some(10), "{verified}");
        let early = dev.json(&["ledger", "audit", "--at", "5"])["audit"].clone();
        assert_eq!(early["number"], 5);

        let earnings =
            dev.json(&["ledger", "account", "earnings", "--account", "bob"])["earnings"].clone();
        assert_eq!(
            (&earnings[0]["customer"], &earnings[0]["protocols"]),
            (&json!("alice"), &json!("0.0000 ZIG"))
        );

        let history = dev.json(&["ledger", "account", "history", "bob"])["history"].clone();
        let sums = history
            .as_array()
            .expect("a list")
            .iter()
            .map(|row| row["sum"].as_str().expect("a sum"));
        let sum: f64 = sums
            .map(|sum| {
                sum.trim_end_matches(" ZIG")
                    .parse::<f64>()
                    .expect("a number")
            })
            .sum();
        assert_eq!(earnings[0]["sum"], format!("{sum:.4} ZIG"));

        check_all_lists(&dev);
    }

    #[test]
    #[ignore = "soak"]
    fn two_workers_decide_when_the_third_never_finishes() {
        as_root!();
        let dev = Dev::start(1);
        let _workers = open_market(&dev);

        let before = SELLERS.map(|seller| units(&dev, seller));
        let hangs = format!(
            "test $ZG_NODE_ID = {} && sleep 1000; sleep 1; echo $ZG_CHUNK",
            uuid_of(&dev, "dave-pc")
        );
        buy_and_run(&dev, &SELLERS, "1-3", &hangs);
        assert!(
            SELLERS
                .iter()
                .zip(before)
                .all(|(seller, before)| units(&dev, seller) > before)
        );
        assert_eq!(logs(&dev), "1\n2\n3\n");
    }

    #[test]
    #[ignore = "soak"]
    fn a_program_that_differs_everywhere_costs_no_seller_anything() {
        as_root!();
        let dev = Dev::start(1);
        let _workers = open_market(&dev);

        let before = SELLERS.map(|seller| units(&dev, seller));
        let agreement = buy_and_run(
            &dev,
            &SELLERS,
            "1",
            "sleep 2; echo $ZG_NODE_ID > $ZG_OUTPUT_DIR/who",
        );
        assert_eq!(verdicts(&agreement), ["pass"; 3], "{agreement}");
        assert!(
            SELLERS
                .iter()
                .zip(before)
                .all(|(seller, before)| units(&dev, seller) > before)
        );
        let explained = shell(&dev, "by alice job explain last").text();
        assert!(
            explained.contains("who") && explained.contains("differ"),
            "{explained}"
        );
    }

    #[test]
    #[ignore = "soak"]
    fn a_program_that_outvotes_one_redundant_run_after_the_other_costs_no_seller_anything() {
        as_root!();
        let dev = Dev::start(1);
        let _workers = open_market(&dev);

        let bob = uuid_of(&dev, "bob-pc");
        let carol = uuid_of(&dev, "carol-pc");
        let program = format!(
            "case $ZG_CHUNK.$ZG_NODE_ID in 1.{bob} | 2.{carol}) echo 4;; *) sleep 2; echo 5;; esac"
        );
        let agreement = buy_and_run(&dev, &SELLERS, "1-2", &program);

        let explained = shell(&dev, "by alice explain last").text();
        assert_eq!(explained.matches("was wrong").count(), 2, "{explained}");
        assert_eq!(verdicts(&agreement), ["pass"; 3], "{agreement}");
    }

    #[test]
    #[ignore = "soak"]
    fn following_a_job_ends_with_its_agreement() {
        as_root!();
        let dev = Dev::start(1);
        let _workers = open_market(&dev);

        // Run these one at a time: if two commands of a key arrive out of order, the ledger refuses
        // the older one.
        for (seller, verb) in [("bob", "submit --follow"), ("carol", "run")] {
            let agreement = buy(&dev, &[seller], "8");
            let line = format!("by alice {verb} --agreement {agreement} -- sleep 1000");
            let words = ["the agreement ended before job", "zg ledger market attach"];
            shell(&dev, &line).expect_error(1, &words);
        }
        shell(&dev, "by alice job cancel all").expect_success();
    }
}
