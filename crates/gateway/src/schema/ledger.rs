//! The views of the ledger, as `ledger::view` builds them. Amounts are texts such as `12.3456 ZIG`.

use ledger::action::ROLES;
use ledger::{Category, NextAction, ResultState};

use crate::field::FieldType::{
    self, AnyObject, Either, Flag, Integer, List, Map, Nullable, Pattern, Text, Word,
};
use crate::field::objects;

/// An integer, sent as a string if it exceeds 2^53, where many JSON parsers lose precision.
pub const LARGE: FieldType = Either(&[Integer, Text]);
pub const WORKLOAD_ID: FieldType = Pattern("^[1-9][0-9]{0,8}-[1-9][0-9]{0,8}$");
/// Has `seq`, `height`, `epoch` and `kind`, and further fields that depend on the kind.
pub const EVENT: FieldType = AnyObject;

objects! {
    pub COMMAND_REPLY "CommandReply" {
        "ok": Flag, "Always true";
        "height": Integer, "Number of the current block";
        "epoch": Integer, "Time of the ledger, in seconds since 1970";
        "seq": Integer, "Number of the last event";
        "replayed": Flag, "True if the command was already executed; the original reply is returned";
        "result": AnyObject, "The results of the action";
    }
    pub ENCODED "EncodedCommand" {
        "kind": Integer, "Number of the action";
        "message": Text, "The bytes to sign, in hex";
    }
    pub LEDGER "Ledger" {
        "cluster": Text, "UUID of the cluster";
        "record": Integer, "Number of the last record in the journal";
        "hash": Text, "Hash of the journal, in hex";
        "height": Integer, "Number of the current block";
        "epoch": Integer, "Time of the ledger, in seconds since 1970";
        "seq": Integer, "Number of the last event";
        "block_hash": Text, "Hash of the current block, in hex";
        "accounts": Integer, "Number of accounts";
        "workers": Integer, "Number of workers for sale";
    }
    pub ACCOUNT_ROW "Account" {
        "account": Text, "Name";
        "tid": Integer, "Number";
        "pubkey": Nullable(&Text), "Its newest valid key, in hex. Null if it has none";
        "keys": List(&ACCOUNT_KEY), "The keys that can sign for it";
        "roles": List(&Word(&ROLES)), "Roles";
        "email": Text, "Email address; may be empty";
        "host": Text, "Host name; may be empty";
        "description": Text, "Description; may be empty";
        "created": Integer, "Time of the registration, in seconds since 1970";
        "last_nonce": LARGE, "The highest nonce of its keys";
    }
    ACCOUNT_KEY "AccountKey" {
        "pubkey": Text, "Public key in hex";
        "login": Nullable(&Text), "The key in `zg key list` that it is tied to: it is valid only as long as that key";
        "last_nonce": LARGE, "Nonce of the last command that it has signed";
    }
    pub BALANCE "Balance" {
        "contract": Text, "Contract of the token";
        "balance": Text, "Amount";
    }
    pub PAYMENT "Payment" {
        "epoch": Integer, "Time, in seconds since 1970";
        "work": Text, "The job, agreement or reservation";
        "job": Nullable(&Integer), "Number of the job";
        "role": Text, "worker, dispatcher or tester";
        "account": Text, "The account that earns";
        "customer": Text, "The account that pays";
        "quantity": Text, "CPU time, or the duration of a rental";
        "rate": Text, "Price for a unit";
        "sum": Text, "Amount; negative if this account has paid it";
    }
    pub STATEMENT "Statement" {
        "account": Text, "Name";
        "balances": List(&Text), "The amounts that it can spend";
        "locked": List(&LOCKED), "Its money that is locked in funds and rentals";
        "earned": List(&STATEMENT_ROW), "What it has earned, by customer";
        "spent": List(&STATEMENT_ROW), "What it has spent, by seller";
        "earned_total": List(&Text), "Its total earnings, by token";
        "spent_total": List(&Text), "Its total spending, by token";
    }
    LOCKED "LockedMoney" {
        "for": Text, "The fund or lease";
        "sum": Text, "Amount";
    }
    STATEMENT_ROW "StatementRow" {
        "with": Text, "The other account";
        "sum": Text, "Amount";
        "due": Text, "The part that is not paid yet";
    }
    pub QUOTE "Quote" {
        "workers": List(&Text), "The sellers";
        "work": Text, "Cost of the workers";
        "testers": Integer, "Number of testers";
        "testing": Text, "Maximum cost of the testers";
        "cost": Text, "The sum of both";
    }
    pub EARNINGS "Earnings" {
        "customer": Text, "The account that pays";
        "account": Text, "The account that earns";
        "protocols": Text, "Amount earned from research protocols";
        "agreements": Text, "Amount earned in the market";
        "reservations": Text, "Amount earned with reservations";
        "sum": Text, "Total of the three amounts";
        "due": Text, "The part that is not paid yet";
    }
    pub TOKEN "Currency" {
        "contract": Text, "Contract of the token";
        "symbol": Text, "Decimal places and code, such as 4,ZIG";
        "issuer": Text, "The account that may issue it";
        "supply": Text, "Amount issued";
        "max_supply": Text, "Maximum amount";
    }
    pub REGISTRY "Registry" {
        "registry_contract": Text, "Account of the registry contract";
    }
    pub CONTRIBUTION "Contribution" {
        "worker"?: Text, "Account of the worker";
        "dispatcher"?: Text, "Account of the dispatcher";
        "researcher": Text, "Account of the researcher";
        "total_time": LARGE, "CPU time in microseconds";
        "unpaid_time": LARGE, "The part that is not paid yet";
    }
    pub WORK "RecordedWork" {
        "worker": Text, "Account of the worker";
        "researcher": Text, "Account of the researcher";
        "time": LARGE, "CPU time in microseconds";
    }
    pub SHARDS "Shards" {
        "jobs_root": Text, "Hash of all recorded work, in hex";
        "shards": List(&SHARD), "The shards that are not empty";
    }
    SHARD "Shard" {
        "shard": Integer, "Number";
        "shard_root": Text, "Hash of its rows, in hex";
        "rows": Integer, "Number of rows in memory";
        "segments": List(&SEGMENT), "Files with further rows";
    }
    SEGMENT "ShardSegment" {
        "shard_uri": Text, "UUID of the stored file";
        "digest": Text, "SHA-256 hash of the file, in hex";
    }
    pub PROTOCOL "ResearchProtocol" {
        "title": Text, "Title of the research";
        "owner": Text, "Account of the owner";
        "researcher": Text, "The account whose jobs it pays for";
        "datadir": Text, "Location of the data; may be empty";
        "fundaccount": Text, "The account that gave the fund";
        "fund": Text, "Amount that is left";
        "tokencontract": Text, "Contract of the token";
        "pay": Text, "Pay of workers, such as 1 ZIG/cpu-hour";
        "dispatcher_pay": Text, "Pay of dispatchers";
        "pay_by_hand": Flag, "True if it pays only when payout is called";
        "owed": Text, "The part of the fund that is due";
        "admitted": List(&ADMITTED), "Nodes of other accounts that the protocol's owner has admitted";
    }
    ADMITTED "AdmittedWorker" {
        "node": Text, "Name of the node";
        "node_id": Text, "Its id in offers";
        "account": Text, "Its owner";
        "cpus": Integer, "Number of CPUs that are used and paid for";
        "state": Text, "admitted, or why it gets no work: dismissed, suspect, too_dear or not_offered";
    }
    pub OFFER "Offer" {
        "account": Text, "Account of the worker";
        "index": Integer, "Number of the registration";
        "pubkey": Text, "The key that has signed the offer and receives its letters, in hex";
        "name": Text, "Display name";
        "price": Text, "Amount for a block";
        "max_length": LARGE, "Maximum length of an agreement, in blocks";
        "app_type": Text, "Kind of work; empty = any";
        "tester": Flag, "True if it also tests other workers";
        "node": Text, "Name of the node";
        "node_id": Text, "Its name in orders";
        "node_uuid": Text, "Its UUID";
        "to": List(&Text), "The projects and accounts that it serves; empty = all";
        "cpus": Integer, "Number of CPUs";
        "memory": LARGE, "Memory in MiB";
        "disk": Integer, "Disk space for volumes in GiB";
        "reserved": Map(&Integer), "The reserved part of cpu, memory and disk";
        "cpu_price": Text, "Price of a CPU, such as 1 ZIG/cpu-hour";
        "memory_price": Text, "Price of memory, such as 0.1 ZIG/gib-hour";
        "disk_price": Text, "Price of volumes";
        "sign_orders": Flag, "True if its owner signs each order";
        "busy": Flag, "True if a part of it is rented";
        "agreement": Nullable(&Text), "Address of the agreement that rents the whole worker";
        "uptime": Integer, "Share of the time that it was up, from 0 to 1000";
        "reputation": Map(&Integer), "Counters of its past agreements, and a score from 0 to 1000";
    }
    pub AGREEMENT_ROW "Agreement" {
        "address": Text, "0x and 40 hex digits";
        "client": Text, "The account that bought it";
        "client_pubkey": Text, "The key that has signed the purchase and receives the client's letters, in hex";
        "workers": List(&AGREEMENT_WORKER), "The workers that were bought";
        "testers": List(&TESTER), "The workers that test them";
        "price": Text, "Amount for a block, of all workers together";
        "redundancy": Integer, "Number of workers that do the same work";
        "app_type": Text, "Kind of work";
        "start": Integer, "First block";
        "end": LARGE, "Last block";
        "escrow": Text, "Amount that is locked";
        "job": Nullable(&Text), "UUID of its job";
        "state": Text, "CREATED, ACTIVE or SETTLED";
    }
    AGREEMENT_WORKER "AgreementWorker" {
        "account": Text, "Account of the worker";
        "pubkey": Text, "Its public key, in hex";
        "price": Text, "Amount for a block";
        "endpoint": Text, "Its endpoint; may be empty";
        "dtport": Integer, "Port for data";
        "port": Integer, "Port of the endpoint";
        "acked_at": Nullable(&Integer), "Block in which it accepted the agreement";
        "blocks_up": Integer, "Number of blocks in which it was up";
        "node_uuid": Text, "UUID of its node";
        "paid": Text, "Amount that it has received";
        "checks_passed": Integer, "Number of checks that it has passed";
        "check_failed": Flag, "True if it has failed a check that the testers passed";
        "verdict": Nullable(&Text), "pass or fail";
    }
    TESTER "AgreementTester" {
        "account": Text, "Account of the tester";
        "pubkey": Nullable(&Text), "Its public key, in hex";
        "since": Integer, "Block in which it was chosen";
        "paid": Text, "Amount that it has received";
        "reports": Integer, "Number of checks that it has answered";
        "agreed": Integer, "Number of answered checks in which its output was correct";
    }
    pub LETTER "Letter" {
        "id": Text, "Hash of the letter, in hex";
        "from": Text, "Account of the sender";
        "topic": Text, "Address of the agreement";
        "expires": Integer, "Block after which it is deleted";
        "payload": Text, "The sealed content, in base64";
        "signature": Text, "The sender's signature, in hex";
    }
    pub SENT_LETTER "SentLetter" {
        "id": Text, "Hash of the letter, in hex";
    }
    pub RESERVATION "Reservation" {
        "id": Integer, "Number";
        "json": Text, "The text that the customer has signed";
        "data_reservation": AnyObject, "The signed text, parsed as an object";
        "customer_tid": Integer, "Number of the customer's account";
        "customer_signature": Nullable(&Text), "The customer's signature, in hex";
        "next_action": Word(&NextAction::WORDS), "State";
        "signatures_provision": List(&SIGNED), "Signatures that approve provisioning";
        "signatures_farmer": List(&SIGNED), "Signatures of the farmers";
        "signatures_delete": List(&SIGNED), "Signatures that approve deletion";
        "epoch": Integer, "Time of the registration, in seconds since 1970";
        "escrow": Text, "Amount that is locked";
        "end": LARGE, "Time of its end, in seconds since 1970";
        "price": Text, "Amount for an hour";
        "paid": Text, "Amount that the sellers have received";
        "results": List(&WORKLOAD_RESULT), "The state of each workload on each node";
    }
    SIGNED "ReservationSignature" {
        "tid": Integer, "Number of the account that signed";
        "signature": Text, "The signature, in hex";
        "epoch": Integer, "Time, in seconds since 1970";
    }
    WORKLOAD_RESULT "WorkloadResult" {
        "category": Word(&Category::WORDS), "Kind of workload";
        "workload_id": Text, "RESERVATION-NUMBER";
        "node_id": Text, "The node, as in its offer";
        "data_json": Text, "Further data as JSON text, such as the endpoint of a container";
        "signature": Text, "The node's signature in hex. Empty if the masters reported the result";
        "state": Word(&ResultState::WORDS), "State";
        "message": Text, "Human-readable message";
        "epoch": Integer, "Time, in seconds since 1970";
    }
    pub WORKLOAD "Workload" {
        "workload_id": Text, "RESERVATION-NUMBER";
        "user": Text, "Number of the customer's account";
        "type": Word(&Category::WORDS), "Kind of workload";
        "content": AnyObject, "Its description in the reservation";
        "created": Integer, "Time of the reservation, in seconds since 1970";
        "duration": LARGE, "Seconds until the end of the reservation";
        "signature": Text, "Always empty";
        "to_delete": Flag, "True if the node must delete the workload";
    }
}
