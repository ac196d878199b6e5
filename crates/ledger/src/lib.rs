//! Accounts, money and contracts as a pure state machine, which all masters replicate.
//!
//! `Ledger::apply` takes a signed command and makes all of its changes or none. There are no
//! clocks, no randomness and no floating-point arithmetic, so everybody who applies the same inputs
//! has the same balances. Amounts that would overflow are rejected. doc/internals/ledger-rules.md
//! has the rules and the test vectors.
//!
//! Terms used throughout:
//!
//! - A *block* is the period between two ticks, which come from the masters' log. The *height*
//!   counts the blocks.
//! - The *epoch* is the ledger's time, in seconds since 1970.
//! - A *tid* is the number of an account.
//! - A uuid in *text order* has its bytes in the order in which it is written, unlike its packed
//!   form.
//! - A *protocol* is a fund that pays workers and *dispatchers* (load balancers) for a researcher's
//!   jobs.
//! - An *offer* states whom a node serves and at what price. Orders call the node's owner its
//!   *farmer*.
//! - A *rental* is a node that an agreement or a reservation holds and pays for by time.
//!
//! The files form layers. Each uses only those below it:
//!
//! | layer | files |
//! |---|---|
//! | reads the ledger | `view`, `journal` (replays past inputs), `mailbox` (letters, which are not part of the state) |
//! | the state machine | `apply` |
//! | actions of each contract | `contract/` |
//! | the whole state | `ledger` |
//! | inputs and outputs | `kind` (the table of actions), `action` (arguments as JSON), `command`, `genesis`, `record`, `event` |
//! | tables of each contract | `table/` |
//! | values and encodings | `name`, `asset`, `rate`, `repository`, `reply`, `arguments`, `packed`, `text`, `word`, `json`, `crypto` |

#![forbid(unsafe_code)]
#![warn(
    clippy::wildcard_enum_match_arm,
    clippy::match_wildcard_for_single_variants
)]

pub mod action;
mod apply;
mod arguments;
mod asset;
pub mod command;
mod contract;
mod crypto;
mod event;
mod genesis;
pub mod journal;
mod json;
mod kind;
mod ledger;
pub mod mailbox;
mod name;
mod packed;
mod rate;
mod record;
#[cfg(test)]
mod releases;
mod reply;
mod repository;
mod table;
pub mod text;
pub mod view;
mod word;

pub use apply::Admission;
pub use asset::{Asset, Symbol};
pub use command::SignedCommand;
pub use contract::containers::{ActiveWorkload, ReservedContainer, ReservedVolume};
pub use crypto::{Digest, PublicKey, output_digest, public_key_of, redundant_run_id};
pub use event::{EventValue, LedgerEvent};
pub use genesis::Genesis;
pub use kind::Kind;
pub use ledger::{Applied, Ledger};
pub use mailbox::Mailbox;
pub use name::Name;
pub use rate::Rate;
use reply::Result;
pub use reply::{Rejection, Reply};
pub use table::accounts::{Account, AccountKey, Login, OPERATOR};
pub use table::agreement::{
    Agreement, AgreementCheck, AgreementState, AgreementWorker, CheckResult, Tester, majority,
};
pub use table::id::{Address, NodeUuid, WorkloadId};
pub use table::jobs::{Contribution, ContributorRole, MeteredWork, ProtocolKey};
pub use table::market::{Currency, MarketRules, Offer, OwnedWorker, Prices, Reputation};
pub use table::registry::Protocol;
pub use table::reservation_data::{Category, ReservationData, SigningRequest, Workload};
pub use table::reservations::{
    NextAction, Reservation, ReservationSignature, ResultKey, ResultState, WorkloadResult, node_id,
    parse_gwid,
};
pub use table::shards::{JobRow, StoredShard};
pub use table::tasks::{self, Task, TaskRun, TaskRunEnd, TaskStatus};
pub use table::tokens::Token;
pub use view::View;

/// The name of the account with which gateways sign.
pub const GATEWAY_ACCOUNT: &str = "gateway";
/// The account of the operators.
pub const OPERATOR_ACCOUNT: &str = "operator";
