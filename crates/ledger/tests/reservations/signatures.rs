//! The scope in which a reservation's signature is valid.

use super::*;

#[test]
fn reservation_signatures_match_their_test_vectors() {
    assert_eq!(JSON.len(), 338);
    assert_eq!(key(41).sign(JSON.as_bytes()).to_bytes().to_vec(), hex(R1));
    for (tid, purpose, vector) in [
        (42, "provision", R2),
        (43, "farmer", R3),
        (42, "delete", R4),
    ] {
        assert_eq!(
            reservation_signature(tid, 7, JSON, purpose),
            hex(vector),
            "{purpose}"
        );
    }
    let result = key(44)
        .sign(b"\x01deployed{\"path\":\"/vol/7-1\"}")
        .to_bytes();
    assert_eq!(result.to_vec(), hex(R5));
}

#[test]
fn a_signature_is_valid_for_one_purpose_reservation_and_signer() {
    let mut world = a_world();
    with_six(&mut world);
    world.accept(
        &account_of(41),
        Kind::RegisterReservation,
        reservation(JSON, 41),
    );
    assert_eq!(
        world.submit("alice", Kind::SignProvision, sign(7, 42, &hex(R2))),
        Err("state_invalid")
    );
    let wrong = Body::default().u32(7).raw(&hex(R2));
    assert_eq!(
        world.submit("alice", Kind::SignCustomer, wrong),
        Err("signature_invalid")
    );
    assert_eq!(
        step(&world, 7),
        NextAction::Create,
        "an invalid signature does not end the reservation"
    );
    world.accept(
        "alice",
        Kind::SignCustomer,
        Body::default().u32(7).raw(&hex(R1)),
    );
    // The same text by another customer, and a text with two signers.
    assert_eq!(world.reserve(JSON, 42), 8);
    let two = JSON.replace(r#""signers":[42]"#, r#""signers":[41,42]"#);
    assert_eq!(world.reserve(&two, 41), 9);
    for (id, tid, code) in [
        (8, 42, "signature_invalid"),
        (9, 41, "signature_invalid"),
        (7, 41, "signer_not_listed"),
        (10, 42, "reservation_unknown"),
    ] {
        assert_eq!(
            world.submit("alice", Kind::SignProvision, sign(id, tid, &hex(R2))),
            Err(code),
            "{tid} for {id}"
        );
    }
    assert_eq!(
        world.submit("alice", Kind::SignProvision, sign(7, 42, &hex(R3))),
        Err("signature_invalid")
    );
    world.accept("alice", Kind::SignProvision, sign(7, 42, &hex(R2)));
    // Repeating a signature is accepted in any state, and has no effect.
    world.accept("alice", Kind::SignProvision, sign(7, 42, &hex(R2)));
    world.accept("alice", Kind::SignFarmer, sign(7, 43, &hex(R3)));
    // A signature for provisioning is not valid for deletion.
    assert_eq!(
        world.submit("alice", Kind::SignDelete, sign(7, 42, &hex(R2))),
        Err("signature_invalid")
    );
}

#[test]
fn a_message_and_a_key_have_one_valid_signature() {
    // S plus the group order satisfies the equation too. Strict verification requires S < L.
    let group_order = hex("edd3f55c1a631258d69cf7a2def9de1400000000000000000000000000000010");
    let mut other = hex(R1);
    let mut carry = 0;
    for (byte, more) in other[32..].iter_mut().zip(group_order) {
        let sum = u16::from(*byte) + u16::from(more) + carry;
        (*byte, carry) = (sum as u8, sum >> 8);
    }
    let mut world = a_world();
    world.accept(
        &account_of(41),
        Kind::RegisterReservation,
        reservation(JSON, 41),
    );
    assert_eq!(
        world.submit(
            "alice",
            Kind::SignCustomer,
            Body::default().u32(1).raw(&other)
        ),
        Err("signature_invalid")
    );
    world.accept(
        "alice",
        Kind::SignCustomer,
        Body::default().u32(1).raw(&hex(R1)),
    );
}

#[test]
fn each_signer_counts_once() {
    let mut world = a_world();
    let json = JSON.replace(
        r#""signing_request_provision":{"quorum_min":1,"signers":[42]}"#,
        r#""signing_request_provision":{"quorum_min":2,"signers":[11,12,13]}"#,
    );
    world.reserve(&json, 41);
    assert_eq!(step(&world, 1), NextAction::Sign, "the customer has signed");
    let by = |tid: u8| {
        sign(
            1,
            tid.into(),
            &reservation_signature(tid, 1, &json, "provision"),
        )
    };
    assert_eq!(
        world.submit("alice", Kind::SignProvision, by(14)),
        Err("signer_not_listed")
    );
    // A repeated signature does not count towards the quorum.
    world.accept("alice", Kind::SignProvision, by(11));
    world.accept("alice", Kind::SignProvision, by(11));
    assert_eq!(
        world.submit("alice", Kind::SignProvision, sign(1, 11, &[7; 64])),
        Err("already_signed")
    );
    assert_eq!(step(&world, 1), NextAction::Sign);
    world.accept("alice", Kind::SignProvision, by(13));
    assert_eq!(step(&world, 1), NextAction::Pay);
}
