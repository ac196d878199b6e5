//! The accounts that a client submits jobs for, and their quotas.

use wire::change::{AccessChange, NewInvitation, NewToken};
use wire::owner::NamedUser;
use wire::quota::{QuotaChange, QuotaKind, QuotaSetting};
use wire::{AccountId, ClientKey, Role, Scope};

use crate::hardware::CLUSTER_POOL;
use crate::random::Random;

/// Returns the accounts of a random run.
pub fn accounts() -> [AccountId; 2] {
    ["ann", "bob"].map(|name| name.parse().expect("it is a valid name"))
}

/// Returns the key of the account's access token. The operators' key is all zeros.
pub fn key_of(account: AccountId) -> ClientKey {
    ClientKey(account.padded())
}

/// Returns the requests that create an account and its token.
pub fn creation(account: AccountId) -> [AccessChange; 2] {
    let mut invitation_key = key_of(account);
    invitation_key.0[31] = 0xff;
    let token = NewToken {
        account,
        key: key_of(account),
        scope: Scope::Write,
        seconds: None,
        note: String::new(),
    };
    [
        AccessChange::Invite(NewInvitation::new(
            account,
            invitation_key,
            Role::Client,
            60,
        )),
        AccessChange::AddToken(token),
    ]
}

/// Returns the request that lets the first account work on the machines' paths.
pub fn first_user() -> AccessChange {
    let user = NamedUser {
        id: 1001,
        name: "alice".into(),
    };
    AccessChange::SetUnixUser {
        account: AccountId::First,
        user: Some(user),
    }
}

pub fn limit(account: AccountId, kind: QuotaKind, amount: u64) -> QuotaChange {
    QuotaChange::Account {
        account: Some(account),
        kind,
        setting: Some(QuotaSetting {
            amount: Some(amount),
        }),
    }
}

/// Returns the requests that set up a random run. Every chunk that `JobPlan::draw_needs` draws is
/// within the quotas.
pub fn random_setup(random: &mut Random) -> Vec<AccessChange> {
    let [ann, bob] = accounts();
    let mut changes = vec![
        limit(ann, QuotaKind::Weight, *random.pick(&[500, 1_000, 3_000])),
        limit(bob, QuotaKind::Cpus, *random.pick(&[4_000, 5_000])),
        limit(bob, QuotaKind::Gpus, 2_000),
    ];
    changes.retain(|_| random.happens(700));
    changes.push(QuotaChange::Pool {
        name: CLUSTER_POOL.into(),
        amount: Some(2),
    });
    creation(ann)
        .into_iter()
        .chain(creation(bob))
        .chain([AccessChange::SetQuotas { changes }, first_user()])
        .collect()
}
