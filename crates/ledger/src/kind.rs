//! The table of actions: number, name, arguments and results of each.
//!
//! The contracts read packed arguments by position and do not use the names. Clients, gateways and
//! the documentation are derived from this table.

use serde_json::{Map, Value};

use crate::reply::require;
use crate::{Category, NextAction, Result, ResultState, TaskStatus};

/// The type of an argument or result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Type {
    U16,
    U32,
    U64,
    /// A boolean that defaults to false.
    Flag,
    Name,
    Asset,
    /// A price per hour of CPU time.
    Rate,
    /// A price per GiB-hour in `Symbol::MONEY`, packed in smallest units.
    SizeRate,
    /// An amount of `Symbol::MONEY`, packed in smallest units.
    Money,
    Text,
    Bytes,
    Uuid,
    Key,
    Hash,
    Signature,
    Address,
    /// One of the listed keywords, case-insensitive, packed as its index.
    Word(&'static [&'static str]),
    /// A set of `ROLES`, packed as bits.
    Roles,
    /// An object whose values are strings.
    Pairs,
    Optional(&'static Type),
    List(&'static Type),
    /// A type and the text of its default.
    Or(&'static Type, &'static str),
}

impl Type {
    /// The default of a value that may be left out.
    pub fn default(self) -> Option<Value> {
        match self {
            Flag => Some(false.into()),
            Optional(_) => Some(Value::Null),
            List(_) | Roles => Some(Value::Array(Vec::new())),
            Pairs => Some(Value::Object(Map::new())),
            Or(_, text) => Some(text.into()),
            U16 | U32 | U64 | Name | Asset | Rate | SizeRate | Money | Text | Bytes | Uuid
            | Key | Hash | Signature | Address | Word(_) => None,
        }
    }
}

/// The name and type of an argument or result.
pub type ActionField = (&'static str, Type);

/// The arguments and results of an action in the order in which they are packed.
#[derive(Clone, Copy, Debug)]
pub struct ActionFields {
    pub arguments: &'static [ActionField],
    pub returns: &'static [ActionField],
}

use Type::{
    Address, Asset, Bytes, Flag, Hash, Key, List, Money, Name, Optional, Or, Pairs, Rate, Roles,
    Signature, SizeRate, Text, U16, U32, U64, Uuid, Word,
};

/// Roles of accounts, from the lowest bit on.
pub const ROLES: [&str; 5] = ["operator", "worker", "dispatcher", "storage", "gateway"];
const NO_PAY: Type = Or(&Rate, "0 ZIG/cpu-hour");
const FREE_SIZE: Type = Or(&SizeRate, "0 ZIG/gib-hour");
/// The name of one of an account's nodes. It may be omitted if the account has only one node.
const NODE: Type = Optional(&Text);
/// A text that may be left out.
const NOTE: Type = Or(&Text, "");

macro_rules! kinds {
    ($($kind:ident = $number:literal $name:literal
        ($($argument:ident: $type:expr),*) $(-> ($($result:ident: $result_type:expr),+))?;)+) => {
        /// The action that a command requests. Numbers are never reused.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        #[repr(u16)]
        pub enum Kind {
            $($kind = $number),+
        }

        impl Kind {
            /// Every kind with the name of its action.
            pub const ALL: [(Kind, &str); [$($name),+].len()] = [$((Kind::$kind, $name)),+];

            pub fn action(self) -> ActionFields {
                match self {
                    $(Kind::$kind => ActionFields {
                        arguments: &[$((stringify!($argument), $type)),*],
                        returns: &[$($((stringify!($result), $result_type)),+)?],
                    }),+
                }
            }
        }
    };
}

kinds! {
    RegisterAccount = 0x0001 "regaccount" (account: Name, pubkey: Key, roles: Roles, email: NOTE, host: NOTE,
        description: NOTE) -> (tid: U32);
    SetRoles = 0x0002 "setroles" (account: Name, roles: Roles);
    GrantCode = 0x0003 "grant_code" (account: Name, code: Name);
    RevokeCode = 0x0004 "revoke_code" (account: Name, code: Name);
    CreateToken = 0x0005 "tokcreate" (contract: Name, issuer: Name, maximum_supply: Asset);
    IssueToken = 0x0006 "tokissue" (contract: Name, to: Name, quantity: Asset, memo: NOTE);
    Transfer = 0x0007 "toktransfer" (contract: Name, from: Name, to: Name, quantity: Asset, memo: NOTE);
    RetireToken = 0x0008 "tokretire" (contract: Name, quantity: Asset, memo: NOTE);
    ConnectRegistry = 0x0101 "conntoreg" (registry_contract: Name);
    RegisterWorker = 0x0102 "regworker" (worker: Name, researcher: Name, cpus: Optional(&U32), node: NODE);
    DeleteWorker = 0x0103 "delworker" (worker: Name, researcher: Name, node: NODE);
    RegisterDispatcher = 0x0104 "regdisptch" (dispatcher: Name, researcher: Name);
    DeleteDispatcher = 0x0105 "deldisptch" (dispatcher: Name, researcher: Name);
    NewJob = 0x0106 "newjob" (researcher: Name, worker: Name, time: U64);
    RemoveJob = 0x0107 "removejob" (researcher: Name, worker: Name, time: U64);
    UpdateDispatcher = 0x0108 "updatedptch" (researcher: Name, dispatcher: Name, time: U64);
    Payout = 0x0109 "payout" (owner: Name, funder: Name, researcher: Name, contributor: Name, type: Text)
        -> (quantity: Asset, transferred: Flag);
    PushCold = 0x010a "coldpush" (shard: U16, file: Uuid, digest: Hash);
    LoadCold = 0x010b "coldload" (shard: U16, file: Uuid, content: Bytes);
    AddProtocol = 0x0201 "addprotocol" (title: Text, owner: Name, researcher: Name, datadir: NOTE,
        fundaccount: Name, fund: Asset, tokencontract: Name, dispatcher_pay: NO_PAY, pay: Rate, pay_by_hand: Flag);
    DeleteProtocol = 0x0202 "delprotocol" (owner: Name, researcher: Name);
    PayProtocol = 0x0203 "registry.payout" (owner: Name, researcher: Name, worker: Name, unpaid_time: U64,
        type: Text);
    FundProtocol = 0x0204 "fundprotocol" (owner: Name, researcher: Name, quantity: Asset);
    RegisterMarketWorker = 0x0301 "registerWorker" (max_length: U64, price: Money, name: Text, app_type: NOTE,
        tester: Flag, node: NODE) -> (index: U32);
    ChangePrice = 0x0302 "changeWorkerPrice" (price: Money, node: NODE);
    UnregisterMarketWorker = 0x0303 "unregisterWorker" (node: NODE);
    BuyContract = 0x0305 "buyContract" (redundancy: Or(&U32, "1"), length: U64, value: Money,
        max_price: Optional(&Money), app_type: NOTE, workers: List(&Name)) -> (address: Address, cost: Money, returned: Money,
        end: U64, reason: Text, testing: Money);
    Acknowledge = 0x0306 "acknowledge" (agreement: Address, endpoint: Text, dtport: U16, port: U16);
    SetPorts = 0x0307 "setPorts" (agreement: Address, dtport: U16, port: U16);
    AttachJob = 0x0309 "attachJob" (agreement: Address, job: Uuid);
    OfferNode = 0x030a "offer"
        (node: NOTE, to: List(&Name), price: NO_PAY, memory_price: FREE_SIZE, disk_price: FREE_SIZE, disk: Or(&U32, "0"),
            max_length: Or(&U64, "86400"), app_type: NOTE, tester: Flag, sign_orders: Flag)
        -> (index: U32);
    ExtendAgreement = 0x030b "extendContract" (agreement: Address, length: U64) -> (cost: Money, end: U64);
    EndAgreement = 0x030c "endContract" (agreement: Address);
    SetCheck = 0x030d "setCheck" (command: List(&Text));

    RegisterReservation = 0x0401 "reservation_register" (json: Text, customer_tid: U32,
        customer_signature: Optional(&Signature)) -> (id: U32, epoch: U64, next_action: Word(&NextAction::WORDS));
    SignCustomer = 0x0402 "sign_customer" (reservation_id: U32, signature: Signature);
    SignProvision = 0x0403 "sign_provision" (reservation_id: U32, tid: U32, signature: Signature);
    SignFarmer = 0x0404 "sign_farmer" (reservation_id: U32, tid: U32, signature: Signature);
    SignDelete = 0x0405 "sign_delete" (reservation_id: U32, tid: U32, signature: Signature);
    SetResult = 0x0406 "set_workload_result" (global_workload_id: Text, category: Word(&Category::WORDS),
        state: Word(&ResultState::WORDS), message: NOTE, data_json: NOTE, signature: Signature);
    DeleteWorkload = 0x0407 "workload_deleted" (workload_id: Text, node_id: NOTE);
    StartPackage = 0x040a "package_start" (name: Text);
    ExtendReservation = 0x040b "reservation_extend" (reservation_id: U32, seconds: U64) -> (cost: Money, end: U64);
    CreateTask = 0x0501 "task_create" (repository: Text, name: NOTE, idempotency_key: NOTE,
        on_behalf_of: Optional(&Name)) -> (task_id: U64);
    SetTaskStatus = 0x0502 "task_status" (task_id: U64, status: Word(&TaskStatus::WORDS), digest: Optional(&Hash),
        size: Or(&U64, "0"), error: NOTE, import: Optional(&U64));
    RunTask = 0x0503 "task_run" (task_id: U64, times: Or(&U64, "1"), command: List(&Text), parameters: Pairs,
        researcher: Optional(&Name), idempotency_key: NOTE) -> (result_id: U64, first_detail_id: U64);
    RemoveTask = 0x0504 "task_remove" (task_id: U64, on_behalf_of: Optional(&Name));
    RefreshTask = 0x0505 "task_refresh" (task_id: U64, repository: NOTE, on_behalf_of: Optional(&Name));
}

impl Kind {
    /// Number of leading arguments of the action. A body may omit those that follow.
    pub(crate) fn first_arguments(self) -> usize {
        let with_one = [
            Self::DeleteWorker,
            Self::AddProtocol,
            Self::RegisterMarketWorker,
            Self::ChangePrice,
            Self::UnregisterMarketWorker,
        ];
        let appended = if self == Self::RegisterWorker {
            2
        } else {
            usize::from(with_one.contains(&self))
        };
        self.action().arguments.len() - appended
    }

    pub fn from_number(number: u16) -> Option<Self> {
        Self::ALL
            .iter()
            .map(|(kind, _)| *kind)
            .find(|kind| *kind as u16 == number)
    }

    /// Finds a kind by the name of its action.
    pub fn from_name(name: &str) -> Result<Self> {
        let name = if name == "register_user" {
            "regaccount"
        } else {
            name
        };
        let found = Self::ALL
            .iter()
            .find(|(_, known)| *known == name)
            .map(|(kind, _)| *kind);
        Ok(require!(found, "kind_unknown", "unknown action '{name}'"))
    }
}
