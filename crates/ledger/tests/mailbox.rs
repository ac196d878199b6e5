//! Letters between clients and workers.

use crate::support::*;
use ledger::mailbox::{self, Draft, Mailbox, PAYLOAD_MAX};
use ledger::{Address, Ledger};
use serde_json::{Value, json};
use sha2::Digest;

const H9_PAYLOAD: &str = "57db4b359f23ae5e146e4e2512056704722506348c150c14753d0c933d04d421eb98d4ef5bd858271b11a0e704d26ba4afa1cc2b4cc81d31579f52c288cc51778774b1ff933413fbbdb67e526115aa041a22d5ed253892564084294c42af0a62c3e3abae162fc1aa962d2b1d3b74070e4fbe81ade65f885cd38a37c3bea9";
const H9_SIGNED: &str = "5a474d317766554433221100ffeeddccbbaa99880000000000855c34ed4928c628d1c2c6eae90338905995612959273a5c63f93636c14614ac8737d1e703775d0ecd2094821d47f4859c7a92ec7b400964000000b7fad2ba71df74afec44d76ab2183fb760744417aeb3cb8474d8b5eaa2303738";
const H9_SIGNATURE: &str = "328bfc2611e7638a4c79131442eb16f4cbd31e4491d64c2fb3e51ff9d4bcc3204a2a1f62356e8f41a31cbec6fb044c918a185db3b492732139a590529f3cb600";

fn topic() -> Address {
    hex(C5_ADDRESS).try_into().expect("20 bytes")
}

/// An unsigned letter from alice to the key K(n).
fn draft(n: u8, ttl: u32, payload: &[u8]) -> Draft<'_> {
    Draft {
        from: name("alice"),
        to: public(n),
        topic: topic(),
        ttl,
        payload,
    }
}

fn letter(to: u8, ttl: u32, payload: &[u8]) -> Vec<u8> {
    draft(to, ttl, payload).sign(CLUSTER, &[2; 32])
}

/// Posts a letter, and returns its id or the code of its rejection.
fn post(mailbox: &mut Mailbox, ledger: &Ledger, letter: &[u8]) -> Result<Vec<u8>, String> {
    let reply = mailbox.post(ledger, letter);
    assert_eq!(
        (reply.is_replayed, reply.height, reply.epoch),
        (false, ledger.height(), ledger.epoch())
    );
    reply
        .outcome
        .map_err(|rejection| rejection.code.into_owned())
}

fn letters(mailbox: &Mailbox, ledger: &Ledger, query: &str) -> Vec<Value> {
    let page = ledger
        .view_with(mailbox, &format!("market/mailbox?{query}"))
        .expect(query);
    page.body.as_array().expect("a list").clone()
}

fn to(n: u8) -> String {
    format!("to={}", ledger::action::text::hex(&public(n)))
}

#[test]
fn a_letter_matches_its_test_vector() {
    let (world, mut mailbox) = (World::new(), Mailbox::default());
    let (payload, signed, signature) = (hex(H9_PAYLOAD), hex(H9_SIGNED), hex(H9_SIGNATURE));
    let sent = letter(3, 100, &payload);
    assert_eq!(sent, [&signed[..84], &payload, &signature].concat());
    assert_eq!(
        draft(3, 100, &payload).with_signature(CLUSTER, signature[..].try_into().unwrap()),
        sent
    );
    let id = sha2::Sha256::digest(&signed).to_vec();
    assert_eq!(post(&mut mailbox, &world.ledger, &sent), Ok(id.clone()));
    let shown = json!({
        "id": ledger::action::text::hex(&id),
        "from": "alice",
        "topic": format!("0x{C5_ADDRESS}"),
        "expires": 100,
        "payload": ledger::action::text::base64(&payload),
        "signature": H9_SIGNATURE,
    });
    assert_eq!(letters(&mailbox, &world.ledger, &to(3)), [shown]);

    let sealing = mailbox::sealing_key(&public(3)).expect("a valid key");
    assert_eq!(
        sealing.to_vec(),
        hex("75e270df2952c57ba8367ba8618c178f9fe50db2799d304e74e918d985686146")
    );
}

#[test]
fn invalid_letters_are_refused() {
    let (world, mut mailbox) = (World::new(), Mailbox::default());
    let mut refused = |letter: &[u8]| {
        post(&mut mailbox, &world.ledger, letter).expect_err("the letter is invalid")
    };
    let good = letter(3, 100, b"hello");
    for cut in [0, 4, 83, 84, 147] {
        assert_eq!(refused(&good[..cut]), "envelope_malformed", "{cut}");
    }
    assert_eq!(
        refused(&[b"ZGC1", &good[4..]].concat()),
        "envelope_malformed"
    );
    let from = |cluster, sender, n| {
        Draft {
            from: name(sender),
            ..draft(3, 100, b"hello")
        }
        .sign(cluster, &[n; 32])
    };
    assert_eq!(refused(&from([0; 16], "alice", 2)), "cluster_mismatch");
    assert_eq!(refused(&from(CLUSTER, "nobody", 2)), "sender_unknown");
    assert_eq!(refused(&letter(3, 0, b"hello")), "ttl_invalid");
    assert_eq!(refused(&letter(3, 1001, b"hello")), "ttl_invalid");
    assert_eq!(
        refused(&letter(3, 100, &[0; PAYLOAD_MAX + 1])),
        "field_too_long"
    );
    assert_eq!(refused(&from(CLUSTER, "alice", 3)), "signature_invalid");
    // clusterreg has no key.
    assert_eq!(
        refused(&from(CLUSTER, "clusterreg", 2)),
        "signature_invalid"
    );
    for at in [30, 62, 80, 86, good.len() - 1] {
        let mut forged = good.clone();
        forged[at] ^= 1;
        assert_eq!(refused(&forged), "signature_invalid", "byte {at}");
    }
    assert!(letters(&mailbox, &world.ledger, &to(3)).is_empty());
    for ttl in [1, 1000] {
        assert!(
            post(
                &mut mailbox,
                &world.ledger,
                &letter(3, ttl, &[0; PAYLOAD_MAX])
            )
            .is_ok()
        );
    }
}

#[test]
fn a_resent_letter_is_kept_once_until_it_expires() {
    let (mut world, mut mailbox) = (World::new(), Mailbox::default());
    let sent = letter(3, 2, b"hello");
    let id = post(&mut mailbox, &world.ledger, &sent);
    world.ledger.tick(NOW);
    assert_eq!(post(&mut mailbox, &world.ledger, &sent), id);
    let there = letters(&mailbox, &world.ledger, &to(3));
    assert_eq!(
        (there.len(), &there[0]["expires"]),
        (1, &json!(2)),
        "resending does not extend the time"
    );
    world.ledger.tick(NOW);
    assert_eq!(letters(&mailbox, &world.ledger, &to(3)), [] as [Value; 0]);
    assert_eq!(post(&mut mailbox, &world.ledger, &sent), id);
    assert_eq!(letters(&mailbox, &world.ledger, &to(3))[0]["expires"], 4);
}

#[test]
fn letters_are_listed_by_recipient_and_topic_in_pages() {
    let (world, mut mailbox) = (World::new(), Mailbox::default());
    for n in 0..5 {
        post(&mut mailbox, &world.ledger, &letter(3, 100, &[n])).unwrap();
    }
    let other = Draft {
        topic: [7; 20],
        ..draft(3, 100, b"")
    }
    .sign(CLUSTER, &[2; 32]);
    post(&mut mailbox, &world.ledger, &other).unwrap();
    post(&mut mailbox, &world.ledger, &letter(4, 100, b"")).unwrap();
    let count = |query: String| letters(&mailbox, &world.ledger, &query).len();
    assert_eq!((count(to(3)), count(to(4)), count(to(5))), (6, 1, 0));
    assert_eq!(count(format!("{}&topic=0x{C5_ADDRESS}", to(3))), 5);

    let whole = letters(&mailbox, &world.ledger, &to(3));
    let page = world
        .ledger
        .view_with(&mailbox, &format!("market/mailbox?limit=4&{}", to(3)))
        .unwrap();
    let next = page.next.expect("another page");
    let rest = letters(&mailbox, &world.ledger, &format!("after={next}&{}", to(3)));
    assert_eq!(
        [page.body.as_array().unwrap().clone(), rest].concat(),
        whole
    );

    let refusal = |query: &str| {
        let path = format!("market/mailbox?{query}");
        world
            .ledger
            .view_with(&mailbox, &path)
            .expect_err(query)
            .code
            .into_owned()
    };
    assert_eq!(
        (refusal(""), refusal("to=ed49")),
        ("field_invalid".into(), "pubkey_invalid".into())
    );
    assert_eq!(refusal(&format!("{}&topic=7", to(3))), "field_invalid");
}

#[test]
fn letters_are_limited_per_recipient_and_per_sender() {
    let (mut world, mut mailbox) = (World::new(), Mailbox::default());
    for n in 0..64 {
        post(
            &mut mailbox,
            &world.ledger,
            &letter(3, 1 + u32::from(n == 0), &[n]),
        )
        .unwrap();
    }
    assert_eq!(
        post(&mut mailbox, &world.ledger, &letter(3, 9, b"more")),
        Err("mailbox_full".into())
    );
    assert!(
        post(&mut mailbox, &world.ledger, &letter(3, 1, &[7])).is_ok(),
        "a resent letter needs no capacity"
    );
    assert!(
        post(&mut mailbox, &world.ledger, &letter(4, 9, b"")).is_ok(),
        "another recipient has capacity"
    );
    world.ledger.tick(NOW);
    assert!(post(&mut mailbox, &world.ledger, &letter(3, 9, b"more")).is_ok());
    assert_eq!(letters(&mailbox, &world.ledger, &to(3)).len(), 2);

    // Letters to many different keys reach the sender's limit.
    let to_nobody = |n: u32| {
        let mut to = [0; 32];
        to[..4].copy_from_slice(&n.to_le_bytes());
        Draft {
            to,
            ..draft(3, 1, b"")
        }
        .sign(CLUSTER, &[2; 32])
    };
    let is_full =
        |n: &u32| post(&mut mailbox, &world.ledger, &to_nobody(*n)) == Err("mailbox_full".into());
    assert_eq!(
        (0..).find(is_full),
        Some(mailbox::LETTERS_PER_SENDER_MAX as u32 - 3)
    );
    world.ledger.tick(NOW);
    assert!(post(&mut mailbox, &world.ledger, &to_nobody(0)).is_ok());
}
