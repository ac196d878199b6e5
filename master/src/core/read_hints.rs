//! Records which parts of its environments each account's jobs have read, so that a new worker can
//! prefetch them.
//!
//! A missing hint only makes a worker slower, so hints are not in the log. A new leader starts
//! without any, and gets them again from the next worker that reads an environment.

use std::collections::VecDeque;

use wire::query::ShareReads;
use wire::workspace::LayerReads;
use wire::{AccountId, ErrorCode, FileId, Hash};

use super::Core;
use super::event::ErrorReply;
use super::state::Caller;

/// Maximum number of hints per account, and in total.
const ACCOUNT_HINTS_MAX: usize = 64;
const HINTS_MAX: usize = 1_024;

/// The read hints, ordered with the most recently changed hint first.
#[derive(Debug, Default)]
pub(super) struct ReadHints(VecDeque<ReadHint>);

#[derive(Debug)]
struct ReadHint {
    account: AccountId,
    layer: FileId,
    command: Hash,
    read: LayerReads,
}

impl ReadHints {
    fn add(&mut self, account: AccountId, share: &ShareReads) {
        let key = (account, share.layer, share.command);
        let mut hints = self.0.iter();
        let position = hints.position(|hint| (hint.account, hint.layer, hint.command) == key);
        let known = position.and_then(|position| self.0.remove(position));

        let mut read = known.map(|hint| hint.read).unwrap_or_default();
        read.extend(share.read.blocks.iter().copied());
        self.0.push_front(ReadHint {
            account,
            layer: share.layer,
            command: share.command,
            read,
        });

        let mut count = 0;
        self.0.retain(|hint| {
            count += usize::from(hint.account == account);
            hint.account != account || count <= ACCOUNT_HINTS_MAX
        });
        self.0.truncate(HINTS_MAX);
    }

    /// Returns the hint for the same command, or else the latest hint for the same environment.
    fn find(&self, account: AccountId, share: &ShareReads) -> Option<&LayerReads> {
        let hints = self.0.iter();
        let hints = hints.filter(|hint| (hint.account, hint.layer) == (account, share.layer));
        Some(&hints.min_by_key(|hint| hint.command != share.command)?.read)
    }
}

impl Core {
    pub(super) fn share_reads(
        &mut self,
        by: Caller,
        share: &ShareReads,
    ) -> Result<LayerReads, ErrorReply> {
        // A worker of another account may run a paid job, but must not influence the owner's hints.
        let owner = self.job(by, share.job)?.owner;
        if !matches!(by, Caller::Worker(audience) if audience.includes(owner)) {
            let detail =
                format!("only the workers of {owner} may report which files its jobs read");
            return Err(ErrorReply::new(ErrorCode::NotAllowed, detail));
        }

        if !share.read.blocks.is_empty() {
            self.read_hints.add(owner, share);
        }
        let found = self.read_hints.find(owner, share);
        Ok(found.cloned().unwrap_or_default())
    }
}
