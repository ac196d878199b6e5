//! Snapshots and journals of release 0.1.0 have tuples where the tables have these structs.
//!
//! Borsh and `Ord` both follow the order of the fields, so equal bytes also mean that maps keep
//! the order of their rows.

use super::accounts::Grant;
use super::id::WorkloadId;
use super::jobs::{ContributionKey, ContributorRole, ProtocolKey};
use super::market::Currency;
use super::registry::{AdmissionEnd, Creditor, Dismissal};
use super::reservations::{Expiration, ResultKey};
use super::shards::{HotRow, RowKey};
use super::tasks::RequestKey;
use super::tokens::{BalanceKey, TokenKey};
use crate::packed::pack;
use crate::{Name, Symbol};

const ANN: Name = Name(0xa1);
const BOB: Name = Name(0xb2);

/// Asserts that a struct has the bytes of the tuple of these fields, in this order.
macro_rules! assert_tuple {
    ($name:ident, $($field:ident = $value:expr),+) => {
        assert_eq!(pack(&$name { $($field: $value),+ }), pack(&($($value),+)))
    };
}

#[test]
fn grants_and_tokens_have_the_bytes_of_tuples() {
    assert_tuple!(Grant, account = ANN, code = BOB);
    assert_tuple!(Currency, contract = ANN, symbol = Symbol::MONEY);
    assert_tuple!(TokenKey, contract = ANN, code = 7_u64);
    assert_tuple!(
        BalanceKey,
        token = TokenKey::new(ANN, Symbol::MONEY),
        holder = BOB
    );
}

#[test]
fn protocols_and_contributions_have_the_bytes_of_tuples() {
    let role = ContributorRole::Dispatcher;
    assert_tuple!(ProtocolKey, owner = ANN, researcher = BOB);
    assert_tuple!(
        ContributionKey,
        role = role,
        contributor = ANN,
        researcher = BOB
    );
    assert_tuple!(Creditor, role = role, contributor = ANN);
    assert_tuple!(Dismissal, reason = AdmissionEnd::Suspect, at_us = 7_u64);
}

#[test]
fn rows_of_shards_have_the_bytes_of_tuples() {
    let key = RowKey {
        worker: ANN,
        time: 7,
    };
    assert_eq!(pack(&key), pack(&(ANN, 7_u64)));
    assert_eq!(pack(&HotRow { bucket: 3, key }), pack(&(3_u8, ANN, 7_u64)));
}

#[test]
fn reservations_and_runs_have_the_bytes_of_tuples() {
    assert_tuple!(WorkloadId, reservation = 7_u32, number = 3_u32);
    assert_tuple!(ResultKey, workload = 3_u32, node = "node".to_owned());
    assert_tuple!(Expiration, at = 9_u64, id = 7_u32);
    assert_tuple!(RequestKey, signer = ANN, text = "key".to_owned());
}
