//! A ledger with the accounts and keys of the test vectors, and builders for commands.

use std::borrow::Cow;
use std::collections::BTreeMap;

use ed25519_dalek::{Signer, SigningKey};
use ledger::{
    Admission, Applied, Asset, Genesis, Kind, Ledger, Name, NodeUuid, OwnedWorker, PublicKey,
};

pub const CLUSTER: [u8; 16] = [
    0, 0x11, 0x22, 0x33, 0x44, 0x55, 0x66, 0x77, 0x88, 0x99, 0xaa, 0xbb, 0xcc, 0xdd, 0xee, 0xff,
];
/// The time of every command, in microseconds.
pub const NOW: u64 = 1_700_000_000_000_000;

pub fn name(text: &str) -> Name {
    text.parse().unwrap_or_else(|error| panic!("{error:?}"))
}

pub fn asset(text: &str) -> Asset {
    text.parse().unwrap_or_else(|error| panic!("{error:?}"))
}

/// Key K(n) of the test vectors: its secret is the byte `n`, repeated.
pub fn key(n: u8) -> SigningKey {
    SigningKey::from_bytes(&[n; 32])
}

pub fn public(n: u8) -> PublicKey {
    key(n).verifying_key().to_bytes()
}

pub fn hex(text: &str) -> Vec<u8> {
    let digit = |at: usize| u8::from_str_radix(&text[at..at + 2], 16).expect("hexadecimal digits");
    (0..text.len()).step_by(2).map(digit).collect()
}

/// Appends the signature of K(n).
pub fn signed(n: u8, message: Vec<u8>) -> Vec<u8> {
    let signature = key(n).sign(&message).to_bytes();
    [message, signature.to_vec()].concat()
}

/// A command that is signed with K(n).
pub fn command(n: u8, sender: &str, nonce: u64, kind: Kind, body: &Body) -> Vec<u8> {
    ledger::action::sign(CLUSTER, name(sender), nonce, kind, &body.0, &[n; 32])
}

/// alice's protocol for her own research.
pub fn protocol(title: &str, fund: &str, dispatcher_pay: i64, pay: i64) -> Body {
    let body = Body::default()
        .text(title)
        .name("alice")
        .name("alice")
        .text("hdfs:///pi")
        .name("alice");
    body.asset(fund)
        .name("zgtoken")
        .pay(dispatcher_pay)
        .pay(pay)
}

/// Hourly rates, named by the units that they pay per microsecond.
pub const ONE_TENTH: i64 = ONE / 10;
pub const HALF: i64 = ONE / 2;
pub const ONE: i64 = 3_600_000_000;

/// A job of bob for alice.
pub fn job(time: u64) -> Body {
    Body::default().name("alice").name("bob").u64(time)
}

/// The `buyContract` test vector, and the address of the agreement that it buys.
pub const C5: &str = "5a4743317766554433221100ffeeddccbbaa99880000000000855c34080000000000000005031d0000000200000028000000000000009001000000000000000000000000000000d780766109386ca08a1d7ad57f2ff08a7ae094ae9bf84697f819a7a468a4cd5dbc223e14840f8b610aef735e302d0c086d487f047de612c5f76c081cc619ed0a";
pub const C5_ADDRESS: &str = "e703775d0ecd2094821d47f4859c7a92ec7b4009";

/// A reservation and its node. `R1` to `R5` are its signatures: customer, provision, farmer,
/// delete, and the result of its workload.
pub const JSON: &str = r#"{"description":"demo","expiration_provisioning":1700000600,"expiration_reservation":1700003600,"signing_request_delete":{"quorum_min":1,"signers":[42]},"signing_request_provision":{"quorum_min":1,"signers":[42]},"volumes":[{"farmer_tid":43,"node_id":"AzXW61LgzhJTXN1so7rBR5auU2oCSzRyNEqFxPkZct3G","size":10,"type":"SSD","workload_id":1}]}"#;
pub const NODE: &str = "AzXW61LgzhJTXN1so7rBR5auU2oCSzRyNEqFxPkZct3G";
pub const R1: &str = "c6e0f751fd65813330b781016ea5dabc3d96e814ebde49e896504fed8c545272313fd29da1d766ad6a7adad25042857b7f24cbe36d8a1d855327e410a6e4e202";
pub const R2: &str = "41e0522408e7b71ff2d1a12d18dbf2363fa52b44f96f84fc2f22c35f080feb0093d4b54a67d00a1999d98bc4a1d77ee1f1475d7a6b4a21d6c766e5eac5688905";
pub const R3: &str = "d396af15cfb80c37d660b442b714428d956988b93d921028428e61dd34d330d07f203612a924e5df669a91c87057d54c5c1ee1ccc21f2504530320d90ee2ea07";
pub const R4: &str = "3a5c83500b837af3e84e7a8ac2af3c4f697b2dadca4715b35dcec6fdb83095870596ccfb734786a836b369a3ebbbc6515f201ae4f8de0d8651a0179dbf2a7307";
pub const R5: &str = "38c1eec5755079611c88d1c78b271d14a45f3a8c9c762bf400df41aa18356eff7ba1f8f3667e783f7b86553f25ef1f15efd40dc4b12ec1266274d50ca2f7fa09";

/// The name of the account with this tid (account number) in a world made by
/// `World::with_a_farmer`.
pub fn account_of(tid: u8) -> String {
    let letter = |digit: u8| char::from(b'a' + digit);
    format!("t{}{}", letter(tid / 10), letter(tid % 10))
}

/// Returns the uuid of an account's worker. `NAME/2` names the account's second worker.
pub fn node_of(worker: &str) -> NodeUuid {
    std::array::from_fn(|at| worker.as_bytes().get(at).copied().unwrap_or(0))
}

/// Returns a worker with 8 CPUs and 16 GiB of memory. The first worker of account 43 is `NODE`.
pub fn machine(worker: &str) -> OwnedWorker {
    let uuid = node_of(worker);
    let node_id = if worker == account_of(43) {
        NODE.into()
    } else {
        ledger::node_id(&uuid)
    };
    OwnedWorker {
        uuid,
        node_id,
        name: worker.into(),
        cpus: 8,
        memory: 16_384,
    }
}

/// Packs arguments that are given by name.
pub fn named(kind: Kind, arguments: serde_json::Value) -> Body {
    Body(
        ledger::action::encode(kind, arguments.as_object().expect("an object"))
            .expect("valid arguments"),
    )
}

/// The signature of K(`tid`) over reservation `id` for a purpose.
pub fn reservation_signature(tid: u8, id: u32, json: &str, purpose: &str) -> Vec<u8> {
    key(tid)
        .sign(format!("{id}{json}{purpose}{tid}").as_bytes())
        .to_bytes()
        .to_vec()
}

/// Builds the packed arguments of an action.
#[derive(Default)]
pub struct Body(pub Vec<u8>);

impl Body {
    pub fn name(self, text: &str) -> Self {
        self.u64(name(text).0)
    }

    pub fn u64(self, number: u64) -> Self {
        self.raw(&number.to_le_bytes())
    }

    pub fn u16(self, number: u16) -> Self {
        self.raw(&number.to_le_bytes())
    }

    pub fn u32(self, number: u32) -> Self {
        self.raw(&number.to_le_bytes())
    }

    pub fn raw(mut self, bytes: &[u8]) -> Self {
        self.0.extend(bytes);
        self
    }

    pub fn text(self, text: &str) -> Self {
        self.u32(text.len() as u32).raw(text.as_bytes())
    }

    /// Appends an amount of ZIG, given in units of 0.0001 ZIG.
    pub fn pay(self, amount: i64) -> Self {
        self.raw(
            &Asset {
                amount,
                ..asset("0.0000 ZIG")
            }
            .encode(),
        )
    }

    pub fn asset(self, text: &str) -> Self {
        self.raw(&asset(text).encode())
    }
}

/// Four accounts: an operator, and the contracts of jobs, registry and token.
pub fn genesis() -> Genesis {
    let jobs_contract = (name("clusterjobs"), Some(public(1)));
    Genesis {
        cluster: CLUSTER,
        jobs_contract,
        ..Genesis::new(vec![(name("operator"), public(9))])
    }
}

/// The worker that a command offers, as the masters would look it up.
pub fn offered(command: &[u8]) -> Option<OwnedWorker> {
    let (seller, node) = Ledger::offered_node(command)?;
    Some(machine(&if node.is_empty() {
        seller.to_string()
    } else {
        node
    }))
}

pub struct World {
    pub ledger: Ledger,
    keys: BTreeMap<Name, SigningKey>,
    nonces: BTreeMap<Name, u64>,
    /// All commands so far.
    pub commands: Vec<Vec<u8>>,
}

impl World {
    /// Creates a world with the four genesis accounts and alice.
    pub fn new() -> Self {
        Self::of(&genesis())
    }

    pub fn of(genesis: &Genesis) -> Self {
        let ledger = Ledger::new(genesis, NOW).0;
        let mut world = Self {
            ledger,
            keys: BTreeMap::new(),
            nonces: BTreeMap::new(),
            commands: Vec::new(),
        };
        world.keys.insert(name("operator"), key(9));
        world.keys.insert(name("clusterjobs"), key(1));
        world.register("alice", 2);
        world
    }

    /// Like `new`, but adds bob, issues 1000.0000 ZIG to alice, and connects the registry.
    pub fn with_money() -> Self {
        Self::with_money_of(&genesis())
    }

    pub fn with_money_of(genesis: &Genesis) -> Self {
        let mut world = Self::of(genesis);
        world.register("bob", 3);
        let create = Body::default()
            .name("zgtoken")
            .name("operator")
            .asset("1000000.0000 ZIG");
        world.accept("operator", Kind::CreateToken, create);
        let issue = Body::default()
            .name("zgtoken")
            .name("alice")
            .asset("1000.0000 ZIG")
            .text("");
        world.accept("operator", Kind::IssueToken, issue);
        // Sent by the operator, so that clusterjobs can send the `newjob` vector with nonce 1.
        world.accept(
            "operator",
            Kind::ConnectRegistry,
            Body::default().name("clusterreg"),
        );
        world
    }

    /// Like `with_money`, but adds a protocol owned by alice and registers bob as a worker for it.
    pub fn with_protocol(fund: &str, dispatcher_pay: i64, pay: i64) -> Self {
        let mut world = Self::with_money();
        world.accept(
            "alice",
            Kind::AddProtocol,
            protocol("Pi ⅔", fund, dispatcher_pay, pay),
        );
        world.accept(
            "operator",
            Kind::RegisterWorker,
            Body::default().name("bob").name("alice"),
        );
        world
    }

    /// Creates a world with accounts up to tid 43. From tid 10 on, account n has the key K(n), as
    /// in the test vectors. Account 43 offers the node, whose key K(44) is one of its logins.
    pub fn with_a_farmer(genesis: &Genesis) -> Self {
        let mut world = Self::of(genesis);
        for tid in 6..=43 {
            world.register(&account_of(tid), if tid < 10 { tid + 100 } else { tid });
        }
        world
            .ledger
            .add_key(name(&account_of(43)), public(44), [44; 32], NOW)
            .reply
            .outcome
            .expect("a new key");
        world.offer(
            &account_of(43),
            serde_json::json!({ "disk": 200, "sign_orders": true }),
        );
        world
    }

    pub fn register(&mut self, account: &str, n: u8) {
        self.register_with(account, key(n));
    }

    pub fn register_with(&mut self, account: &str, key: SigningKey) {
        let public = key.verifying_key().to_bytes();
        self.keys.insert(name(account), key);
        let body = Body::default()
            .name(account)
            .raw(&public)
            .u16(0)
            .text("")
            .text("")
            .text("");
        self.accept(account, Kind::RegisterAccount, body);
    }

    /// Offers a worker, which is named as for `node_of`.
    pub fn offer(&mut self, worker: &str, mut terms: serde_json::Value) {
        terms["node"] = worker.into();
        self.accept(
            worker.split('/').next().expect("an account"),
            Kind::OfferNode,
            named(Kind::OfferNode, terms),
        );
    }

    /// Registers a reservation that its customer has signed, and returns its id.
    pub fn reserve(&mut self, json: &str, customer: u8) -> u32 {
        let signature = key(customer).sign(json.as_bytes()).to_bytes();
        let body = Body::default()
            .text(json)
            .u32(customer.into())
            .raw(&[1])
            .raw(&signature);
        let returned = self.accept(&account_of(customer), Kind::RegisterReservation, body);
        u32::from_le_bytes(*returned.first_chunk().expect("the id comes first"))
    }

    /// Adds blocks up to `height`, during which the nodes of these workers are up.
    pub fn tick_with(&mut self, workers: &[&str], height: u64) {
        let nodes: Vec<NodeUuid> = workers.iter().copied().map(node_of).collect();
        while self.ledger.height() < height {
            self.ledger.on_nodes_up(&nodes, NOW);
            self.ledger.tick(NOW);
        }
        self.ledger.check_invariants();
    }

    /// Transfers `units` from alice to an account.
    pub fn give(&mut self, account: &str, units: u64) {
        let body = Body::default()
            .name("zgtoken")
            .name("alice")
            .name(account)
            .pay(units as i64)
            .text("");
        self.accept("alice", Kind::Transfer, body);
    }

    pub fn tick_until(&mut self, height: u64) {
        while self.ledger.height() < height {
            self.ledger.tick(NOW);
        }
        self.ledger.check_invariants();
    }

    /// An account's balance of its first token, in units.
    pub fn units(&self, account: &str) -> i64 {
        self.ledger
            .balances(name(account))
            .next()
            .map_or(0, |(_, asset)| asset.amount)
    }

    /// Signs the next command of an account.
    pub fn command(&mut self, sender: &str, kind: Kind, body: Body) -> Vec<u8> {
        let nonce = self.nonces.entry(name(sender)).or_default();
        *nonce += 1;
        let secret = self.keys[&name(sender)].to_bytes();
        ledger::action::sign(CLUSTER, name(sender), *nonce, kind, &body.0, &secret)
    }

    pub fn apply(&mut self, command: &[u8]) -> Applied {
        self.commands.push(command.to_vec());
        let applied = self
            .ledger
            .apply_on(command, offered(command).as_ref(), NOW);
        self.ledger.check_invariants();
        applied
    }

    /// Applies a command, and returns its result or the code of its rejection.
    pub fn submit(
        &mut self,
        sender: &str,
        kind: Kind,
        body: Body,
    ) -> Result<Vec<u8>, &'static str> {
        let command = self.command(sender, kind, body);
        assert_eq!(self.ledger.admit(&command), Admission::Propose);
        let before = self.ledger.clone();
        let applied = self.apply(&command);
        let outcome = applied
            .reply
            .outcome
            .map_err(|rejection| match rejection.code {
                Cow::Borrowed(code) => code,
                Cow::Owned(code) => code.leak(),
            });
        if outcome.is_err() {
            let balances = before.balances(name("alice"));
            assert!(applied.events.is_empty() && balances.eq(self.ledger.balances(name("alice"))));
        }
        outcome
    }

    /// Applies a command that has to succeed, and returns its result.
    pub fn accept(&mut self, sender: &str, kind: Kind, body: Body) -> Vec<u8> {
        self.submit(sender, kind, body)
            .unwrap_or_else(|code| panic!("{sender} {kind:?}: {code}"))
    }
}
