//! Accounts, grants and tokens.

use crate::support::*;
use ledger::{Admission, Kind, OPERATOR};

fn registration(account: &str, n: u8, roles: u16) -> Body {
    Body::default()
        .name(account)
        .raw(&public(n))
        .u16(roles)
        .text("")
        .text("")
        .text("")
}

#[test]
fn anybody_can_register_an_account_once() {
    let mut world = World::new();
    // Start without alice: only four accounts must exist before dora.
    world.ledger = ledger::Ledger::new(&genesis(), NOW).0;
    let register =
        |n: u8, account: &str, body| command(n, account, 1, Kind::RegisterAccount, &body);
    let dora = Body::default()
        .name("dora")
        .raw(&public(4))
        .u16(0)
        .text("dora@example.org")
        .text("")
        .text("");
    let c3 = register(4, "dora", dora);
    assert_eq!(
        world.apply(&c3).reply.outcome,
        Ok(5_u32.to_le_bytes().to_vec())
    );
    assert!(matches!(world.ledger.admit(&c3), Admission::Answered(reply) if reply.is_replayed));

    for (n, roles, code) in [(4, 0, "pubkey_exists"), (5, OPERATOR, "not_authorized")] {
        let eve = register(n, "eve", registration("eve", n, roles));
        assert_eq!(world.apply(&eve).reply.outcome.unwrap_err().code, code);
        assert!(world.ledger.account(name("eve")).is_none());
    }
}

#[test]
fn operators_register_accounts_and_set_roles() {
    let mut world = World::new();
    assert_eq!(
        world.submit("alice", Kind::RegisterAccount, registration("eve", 5, 0)),
        Err("not_authorized")
    );
    assert_eq!(
        world.submit(
            "operator",
            Kind::RegisterAccount,
            registration("alice", 5, 0)
        ),
        Err("account_exists")
    );

    let weak = Body::default()
        .name("eve")
        .raw(&[0; 32])
        .u16(0)
        .text("")
        .text("")
        .text("");
    assert_eq!(
        world.submit("operator", Kind::RegisterAccount, weak),
        Err("pubkey_invalid")
    );
    assert_eq!(
        world.submit(
            "operator",
            Kind::RegisterAccount,
            registration("eve", 5, 32)
        ),
        Err("roles_invalid")
    );

    world.accept("operator", Kind::RegisterAccount, registration("eve", 5, 2));
    assert_eq!(
        world.submit("alice", Kind::SetRoles, Body::default().name("eve").u16(1)),
        Err("not_authorized")
    );
    world.accept(
        "operator",
        Kind::SetRoles,
        Body::default().name("eve").u16(4),
    );
    assert_eq!(world.ledger.account(name("eve")).unwrap().roles, 4);

    let text = |email: &str| {
        Body::default()
            .name("adam")
            .raw(&public(6))
            .u16(0)
            .text(email)
            .text("")
            .text("")
    };
    assert_eq!(
        world.submit("operator", Kind::RegisterAccount, text("a\nb")),
        Err("text_invalid")
    );
    assert_eq!(
        world.submit("operator", Kind::RegisterAccount, text(&"x".repeat(129))),
        Err("field_too_long")
    );
}

#[test]
fn closed_registration_is_for_operators_only() {
    let mut world = World::new();
    world.ledger = ledger::Ledger::new(
        &ledger::Genesis {
            is_registration_open: false,
            ..genesis()
        },
        NOW,
    )
    .0;
    let body = registration("eve", 5, 0);
    let own = command(5, "eve", 1, Kind::RegisterAccount, &body);
    assert_eq!(
        world.apply(&own).reply.outcome.unwrap_err().code,
        "registration_closed"
    );
    world.accept("operator", Kind::RegisterAccount, body);
}

#[test]
fn accounts_grant_and_revoke_for_themselves() {
    let mut world = World::new();
    let grant = |account: &str| Body::default().name(account).name("clusterreg");
    assert_eq!(
        world.submit("operator", Kind::GrantCode, grant("alice")),
        Err("not_authorized")
    );
    world.accept("alice", Kind::GrantCode, grant("alice"));
    assert_eq!(
        world.submit("alice", Kind::GrantCode, grant("alice")),
        Err("grant_exists")
    );
    world.accept("alice", Kind::RevokeCode, grant("alice"));
    assert_eq!(
        world.submit("alice", Kind::RevokeCode, grant("alice")),
        Err("grant_unknown")
    );
    let nobody = Body::default().name("alice").name("nobody");
    assert_eq!(
        world.submit("alice", Kind::RevokeCode, nobody),
        Err("grant_unknown")
    );
    world.accept("operator", Kind::RevokeCode, grant("clusterreg"));
}

fn pay(quantity: &str, to: &str) -> Body {
    Body::default()
        .name("zgtoken")
        .name("alice")
        .name(to)
        .asset(quantity)
        .text("")
}

#[test]
fn operators_issue_zig_without_creating_it_first() {
    let mut world = World::new();
    let issue = |quantity: &str| {
        Body::default()
            .name("zgtoken")
            .name("alice")
            .asset(quantity)
            .text("")
    };
    assert_eq!(
        world.submit("alice", Kind::IssueToken, issue("1.0000 ZIG")),
        Err("token_unknown")
    );
    assert_eq!(
        world.submit("operator", Kind::IssueToken, issue("1.00 ZIG")),
        Err("token_unknown")
    );
    assert_eq!(
        world.submit("operator", Kind::IssueToken, issue("1.0000 GOLD")),
        Err("token_unknown")
    );
    world.accept("operator", Kind::IssueToken, issue("1.0000 ZIG"));
    world.accept("operator", Kind::IssueToken, issue("0.5000 ZIG"));
    assert_eq!(world.units("alice"), 15_000);
}

#[test]
fn transfers_and_issues_are_checked() {
    let mut world = World::with_money();
    world.accept("alice", Kind::Transfer, pay("12.3456 ZIG", "bob"));
    for (quantity, to, code) in [
        ("12.345 ZIG", "bob", "symbol_mismatch"),
        ("0.0000 ZIG", "bob", "asset_invalid"),
        ("-1.0000 ZIG", "bob", "asset_invalid"),
        ("1.0000 ZIG", "alice", "transfer_to_self"),
        ("1.0000 ZIG", "nobody", "account_unknown"),
        ("1.0000 GOLD", "bob", "token_unknown"),
        ("987.6545 ZIG", "bob", "balance_insufficient"),
    ] {
        assert_eq!(
            world.submit("alice", Kind::Transfer, pay(quantity, to)),
            Err(code),
            "{quantity} to {to}"
        );
    }
    assert_eq!(
        world.submit("bob", Kind::Transfer, pay("1.0000 ZIG", "bob")),
        Err("not_authorized")
    );
    world.accept("alice", Kind::Transfer, pay("987.6544 ZIG", "bob"));

    let issue = |amount: i64| {
        let symbol = asset("1.0000 ZIG").symbol.raw();
        Body::default()
            .name("zgtoken")
            .name("bob")
            .u64(amount as u64)
            .u64(symbol)
            .text("")
    };
    assert_eq!(
        world.submit("operator", Kind::IssueToken, issue(1 << 62)),
        Err("amount_overflow")
    );
    assert_eq!(
        world.submit("operator", Kind::IssueToken, issue(i64::MIN)),
        Err("amount_overflow")
    );
    assert_eq!(
        world.submit("operator", Kind::IssueToken, issue((1 << 62) - 1)),
        Err("supply_exceeded")
    );
    assert_eq!(
        world.submit("alice", Kind::IssueToken, issue(1)),
        Err("not_authorized")
    );

    world.accept(
        "operator",
        Kind::IssueToken,
        Body::default()
            .name("zgtoken")
            .name("operator")
            .asset("5.0000 ZIG")
            .text(""),
    );
    let retire = |quantity: &str| Body::default().name("zgtoken").asset(quantity).text("");
    assert_eq!(
        world.submit("operator", Kind::RetireToken, retire("5.0001 ZIG")),
        Err("balance_insufficient")
    );
    world.accept("operator", Kind::RetireToken, retire("5.0000 ZIG"));

    let again = Body::default()
        .name("zgtoken")
        .name("operator")
        .asset("5.00 ZIG");
    assert_eq!(
        world.submit("operator", Kind::CreateToken, again),
        Err("token_exists")
    );
    let code = asset("1.0000 ZIG").symbol.code();
    assert_eq!(
        world.ledger.token(name("zgtoken"), code).unwrap().supply,
        10_000_000
    );
}
