//! Orders of capacity: who may sign or withdraw one, and when it holds capacity.

use super::*;

#[test]
fn only_the_owner_signs_for_a_node_and_can_always_end_its_rental() {
    let mut world = a_world();
    let json = JSON.replace(":43", ":42");
    let id = world.reserve(&json, 41);
    assert_eq!(
        world.submit("alice", Kind::SignFarmer, sign(id, 42, &[0; 64])),
        Err("signer_not_listed")
    );
    let id = deploy(&mut world, JSON);
    let delete = |tid: u8| {
        sign(
            id,
            tid.into(),
            &reservation_signature(tid, id, JSON, "delete"),
        )
    };
    assert_eq!(
        world.submit("alice", Kind::SignDelete, delete(41)),
        Err("signer_not_listed"),
        "the order names 42"
    );
    world.accept("alice", Kind::SignDelete, delete(43));
    assert_eq!(step(&world, id), NextAction::Delete);
    world.offer(&account_of(43), json!({ "to": ["alice"] }));
    let other = reservation(&JSON.replace("demo", "other"), 41);
    assert_eq!(
        world.submit(&account_of(41), Kind::RegisterReservation, other),
        Err("not_offered")
    );
}

/// The signature of account `tid` for a step of the first reservation, which is `JSON`.
fn sign_first(tid: u8, purpose: &str) -> Body {
    sign(1, tid.into(), &reservation_signature(tid, 1, JSON, purpose))
}

#[test]
fn an_order_that_its_customer_or_its_seller_has_withdrawn_is_never_deployed() {
    for party in [41, 43] {
        for state in [NextAction::Create, NextAction::Sign, NextAction::Pay] {
            let mut world = a_world();
            if state == NextAction::Create {
                let unsigned = reservation(JSON, 41);
                world.accept(&account_of(41), Kind::RegisterReservation, unsigned);
            } else {
                world.reserve(JSON, 41);
            }
            if state == NextAction::Pay {
                world.accept("alice", Kind::SignProvision, sign_first(42, "provision"));
            }
            assert_eq!(step(&world, 1), state);

            world.accept("alice", Kind::SignDelete, sign_first(party, "delete"));

            let late = world.submit("alice", Kind::SignFarmer, sign_first(43, "farmer"));
            assert_eq!(late, Err("state_invalid"));
            assert_eq!(step(&world, 1), NextAction::Invalid);
            assert_eq!(workloads(&world), 0);
        }
    }
}

#[test]
fn no_other_account_withdraws_an_order() {
    let mut world = a_world();
    world.reserve(JSON, 41);

    let of_stranger = world.submit("alice", Kind::SignDelete, sign_first(40, "delete"));
    assert_eq!(of_stranger, Err("state_invalid"));
    let forged = sign(1, 41, &reservation_signature(40, 1, JSON, "delete"));
    assert_eq!(
        world.submit("alice", Kind::SignDelete, forged),
        Err("signature_invalid")
    );
    assert_eq!(step(&world, 1), NextAction::Sign);
}

#[test]
fn an_order_holds_no_capacity_until_its_last_signature() {
    let mut world = a_world();
    let order = |world: &mut World, json: &str| {
        world.submit(
            &account_of(41),
            Kind::RegisterReservation,
            reservation(json, 41),
        )
    };
    for json in [
        containers(&[4_000]),
        containers(&[6, 3]),
        JSON.replace(r#""size":10"#, r#""size":201"#),
    ] {
        assert_eq!(order(&mut world, &json), Err("capacity_exceeded"));
    }
    assert_eq!(
        order(
            &mut world,
            &JSON
                .replace("1700000600", "1700604801")
                .replace("1700003600", "1800000000")
        ),
        Err("expiration_invalid")
    );
    let whole = containers(&[8]);
    let late = world.reserve(&whole, 41);
    world.accept(
        "alice",
        Kind::SignProvision,
        sign(
            late,
            42,
            &reservation_signature(42, late, &whole, "provision"),
        ),
    );
    deploy(&mut world, &containers(&[6]));
    let last = sign(late, 43, &reservation_signature(43, late, &whole, "farmer"));
    assert_eq!(
        world.submit("alice", Kind::SignFarmer, last),
        Err("capacity_exceeded")
    );
    assert_eq!(
        order(&mut world, &containers(&[3])),
        Err("capacity_exceeded")
    );
    assert!(order(&mut world, &containers(&[2])).is_ok());
}
