//! The market, used from the command line by buyers and sellers.

use client::{Cluster, Connection};
use serde_json::{Value, json};

use crate::dev::{Dev, cases, run_cases, until};

const ENDPOINT: &str = "tcp://10.0.0.5:7021";
/// Each of these accounts offers the time of one worker, for 3 units (0.0003 ZIG) per block.
const SELLERS: [&str; 3] = ["bob", "carol", "dave"];

#[test]
fn on_a_cluster_with_a_market() {
    let dev = Dev::start(4);
    open_market(&dev);
    let cases = cases![
        bought_workers_run_the_job_and_are_paid_for_it,
        anybody_can_verify_the_history_and_see_who_earned_what,
        the_remaining_workers_decide_and_are_paid_when_a_bought_worker_is_gone,
        a_worker_that_lies_is_not_paid_and_loses_its_deposit,
        the_majority_of_three_copies_decides_and_the_differing_copy_is_kept,
        following_a_job_ends_with_its_agreement,
        a_waiting_worker_exchanges_endpoints_with_its_buyer,
        crate::openapi::all_lists_match_the_openapi_document,
    ];
    run_cases(dev, cases);
}

/// Gives alice money, and registers the sellers on the market.
fn open_market(dev: &Dev) {
    // The masters initialize the ledger automatically, but only once they have a leader, so retry until then.
    let opens = |name| until(|| (dev.zg(&["account", "new", name]).code == Some(0)).then_some(()));
    assert!(opens("alice").is_some(), "{}", dev.logs());
    dev.json(&["account", "issue", "alice", "10.0000 ZIG"]);
    for (number, seller) in (1..).zip(SELLERS) {
        opens(seller);
        dev.json(&["account", "issue", seller, "0.0300 ZIG"]);
        dev.json(&["account", "bind", seller, &format!("worker{number}")]);
        dev.json(&["market", "register", seller, "--max-length", "100", "--price", "0.0003 ZIG", "--as", seller]);
    }
}

/// Returns the balance of an account in units of 0.0001 ZIG.
fn units(dev: &Dev, account: &str) -> i64 {
    let balances = dev.json(&["account", "balances", account]);
    let balance = balances["balances"][0]["balance"].as_str().expect("a balance");
    balance.trim_end_matches(" ZIG").replace('.', "").parse().expect("a number")
}

fn uuid_of(dev: &Dev, node: &str) -> String {
    let nodes = dev.json(&["node", "list"])["nodes"].clone();
    let node = nodes.as_array().expect("a list").iter().find(|known| known["name"] == node).expect("it is there");
    node["id"].as_str().expect("an id").to_owned()
}

/// Buys time from the given sellers, runs a command on it, and returns the settled agreement.
fn buy_and_run(dev: &Dev, sellers: &[&str], array: &str, program: &str) -> Value {
    let (workers, count) = (sellers.join(","), sellers.len().to_string());
    let bought =
        dev.json(&["market", "buy", "40", "0.04 ZIG", "--workers", &workers, "--redundancy", &count, "--as", "alice"]);
    let agreement = bought["result"]["address"].as_str().expect("an address");
    dev.zg(&["submit", "--agreement", agreement, "--array", array, "--wait", "--", "sh", "-c", program]);
    let settled = || {
        let shown = dev.json(&["market", "agreement", agreement])["agreement"].clone();
        (shown["state"] == "SETTLED").then_some(shown)
    };
    until(settled).expect("it is settled with its job")
}

pub fn bought_workers_run_the_job_and_are_paid_for_it(dev: &Dev) {
    let before = units(dev, "alice");
    let others = std::thread::scope(|scope| {
        let other = scope.spawn(|| {
            let job = dev.json(&["submit", "--array", "1-30", "--", "sleep", "0.2"]);
            let number = job["job"]["number"].to_string();
            dev.zg(&["job", "wait", &number]).expect_success();
            dev.json(&["chunk", "list", &number])
        });
        let agreement = buy_and_run(dev, &["bob", "carol"], "1-12", "sleep 0.3; echo $ZG_CHUNK | tee $ZG_OUTPUT_DIR/n");
        let workers = agreement["workers"].as_array().expect("a list");
        assert!(
            workers.iter().all(|worker| worker["verdict"] == "pass" && worker["chunks_agreed"] == 12),
            "{agreement}"
        );
        assert_eq!(agreement["testers"][0]["chunks_agreed"], 8, "{agreement}");
        other.join().expect("it ends")
    });
    let earned = units(dev, "bob") + units(dev, "carol");
    assert!((6..120).contains(&earned) && earned == before - units(dev, "alice"), "{earned}");
    assert_eq!(others["chunks"].as_array().expect("a list").len(), 30);
}

/// This case works alone, but has more history to verify if it runs after the others.
pub fn anybody_can_verify_the_history_and_see_who_earned_what(dev: &Dev) {
    buy_and_run(dev, &["bob", "carol"], "1-3", "true");
    let verified = dev.json(&["ledger", "audit"])["audit"].clone();
    assert!(verified["commands"].as_u64() > Some(10), "{verified}");
    let early = dev.json(&["ledger", "audit", "--at", "5"])["audit"].clone();
    assert_eq!(early["number"], 5);
    let earnings = dev.json(&["account", "earnings", "--account", "bob"])["earnings"].clone();
    assert_eq!((&earnings[0]["customer"], &earnings[0]["protocols"]), (&json!("alice"), &json!("0.0000 ZIG")));
    let history = dev.json(&["account", "history", "bob"])["history"].clone();
    let sums = history.as_array().expect("a list").iter().map(|row| row["sum"].as_str().expect("a sum"));
    let sum: f64 = sums.map(|sum| sum.trim_end_matches(" ZIG").parse::<f64>().expect("a number")).sum();
    assert_eq!(earnings[0]["sum"], format!("{sum:.4} ZIG"));
}

pub fn the_remaining_workers_decide_and_are_paid_when_a_bought_worker_is_gone(dev: &Dev) {
    let before = SELLERS.map(|seller| units(dev, seller));
    dev.signal("worker3", libc::SIGSTOP);
    let agreement = buy_and_run(dev, &SELLERS, "1-3", "echo $ZG_CHUNK");
    dev.signal("worker3", libc::SIGCONT);
    let verdicts: Vec<&Value> =
        agreement["workers"].as_array().expect("a list").iter().map(|it| &it["verdict"]).collect();
    assert_eq!(verdicts, ["pass", "pass", "fail"], "{agreement}");
    let after = SELLERS.map(|seller| units(dev, seller));
    assert!(after[0] > before[0] && after[1] > before[1] && after[2] == before[2], "{before:?} {after:?}");
    assert_eq!(dev.zg(&["job", "logs", "last"]).text(), "1\n2\n3\n");
}

pub fn a_worker_that_lies_is_not_paid_and_loses_its_deposit(dev: &Dev) {
    let (before, earned) = (units(dev, "alice"), units(dev, "bob"));
    let lie = format!("test $ZG_NODE_ID = {} && echo 4 || echo 5", uuid_of(dev, "worker2"));
    let agreement = buy_and_run(dev, &["bob", "carol"], "1-3", &lie);
    let verdicts: Vec<&Value> =
        agreement["workers"].as_array().expect("a list").iter().map(|it| &it["verdict"]).collect();
    assert_eq!(verdicts, ["pass", "fail"], "{agreement}");
    assert_eq!(before - units(dev, "alice"), units(dev, "bob") - earned, "only bob is paid");
    let carol = dev.json(&["market", "worker", "carol"])["worker"].clone();
    assert_eq!((&carol["deposit"], &carol["reputation"]["failed"]), (&json!("0.0180 ZIG"), &json!(1)));
    assert_eq!(dev.zg(&["job", "logs", "last"]).text(), "5\n5\n5\n");
}

pub fn the_majority_of_three_copies_decides_and_the_differing_copy_is_kept(dev: &Dev) {
    let lie = format!("test $ZG_NODE_ID = {} && echo 4 || echo 5", uuid_of(dev, "worker1"));
    let job = dev.json(&["submit", "--redundancy", "3", "--array", "1-8", "--wait", "--", "sh", "-c", &lie]);
    let number = job["job"]["number"].as_u64().expect("a number");
    assert_eq!(dev.zg(&["job", "logs", "last"]).text(), "5\n".repeat(8));
    // worker4 may have run some chunks of the same copy as the lying worker1, so not every chunk has to differ.
    let copies = dev.json(&["job", "list", "--all"])["jobs"].clone();
    let copies = copies.as_array().expect("a list").iter().filter(|job| job["number"].as_u64() > Some(number));
    let differing: Vec<String> = copies.map(|copy| copy["number"].to_string()).collect();
    assert_eq!(differing.len(), 1, "equal copies are deleted");
    assert!(dev.zg(&["job", "logs", &differing[0]]).text().contains('4'));
    dev.zg(&["submit", "--redundancy", "5", "--", "true"])
        .expect_error(2, &["5 different owners", "the maximum here is 4"]);
}

fn following_a_job_ends_with_its_agreement(dev: &Dev) {
    let bought = dev.json(&["market", "buy", "8", "400", "--workers", "bob", "--as", "alice"]);
    let agreement = bought["result"]["address"].as_str().expect("an address");
    let followed = dev.zg(&["submit", "--agreement", agreement, "--follow", "--", "sleep", "1000"]);
    followed.expect_error(1, &["the agreement ended before job", "zg market attach"]);
    dev.zg(&["job", "cancel", "last"]).expect_success();
}

/// Returns the senders of the letters in an account's mailbox.
fn writers(connection: &mut Connection, account: &str) -> Vec<Value> {
    let account = connection.view(&format!("accounts/{account}")).expect("it is there").body;
    let key = account["pubkey"].as_str().expect("it has a key");
    let letters = connection.view(&format!("market/mailbox?to={key}")).expect("a list").body;
    letters.as_array().expect("a list").iter().map(|letter| letter["from"].clone()).collect()
}

pub fn a_waiting_worker_exchanges_endpoints_with_its_buyer(dev: &Dev) {
    std::thread::scope(|scope| {
        let worker = scope.spawn(|| dev.json(&["market", "meet", "--endpoint", ENDPOINT, "--as", "bob"]));
        let bought = dev.json(&["market", "buy", "40", "400", "--workers", "bob", "--as", "alice"]);
        let agreement = bought["result"]["address"].as_str().expect("an address");
        let seen = dev.json(&["market", "meet", agreement, "--as", "alice"]);
        assert_eq!(seen["workers"], json!([{ "account": "bob", "endpoint": ENDPOINT }]));
        let met = worker.join().expect("it ends");
        assert_eq!(met["agreement"], json!({ "address": agreement, "client": "alice", "endpoint": ENDPOINT }));

        let served = dev.json(&["market", "agreement", agreement])["agreement"].clone();
        assert_eq!((&served["state"], &served["workers"][0]["port"]), (&json!("ACTIVE"), &json!(7021)));
        dev.zg(&["market", "meet", agreement, "--as", "bob"]).expect_error(1, &["belongs to alice", "--as alice"]);
        dev.zg(&["market", "meet", "--as", "bob"]).expect_error(2, &["--endpoint"]);
    });
    let mut connection = Connection::open(Cluster::load(&dev.cluster).expect("a cluster")).expect("it opens");
    assert_eq!(writers(&mut connection, "alice"), ["bob"]);
    assert!(writers(&mut connection, "bob").iter().all(|writer| writer == "alice"));
}
