//! Compares the encodings with a second implementation, in Python, that was written from
//! doc/internals/ledger-rules.md alone.

use std::process::Command;

use crate::support::*;
use ledger::Kind;
use ledger::action::{self, text};
use serde_json::{Map, Value, json};

/// The test vectors for keys, commands and block hashes.
const VECTORS: [&str; 19] = [
    "K(1) 8a88e3dd7409f195fd52db2d3cba5d72ca6709bf1d94121bf3748801b40f6f5c",
    "K(2) 8139770ea87d175f56a35466c34c7ecccb8d8a91b4ee37a25df60f5b8fc9b394",
    "K(3) ed4928c628d1c2c6eae90338905995612959273a5c63f93636c14614ac8737d1",
    "K(4) ca93ac1705187071d67b83c7ff0efe8108e8ec4530575d7726879333dbdabe7c",
    "newjob.msg 5a4743317766554433221100ffeeddccbbaa998800f0a1efaa8c754401000000000000000601180000000000000000855c340000000000000e3dfa00000000000000",
    "newjob.sig 569dbb0d988b83fb6adbfed72f53e3589e796390e73def1221010246df91074d2748b090cb024092e74149f108760a8d1c7b2f76c1a2ee3c8ee1a4df8a04ff03",
    "addprotocol.msg 5a4743317766554433221100ffeeddccbbaa99880000000000855c34070000000000000001026800000006000000506920e285940000000000855c340000000000855c340a000000686466733a2f2f2f70690000000000855c34404b4c0000000000045a494700000000000000602a4833fb0100000000000000015a4947000000000500000000000000015a494700000000",
    "addprotocol.sig b8017bfc7d8a2e97320a2152bf752a88d9b906fb090c121a03a29e56d2e5dfb0b88777a1c832539eab73673b4994f0c3f0ffcabcb91d61cdd04cdc5d4a3f8a03",
    "regaccount.msg 5a4743317766554433221100ffeeddccbbaa99880000000000602e4d01000000000000000100460000000000000000602e4dca93ac1705187071d67b83c7ff0efe8108e8ec4530575d7726879333dbdabe7c000010000000646f7261406578616d706c652e6f72670000000000000000",
    "regaccount.sig dc213dc8478df6a651ddfda29f4c0fe62fe529b834e699602dc1dc315e14ab772b943f9ed42428cb72328f6fae2519087ae26877ba0c25cb877576f56264f003",
    "toktransfer.msg 5a4743317766554433221100ffeeddccbbaa99880000000000855c340900000000000000070036000000000000602a4833fb0000000000855c340000000000000e3d40e2010000000000045a4947000000000a0000007468616e6b7320e29c93",
    "toktransfer.sig b4004bc69c371ce118c1870e299a373de15abbc37e389dad8ded51eb5b2ecad2b21d6e5c96139489996cf26d499b793adf8a3bebca677dcfadfb64688702760d",
    "buyContract.msg 5a4743317766554433221100ffeeddccbbaa99880000000000855c34080000000000000005031d0000000200000028000000000000009001000000000000000000000000000000",
    "buyContract.sig d780766109386ca08a1d7ad57f2ff08a7ae094ae9bf84697f819a7a468a4cd5dbc223e14840f8b610aef735e302d0c086d487f047de612c5f76c081cc619ed0a",
    "buyContract.agreement e703775d0ecd2094821d47f4859c7a92ec7b4009",
    "block_hash[0] cfcf40c285f947ba0066bb7f90ef628cf4c3d494e720499e0073d526324dbd67",
    "block_hash[1] 0371823591608930f782b974f894d6c1716f9fe8a90d504f32eeca4172bcc398",
    "block_hash[2] 1b1cc336b0d67b05d047aae9c06e4535d533ad4b341c8b459744c4dfa8521ff6",
    "newjob.digest 560ec16a898af52330a147516dbddede6965a8d974636f658efc9d8e3b832582",
];

/// Runs the Python program. It needs PyNaCl, which `cargo xtask setup` installs.
fn run_python(arguments: &[&str]) -> Vec<u8> {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/second.py");
    let output = Command::new("/usr/bin/python3")
        .arg(script)
        .args(arguments)
        .output()
        .expect("python3 is installed");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    output.stdout
}

/// A command for our cluster that the Python program makes and signs with K(n).
fn python_command(account: &str, n: u8, nonce: u64, action: &str, arguments: &Value) -> Vec<u8> {
    let (cluster, secret) = (text::uuid(CLUSTER), text::hex(&[n; 32]));
    run_python(&[
        "command",
        &cluster,
        account,
        &nonce.to_string(),
        &secret,
        action,
        &arguments.to_string(),
    ])
}

#[test]
fn the_second_implementation_reproduces_the_vectors() {
    xtask::needs!(PythonModule("nacl"));
    let printed = String::from_utf8(run_python(&["vectors"])).expect("the output is text");
    assert_eq!(printed.lines().collect::<Vec<_>>(), VECTORS);
}

#[test]
fn both_implementations_encode_the_same_commands() {
    xtask::needs!(PythonModule("nacl"));
    let mut world = World::with_money();
    let offer = Body::default().u64(100).u64(3).text("w").text("").raw(&[0]);

    world.accept("bob", Kind::RegisterMarketWorker, offer);

    let dora = text::hex(&public(4));
    let pay = ["0 ZIG/cpu-hour", "1.5 ZIG/cpu-hour"];
    let protocol = json!([
        "Pi ⅔",
        "alice",
        "alice",
        "",
        "alice",
        "500.0000 ZIG",
        "zgtoken",
        pay[0],
        pay[1]
    ]);

    for (nonce, (account, n, named, arguments, path, field, shown)) in (100..).zip([
        (
            "dora",
            4,
            "regaccount",
            json!(["dora", dora, 0, "", "", ""]),
            "accounts/dora",
            "/pubkey",
            dora.as_str(),
        ),
        (
            "alice",
            2,
            "toktransfer",
            json!(["zgtoken", "alice", "bob", "12.3456 ZIG", "thanks ✓"]),
            "accounts/bob/balances",
            "/0/balance",
            "12.3456 ZIG",
        ),
        (
            "alice",
            2,
            "addprotocol",
            protocol,
            "protocols/alice/alice",
            "/pay",
            "1.5000 ZIG/cpu-hour",
        ),
        (
            "alice",
            2,
            "buyContract",
            json!([1, 10, 30, 3, "", ["bob"]]),
            "market/agreements",
            "/0/workers/0/account",
            "bob",
        ),
    ]) {
        let command = python_command(account, n, nonce, named, &arguments);
        let kind = Kind::from_name(named).unwrap();
        let names = kind
            .action()
            .arguments
            .iter()
            .map(|(name, _)| (*name).to_owned());
        let arguments: Map<String, Value> =
            names.zip(arguments.as_array().unwrap().clone()).collect();
        let body = action::encode(kind, &arguments).unwrap();
        assert_eq!(
            command,
            action::sign(CLUSTER, name(account), nonce, kind, &body, &[n; 32]),
            "{named}"
        );

        let reply = world.apply(&command).reply;
        assert!(reply.outcome.is_ok(), "{named}: {reply:?}");
        let view = world.ledger.view(path).unwrap().body;
        assert_eq!(view.pointer(field), Some(&shown.into()), "{named}: {view}");
    }
}

#[test]
fn a_command_with_any_bit_flipped_is_refused() {
    xtask::needs!(PythonModule("nacl"));
    let mut world = World::with_money();
    let transfer = json!(["zgtoken", "alice", "bob", "12.3456 ZIG", ""]);
    let command = python_command("alice", 2, 100, "toktransfer", &transfer);
    for bit in 0..8 * command.len() {
        let mut changed = command.clone();
        changed[bit / 8] ^= 1 << (bit % 8);
        assert!(world.apply(&changed).reply.outcome.is_err(), "bit {bit}");
    }
    // The nonce is still unused.
    assert!(world.apply(&command).reply.outcome.is_ok());
}
