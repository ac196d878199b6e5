//! Handles wrong data, unavailable data, and local failures.

use super::replicas::FILES_MAX;
use super::*;

impl Fetcher {
    /// Excludes a source that sent wrong data. If a wrong file length could be the cause, also
    /// excludes the source that reported the length.
    pub(super) fn on_wrong_data(
        &mut self,
        file: FileId,
        replica: PeerId,
        part: Part,
        what: &'static str,
    ) {
        self.exclude(file, replica, part, what);
        let Some(entry) = self.files.get(&file) else {
            return;
        };
        let Some((_, reporter)) = entry.reported else {
            return;
        };
        // The outline is verified and has a value for each block, so the length affects only the
        // size of the last block.
        let is_length_right =
            matches!(part, Part::Block(block) if block + 1 < entry.blocks.len() as u64);
        if !is_length_right {
            // With a wrong length the data of every source looks wrong.
            self.exclude(file, reporter, Part::File, "the length may be wrong");
            self.restart(file);
        }
    }

    fn exclude(&mut self, file: FileId, replica: PeerId, part: Part, what: &'static str) {
        let Some(entry) = self
            .files
            .get_mut(&file)
            .filter(|_| self.replicas.is_known(replica))
        else {
            return;
        };

        let is_first = !entry.exclusions.has_wrong(replica, self.now);
        entry.exclusions.add(
            replica,
            part,
            Reason::Wrong(what),
            self.now + EXCLUSION_TIME,
        );
        if !is_first {
            return;
        }

        self.actions.push(FetcherAction::Distrust {
            replica,
            file,
            what,
        });
        let wrong_files = self
            .files
            .values()
            .filter(|entry| entry.exclusions.has_wrong(replica, self.now))
            .count();
        if wrong_files >= FILES_MAX
            && self
                .replicas
                .get_mut(replica)
                .rests_until
                .replace(self.now + REST_TIME)
                .is_none()
        {
            self.actions.push(FetcherAction::Rest { replica });
        }
    }

    /// Returns the error if every source sent wrong data for this part or refused it; `None` if a
    /// source may still send it.
    pub(super) fn why_unavailable(&self, file: FileId, part: Part) -> Option<FetchError> {
        let address = FileAddress { file, piece: None };
        let exclusions = &self.files.get(&file)?.exclusions;

        let mut what = None;
        let mut replicas = Vec::new();
        let mut refusal: Option<&FetchError> = None;
        for replica in &self.replicas.order {
            let mut is_excluded = false;
            for reason in exclusions.reasons(*replica, part, self.now) {
                match reason {
                    Reason::Wrong(wrong) => {
                        what.get_or_insert(*wrong);
                        replicas.push(self.replicas.get(*replica).name.clone());
                    }
                    // Prefer any other refusal over "file unknown": it is more informative.
                    Reason::Refused(error) => {
                        refusal = refusal
                            .filter(|first| !matches!(first, FetchError::FileUnknown(_)))
                            .or(Some(error));
                    }
                    Reason::NotReady => continue,
                }
                is_excluded = true;
            }
            if !is_excluded {
                return None;
            }
        }

        // A source is listed twice if it is excluded for both the whole file and this block.
        replicas.dedup();
        what.map(|what| FetchError::Wrong {
            address,
            what,
            replicas,
        })
        .or(refusal.cloned())
    }

    /// Fails the tickets that need a block which no source can send. Other blocks are still fetched
    /// on demand.
    pub(super) fn fail_block(&mut self, file: FileId, block: u64, why: &FetchError) {
        let entry = self.files.get_mut(&file).expect("the caller has the file");
        entry.set(block, BlockProgress::Absent);
        entry.listed.remove(&block);
        entry.how = Fetching::Lazily;
        let tickets = entry.tickets_for(block);
        for ticket in tickets {
            self.fail(ticket, why.clone());
        }
    }

    /// Fails all tickets, and makes further reads fail immediately for a while.
    pub(super) fn on_local_failure(&mut self, file: FileId, why: &str) {
        let error = local_error(file, why);
        self.fail_all(file, &error);
        if let Some(entry) = self.files.get_mut(&file) {
            entry.muted = Some((self.now + MUTE_TIME, error));
        }
    }
}
