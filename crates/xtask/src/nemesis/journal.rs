//! Which chunks ran, when and where, according to the chunks themselves: each adds a line to the
//! journal as soon as it starts.

use crate::Result;
use std::collections::BTreeMap;

/// One start of a chunk.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Start<'a> {
    /// Start time in microseconds, from the same clock as the history, with a precision of 10 ms.
    pub(super) at: u64,
    job: &'a str,
    chunk: &'a str,
    pub(super) attempt: &'a str,
    pub(super) node: &'a str,
}

/// All starts, ordered by time.
#[derive(Default, Debug)]
pub(super) struct Journal<'a> {
    starts: Vec<Start<'a>>,
}

impl<'a> Journal<'a> {
    pub(super) fn parse(text: &'a str) -> Result<Journal<'a>> {
        let start = |line: &'a str| {
            let [at, job, chunk, attempt, node] = line.split(' ').collect::<Vec<_>>()[..] else {
                return None;
            };
            let at = at.parse::<f64>().ok()? * 1e6;
            Some(Start {
                at: at as u64,
                job,
                chunk,
                attempt,
                node,
            })
        };
        let starts = text.lines().map(|line| {
            start(line).ok_or_else(|| format!("invalid line in the journal: `{line}`"))
        });
        let mut starts = starts.collect::<Result<Vec<_>>>()?;
        starts.sort();
        Ok(Journal { starts })
    }

    pub(super) fn len(&self) -> usize {
        self.starts.len()
    }

    /// The longest time within an interval in which no chunk started.
    pub(super) fn longest_pause(&self, from: u64, to: u64) -> u64 {
        let starts = self
            .starts
            .iter()
            .map(|start| start.at)
            .filter(|at| (from..to).contains(at));
        let (mut last, mut longest) = (from, 0);
        for at in starts.chain([to]) {
            longest = longest.max(at - last);
            last = at;
        }
        longest
    }

    /// How many starts were not the first of their chunk.
    pub(super) fn reruns(&self) -> usize {
        self.chunks().values().map(|starts| starts.len() - 1).sum()
    }

    pub(super) fn chunks(&self) -> BTreeMap<(&'a str, &'a str), Vec<&Start<'a>>> {
        let mut chunks: BTreeMap<_, Vec<&Start>> = BTreeMap::new();
        for start in &self.starts {
            chunks
                .entry((start.job, start.chunk))
                .or_default()
                .push(start);
        }
        chunks
    }
}

#[cfg(test)]
mod tests {
    use super::super::history::LoadHistory;
    use super::*;

    const HISTORY: &str = "node n1 worker1\nnode n2 worker2\nsubmit 0 10 1 1 a 1 2\nharm 20000000 kill-worker worker1\n\
        harm 21000000 over\nend a 1 2 0:finished:1:0:0:0,1:finished:2:0:0:0\n";
    const JOURNAL: &str = "19.98 a 0 1 n2\n19.99 a 1 1 n1\n25.5 a 1 2 n2\n";

    fn errors(history: &str, journal: &str) -> usize {
        let (history, mut errors) = (LoadHistory::parse(history, journal).unwrap(), Vec::new());
        history.check_starts(&mut errors);
        errors.len()
    }

    #[test]
    fn only_a_fault_of_its_worker_excuses_another_run_of_a_chunk() {
        assert_eq!(errors(HISTORY, JOURNAL), 0);
        assert_eq!(
            errors(
                &HISTORY.replace("kill-worker worker1", "kill-leader master1"),
                JOURNAL
            ),
            1
        );
        assert_eq!(
            errors(HISTORY, &JOURNAL.replace("19.99", "10")),
            1,
            "its result was sent long before the fault"
        );
        assert_eq!(
            errors(HISTORY, &JOURNAL.replace("25.5 a 1 2 n2\n", "")),
            1,
            "the attempt with a result never ran"
        );
        assert_eq!(
            errors(HISTORY, &format!("{JOURNAL}26 a 0 1 n2\n")),
            1,
            "this worker had no fault"
        );
    }

    #[test]
    fn a_pause_is_bounded_by_starts_or_by_the_ends_of_the_interval() {
        let journal = Journal::parse(JOURNAL).unwrap();
        assert_eq!(journal.longest_pause(19_000_000, 26_000_000), 5_510_000);
        assert_eq!(journal.longest_pause(20_000_000, 21_000_000), 1_000_000);
        assert_eq!((journal.len(), journal.reruns()), (3, 1));
        assert!(Journal::parse("yesterday a 0 1 n1").is_err());
    }
}
