//! Conversion of arguments between JSON and the packed encoding.

use crate::support::*;
use ledger::action::{self, Type};
use ledger::{Kind, Rejection};
use serde_json::{Map, Value, json};

fn encode(kind: Kind, arguments: Value) -> Result<Vec<u8>, Rejection> {
    action::encode(kind, arguments.as_object().expect("arguments have names"))
}

fn encoded(kind: Kind, arguments: Value) -> Vec<u8> {
    encode(kind, arguments).unwrap_or_else(|rejection| panic!("{kind:?}: {rejection:?}"))
}

#[test]
fn command_signatures_match_their_test_vectors() {
    let r2 = "41e0522408e7b71ff2d1a12d18dbf2363fa52b44f96f84fc2f22c35f080feb0093d4b54a67d00a1999d98bc4a1d77ee1f1475d7a6b4a21d6c766e5eac5688905";
    for (n, sender, nonce, named, arguments, body, signature) in [
        (
            1,
            "clusterjobs",
            1,
            "newjob",
            json!({"researcher":"alice","worker":"bob","time":250}),
            "0000000000855c340000000000000e3dfa00000000000000",
            "569dbb0d988b83fb6adbfed72f53e3589e796390e73def1221010246df91074d2748b090cb024092e74149f108760a8d1c7b2f76c1a2ee3c8ee1a4df8a04ff03",
        ),
        (
            2,
            "alice",
            7,
            "addprotocol",
            json!({"title":"Pi ⅔","owner":"alice","researcher":"alice","datadir":"hdfs:///pi","fundaccount":"alice","fund":"500.0000 ZIG","tokencontract":"zgtoken","dispatcher_pay":"0.1 ZIG/cpu-hour","pay":"0.5 ZIG/cpu-hour"}),
            "06000000506920e285940000000000855c340000000000855c340a000000686466733a2f2f2f70690000000000855c34404b4c0000000000045a494700000000000000602a4833fb0100000000000000015a4947000000000500000000000000015a494700000000",
            "b8017bfc7d8a2e97320a2152bf752a88d9b906fb090c121a03a29e56d2e5dfb0b88777a1c832539eab73673b4994f0c3f0ffcabcb91d61cdd04cdc5d4a3f8a03",
        ),
        (
            4,
            "dora",
            1,
            "register_user",
            json!({"account":"dora","pubkey":"ca93ac1705187071d67b83c7ff0efe8108e8ec4530575d7726879333dbdabe7c","email":"dora@example.org"}),
            "0000000000602e4dca93ac1705187071d67b83c7ff0efe8108e8ec4530575d7726879333dbdabe7c000010000000646f7261406578616d706c652e6f72670000000000000000",
            "dc213dc8478df6a651ddfda29f4c0fe62fe529b834e699602dc1dc315e14ab772b943f9ed42428cb72328f6fae2519087ae26877ba0c25cb877576f56264f003",
        ),
        (
            2,
            "alice",
            9,
            "toktransfer",
            json!({"contract":"zgtoken","from":"alice","to":"bob","quantity":"12.3456 ZIG","memo":"thanks ✓"}),
            "000000602a4833fb0000000000855c340000000000000e3d40e2010000000000045a4947000000000a0000007468616e6b7320e29c93",
            "b4004bc69c371ce118c1870e299a373de15abbc37e389dad8ded51eb5b2ecad2b21d6e5c96139489996cf26d499b793adf8a3bebca677dcfadfb64688702760d",
        ),
        (
            2,
            "alice",
            8,
            "buyContract",
            json!({"redundancy":2,"length":40,"value":400}),
            "0200000028000000000000009001000000000000000000000000000000",
            "d780766109386ca08a1d7ad57f2ff08a7ae094ae9bf84697f819a7a468a4cd5dbc223e14840f8b610aef735e302d0c086d487f047de612c5f76c081cc619ed0a",
        ),
        (
            2,
            "alice",
            10,
            "sign_provision",
            json!({"reservation_id":7,"tid":42,"signature":r2}),
            &["070000002a000000", r2].concat(),
            "8f60017d5538b0057580ceeb6a2248d739362c4bc1528fed7bfb53400a9405f43fcfdf6749167352b9e3e546f5270040df6902b9b19768252b8e890e84b7c60e",
        ),
    ] {
        let kind = Kind::from_name(named).unwrap();
        let packed = encoded(kind, arguments);
        assert_eq!(packed, hex(body), "{named}");
        let command = action::sign(CLUSTER, name(sender), nonce, kind, &packed, &[n; 32]);
        assert_eq!(command[command.len() - 64..], hex(signature), "{named}");
    }
}

/// A value of this type that is not its default.
fn sample(of: &Type) -> Value {
    match of {
        Type::U16 => json!(65_535),
        Type::U32 => json!(4_294_967_295_u32),
        Type::U64 => json!("18446744073709551615"),
        Type::Flag => json!(true),
        Type::Name => json!("zzzzzzzzzzzzj"),
        Type::Asset => json!("-12.3456 ZIG"),
        Type::Rate => json!("12.3456 ZIG/cpu-hour"),
        Type::SizeRate => json!("12.3456 ZIG/gib-hour"),
        Type::Money => json!("12.3456 ZIG"),
        Type::Text => json!("{\"zürich\": \"✓\"}\n"),
        Type::Bytes => json!("AP/+"),
        Type::Uuid => json!("01234567-89ab-cdef-0123-456789abcdef"),
        Type::Key | Type::Hash => json!("0f".repeat(32)),
        Type::Signature => json!("0f".repeat(64)),
        Type::Address => json!("0xe703775d0ecd2094821d47f4859c7a92ec7b4009"),
        Type::Word(words) => json!(words[1]),
        Type::Roles => json!(["operator", "gateway"]),
        Type::Pairs => json!({"MODE": "fast", "STADT": "Zürich"}),
        Type::Optional(of) | Type::Or(of, _) => sample(of),
        Type::List(of) => json!([sample(of), sample(of)]),
    }
}

#[test]
fn arguments_survive_encoding_and_decoding() {
    for (kind, named) in Kind::ALL {
        assert_eq!(Kind::from_name(named), Ok(kind));
        let arguments = kind.action().arguments;
        let whole: Map<String, Value> = arguments
            .iter()
            .map(|(name, of)| ((*name).to_owned(), sample(of)))
            .collect();
        let body = encoded(kind, Value::Object(whole.clone()));
        assert_eq!(
            action::decode(kind, &body),
            Ok(Value::Object(whole.clone())),
            "{named}"
        );
        assert_eq!(
            action::decode(kind, &[&body[..], &[0]].concat())
                .unwrap_err()
                .code,
            "body_malformed",
            "{named}"
        );

        // Leaving out optional arguments is the same as giving their defaults.
        let needed = arguments
            .iter()
            .filter(|(_, of)| of.default().is_none())
            .map(|(name, _)| *name);
        let needed: Map<String, Value> = needed
            .map(|name| (name.to_owned(), whole[name].clone()))
            .collect();
        let body = encoded(kind, Value::Object(needed));
        let shown = action::decode(kind, &body).unwrap();
        assert_eq!(encoded(kind, shown), body, "{named}");
    }
}

#[test]
fn the_ledger_unpacks_the_arguments_of_every_action() {
    let mut world = World::with_money();
    for (kind, named) in Kind::ALL {
        let arguments = kind.action().arguments;
        // Use small numbers: some are amounts of money, which cannot be as large as `u64::MAX`.
        let small = |(name, of): &(&str, Type)| match of {
            Type::U64 | Type::Optional(Type::U64) => ((*name).to_owned(), json!(7)),
            _ => ((*name).to_owned(), sample(of)),
        };
        let body = encoded(kind, Value::Object(arguments.iter().map(small).collect()));
        let command = world.command("alice", kind, Body(body));
        let refusal = world.apply(&command).reply.outcome.err();
        assert!(
            refusal.is_none_or(|why| why.code != "body_malformed"),
            "{named}"
        );
    }
}

#[test]
fn invalid_arguments_are_rejected_by_code_and_name() {
    let transfer = json!({"contract":"zgtoken","from":"alice","to":"bob","quantity":"1.0000 ZIG"});
    let protocol = json!({"title":"Pi","owner":"alice","researcher":"alice","fundaccount":"alice","fund":"5.0000 ZIG","tokencontract":"zgtoken","dispatcher_pay":"0.1 ZIG/cpu-hour","pay":"0.5 ZIG/cpu-hour"});
    let account = json!({"account":"dora","pubkey":"0f".repeat(32)});
    let status = json!({"task_id":1,"status":"READY"});
    let attach = json!({"agreement":"0xe703775d0ecd2094821d47f4859c7a92ec7b4009","job":"01234567-89ab-cdef-0123-456789abcdef"});
    let sign = json!({"reservation_id":7,"signature":"0f".repeat(64)});
    let load = json!({"shard":1,"file":"01234567-89ab-cdef-0123-456789abcdef","content":"Zg=="});
    let buy = json!({"length":40,"value":400});

    for (kind, arguments, name, value, code) in [
        (
            Kind::Transfer,
            &transfer,
            "to",
            json!("Bob"),
            "name_invalid",
        ),
        (
            Kind::Transfer,
            &transfer,
            "to",
            json!("wörker"),
            "name_invalid",
        ),
        (Kind::Transfer, &transfer, "to", json!(3), "field_invalid"),
        (
            Kind::Transfer,
            &transfer,
            "to",
            Value::Null,
            "field_invalid",
        ),
        (
            Kind::Transfer,
            &transfer,
            "quantity",
            json!("1.0000"),
            "asset_invalid",
        ),
        (
            Kind::Transfer,
            &transfer,
            "quantity",
            json!("1.0000 ZÏG"),
            "asset_invalid",
        ),
        (
            Kind::Transfer,
            &transfer,
            "quantity",
            json!("١ ZIG"),
            "asset_invalid",
        ),
        (
            Kind::Transfer,
            &transfer,
            "quantity",
            json!("9223372036854775808 ZIG"),
            "amount_overflow",
        ),
        (
            Kind::Transfer,
            &transfer,
            "quantity",
            json!("4611686018427387904 ZIG"),
            "amount_overflow",
        ),
        (
            Kind::Transfer,
            &transfer,
            "memo",
            json!("a\0b"),
            "text_invalid",
        ),
        (
            Kind::Transfer,
            &transfer,
            "colour",
            json!("red"),
            "field_unknown",
        ),
        (
            Kind::AddProtocol,
            &protocol,
            "pay",
            json!("-1 ZIG/cpu-hour"),
            "rate_invalid",
        ),
        (
            Kind::AddProtocol,
            &protocol,
            "pay",
            json!("0.5"),
            "rate_invalid",
        ),
        (
            Kind::AddProtocol,
            &protocol,
            "pay",
            json!("1 zig/cpu-hour"),
            "asset_invalid",
        ),
        (
            Kind::RegisterAccount,
            &account,
            "pubkey",
            json!("0F".repeat(32)),
            "pubkey_invalid",
        ),
        (
            Kind::RegisterAccount,
            &account,
            "roles",
            json!(["king"]),
            "roles_invalid",
        ),
        (
            Kind::SetTaskStatus,
            &status,
            "status",
            json!("maybe"),
            "field_invalid",
        ),
        (
            Kind::BuyContract,
            &buy,
            "redundancy",
            json!("4294967296"),
            "field_invalid",
        ),
        (Kind::AttachJob, &attach, "job", json!("7"), "field_invalid"),
        (
            Kind::AttachJob,
            &attach,
            "agreement",
            json!("e703775d0ecd2094821d47f4859c7a92ec7b4009"),
            "field_invalid",
        ),
        (
            Kind::SignCustomer,
            &sign,
            "signature",
            json!("0F".repeat(64)),
            "signature_malformed",
        ),
        (
            Kind::SignCustomer,
            &sign,
            "signature",
            json!("0".repeat(127)),
            "signature_malformed",
        ),
        (
            Kind::LoadCold,
            &load,
            "content",
            json!("Zh=="),
            "field_invalid",
        ),
        (
            Kind::BuyContract,
            &buy,
            "length",
            json!(-1),
            "field_invalid",
        ),
        (
            Kind::BuyContract,
            &buy,
            "length",
            json!(1.5),
            "field_invalid",
        ),
        (
            Kind::BuyContract,
            &buy,
            "length",
            json!("18446744073709551616"),
            "field_invalid",
        ),
        (
            Kind::BuyContract,
            &buy,
            "workers",
            json!(["bob", ""]),
            "name_invalid",
        ),
    ] {
        encoded(kind, arguments.clone());
        let mut wrong = arguments.clone();
        wrong[name] = value;
        let rejection = encode(kind, wrong.clone()).expect_err(&wrong.to_string());
        assert_eq!(rejection.code, code, "{wrong}");
        assert!(rejection.message.contains(name), "{rejection:?}");
    }

    let price =
        |price: Value| encode(Kind::ChangePrice, json!({ "price": price })).map_err(|why| why.code);
    for same in [
        json!(10),
        json!("10"),
        json!("0.001 ZIG"),
        json!("0.0010 ZIG"),
    ] {
        assert_eq!(price(same), Ok(10_u64.to_le_bytes().to_vec()));
    }
    for (wrong, code) in [
        ("1 GOLD", "symbol_mismatch"),
        ("0.00001 ZIG", "symbol_mismatch"),
        ("-1 ZIG", "asset_invalid"),
    ] {
        assert_eq!(price(json!(wrong)).unwrap_err(), code, "{wrong}");
    }

    let missing = encode(Kind::BuyContract, json!({"value":400})).unwrap_err();
    assert_eq!(
        (&*missing.code, &*missing.message),
        ("field_invalid", "'length' is missing")
    );
    assert_eq!(Kind::from_name("mint").unwrap_err().code, "kind_unknown");
}

#[test]
fn a_reservation_has_one_canonical_text() {
    let canonical = |order: &str| action::canonical_json(order).map_err(|rejection| rejection.code);
    let one = r#"{"a":1,"b":"é"}"#;
    assert_eq!(canonical(r#"{ "b": "\u00e9", "a": 1 }"#).unwrap(), one);
    assert_eq!(
        canonical(r#"{"a":"\u0001\u001F\/\"\\\n\u007f"}"#).unwrap(),
        "{\"a\":\"\\u0001\\u001f/\\\"\\\\\\n\u{7f}\"}"
    );
    for order in [r#"{"a":1,"a":1}"#, r#"{"a":1.0}"#, "[]"] {
        assert_eq!(canonical(order).unwrap_err(), "json_invalid", "{order}");
    }
    let order: Value = serde_json::from_str(r#"{"b":"é","a":1}"#).unwrap();
    let both = |json: &str| {
        let packed = encode(
            Kind::RegisterReservation,
            json!({"customer_tid":41,"json":json,"data_reservation":order}),
        );
        packed.map_err(|rejection| rejection.code)
    };
    let alone = encoded(
        Kind::RegisterReservation,
        json!({"customer_tid":41,"data_reservation":order}),
    );
    assert_eq!(both(one), Ok(alone));
    assert!(
        both(r#"{"b": "é", "a": 1}"#).is_ok(),
        "the text need not be canonical"
    );
    assert_eq!(both(r#"{"a":2,"b":"é"}"#).unwrap_err(), "json_mismatch");
}
