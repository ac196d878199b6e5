//! Texts that explain why a job is refused or restricted, and which command or option helps.

use wire::AccountId;
use wire::capabilities::Capability;
use wire::owner::{JobOwner, USER_ID_COUNT, UserRefusal};
use wire::quota::QuotaKind;

/// Returns the error message for a request that needs `more` of a quota `max`, of which `used` is
/// already used.
pub fn quota_refusal(
    account: AccountId,
    kind: QuotaKind,
    max: u64,
    used: u64,
    more: u64,
) -> String {
    let remedy = if kind == QuotaKind::Jobs {
        "wait for jobs to end, cancel some"
    } else {
        "delete jobs or files (zg job remove, zg file remove)"
    };
    let needs = if more > 0 {
        format!(" and needs {} more", kind.text(more))
    } else {
        String::new()
    };

    let max = kind.text(max);
    let used = kind.text(used);
    format!(
        "the quota '{kind}' of {account} is {max}, and it uses {used}{needs}: {remedy}, or ask an operator \
         (zg user quota)"
    )
}

/// Describes the problem and how to fix it. The subject of the sentence is the worker.
pub fn user_refusal(refusal: UserRefusal, owner: &JobOwner) -> String {
    let account = owner.account;
    let name = owner.user_name.as_deref().unwrap_or_default();
    let wanted = owner.user_id.unwrap_or_default();
    let remap = format!("zg user set-unix-user {account} USER:ID");

    match refusal {
        UserRefusal::Root => format!(
            "runs no programs as root. Set allow_root = true in its settings and restart it, or \
             resubmit the job after: {remap}"
        ),
        UserRefusal::Unknown => format!(
            "has no user {name}. Create {name} with id {wanted} there and restart the worker, \
             or resubmit the job after: {remap}"
        ),
        UserRefusal::OtherId { found } => format!(
            "knows user {name} as id {found}, not {wanted}. Resubmit the job after: {remap}"
        ),
        UserRefusal::IdInUse { id } => format!(
            "has a user or group with the id {id}, which it would give to account {account}. \
             Set user_id_first in its settings to the first of {USER_ID_COUNT} unused ids, and \
             restart it"
        ),
        UserRefusal::NoSandbox => format!(
            "runs programs without a sandbox only as root. Leave out --no-sandbox, or resubmit \
             the job after: zg user set-unix-user {account} root:0"
        ),
    }
}

/// Returns the effect on a worker if a capability is missing.
pub fn consequence(capability: Capability) -> &'static str {
    match capability {
        Capability::Sandbox => {
            "jobs with your files run only in copy mode (--copy), and programs can see the machine and each other"
        }
        Capability::Mount => {
            "jobs with your files run only in copy mode (--copy), and all inputs are fetched first"
        }
        Capability::Overlay => {
            "jobs with your files run only in copy mode (--copy), and inputs are copied for each slot"
        }
        Capability::Cgroups => "CPU and memory limits are enforced less strictly",
        Capability::LocalDisk => "its cache and slots are in memory or on a network file system",
    }
}
