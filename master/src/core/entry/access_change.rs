//! The rules that a `change_access` must satisfy regardless of the state.

use wire::change::{AccessChange, NewInvitation};
use wire::limit::NAME_SIZE_MAX;
use wire::owner::NamedUser;
use wire::quota::QuotaChange;
use wire::{AccountId, ClientKey, Role};

/// Maximum number of keys that one invitation can register.
const USES_MAX: u32 = 1_000_000_000;
/// Maximum size of an access token's note, in bytes.
const NOTE_SIZE_MAX: usize = 100;
/// Minimum id of an ordinary Unix user. Smaller ids belong to the system.
const USER_ID_MIN: u32 = 1_000;

/// Returns the rule that the change breaks, if any.
pub(super) fn check_access_change(change: &AccessChange) -> Result<(), String> {
    let key = match change {
        AccessChange::Invite(invited) => {
            check_invitation(invited)?;
            invited.key
        }
        AccessChange::AddToken(token) => {
            if token.note.len() > NOTE_SIZE_MAX {
                return Err(format!(
                    "the note has {} bytes, the limit is {NOTE_SIZE_MAX}",
                    token.note.len()
                ));
            }
            token.key
        }
        AccessChange::SetQuotas { changes } => {
            return changes
                .iter()
                .try_for_each(QuotaChange::check)
                .map_err(|error| error.to_string());
        }
        AccessChange::SetAllocator(plan) => return plan.check().map_err(|error| error.to_string()),
        AccessChange::SetSecret(secret) => {
            return job::secret::check_secret(secret).map_err(|error| error.to_string());
        }
        AccessChange::RemoveSecret { name } => {
            return job::secret::check_secret_name(name).map_err(|error| error.to_string());
        }
        AccessChange::RemoveAllocator { .. }
        | AccessChange::ResumeDeletion
        | AccessChange::SetOperator { .. }
        | AccessChange::NoteBackup => return Ok(()),
        // The user who started the cluster may be any user of the machine, including a system user.
        AccessChange::MapStarter(starter) => return check_user_name_size(&starter.name),
        AccessChange::Join { key, .. }
        | AccessChange::Revoke { key, .. }
        | AccessChange::EndDashboardSession { key, .. } => *key,
        AccessChange::Remove { account, .. }
        | AccessChange::SetBudget {
            holder: account, ..
        }
        | AccessChange::ChangeProject { name: account, .. }
            if account.is_first() =>
        {
            return Err("the name of the account is missing".into());
        }
        AccessChange::SetUnixUser {
            user: Some(user), ..
        } => return check_unix_user(user),
        AccessChange::Remove { .. }
        | AccessChange::SetUnixUser { user: None, .. }
        | AccessChange::SetBudget { .. }
        | AccessChange::ChangeProject { .. } => return Ok(()),
    };

    if key == ClientKey::default() {
        Err("the key is missing".into())
    } else {
        Ok(())
    }
}

fn check_invitation(invited: &NewInvitation) -> Result<(), String> {
    if let Some(name) = &invited.allocation {
        wire::resources::check_word("the name of an allocation", name)
            .map_err(|error| error.to_string())?;
        if invited.role != Role::Worker {
            return Err(format!(
                "an allocation runs a worker, not a {}",
                invited.role
            ));
        }
    }

    if !(1..=USES_MAX).contains(&invited.uses) {
        return Err(format!(
            "an invitation must allow 1 to {USES_MAX} uses, not {}",
            invited.uses
        ));
    }
    Ok(())
}

fn check_user_name_size(name: &str) -> Result<(), String> {
    if (1..=NAME_SIZE_MAX).contains(&name.len()) {
        return Ok(());
    }
    Err(format!(
        "the name of a Unix user must have 1 to {NAME_SIZE_MAX} bytes"
    ))
}

fn check_unix_user(user: &NamedUser) -> Result<(), String> {
    let NamedUser { id, name } = user;
    if name.parse::<AccountId>().is_err() {
        return Err(format!(
            "'{}' is not the name of a Unix user",
            wire::bytes_text(name.as_bytes())
        ));
    }
    if *id < USER_ID_MIN && *user != NamedUser::root() {
        return Err(format!(
            "Unix user {name} has id {id}, but ids below {USER_ID_MIN} belong to the system"
        ));
    }
    Ok(())
}
