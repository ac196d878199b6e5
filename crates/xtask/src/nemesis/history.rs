//! The history of a run: all answers of the cluster, and checks that they are consistent.
//!
//! Each answer has a term and a log index. If a request was sent after some answer had arrived, its
//! own answer must not have a smaller index. All answers that refer to the same log entry must
//! agree.

use super::fault::Fault;
use super::journal::{Journal, Start};
use crate::Result;
use std::collections::{BTreeMap, BTreeSet};

/// At most this many errors are reported.
const ERRORS_MAX: usize = 20;

/// Chunks that started up to this long before a fault on their worker may lose their results and
/// run again.
const LOST_RESULTS_US: u64 = 5_000_000;

/// For this long after a fault has ended, its worker may still start chunks that other workers have
/// taken over.
const OBSOLETE_RUNS_US: u64 = 10_000_000;

/// An answer. All times are in microseconds, from the same clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct LoadAnswer<'a> {
    /// `submit`, `cancel`, `query` or `wait`.
    pub(super) verb: &'a str,
    /// When the request was first sent.
    pub(super) begun: u64,
    pub(super) ended: u64,
    /// Submit and cancel: the term of the entry, 0 if the log no longer contains it. Otherwise, the
    /// term of the leader that answered.
    pub(super) term: u64,
    /// Submit and cancel: the index of the entry. Otherwise, the index that the leader had applied.
    pub(super) index: u64,
    pub(super) job: &'a str,
    /// Submit: the number of the job, and its number of chunks. Cancel: how many chunks were
    /// canceled. Query: the number of the job. Wait: its results.
    reply: &'a str,
}

impl LoadAnswer<'_> {
    /// True if `term` and `index` refer to an entry in the log.
    fn has_entry(&self) -> bool {
        ["submit", "cancel"].contains(&self.verb)
    }
}

/// A request that was refused or not answered.
#[derive(Clone, Copy, Debug)]
pub(super) struct FailedRequest<'a> {
    verb: &'a str,
    job: &'a str,
    code: &'a str,
}

/// An answered command to the ledger.
#[derive(Clone, Copy, Debug)]
pub(super) struct LedgerCall<'a> {
    begun: u64,
    ended: u64,
    /// The work that was recorded or paid for, in microseconds.
    amount: u64,
    /// `now` if this attempt took effect, `before` if an earlier attempt did and its answer was
    /// lost, or the error code of a refusal.
    outcome: &'a str,
}

/// The final state of the ledger: work in microseconds.
#[derive(Clone, Copy, Default, Debug)]
struct Books {
    recorded: u64,
    unpaid: u64,
    paid: u64,
}

/// The final state of a job.
#[derive(Clone, Copy, Debug)]
struct FinalJob<'a> {
    number: u64,
    chunks: usize,
    results: &'a str,
}

/// A fault that was injected.
#[derive(Debug)]
pub(super) struct Injection<'a> {
    pub(super) fault: Fault,
    pub(super) targets: Vec<&'a str>,
    pub(super) begun: u64,
    pub(super) ended: u64,
}

/// The longest delays during one fault, in microseconds. A fault counts until the next one starts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stall {
    pub(super) fault: Fault,
    /// The longest time that a submit took.
    pub(super) submit: u64,
    /// The longest time in which no chunk started.
    pub(super) start: u64,
}

#[derive(Default, Debug)]
pub(super) struct LoadHistory<'a> {
    pub(super) answers: Vec<LoadAnswer<'a>>,
    pub(super) failures: Vec<FailedRequest<'a>>,
    pub(super) faults: Vec<Injection<'a>>,
    /// The UUID of each process, by name.
    pub(super) nodes: BTreeMap<&'a str, &'a str>,
    pub(super) journal: Journal<'a>,
    jobs: BTreeMap<&'a str, FinalJob<'a>>,
    /// Commands that record work.
    pub(super) records: Vec<LedgerCall<'a>>,
    pub(super) payments: Vec<LedgerCall<'a>>,
    books: Books,
    /// Stored files.
    pub(super) files: BTreeSet<&'a str>,
    /// Each read of a file: the file's id, and either `right` or the error.
    pub(super) reads: Vec<(&'a str, &'a str)>,
    /// The outcome for each temporary user, who runs one job: the word `right`, or an error.
    pub(super) guests: Vec<&'a str>,
}

impl<'a> LoadHistory<'a> {
    /// Parses the output of the load, and the journal of its chunks.
    pub(super) fn parse(text: &'a str, journal: &'a str) -> Result<LoadHistory<'a>> {
        let mut history = LoadHistory {
            journal: Journal::parse(journal)?,
            ..LoadHistory::default()
        };
        for line in text.lines() {
            history
                .parse_line(line)
                .ok_or_else(|| format!("invalid line in the history: `{line}`"))?;
        }
        Ok(history)
    }

    fn parse_line(&mut self, line: &'a str) -> Option<()> {
        let words: Vec<&str> = line.splitn(7, ' ').collect();
        match words[..] {
            ["node", node, name] => _ = self.nodes.insert(name, node),
            ["harm", at, "over"] => self.faults.last_mut()?.ended = number(at)?,
            ["harm", at, fault, ref targets @ ..] => {
                let [fault] = Fault::parse(fault).ok()?[..] else {
                    return None;
                };
                let targets = targets.iter().flat_map(|rest| rest.split(' ')).collect();
                self.faults.push(Injection {
                    fault,
                    targets,
                    begun: number(at)?,
                    ended: u64::MAX,
                });
            }

            ["put", _begun, _ended, file] => _ = self.files.insert(file),
            ["get", _begun, _ended, file, _, ..] => {
                self.reads.push((file, line.splitn(5, ' ').nth(4)?))
            }
            ["guest", ..] => self.guests.push(line.splitn(4, ' ').nth(3)?),
            ["failed", _begun, _ended, verb, job, code, ..] => {
                self.failures.push(FailedRequest { verb, job, code })
            }

            [verb @ ("count" | "pay"), begun, ended, amount, outcome] => {
                let commands = if verb == "pay" {
                    &mut self.payments
                } else {
                    &mut self.records
                };
                commands.push(LedgerCall {
                    begun: number(begun)?,
                    ended: number(ended)?,
                    amount: number(amount)?,
                    outcome,
                });
            }
            ["books", recorded, unpaid, paid] => {
                self.books = Books {
                    recorded: number(recorded)?,
                    unpaid: number(unpaid)?,
                    paid: number(paid)?,
                };
            }

            ["end", job, job_number, chunks, results] => {
                let end = FinalJob {
                    number: number(job_number)?,
                    chunks: chunks.parse().ok()?,
                    results,
                };
                self.jobs.insert(job, end);
            }
            [
                verb @ ("submit" | "cancel" | "query" | "wait"),
                begun,
                ended,
                term,
                index,
                job,
                reply,
            ] => {
                self.answers.push(LoadAnswer {
                    verb,
                    begun: number(begun)?,
                    ended: number(ended)?,
                    term: number(term)?,
                    index: number(index)?,
                    job,
                    reply,
                });
            }
            _ => return None,
        }
        Some(())
    }

    /// The acknowledged submits, in the order of their answers.
    pub(super) fn submits(&self) -> impl Iterator<Item = &LoadAnswer<'a>> {
        self.answers.iter().filter(|answer| answer.verb == "submit")
    }

    /// The final numbers of jobs and chunks.
    pub(super) fn totals(&self) -> (usize, usize) {
        (
            self.jobs.len(),
            self.jobs.values().map(|job| job.chunks).sum(),
        )
    }

    /// The times of the first request and the last answer.
    pub(super) fn span(&self) -> (u64, u64) {
        let begun = self.answers.iter().map(|answer| answer.begun).min();
        let ended = self.answers.iter().map(|answer| answer.ended).max();
        (begun.unwrap_or(0), ended.unwrap_or(0))
    }

    /// The effects of each fault.
    pub(super) fn stalls(&self) -> Vec<Stall> {
        let (_, ended) = self.span();
        let next = self
            .faults
            .iter()
            .skip(1)
            .map(|injection| injection.begun)
            .chain([ended]);
        let stall = |(injection, next): (&Injection, u64)| {
            let begun = injection.begun;
            let affected = self
                .submits()
                .filter(|answer| answer.ended > begun && answer.begun < next);
            let waits = affected.map(|answer| answer.ended.min(next) - answer.begun.max(begun));
            let start = self.journal.longest_pause(begun, next.max(begun));
            Stall {
                fault: injection.fault,
                submit: waits.max().unwrap_or(0),
                start,
            }
        };
        self.faults.iter().zip(next).map(stall).collect()
    }

    /// The finished chunks of a job, each with the attempt that produced its result.
    pub(super) fn finished(&self, job: &str) -> impl Iterator<Item = (&'a str, &'a str)> {
        let results = chunk_results(self.jobs.get(job).map_or("", |job| job.results));
        let finished = results
            .into_iter()
            .filter(|[_, state, _]| *state == "finished");
        finished.map(|[chunk, _, attempt]| (chunk, attempt))
    }

    /// How many payments were interrupted by a kill of the leader, and how many of these had
    /// already taken effect.
    pub(super) fn interrupted_payments(&self) -> (usize, usize) {
        let kills = self
            .faults
            .iter()
            .filter(|injection| injection.fault.kills_leader())
            .map(|kill| kill.begun);
        let kills: Vec<u64> = kills.collect();
        let is_interrupted = |payment: &&LedgerCall| {
            kills
                .iter()
                .any(|at| (payment.begun..payment.ended).contains(at))
        };
        let interrupted: Vec<&LedgerCall> = self.payments.iter().filter(is_interrupted).collect();
        (
            interrupted.len(),
            interrupted
                .iter()
                .filter(|payment| payment.outcome == "before")
                .count(),
        )
    }

    /// Returns a message for each violated guarantee, up to `ERRORS_MAX`.
    pub(super) fn check(&self) -> Vec<String> {
        let mut errors = Vec::new();
        self.check_order(&mut errors);
        self.check_terms(&mut errors);
        self.check_numbers(&mut errors);
        self.check_jobs(&mut errors);
        self.check_replies(&mut errors);
        self.check_ledger(&mut errors);
        self.check_starts(&mut errors);
        for (file, what) in self.reads.iter().filter(|(_, what)| *what != "right") {
            errors.push(format!("wrong content of the stored file {file}: {what}"));
        }
        errors.extend(
            self.guests
                .iter()
                .filter(|what| **what != "right")
                .map(|what| format!("guests: {what}")),
        );
        errors.truncate(ERRORS_MAX);
        errors
    }

    /// If a request was sent after an answer arrived, its own answer has no smaller term or index.
    /// If it changed the state, its index is larger.
    fn check_order(&self, errors: &mut Vec<String>) {
        let mut begun: Vec<&LoadAnswer> = self.answers.iter().collect();
        let mut ended = begun.clone();
        begun.sort_by_key(|answer| answer.begun);
        ended.sort_by_key(|answer| answer.ended);
        let mut ended = ended.into_iter().peekable();
        let (mut term, mut index) = (0, 0);
        for answer in begun {
            while let Some(before) = ended.next_if(|before| before.ended < answer.begun) {
                (term, index) = (term.max(before.term), index.max(before.index));
            }
            // A cancel that changes nothing needs no entry.
            let is_new = answer.has_entry() && (answer.verb, answer.reply) != ("cancel", "0");
            if answer.index < index || (is_new && answer.index == index) {
                errors
                    .push(format!("stale answer: the request was sent after an answer with index {index}: {answer:?}"));
            }
            if answer.term < term && answer.term != 0 {
                errors.push(format!(
                    "stale answer: the request was sent after an answer of term {term}: {answer:?}"
                ));
            }
        }
    }

    /// Each index has one term, terms increase with the index, and no leader answers from entries
    /// of a term later than its own.
    fn check_terms(&self, errors: &mut Vec<String>) {
        let mut terms: BTreeMap<u64, u64> = BTreeMap::new();
        for answer in self
            .answers
            .iter()
            .filter(|answer| answer.has_entry() && answer.term != 0)
        {
            let term = *terms.entry(answer.index).or_insert(answer.term);
            if term != answer.term {
                errors.push(format!(
                    "another answer has term {term} for the same index: {answer:?}"
                ));
            }
        }
        let in_order: Vec<_> = terms.iter().collect();
        for pair in in_order.windows(2).filter(|pair| pair[0].1 > pair[1].1) {
            let [(before, its), (after, other)] = pair else {
                unreachable!("a window of two")
            };
            errors.push(format!(
                "terms decrease: index {before} has term {its}, index {after} has term {other}"
            ));
        }
        for answer in self.answers.iter().filter(|answer| !answer.has_entry()) {
            let last = terms.range(..=answer.index).next_back();
            if let Some((index, term)) = last.filter(|(_, term)| **term > answer.term) {
                errors.push(format!(
                    "the answer reflects index {index} of a later term, {term}: {answer:?}"
                ));
            }
        }
    }

    /// Each job has one unique number, and numbers increase with the index.
    fn check_numbers(&self, errors: &mut Vec<String>) {
        let mut jobs: BTreeMap<u64, (&str, u64)> = BTreeMap::new();
        for submit in self.submits() {
            let number = numbers(submit.reply)[0];
            let (job, index) = *jobs.entry(number).or_insert((submit.job, submit.index));
            if job != submit.job {
                errors.push(format!("job {job} has the same number: {submit:?}"));
            }
            if index != submit.index {
                errors.push(format!(
                    "the job was acknowledged before, with index {index}: {submit:?}"
                ));
            }
        }
        let in_order: Vec<_> = jobs.iter().collect();
        for pair in in_order.windows(2) {
            if pair[0].1.1 > pair[1].1.1 {
                errors.push(format!(
                    "job {} has a larger index than job {}",
                    pair[0].0, pair[1].0
                ));
            }
        }
    }

    /// At the end, every acknowledged job exists, every job was submitted, and every chunk has
    /// exactly one result.
    fn check_jobs(&self, errors: &mut Vec<String>) {
        let mut known: BTreeSet<&str> = self.failures.iter().map(|failure| failure.job).collect();
        for submit in self.submits() {
            known.insert(submit.job);
            let reply = numbers(submit.reply);
            let Some(end) = self.jobs.get(submit.job) else {
                errors.push(format!("an acknowledged job is lost: {submit:?}"));
                continue;
            };
            if reply != [end.number, end.chunks as u64] {
                errors.push(format!(
                    "the job differs from its acknowledgement: {end:?}, {submit:?}"
                ));
            }
        }
        for (job, end) in &self.jobs {
            if !known.contains(job) {
                errors.push(format!("nobody submitted job {job}: {end:?}"));
            }
            let results = chunk_results(end.results);
            let is_whole = results
                .iter()
                .enumerate()
                .all(|(at, [chunk, ..])| *chunk == at.to_string());
            let has_ended = results
                .iter()
                .all(|[_, state, _]| ["finished", "canceled"].contains(state));
            if results.len() != end.chunks || !is_whole || !has_ended {
                errors.push(format!(
                    "not every chunk of job {job} has exactly one result: {end:?}"
                ));
            }
        }
    }

    /// Replies agree with the final state.
    fn check_replies(&self, errors: &mut Vec<String>) {
        let mut canceled: BTreeMap<&str, u64> = BTreeMap::new();
        for answer in &self.answers {
            let Some(end) = self.jobs.get(answer.job) else {
                continue;
            };
            let is_correct = match answer.verb {
                "query" => numbers(answer.reply) == [end.number],
                "wait" => answer.reply == end.results,
                "cancel" => {
                    *canceled.entry(answer.job).or_default() += numbers(answer.reply)[0];
                    true
                }
                _ => true,
            };
            if !is_correct {
                errors.push(format!(
                    "the reply disagrees with the final state {end:?}: {answer:?}"
                ));
            }
        }
        canceled.extend(
            self.failures
                .iter()
                .filter(|failure| failure.verb == "cancel")
                .map(|it| (it.job, 0)),
        );
        for (job, end) in &self.jobs {
            let results = chunk_results(end.results);
            let final_count = results
                .iter()
                .filter(|[_, state, _]| *state == "canceled")
                .count() as u64;
            // The answer of the request that canceled a chunk may be lost; repeated requests then
            // cancel nothing.
            match canceled.get(job) {
                Some(count) if *count <= final_count => {}
                None if final_count == 0 => {}
                count => errors.push(format!(
                    "{final_count} chunks of job {job} are canceled, but replies reported {count:?}"
                )),
            }
        }
        // All requests are valid, and name acknowledged jobs only.
        let refusals = ["unknown_job", "not_found", "invalid_request"];
        for failure in self
            .failures
            .iter()
            .filter(|failure| refusals.contains(&failure.code))
        {
            errors.push(format!("a valid request was refused: {failure:?}"));
        }
    }

    /// The ledger contains each acknowledged command once.
    fn check_ledger(&self, errors: &mut Vec<String>) {
        let is_refused = |command: &&LedgerCall| !["now", "before"].contains(&command.outcome);
        for command in self.records.iter().chain(&self.payments).filter(is_refused) {
            errors.push(format!("a valid command was refused: {command:?}"));
        }
        let sum =
            |commands: &[LedgerCall]| commands.iter().map(|command| command.amount).sum::<u64>();
        let (recorded, paid, books) = (sum(&self.records), sum(&self.payments), self.books);
        if (recorded, paid, recorded) != (books.recorded, books.paid, books.paid + books.unpaid) {
            errors.push(format!(
                "according to replies, {recorded} us were recorded and {paid} us paid, but the ledger has {books:?}"
            ));
        }
    }
}

/// Parses numbers separated by spaces.
fn numbers(text: &str) -> Vec<u64> {
    text.split(' ')
        .map(|word| word.parse().unwrap_or(u64::MAX))
        .collect()
}

/// Returns the number, state and attempt of each chunk from results such as
/// `0:finished:1:…,1:canceled`.
fn chunk_results(results: &str) -> Vec<[&str; 3]> {
    let parts = |result| {
        let mut parts = str::split(result, ':');
        std::array::from_fn(|_| parts.next().unwrap_or_default())
    };
    results.split(',').map(parts).collect()
}

impl LoadHistory<'_> {
    /// Checks that each finished chunk ran as the attempt in its result, and that no chunk ran
    /// twice unless its worker had a fault.
    pub(super) fn check_starts(&self, errors: &mut Vec<String>) {
        let chunks = self.journal.chunks();
        let mut jobs: Vec<&str> = chunks.keys().map(|(job, _)| *job).collect();
        jobs.dedup();
        for job in jobs {
            for (chunk, attempt) in self.finished(job) {
                let starts = chunks.get(&(job, chunk)).map_or(&[][..], Vec::as_slice);
                if !starts.iter().any(|start| start.attempt == attempt) {
                    errors.push(format!(
                        "chunk {chunk} of {job} has a result of attempt {attempt}, but ran as {starts:?}"
                    ));
                }
                let is_excused =
                    |start: &&&Start| self.faults.iter().any(|fault| excuses(fault, start, self));
                if starts.iter().filter(|start| !is_excused(start)).count() > 1 {
                    errors.push(format!(
                        "chunk {chunk} of {job} ran again without a fault: {starts:?}"
                    ));
                }
            }
        }
    }
}

/// True if the fault may have caused another run of this chunk.
fn excuses(fault: &Injection, start: &Start, history: &LoadHistory) -> bool {
    let has_hit = fault
        .targets
        .iter()
        .any(|name| history.nodes.get(name) == Some(&start.node));
    let from = fault.begun.saturating_sub(LOST_RESULTS_US);
    has_hit && (from..fault.ended.saturating_add(OBSOLETE_RUNS_US)).contains(&start.at)
}

fn number(word: &str) -> Option<u64> {
    word.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two jobs, one after the other. The leader changes in between.
    const GOOD: &str = "submit 10 20 1 5 a 1 2\nharm 25 kill-leader m1\nharm 26 over\nfailed 22 30 submit b no_leader no master\n\
        query 31 40 2 6 a 1\nsubmit 22 50 2 7 b 2 1\ncancel 51 60 2 8 b 1\nwait 30 70 2 9 a 0:finished:1,1:finished:2\n\
        end a 1 2 0:finished:1,1:finished:2\nend b 2 1 0:canceled\n";

    /// Three jobs and a query at the same time, so that their order does not matter. Two jobs share
    /// an entry.
    const AT_ONCE: &str = "submit 10 20 2 5 a 1 1\nsubmit 11 21 2 5 b 2 1\nsubmit 12 22 3 6 c 3 1\nquery 13 23 3 6 a 1\n\
        end a 1 1 0:finished:1\nend b 2 1 0:finished:1\nend c 3 1 0:finished:1\n";

    /// Recorded and paid work. The leader is killed after it has made the second payment but before
    /// it answers.
    const PAID: &str = "count 1 2 30 now\npay 3 4 30 now\ncount 5 6 12 now\nharm 8 kill-leader m1\npay 7 9 12 before\n\
        count 10 11 5 now\nbooks 47 5 42\n";

    fn errors_after(good: &str, from: &str, to: &str) -> usize {
        assert!(good.contains(from));
        LoadHistory::parse(&good.replacen(from, to, 1), "")
            .unwrap()
            .check()
            .len()
    }

    #[test]
    fn a_consistent_history_has_no_errors() {
        assert_eq!(LoadHistory::parse(GOOD, "").unwrap().check(), [""; 0]);
        let stalls = LoadHistory::parse(GOOD, "").unwrap().stalls();
        assert_eq!(
            (
                stalls.len(),
                stalls[0].fault.name().as_str(),
                stalls[0].submit
            ),
            (1, "kill-leader", 25)
        );
        assert_eq!(LoadHistory::parse(AT_ONCE, "").unwrap().check(), [""; 0]);
        // The log may no longer contain the entry of a repeated submit, and a leader may answer
        // from entries of earlier terms.
        assert_eq!(
            errors_after(AT_ONCE, "submit 12 22 3 6 c", "submit 12 22 0 6 c"),
            0
        );
        assert_eq!(
            errors_after(AT_ONCE, "query 13 23 3 6 a", "query 13 23 9 6 a"),
            0
        );
        assert_eq!(LoadHistory::parse(PAID, "").unwrap().check(), [""; 0]);
        assert_eq!(
            LoadHistory::parse(PAID, "").unwrap().interrupted_payments(),
            (1, 1)
        );
        // A cancel that changes nothing needs no entry.
        assert_eq!(
            errors_after(AT_ONCE, "end a", "cancel 24 25 3 6 a 0\nend a"),
            0
        );
    }

    #[test]
    fn violated_guarantees_are_found() {
        let broken = [
            ("end b 2 1 0:canceled\n", "", "an acknowledged job is lost"),
            ("end b 2", "end b 3", "the number of a job changes"),
            (
                "end b 2 1 0:canceled",
                "end b 2 2 0:canceled,1:canceled",
                "a job has more chunks than submitted",
            ),
            (
                "query 31 40 2 6 a 1",
                "query 31 40 2 4 a 1",
                "an answer has a smaller index than an earlier one",
            ),
            (
                "query 31 40 2 6 a 1",
                "query 31 40 0 6 a 1",
                "an answer has a smaller term than an earlier one",
            ),
            (
                "query 31 40 2 6 a 1",
                "query 31 40 2 6 a 2",
                "a query returns another number",
            ),
            (
                "failed 22 30 submit b no_leader",
                "failed 22 30 query a unknown_job",
                "an acknowledged job is unknown",
            ),
            (
                "submit 22 50 2 7 b 2 1",
                "submit 22 50 2 5 b 2 1",
                "two jobs have the same index, although one was submitted later",
            ),
            (
                "submit 22 50 2 7 b 2 1",
                "submit 22 50 2 7 b 1 1",
                "two jobs have the same number",
            ),
            (
                "wait 30 70 2 9 a 0:finished:1",
                "wait 30 70 2 9 a 0:finished:2",
                "a result changes",
            ),
            (
                "end a 1 2 0:finished:1,1:finished:2",
                "end a 1 2 0:finished:1,0:finished:2",
                "a chunk has two results",
            ),
            ("0:canceled", "0:waiting", "a chunk has not ended"),
            (
                "cancel 51 60 2 8 b 1\n",
                "",
                "a chunk is canceled without a request",
            ),
            (
                "cancel 51 60 2 8 b 1",
                "cancel 51 60 2 8 b 2",
                "fewer chunks are canceled than replies reported",
            ),
            (
                "submit 10 20 1 5 a 1 2\n",
                "",
                "a job exists that nobody submitted",
            ),
        ];
        for (from, to, what) in broken {
            assert!(errors_after(GOOD, from, to) > 0, "{what}");
        }
        let broken = [
            (
                "submit 11 21 2 5 b",
                "submit 11 21 1 5 b",
                "an index has two terms",
            ),
            (
                "submit 12 22 3 6 c",
                "submit 12 22 1 6 c",
                "a later entry has a smaller term",
            ),
            (
                "query 13 23 3 6 a",
                "query 13 23 2 6 a",
                "a leader has an entry of a later term",
            ),
            (
                "query 13 23 3 6 a",
                "query 13 23 1 5 a",
                "a leader has an older entry of a later term",
            ),
            (
                "end a 1 1 0:finished:1",
                "cancel 24 25 3 6 a 1\nend a 1 1 0:canceled",
                "a cancel has the index of a submit",
            ),
        ];
        for (from, to, what) in broken {
            assert_eq!(errors_after(AT_ONCE, from, to), 1, "{what}");
        }
    }

    #[test]
    fn errors_of_the_ledger_are_found() {
        for (from, to, what) in [
            (
                "books 47 5 42",
                "books 47 0 47",
                "a repeated payment is made twice",
            ),
            (
                "books 47 5 42",
                "books 47 35 12",
                "an acknowledged payment is lost",
            ),
            ("books 47 5 42", "books 59 17 42", "work is recorded twice"),
            (
                "books 47 5 42",
                "books 47 0 42",
                "work is neither paid nor unpaid",
            ),
            (
                "pay 7 9 12 before",
                "pay 7 9 0 nonce_replayed",
                "a repeated payment is refused",
            ),
            (
                "books 47 5 42\n",
                "",
                "the history has no final state of the ledger",
            ),
        ] {
            assert!(errors_after(PAID, from, to) > 0, "{what}");
        }
    }

    #[test]
    fn invalid_lines_are_refused() {
        for line in [
            "submit 1 2 3 4 a",
            "harm x kill-leader m1",
            "harm 1 flood m1",
            "walk 1 2 3 4 a b",
            "end a 1",
        ] {
            assert!(LoadHistory::parse(line, "").is_err(), "{line}");
        }
    }
}
