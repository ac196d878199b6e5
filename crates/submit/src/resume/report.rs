//! Tells the user how many chunks of a job run, and why.

use std::collections::BTreeMap;

use client::JobDraft;
use client::escape::printable;
use client::report::{Notes, listed, title_of};
use serde_json::{Value, json};
use wire::record::JobRecord;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum RunReason {
    New,
    Unfinished,
    Changed,
}

/// What happens to the chunks of one job.
#[derive(Clone, Debug, Default)]
pub struct StagePlan {
    name: String,
    total: u64,
    /// The job that is resumed.
    pub(super) earlier: Option<JobRecord>,
    /// The numbers of chunks that keep a result, that wait for an earlier job, and that the workers
    /// check with `--cache`.
    pub(super) finished: u64,
    pub(super) awaited: u64,
    pub(super) cached: u64,
    /// The number of rows that are left out, and now leave the study because of a change.
    pub(super) outdated: u64,
    /// The number of chunks that run for each reason, and a text about the first.
    runs: BTreeMap<RunReason, (u64, String)>,
    /// Why no earlier result counts, if that is so.
    pub(super) why_all: Option<String>,
    /// The changes that the user has to decide about.
    pub(super) changes: Vec<String>,
    /// A directory of a kept row that could not be compared.
    pub(super) unchecked: Option<String>,
}

impl StagePlan {
    pub(super) fn of(draft: &JobDraft) -> Self {
        Self {
            name: printable(&draft.spec.name),
            total: draft.spec.array.count(),
            ..Self::default()
        }
    }

    /// The plan of a job that takes over nothing.
    pub(crate) fn of_all(draft: &JobDraft, why: impl ToString) -> Self {
        let may_reuse = draft
            .spec
            .cache
            .as_ref()
            .is_some_and(|cache| !cache.earlier.is_empty());
        let mut plan = Self::of(draft);
        if may_reuse && job::can_reuse(&draft.spec) {
            plan.cached = plan.total;
        } else {
            plan.why_all = Some(why.to_string());
        }
        plan
    }

    pub(super) fn add_run(&mut self, reason: RunReason, text: impl FnOnce() -> String) {
        self.runs.entry(reason).or_insert_with(|| (0, text())).0 += 1;
    }

    /// Prints what a job that is about to be submitted keeps.
    pub(super) fn note(&self, notes: &dyn Notes) {
        let stage = self
            .earlier
            .as_ref()
            .and_then(|job| job.graph)
            .map_or_default(|_| self.prefix());
        if self.outdated > 0 {
            let count = self.outdated;
            notes.note(&format!("zg: {stage}dropping {count} of the rows that are left out, because their inputs may have changed"));
        }

        // What the cache has reused is reported when the job has ended.
        let Some(earlier) = self.earlier.as_ref().filter(|_| self.cached < self.total) else {
            return;
        };

        let mut line = format!(
            "zg: resuming job {}: {} of {} chunks have finished, and keep their results",
            title_of(earlier),
            self.finished,
            self.total
        );
        if self.awaited > 0 {
            line += &format!("; the running job computes {} more", self.awaited);
        }
        if self.cached > 0 {
            line += &format!("; --cache checks {} more", self.cached);
        }
        notes.note(&line);

        if let Some((count, first)) = self.runs.get(&RunReason::Changed) {
            let others = if *count > 1 {
                format!(" ({count} chunks run again in all)")
            } else {
                String::new()
            };
            notes.note(&format!("zg: {stage}{first}{others}"));
        }
        if let Some(path) = &self.unchecked {
            notes.warn(&format!(
                "warning: the directory {path} is too large to be checked for changes. If it is an \
                 input, name it with --input and a placeholder"
            ));
        }
    }

    fn prefix(&self) -> String {
        if self.name.is_empty() {
            String::new()
        } else {
            format!("{}: ", self.name)
        }
    }

    fn run_count(&self) -> u64 {
        self.total - self.finished - self.awaited - self.cached
    }

    fn reasons(&self) -> Vec<String> {
        let mut reasons = Vec::from_iter(self.why_all.clone());
        for (reason, (count, first)) in &self.runs {
            let word = match reason {
                RunReason::New => "new",
                RunReason::Unfinished => "unfinished",
                RunReason::Changed => "changed",
            };
            reasons.push(match count {
                _ if first == "it" => format!("it is {word}"),
                1 => format!("1 {word} ({first})"),
                _ => format!("{count} {word} (first: {first})"),
            });
        }
        reasons
    }

    /// The line of `--dry-run`.
    pub fn text(&self) -> String {
        let mut text = self.prefix();
        if !self.changes.is_empty() {
            let changes = listed(self.changes.iter().cloned());
            text += &format!("would stop because of changes to {changes}. With --keep-results, ");
        }
        if self.cached > 0 {
            text += "up to ";
        }
        text += &format!(
            "{} of {} chunks would run",
            self.run_count() + self.cached,
            self.total
        );

        let reasons = self.reasons();
        if !reasons.is_empty() {
            text += &format!(": {}", reasons.join(", "));
        }
        if self.awaited > 0 {
            text += &format!("; the running job computes {} more", self.awaited);
        }
        if self.cached > 0 {
            text += &format!("; --cache checks {}", self.cached);
        }
        text
    }

    pub fn json(&self) -> Value {
        json!({
            "name": self.name,
            "chunks": self.total,
            "run": self.run_count(),
            "kept": self.finished,
            "running": self.awaited,
            "left_to_cache": self.cached,
            "reasons": self.reasons(),
            "changes": self.changes,
        })
    }
}
