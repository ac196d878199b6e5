//! Offers of nodes, and the containers that are reserved on them.

use wire::change::AccessChange;
use wire::owner::{NamedUser, USER_ID_FIRST};
use wire::record::ChunkItem;
use wire::{AccountId, hex};

use super::*;

#[test]
fn a_seller_offers_only_an_own_worker_that_can_build_the_sandbox() {
    let mut master = a_master_with_money();
    let (invitation, key) = (ClientKey([120; 32]), ClientKey([20; 32]));
    assert_eq!(
        master.receives(CLIENT_PEER, invite(invitation, "bob", Role::Worker)),
        ["1: committed #1 changed 1"]
    );
    master.receives_from(invitation, join(key, W1));
    master.registers(W2_PEER, &a_node(W2, Role::Worker, 1));

    let secret = [3; 32];
    let sends = |master: &mut Scenario, nonce, kind, arguments| {
        let cluster = master.core.state().cluster();
        let command = ledger::action::sign(
            cluster,
            name("bob"),
            nonce,
            kind,
            &packed(kind, &arguments),
            &secret,
        );
        master
            .receives(
                CLIENT_PEER,
                LedgerCommand {
                    request: nonce,
                    ..LedgerCommand::DEFAULT
                }
                .frame(CLIENT, &command),
            )
            .concat()
    };

    sends(
        &mut master,
        1,
        Kind::RegisterAccount,
        json!({"account":"bob","pubkey":hex(&ledger::action::public_key(&secret))}),
    );

    for (start, node, words) in [
        (1, W1, "cannot be sold"),
        (2, W2, "owns no worker"),
        (3, W1, "done"),
    ] {
        let mut record = NodeRecord {
            public_key: key,
            ..a_node(W1, Role::Worker, start)
        };
        record.offer.isolates = start != 1;
        master.step(Event::Received {
            from: W1_PEER,
            role: Some(Role::Worker),
            key,
            frame: &hello(1, &record),
        });
        master.tick();

        let reply = sends(
            &mut master,
            1 + u64::from(start),
            Kind::OfferNode,
            json!({"node":node.to_string()}),
        );
        assert!(reply.contains(words), "{reply}");
    }

    assert_eq!(
        ledger_of(&master).offer(W1.0).map(|offer| offer.seller),
        Some(name("bob"))
    );
}

#[test]
fn offers_follow_the_heartbeats_of_their_nodes_and_otherwise_need_few_blocks() {
    let mut master = a_master_with_money();
    master.registers(W1_PEER, &a_node(W1, Role::Worker, 1));

    does(
        &mut master,
        3,
        Kind::RegisterMarketWorker,
        json!({"max_length":9,"price":"0","name":"w"}),
    );
    // Returns the number of blocks in that time, and the uptime at its end.
    let mut work = |seconds, is_up: bool| {
        let before = ledger_of(&master).height();
        for _ in 0..seconds {
            if is_up {
                master.receives(W1_PEER, heartbeat(W1, boot(1)));
            }
            master.wait(Duration::from_secs(1));
        }
        let ledger = ledger_of(&master);
        (
            ledger.height() - before,
            ledger.uptime(ledger.offer(W1.0).expect("it is offered")),
        )
    };
    assert!(matches!(work(10_800, true), (89..=92, 1000)));
    // The worker counts as up for at most a minute after its last heartbeat.
    assert!(matches!(work(80, false), (30..=61, 990..1000)));
    assert!(matches!(work(10_800, false), (89..=92, 495..505)));
    // One block records in the ledger that the worker is back.
    assert!(matches!(work(60, true), (1..=2, _)));
}

/// Creates a master on which the operator reserves a container on its own node W1. Also returns the
/// signature that ends the reservation.
fn a_master_with_a_reservation() -> (Scenario, String) {
    with_reservation(a_master_with_money(), 1, &OPERATOR)
}

/// Like `a_master_with_a_reservation`, but for the customer with the given number and secret key.
fn with_reservation(
    mut master: Scenario,
    customer_tid: u64,
    secret: &[u8; 32],
) -> (Scenario, String) {
    let image = a_file(b"an image");
    master.receives(CLIENT_PEER, record_file(2, &image));
    does(
        &mut master,
        3,
        Kind::StartPackage,
        json!({"name":"workloadmanager"}),
    );
    let node = offer_node(&mut master);
    let json = json!({
        "containers":[{"workload_id":1,"node_id":node,"flist":format!("file:{}", image.file),"capacity":{"cpu":2,"memory":512},
            "volumes":[{"volume_id":"-2","mountpoint":"/data"}]}],
        "volumes":[{"workload_id":2,"node_id":node,"size":1}],
        "signing_request_delete":{"signers":[1],"quorum_min":1},
        "expiration_provisioning":WALL / 1_000_000 + 600,"expiration_reservation":4_000_000_000_u64,
    });
    let json = json.to_string();
    let signature = |message: String| {
        ledger::action::text::hex(&ledger::action::signature(&OPERATOR, message.as_bytes()))
    };
    let customer = hex(&ledger::action::signature(secret, json.as_bytes()));
    does(
        &mut master,
        7,
        Kind::RegisterReservation,
        json!({"json":json,"customer_tid":customer_tid,"customer_signature":customer}),
    );
    assert!(
        master.core.state().services().next().is_none(),
        "the farmer has not agreed yet"
    );
    does(
        &mut master,
        8,
        Kind::SignFarmer,
        json!({"reservation_id":1,"tid":1,"signature":signature(format!("1{json}farmer1"))}),
    );
    (master, signature(format!("1{json}delete1")))
}

/// The secret key of an account that exists only in the ledger.
const GUEST: [u8; 32] = [8; 32];

/// The Unix user of a container that `customer` reserves while the first account is mapped to root.
fn user_of_container(customer: &str, secret: &[u8; 32]) -> Option<u32> {
    let mut master = a_master_with_money();
    let to_root = AccessChange::SetUnixUser {
        account: AccountId::First,
        user: Some(NamedUser::root()),
    };
    master.receives(CLIENT_PEER, change_access(to_root));

    let key = hex(&ledger::action::public_key(&GUEST));
    let guest = json!({"account":"guest","pubkey":key});
    does(&mut master, 2, Kind::RegisterAccount, guest);
    let account = ledger_of(&master).view(&format!("accounts/{customer}"));
    let tid = account.expect("it exists").body["tid"].as_u64();

    let (master, _) = with_reservation(master, tid.expect("it has a number"), secret);
    let state = master.core.state();
    let service = state.services().next().expect("it has started");
    state.owner_of(service).user_id
}

#[test]
fn a_customer_without_a_login_does_not_get_the_user_of_the_first_account() {
    assert_eq!(user_of_container("operator", &OPERATOR), Some(0));
    assert_eq!(user_of_container("guest", &GUEST), Some(USER_ID_FIRST));
}

#[test]
fn a_reserved_container_is_a_job_of_its_node_until_the_reservation_ends() {
    let (mut master, deletion) = a_master_with_a_reservation();
    let service = master
        .core
        .state()
        .services()
        .next()
        .expect("it starts when all have signed");
    assert_eq!(
        (service.settings.port, service.settings.limits.cpus_milli),
        (Some(31_000), 2_000)
    );
    assert!(
        service
            .placement
            .as_ref()
            .is_some_and(|placement| placement.nodes.iter().eq([&W1]))
    );

    let job = service.job;
    let shown = |master: &Scenario| {
        let reservation = ledger_of(master)
            .view("reservations/1")
            .expect("it exists")
            .body;
        let results = reservation["results"].as_array().expect("a list");
        let state = |result: &serde_json::Value| {
            format!("{} {}", result["workload_id"], result["state"]).replace('"', "")
        };
        (
            reservation["next_action"]
                .as_str()
                .unwrap_or_default()
                .to_owned(),
            results.iter().map(state).collect::<Vec<_>>(),
        )
    };

    assert_eq!(
        shown(&master),
        ("DEPLOY".into(), vec!["1-2 OK".into()]),
        "only the volume has a result"
    );

    let runs = |items: &[ChunkItem]| {
        heartbeat_running(W1, boot(1), items, &vec![Duration::ZERO; items.len()])
    };
    master.receives(W1_PEER, runs(&[an_item(job, 0, 1, 1)]));
    master.wait(Duration::from_secs(2));
    assert_eq!(shown(&master).1, ["1-1 OK", "1-2 OK"]);
    let data = ledger_of(&master)
        .view("reservations/1")
        .expect("it exists")
        .body["results"][0]["data_json"]
        .to_string();
    assert!(data.contains("127.0.0.1:31000"), "{data}");

    does(
        &mut master,
        9,
        Kind::SignDelete,
        json!({"reservation_id":1,"tid":1,"signature":deletion}),
    );
    assert!(!master.core.state().jobs[&job].is_live());
    assert_eq!(shown(&master).0, "DELETE", "the node still runs it");
    master.wait(Duration::from_secs(2));
    assert_eq!(shown(&master).0, "DELETE");
    master.receives(W1_PEER, runs(&[]));
    master.wait(Duration::from_secs(2));
    assert_eq!(
        shown(&master),
        (
            "DELETED".into(),
            vec!["1-1 DELETED".into(), "1-2 DELETED".into()]
        )
    );
    master.core.state().check_invariants();
}

#[test]
fn a_reserved_container_is_started_again_whenever_it_fails() {
    let (mut master, _) = a_master_with_a_reservation();
    let job = master
        .core
        .state()
        .services()
        .next()
        .expect("it has started")
        .job;
    for attempt in 1..=100 {
        let ended = failed(W1, job, attempt, &[a_run(0, &[exit(1)])]).number(attempt.into());
        let reply = master.receives(W1_PEER, ended.frame());
        assert!(
            master.core.state().jobs[&job].is_live(),
            "attempt {attempt}: {reply:?}"
        );
    }
}
