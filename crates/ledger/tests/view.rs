//! Views: the JSON that the ledger returns for each path.

use crate::support::*;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use ed25519_dalek::Signer;
use ledger::{Kind, View};
use serde_json::{Value, json};

fn view(world: &World, path: &str) -> View {
    world
        .ledger
        .view(path)
        .unwrap_or_else(|rejection| panic!("{path}: {rejection:?}"))
}

fn shown(world: &World, path: &str) -> Value {
    let View { body, next } = view(world, path);
    assert_eq!(next, None, "{path} is complete");
    body
}

/// Returns the value of `field` in each row of the list at `path`.
fn each(world: &World, path: &str, field: &str) -> Vec<String> {
    let text = |row: &Value| {
        row[field]
            .as_str()
            .map_or_else(|| row[field].to_string(), str::to_owned)
    };
    shown(world, path)
        .as_array()
        .expect("a list")
        .iter()
        .map(text)
        .collect()
}

fn refusal(world: &World, path: &str) -> String {
    world.ledger.view(path).expect_err(path).code.into_owned()
}

/// A world with a protocol like the one that the `addprotocol` test vector adds.
fn at_work() -> World {
    World::with_protocol("500.0000 ZIG", ONE_TENTH, HALF)
}

#[test]
fn accounts_show_their_keys() {
    let mut world = World::new();
    let c3 = "5a4743317766554433221100ffeeddccbbaa99880000000000602e4d01000000000000000100460000000000000000602e4dca93ac1705187071d67b83c7ff0efe8108e8ec4530575d7726879333dbdabe7c000010000000646f7261406578616d706c652e6f72670000000000000000dc213dc8478df6a651ddfda29f4c0fe62fe529b834e699602dc1dc315e14ab772b943f9ed42428cb72328f6fae2519087ae26877ba0c25cb877576f56264f003";
    world.apply(&hex(c3)).reply.outcome.unwrap();
    // Dora gets tid 6, because alice was registered before.
    let dora = json!({"account":"dora","tid":6,"pubkey":"ca93ac1705187071d67b83c7ff0efe8108e8ec4530575d7726879333dbdabe7c","keys":[{"pubkey":"ca93ac1705187071d67b83c7ff0efe8108e8ec4530575d7726879333dbdabe7c","login":null,"last_nonce":1}],"roles":[],"email":"dora@example.org","host":"","description":"","created":1700000000,"last_nonce":1});
    assert_eq!(shown(&world, "accounts/dora"), dora);
    assert_eq!(
        view(&world, "accounts?after=clusterreg&limit=1").body,
        json!([dora])
    );

    let operate = |roles: u16| Body::default().name("dora").u16(roles);
    world.accept("operator", Kind::SetRoles, operate(2 | 16));

    let dora = shown(&world, "accounts/dora");
    assert_eq!(dora["roles"], json!(["worker", "gateway"]));

    assert_eq!(shown(&world, "accounts/clusterreg")["pubkey"], Value::Null);
}

/// A uuid is encoded as two halves, each little-endian.
const CLUSTER_ON_THE_WIRE: [u8; 16] = [
    0x77, 0x66, 0x55, 0x44, 0x33, 0x22, 0x11, 0, 0xff, 0xee, 0xdd, 0xcc, 0xbb, 0xaa, 0x99, 0x88,
];

#[test]
fn balances_and_supplies_show_their_decimals() {
    let mut world = World::new();
    world.register("bob", 3);
    let create = Body::default()
        .name("zgtoken")
        .name("operator")
        .asset("1000000.0000 ZIG");
    world.accept("operator", Kind::CreateToken, create);
    let issue = Body::default()
        .name("zgtoken")
        .name("alice")
        .asset("500.0000 ZIG")
        .text("");
    world.accept("operator", Kind::IssueToken, issue);
    let c4 = Body::default()
        .name("zgtoken")
        .name("alice")
        .name("bob")
        .asset("12.3456 ZIG")
        .text("thanks ✓");
    world.accept("alice", Kind::Transfer, c4);
    world.accept(
        "alice",
        Kind::GrantCode,
        Body::default().name("alice").name("clusterreg"),
    );
    let token = json!({"contract":"zgtoken","symbol":"4,ZIG","issuer":"operator","supply":"500.0000 ZIG","max_supply":"1000000.0000 ZIG"});
    assert_eq!(shown(&world, "tokens/zgtoken/ZIG"), token);
    let balances = json!([{"contract":"zgtoken","balance":"12.3456 ZIG"}]);
    assert_eq!(shown(&world, "accounts/bob/balances"), balances);
    assert_eq!(
        shown(&world, "accounts/bob/balances?after=zgtoken-ZIG"),
        json!([])
    );
    assert_eq!(
        shown(&world, "accounts/alice/grants"),
        json!(["clusterreg"])
    );
    assert_eq!(shown(&world, "accounts/bob/grants"), json!([]));
}

#[test]
fn contributions_and_protocols_are_listed() {
    let mut world = at_work();
    let protocol = json!({"title":"Pi ⅔","owner":"alice","researcher":"alice","datadir":"hdfs:///pi","fundaccount":"alice","fund":"500.0000 ZIG","tokencontract":"zgtoken","pay":"180000.0000 ZIG/cpu-hour","dispatcher_pay":"36000.0000 ZIG/cpu-hour","pay_by_hand":false,"owed":"0.0000 ZIG","admitted":[]});
    assert_eq!(shown(&world, "protocols/alice/alice"), protocol);
    assert_eq!(
        shown(&world, "protocols?owner=alice&researcher="),
        json!([protocol])
    );
    assert_eq!(shown(&world, "protocols?owner=bob"), json!([]));
    assert_eq!(
        shown(&world, "contracts/jobs/reg"),
        json!({"registry_contract":"clusterreg"})
    );

    world.accept("clusterjobs", Kind::NewJob, job(250));
    world.accept("clusterjobs", Kind::NewJob, job(300));
    world.accept("clusterjobs", Kind::RemoveJob, job(250));
    let bob = json!({"worker":"bob","researcher":"alice","total_time":550,"unpaid_time":550});
    assert_eq!(shown(&world, "contracts/jobs/workers/bob/alice"), bob);
    assert_eq!(
        shown(&world, "contracts/jobs/workers?worker=bob&researcher=alice"),
        json!([bob])
    );
    assert_eq!(
        shown(&world, "contracts/jobs/workers?after=bob-alice"),
        json!([])
    );
    assert_eq!(
        shown(&world, "contracts/jobs/jobs?worker=bob"),
        json!([{"worker":"bob","researcher":"alice","time":300}])
    );

    world.register("lb", 7);
    world.accept(
        "clusterjobs",
        Kind::RegisterDispatcher,
        Body::default().name("lb").name("alice"),
    );
    world.accept(
        "clusterjobs",
        Kind::UpdateDispatcher,
        Body::default().name("alice").name("lb").u64(900),
    );
    let payout = Body::default()
        .name("alice")
        .name("alice")
        .name("alice")
        .name("lb")
        .text("dispatcher");
    world.accept("alice", Kind::Payout, payout);
    assert_eq!(
        shown(&world, "contracts/jobs/dispatchers"),
        json!([{"dispatcher":"lb","researcher":"alice","total_time":900,"unpaid_time":0}])
    );

    // Numbers above 2^53 - 1 are shown as text.
    world.accept("clusterjobs", Kind::NewJob, job(1 << 53));
    assert_eq!(
        shown(&world, "contracts/jobs/jobs?after=bob-300")[0]["time"],
        "9007199254740992"
    );
}

#[test]
fn the_archive_shows_its_hashes() {
    let mut world = at_work();
    world.accept("clusterjobs", Kind::NewJob, job(300));
    let hot = json!({"jobs_root":"3bdd4e9cf0808a64d87c16401edd1f85ccd0610b3bea37fa239f40ce5649ad62","shards":[{"shard":120,"shard_root":"a405c72508a07b4d0094c27cc3e8df769e809cdba162f5f1b9f140e26f069943","rows":1,"segments":[]}]});
    assert_eq!(shown(&world, "contracts/jobs/shards"), hot);
    let content = world.ledger.shard_content(120);
    let shard = json!({"shard":120,"content":BASE64_STANDARD.encode(&content)});
    assert_eq!(shown(&world, "contracts/jobs/shards/120"), shard);

    let digest = hex("cdf59f7a93d6a81063a64a7f03277255f362781fbd86e118a32201975dca5725");
    world.accept(
        "clusterjobs",
        Kind::PushCold,
        Body::default()
            .u16(120)
            .raw(&CLUSTER_ON_THE_WIRE)
            .raw(&digest),
    );
    let cold = json!([{"shard":120,"shard_root":"9b12dff7953505825077898204516d4982d9600899812fcc210a70644c33d93f","rows":0,"segments":[{"shard_uri":"00112233-4455-6677-8899-aabbccddeeff","digest":"cdf59f7a93d6a81063a64a7f03277255f362781fbd86e118a32201975dca5725"}]}]);
    assert_eq!(shown(&world, "contracts/jobs/shards")["shards"], cold);
    assert_eq!(shown(&world, "contracts/jobs/jobs"), json!([]));
}

#[test]
fn runs_are_listed_in_both_directions() {
    let mut world = World::new();
    world.accept(
        "operator",
        Kind::CreateTask,
        Body::default().text("redis").text("").text(""),
    );
    let status = |status: u8| Body::default().u64(1).raw(&[status]);
    // Workers have a role too, but must not choose the images that others run.
    world.register("eve", 90);
    for roles in [2, 4, 8] {
        world.accept(
            "operator",
            Kind::SetRoles,
            Body::default().name("eve").u16(roles),
        );
        let set = status(1).raw(&[0]).u64(0).text("");
        assert_eq!(
            world.submit("eve", Kind::SetTaskStatus, set),
            Err("not_authorized")
        );
    }
    world.accept(
        "operator",
        Kind::SetTaskStatus,
        status(1).raw(&[0]).u64(0).text(""),
    );
    world.accept(
        "operator",
        Kind::SetTaskStatus,
        status(2).raw(&[1]).raw(&[7; 32]).u64(9).text(""),
    );
    for _ in 0..3 {
        let run = Body::default()
            .u64(1)
            .u64(1)
            .u32(0)
            .u32(0)
            .raw(&[0])
            .text("");
        world.accept("alice", Kind::RunTask, run);
    }
    assert_eq!(each(&world, "results", "result_id"), ["1", "2", "3"]);
    assert_eq!(
        each(&world, "results?last=true&task_id=1", "result_id"),
        ["3", "2", "1"]
    );
    let newest = view(&world, "results?last=true&limit=2");
    assert_eq!(
        (newest.body[0]["result_id"].as_u64(), newest.next.as_deref()),
        (Some(3), Some("2"))
    );
    assert_eq!(
        each(&world, "results?last=true&after=2", "result_id"),
        ["1"]
    );
}

#[test]
fn a_refresh_replaces_the_image_of_a_task_or_leaves_the_old_one() {
    let mut world = World::new();
    let create = |repository: &str| Body::default().text(repository).text("").text("");
    let refresh = |repository: &str| Body::default().u64(1).text(repository).raw(&[0]);
    let status = |status: u8| Body::default().u64(1).raw(&[status]);
    let importing = || status(1).raw(&[0]).u64(0).text("");
    let ready = |digest: u8, import| {
        status(2)
            .raw(&[1])
            .raw(&[digest; 32])
            .u64(9)
            .text("")
            .raw(&[1])
            .u64(import)
    };
    let state = |world: &World| {
        let task = world.ledger.task(1).expect("it exists");
        (
            task.status.word(),
            task.repository.clone(),
            task.digest.map(|digest| digest[0]),
        )
    };
    world.accept("alice", Kind::CreateTask, create("redis"));
    world.accept("operator", Kind::SetTaskStatus, importing());
    world.accept("operator", Kind::SetTaskStatus, ready(1, 1));

    world.accept("alice", Kind::RefreshTask, refresh("redis:8"));
    assert_eq!(
        state(&world),
        ("SUBMITTED", "redis:8".into(), Some(1)),
        "it is not ready, so no run gets the old image"
    );
    assert_eq!(
        world.submit("alice", Kind::CreateTask, create("redis:latest")),
        Err("repository_exists")
    );
    world.accept(
        "operator",
        Kind::SetTaskStatus,
        status(3).raw(&[0]).u64(0).text("no such image"),
    );
    assert_eq!(state(&world), ("READY", "redis".into(), Some(1)));
    assert!(
        world
            .ledger
            .task(1)
            .is_ok_and(|task| task.error.ends_with("previous image stays: no such image"))
    );

    world.accept("alice", Kind::RefreshTask, refresh(""));
    world.accept("operator", Kind::SetTaskStatus, importing());
    assert_eq!(
        world.submit("operator", Kind::SetTaskStatus, ready(2, 2)),
        Err("state_invalid"),
        "an earlier import"
    );
    world.accept("operator", Kind::SetTaskStatus, ready(3, 3));
    assert_eq!(state(&world), ("READY", "redis".into(), Some(3)));
    assert_eq!(world.ledger.task(1).map(|task| &*task.error), Ok(""));
    world.accept("alice", Kind::CreateTask, create("redis:8"));
    assert_eq!(
        world.submit("alice", Kind::RefreshTask, refresh("redis:8")),
        Err("repository_exists")
    );
}

#[test]
fn only_gateways_and_operators_change_tasks_on_behalf_of_others() {
    let mut world = World::new();
    world.register("bob", 3);
    let on_behalf_of = |body: Body, account: &str| body.raw(&[1]).name(account);
    let create = || Body::default().text("redis").text("").text("");
    let (refresh, remove) = (
        || Body::default().u64(1).text(""),
        || Body::default().u64(1),
    );
    assert_eq!(
        world.submit("bob", Kind::CreateTask, on_behalf_of(create(), "alice")),
        Err("not_authorized")
    );
    world.accept(
        "operator",
        Kind::CreateTask,
        on_behalf_of(create(), "alice"),
    );
    assert_eq!(shown(&world, "tasks/1")["owner"], "alice");
    for (sender, account) in [("bob", "bob"), ("bob", "alice"), ("operator", "bob")] {
        assert_eq!(
            world.submit(sender, Kind::RefreshTask, on_behalf_of(refresh(), account)),
            Err("not_authorized")
        );
        assert_eq!(
            world.submit(sender, Kind::RemoveTask, on_behalf_of(remove(), account)),
            Err("not_authorized")
        );
    }
    world.accept(
        "operator",
        Kind::RemoveTask,
        on_behalf_of(remove(), "alice"),
    );
}

#[test]
fn tasks_and_their_idempotency_keys_belong_to_an_account() {
    let mut world = World::new();
    world.register("bob", 3);
    let create = |repository: &str, key: &str| Body::default().text(repository).text("").text(key);
    let first = world.accept("alice", Kind::CreateTask, create("redis", "k"));
    assert_eq!(
        world.accept("alice", Kind::CreateTask, create("redis", "k")),
        first
    );
    assert_eq!(
        world.submit("alice", Kind::CreateTask, create("other", "k")),
        Err("idempotency_conflict")
    );
    assert_ne!(
        world.accept("bob", Kind::CreateTask, create("other", "k")),
        first
    );
    for number in 1..1_000 {
        world.accept(
            "alice",
            Kind::CreateTask,
            create(&format!("image{number}"), ""),
        );
    }
    assert_eq!(
        world.submit("alice", Kind::CreateTask, create("more", "")),
        Err("limit_invalid")
    );
    world.accept("bob", Kind::CreateTask, create("bobs", ""));
    // A task whose import failed is evicted to stay within the limit.
    let failed = Body::default()
        .u64(3)
        .raw(&[3])
        .raw(&[0])
        .u64(0)
        .text("no such image");
    world.accept("operator", Kind::SetTaskStatus, failed);
    world.accept("alice", Kind::CreateTask, create("more", ""));
    assert!(world.ledger.task(3).is_err());
    assert_eq!(
        world.submit("bob", Kind::RemoveTask, Body::default().u64(1)),
        Err("not_authorized")
    );
    world.accept("alice", Kind::RemoveTask, Body::default().u64(1));
    world.accept("operator", Kind::RemoveTask, Body::default().u64(2));
    assert_eq!(
        world.submit("alice", Kind::RemoveTask, Body::default().u64(1)),
        Err("task_unknown")
    );
}

fn offer(
    world: &mut World,
    who: &str,
    name: &str,
    price: u64,
    max_length: u64,
    app_type: &str,
    is_tester: bool,
) {
    let body = Body::default()
        .u64(max_length)
        .u64(price)
        .text(name)
        .text(app_type)
        .raw(&[u8::from(is_tester)]);
    world.accept(who, Kind::RegisterMarketWorker, body);
}

fn acknowledge(world: &mut World, worker: &str, address: &str) {
    let body = Body::default()
        .raw(&hex(&address[2..]))
        .text("tcp://10.0.0.5:7021")
        .u16(1208)
        .u16(7021);
    world.accept(worker, Kind::Acknowledge, body);
}

const ADDRESS: &str = "0xe703775d0ecd2094821d47f4859c7a92ec7b4009";

/// Creates a world in which alice buys time from bob and carol at height 1000, with erin as the
/// tester.
fn an_agreement() -> World {
    let mut world = World::with_money();
    world.register("carol", 20);
    world.register("erin", 21);
    world.tick_until(999);
    offer(&mut world, "bob", "A", 3, 100, "", false);
    offer(&mut world, "carol", "B", 5, 50, "für alle", false);
    offer(&mut world, "erin", "C", 4, 10, "render", true);
    world.tick_until(1000);
    world.apply(&hex(C5)).reply.outcome.unwrap();
    world
}

#[test]
fn agreements_show_client_workers_and_testers() {
    let mut world = an_agreement();
    world.tick_until(1002);
    acknowledge(&mut world, "bob", ADDRESS);
    let mut agreement = shown(&world, &format!("market/agreements/{ADDRESS}"));
    // The example leaves the second worker out.
    let carol = agreement["workers"].as_array_mut().unwrap().pop().unwrap();
    assert_eq!(
        (&carol["account"], &carol["acked_at"]),
        (&json!("carol"), &Value::Null)
    );
    let erin = ledger::action::text::hex(&public(21));
    assert_eq!(
        agreement,
        json!({"address":ADDRESS,"client":"alice","client_pubkey":ledger::text::hex(&public(2)),"workers":[{"account":"bob","pubkey":"ed4928c628d1c2c6eae90338905995612959273a5c63f93636c14614ac8737d1","price":"0.0003 ZIG","endpoint":"tcp://10.0.0.5:7021","dtport":1208,"port":7021,"node_uuid":ledger::text::uuid(node_of("bob")),"acked_at":1002,"blocks_up":0,"paid":"0.0000 ZIG","checks_passed":0,"check_failed":false,"verdict":null}],"testers":[{"account":"erin","pubkey":erin,"since":1000,"paid":"0.0000 ZIG","reports":0,"agreed":0}],"price":"0.0008 ZIG","redundancy":2,"app_type":"","start":1000,"end":1040,"escrow":"0.0335 ZIG","job":null,"state":"CREATED"})
    );

    for (filter, count) in [
        (
            "client=alice&worker=carol&tester=erin&state=created,active",
            1,
        ),
        ("state=EXPIRED", 0),
        ("client=bob", 0),
        ("worker=erin", 0),
        ("tester=bob", 0),
    ] {
        assert_eq!(
            each(&world, &format!("market/agreements?{filter}"), "address").len(),
            count,
            "{filter}"
        );
    }
}

#[test]
fn offers_are_filtered_and_show_reputations() {
    let mut world = an_agreement();
    let who =
        |world: &World, filter: &str| each(world, &format!("market/workers?{filter}"), "account");
    assert!(
        who(&world, "idle=true").is_empty(),
        "erin is held as the tester"
    );
    assert_eq!(who(&world, "idle=false&min_length=60"), ["bob"]);
    assert_eq!(who(&world, "max_price=4"), ["bob", "erin"]);
    assert_eq!(who(&world, "app_type=f%C3%BCr+alle"), ["bob", "carol"]);
    assert_eq!(shown(&world, "market/workers/bob")["agreement"], ADDRESS);

    world.tick_with(&["bob", "carol"], 1040);
    let bob = json!({"account":"bob","index":0,"pubkey":"ed4928c628d1c2c6eae90338905995612959273a5c63f93636c14614ac8737d1","name":"A","price":"0.0003 ZIG","max_length":100,"app_type":"","tester":false,"sign_orders":true,"node":"bob","node_id":machine("bob").node_id,"node_uuid":ledger::text::uuid(node_of("bob")),"to":[],"cpus":8,"memory":16384,"disk":0,"reserved":{"cpu":0,"memory":0,"disk":0},"cpu_price":"0.1350 ZIG/cpu-hour","memory_price":"0.0000 ZIG/gib-hour","disk_price":"0.0000 ZIG/gib-hour","busy":false,"agreement":null,"uptime":1000,"reputation":{"agreements":1,"passed":1,"failed":0,"no_show":0,"blocks_served":40,"reports":0,"agreed_with_majority":0,"score":666}});
    assert_eq!(shown(&world, "market/workers/bob"), bob);
    let agreement = shown(&world, &format!("market/agreements/{ADDRESS}"));
    assert_eq!(
        (&agreement["state"], &agreement["workers"][0]["verdict"]),
        (&json!("SETTLED"), &json!("pass"))
    );
}

#[test]
fn reservations_show_signatures_and_results() {
    let mut world = World::with_a_farmer(&genesis());
    for number in 0..6 {
        world.reserve(&JSON.replace("demo", &format!("other {number}")), 41);
    }
    world.reserve(JSON, 41);
    let at = |world: &mut World, seconds: u64, sender: &str, kind, body| {
        let command = world.command(sender, kind, body);
        world
            .ledger
            .apply(&command, NOW + seconds * 1_000_000)
            .reply
            .outcome
            .unwrap();
    };
    let sign = |tid: u32, signature: &str| Body::default().u32(7).u32(tid).raw(&hex(signature));
    at(&mut world, 10, "alice", Kind::SignProvision, sign(42, R2));
    let order: Value = serde_json::from_str(JSON).unwrap();
    assert_eq!(
        shown(&world, "reservations/7"),
        json!({"id":7,"json":JSON,"data_reservation":order,"customer_tid":41,"customer_signature":R1,"next_action":"PAY","signatures_provision":[{"tid":42,"signature":R2,"epoch":1700000010}],"signatures_farmer":[],"signatures_delete":[],"epoch":1700000000,"end":1700003600,"price":"0.0000 ZIG/hour","paid":"0.0000 ZIG","escrow":"0.0000 ZIG","results":[]})
    );
    assert_eq!(shown(&world, "reservations/workloads"), json!([]));

    at(&mut world, 20, "alice", Kind::SignFarmer, sign(43, R3));
    let workload = json!({"workload_id":"7-1","user":"41","type":"VOLUME","content":{"workload_id":1,"node_id":NODE,"size":10,"type":"SSD","farmer_tid":43,"stats_aggregator":[],"reservation_id":7},"created":1700000000,"duration":3600,"signature":"","to_delete":false});
    assert_eq!(shown(&world, "reservations/workloads/7-1"), workload);
    assert_eq!(
        shown(
            &world,
            &format!("reservations/workloads?node_id={NODE}&cursor=7")
        ),
        json!([workload])
    );
    for none in ["after=7-1", "cursor=8", "node_id=x", "epoch=1700000000"] {
        assert_eq!(
            shown(&world, &format!("reservations/workloads?{none}")),
            json!([]),
            "{none}"
        );
    }

    let result = Body::default()
        .text("7-1")
        .raw(&[3, 1])
        .text("deployed")
        .text(r#"{"path":"/vol/7-1"}"#);
    at(
        &mut world,
        40,
        &account_of(43),
        Kind::SetResult,
        result.raw(&hex(R5)),
    );
    assert_eq!(
        shown(&world, "reservations/7")["results"],
        json!([{"category":"VOLUME","workload_id":"7-1","node_id":NODE,"data_json":"{\"path\":\"/vol/7-1\"}","signature":R5,"state":"OK","message":"deployed","epoch":1700000040}])
    );

    let ids = |filter: &str| each(&world, &format!("reservations?{filter}"), "id");
    assert_eq!(ids(&format!("state=deploy,delete&node_id={NODE}")), ["7"]);
    assert_eq!(ids("state=Sign&cursor=5"), ["5", "6"]);
    assert_eq!(ids("after=6&epoch=1699999999"), ["7"]);
    assert!(ids("epoch=1700000000").is_empty());
}

#[test]
fn workloads_are_shown_with_defaults() {
    let mut world = World::with_a_farmer(&genesis());
    let [second, third] = [2, 3].map(|number| {
        let worker = format!("{}/{number}", account_of(43));
        world.offer(&worker, json!({ "disk": 5 }));
        machine(&worker).node_id
    });
    let json = r#"{"containers":[{"farmer_tid":43,"flist":"redis","node_id":"N1","volumes":[{"mountpoint":"/data","volume_id":"-1"}],"workload_id":2}],"expiration_provisioning":1700000600,"expiration_reservation":1700003600,"networks":[{"farmer_tid":43,"name":"n","network_resources":[{"node_id":"N3"},{"node_id":"N3","peers":[{}]}],"workload_id":4}],"volumes":[{"farmer_tid":43,"node_id":"N1","size":10,"type":"ssd","workload_id":1}],"zdbs":[{"farmer_tid":43,"node_id":"N2","size":5,"workload_id":3}]}"#;
    let json = &json
        .replace("N1", NODE)
        .replace("N2", &second)
        .replace("N3", &third);
    world.reserve(json, 41);
    let of = |world: &World, node: &str| {
        each(
            world,
            &format!("reservations/workloads?node_id={node}"),
            "workload_id",
        )
    };
    assert!(of(&world, NODE).is_empty(), "the farmer has not signed");
    let signature = key(43)
        .sign(format!("1{json}farmer43").as_bytes())
        .to_bytes();
    world.accept(
        "alice",
        Kind::SignFarmer,
        Body::default().u32(1).u32(43).raw(&signature),
    );
    // A network is listed once, however many of its parts are on the node.
    for (node, workloads) in [
        (NODE, &["1-1", "1-2"][..]),
        (&second, &["1-3"]),
        (&third, &["1-4"]),
    ] {
        assert_eq!(of(&world, node), workloads);
    }

    let content =
        |gwid: &str| shown(&world, &format!("reservations/workloads/{gwid}"))["content"].take();
    assert_eq!(content("1-1")["type"], "SSD");
    assert_eq!(
        content("1-2"),
        json!({"workload_id":2,"node_id":NODE,"farmer_tid":43,"stats_aggregator":[],"flist":"redis","hub_url":"","environment":{},"secret_environment":{},"entrypoint":"","interactive":true,"volumes":[{"volume_id":"1-1","mountpoint":"/data"}],"network_connection":[],"capacity":{"cpu":1,"memory":512},"reservation_id":1})
    );
    assert_eq!(
        content("1-3"),
        json!({"workload_id":3,"node_id":second,"farmer_tid":43,"stats_aggregator":[],"size":5,"mode":"SEQ","password":"","disk_type":"HDD","public":false,"reservation_id":1})
    );
    let network = content("1-4");
    assert_eq!(
        (&network["iprange"], &network["reservation_id"]),
        (&json!("10.10.0.0/16"), &json!(1))
    );
    let resource = &network["network_resources"][1];
    assert_eq!(
        (&resource["iprange"], &resource["wireguard_listen_port"]),
        (&json!("10.10.10.0/24"), &json!(0))
    );
    let peer =
        json!({"public_key":"","allowed_iprange":[],"endpoint":"","iprange":"10.10.11.0/24"});
    assert_eq!(resource["peers"], json!([peer]));
}

#[test]
fn offers_show_reserved_resources() {
    let mut world = World::with_a_farmer(&genesis());
    let container = format!(
        r#","containers":[{{"capacity":{{"cpu":3}},"farmer_tid":43,"flist":"redis","node_id":"{NODE}","workload_id":2}}]}}"#
    );
    let json = [JSON.trim_end_matches('}'), &container]
        .concat()
        .replace(r#""quorum_min":1"#, r#""quorum_min":0"#);
    world.reserve(&json, 41);
    let reserved =
        |world: &World| shown(world, &format!("market/workers/{NODE}"))["reserved"].take();
    assert_eq!(
        reserved(&world),
        json!({"cpu":0,"memory":0,"disk":0}),
        "the farmer has not signed"
    );
    let signature = key(43)
        .sign(format!("1{json}farmer43").as_bytes())
        .to_bytes();
    world.accept(
        "alice",
        Kind::SignFarmer,
        Body::default().u32(1).u32(43).raw(&signature),
    );
    assert_eq!(reserved(&world), json!({"cpu":3,"memory":512,"disk":10}));
    world.ledger.tick(1_700_003_600_000_000);
    world.accept(
        &account_of(43),
        Kind::DeleteWorkload,
        Body::default().text("1-2").text(""),
    );
    assert_eq!(reserved(&world), json!({"cpu":0,"memory":0,"disk":10}));
}

#[test]
fn lists_are_read_in_pages() {
    let world = World::with_a_farmer(&genesis());
    let mut path = "accounts?limit=7".to_owned();
    let mut rows = Vec::new();
    loop {
        let View { body, next } = view(&world, &path);
        rows.extend(body.as_array().unwrap().clone());
        let Some(next) = next else { break };
        assert_eq!(rows.len() % 7, 0);
        path = format!("accounts?limit=7&after={next}");
    }
    assert_eq!(
        (rows.len(), Value::Array(rows)),
        (43, shown(&world, "accounts"))
    );
    // A full page without further rows is the last one.
    assert_eq!(view(&world, "accounts?limit=43").next, None);
}

#[test]
fn pages_are_limited_in_bytes() {
    let mut world = World::with_a_farmer(&genesis());
    for letter in ["a", "b", "c"] {
        let container = format!(
            r#""containers":[{{"entrypoint":"{}","farmer_tid":43,"flist":"redis","node_id":"{NODE}","workload_id":1}}]"#,
            letter.repeat(250 << 10)
        );
        let volumes = JSON.find(r#""volumes""#).unwrap();
        world.reserve(&format!("{}{container}}}", &JSON[..volumes]), 41);
    }
    let first = view(&world, "reservations");
    assert_eq!(
        (first.body.as_array().unwrap().len(), first.next.as_deref()),
        (2, Some("2"))
    );
    assert_eq!(each(&world, "reservations?after=2", "id"), ["3"]);
}

#[test]
fn events_are_listed_after_a_number() {
    let mut world = World::with_money();
    let before = shown(&world, "ledger")["seq"].as_u64().unwrap();
    world.ledger.tick(NOW);
    let c4 = Body::default()
        .name("zgtoken")
        .name("alice")
        .name("bob")
        .asset("12.3456 ZIG")
        .text("thanks ✓");
    world.accept("alice", Kind::Transfer, c4);
    assert_eq!(
        shown(&world, &format!("events?after={before}")),
        json!([{"seq":before + 1,"height":1,"epoch":1700000000,"kind":"token.transferred","contract":"zgtoken","from":"alice","to":"bob","quantity":"12.3456 ZIG","memo":"thanks ✓"}])
    );
    assert_eq!(
        shown(&world, &format!("events?after={}", u64::MAX)),
        json!([])
    );
    let first = view(&world, "events?limit=1");
    assert_eq!(
        (&first.body[0]["seq"], first.next.as_deref()),
        (&json!(1), Some("1"))
    );
    let hash = ledger::action::text::hex(&world.ledger.block_hash());
    let (record, whole) = (
        world.ledger.number(),
        ledger::action::text::hex(&world.ledger.hash()),
    );
    assert_eq!(
        shown(&world, "ledger"),
        json!({"cluster":"00112233-4455-6677-8899-aabbccddeeff","record":record,"hash":whole,"height":1,"epoch":1700000000,"seq":before + 1,"block_hash":hash,"accounts":6,"workers":0})
    );
}

#[test]
fn invalid_paths_and_parameters_are_rejected() {
    let world = World::with_money();
    let none = format!("market/agreements/0x{}", "0".repeat(40));
    for (path, code) in [
        ("", "path_unknown"),
        ("/accounts", "path_unknown"),
        ("accounts/", "name_invalid"),
        ("market", "path_unknown"),
        ("market/mailbox", "field_invalid"),
        ("accounts/alice/balances/x", "path_unknown"),
        ("accounts?limit=0", "limit_invalid"),
        ("accounts?limit=1001", "limit_invalid"),
        ("accounts?limit=ten", "limit_invalid"),
        ("accounts?after=Alice", "name_invalid"),
        ("accounts?colour=red", "field_unknown"),
        ("accounts?colour", "field_unknown"),
        ("accounts?limit=1&limit=2", "field_unknown"),
        ("accounts/alice?limit=1", "field_unknown"),
        ("accounts/%zz", "field_invalid"),
        ("accounts/%ff", "field_invalid"),
        ("accounts/a%", "field_invalid"),
        ("accounts/Alice", "name_invalid"),
        ("accounts/w%C3%B6rker", "name_invalid"),
        ("accounts/nobody", "account_unknown"),
        ("accounts/nobody/balances", "account_unknown"),
        ("accounts/nobody/grants", "account_unknown"),
        ("tokens/zgtoken/GOLD", "token_unknown"),
        ("tokens/zgtoken/zig", "asset_invalid"),
        ("contracts/jobs/workers/bob/alice", "not_registered"),
        ("contracts/jobs/workers?worker=Bob", "name_invalid"),
        ("contracts/jobs/workers?dispatcher=bob", "field_unknown"),
        ("contracts/jobs/jobs?after=bob", "field_invalid"),
        ("contracts/jobs/shards/1024", "shard_unknown"),
        ("contracts/jobs/shards/x", "shard_unknown"),
        ("protocols/alice/alice", "protocol_unknown"),
        ("market/workers/bob", "worker_unknown"),
        ("market/workers?idle=perhaps", "field_invalid"),
        ("market/workers?max_price=-1", "asset_invalid"),
        ("market/agreements/7", "field_invalid"),
        (&none, "agreement_unknown"),
        ("market/agreements?state=open", "state_unknown"),
        ("reservations?state=deploy,,", "state_unknown"),
        ("reservations/7", "reservation_unknown"),
        ("reservations/seven", "reservation_unknown"),
        ("reservations/workloads/07-3", "gwid_invalid"),
        ("reservations/workloads/7-3", "reservation_unknown"),
        ("reservations/workloads?after=7", "gwid_invalid"),
        ("market/quote", "field_invalid"),
        ("events?after=x", "field_invalid"),
    ] {
        assert_eq!(refusal(&world, path), code, "{path}");
    }

    // Keys after the last possible one give empty pages.
    let last = "zzzzzzzzzzzzj";
    for path in ["accounts", "accounts/alice/grants"] {
        assert_eq!(
            shown(&world, &format!("{path}?after={last}")),
            json!([]),
            "{path}"
        );
    }
    for path in [
        "contracts/jobs/workers",
        "contracts/jobs/dispatchers",
        "protocols?owner=alice",
    ] {
        let separator = if path.contains('?') { '&' } else { '?' };
        assert_eq!(
            shown(&world, &format!("{path}{separator}after={last}-{last}")),
            json!([]),
            "{path}"
        );
    }
    assert_eq!(
        shown(
            &world,
            &format!("contracts/jobs/jobs?worker=alice&after={last}-{}", u64::MAX)
        ),
        json!([])
    );
}
