//! The rules that a `change_access` must satisfy regardless of the state.

use job::secret::SecretError;
use wire::change::{AccessChange, NewInvitation};
use wire::limit::NAME_SIZE_MAX;
use wire::owner::NamedUser;
use wire::quota::{QuotaChange, QuotaError};
use wire::record::OfferError;
use wire::resources::WordError;
use wire::{AccountId, ClientKey, Role};

/// Maximum number of keys that one invitation can register.
const USES_MAX: u32 = 1_000_000_000;
/// Maximum size of an access token's note, in bytes.
const NOTE_SIZE_MAX: usize = 100;
/// Minimum id of an ordinary Unix user. Smaller ids belong to the system.
const USER_ID_MIN: u32 = 1_000;

/// A rule that a change breaks.
#[derive(Debug, thiserror::Error)]
pub(super) enum ChangeError {
    #[error("the note has {0} bytes, the limit is {NOTE_SIZE_MAX}")]
    NoteTooLong(usize),
    #[error("the name of the account is missing")]
    NoAccount,
    #[error("the key is missing")]
    NoKey,
    #[error("an allocation runs a worker, not a {0}")]
    AllocationRole(Role),
    #[error("an invitation must allow 1 to {USES_MAX} uses, not {0}")]
    Uses(u32),
    #[error("the name of a Unix user must have 1 to {NAME_SIZE_MAX} bytes")]
    UserNameSize,
    #[error("'{0}' is not the name of a Unix user")]
    UserName(String),
    #[error("Unix user {} has id {}, but ids below {USER_ID_MIN} belong to the system", .0.name, .0.id)]
    SystemUser(NamedUser),
    #[error(transparent)]
    AllocationName(#[from] WordError),
    #[error(transparent)]
    Allocator(#[from] OfferError),
    #[error(transparent)]
    Quota(#[from] QuotaError),
    #[error(transparent)]
    Secret(#[from] SecretError),
}

/// Returns the rule that the change breaks, if any.
pub(super) fn check_access_change(change: &AccessChange) -> Result<(), ChangeError> {
    let key = match change {
        AccessChange::Invite(invited) => {
            check_invitation(invited)?;
            invited.key
        }
        AccessChange::AddToken(token) => {
            if token.note.len() > NOTE_SIZE_MAX {
                return Err(ChangeError::NoteTooLong(token.note.len()));
            }
            token.key
        }
        AccessChange::SetQuotas { changes } => {
            return Ok(changes.iter().try_for_each(QuotaChange::check)?);
        }
        AccessChange::SetAllocator(plan) => return Ok(plan.check()?),
        AccessChange::SetSecret(secret) => return Ok(job::secret::check_secret(secret)?),
        AccessChange::RemoveSecret { name } => {
            return Ok(job::secret::check_secret_name(name)?);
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
            return Err(ChangeError::NoAccount);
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
        Err(ChangeError::NoKey)
    } else {
        Ok(())
    }
}

fn check_invitation(invited: &NewInvitation) -> Result<(), ChangeError> {
    if let Some(name) = &invited.allocation {
        wire::resources::check_word("the name of an allocation", name)?;
        if invited.role != Role::Worker {
            return Err(ChangeError::AllocationRole(invited.role));
        }
    }

    if !(1..=USES_MAX).contains(&invited.uses) {
        return Err(ChangeError::Uses(invited.uses));
    }
    Ok(())
}

fn check_user_name_size(name: &str) -> Result<(), ChangeError> {
    if (1..=NAME_SIZE_MAX).contains(&name.len()) {
        return Ok(());
    }
    Err(ChangeError::UserNameSize)
}

fn check_unix_user(user: &NamedUser) -> Result<(), ChangeError> {
    let NamedUser { id, name } = user;
    if name.parse::<AccountId>().is_err() {
        return Err(ChangeError::UserName(wire::bytes_text(name.as_bytes())));
    }
    if *id < USER_ID_MIN && *user != NamedUser::root() {
        return Err(ChangeError::SystemUser(user.clone()));
    }
    Ok(())
}
