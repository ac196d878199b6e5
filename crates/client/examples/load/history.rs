//! The lines of the history.

use std::fmt;
use std::io::Write;

use client::{ClientError, Position};
use wire::{FileId, Instant, JobId, NodeId};

/// One line of the history. Times are microseconds of the machine's monotonic clock.
pub enum HistoryLine<'a> {
    /// `node NODE NAME`: the UUID of a process.
    Node { node: NodeId, name: &'a str },
    /// `harm AT WHAT`: a fault.
    Harm { at: Instant, what: &'a str },
    /// `VERB BEGUN ENDED TERM INDEX JOB WHAT`: an answer, the time of its first request, and its
    /// position in the log.
    Answer {
        verb: &'a str,
        begun: Instant,
        ended: Instant,
        position: Position,
        job: JobId,
        what: &'a str,
    },
    /// `failed BEGUN ENDED VERB JOB CODE WHY`: a request that may or may not have been executed.
    Failed {
        verb: &'a str,
        begun: Instant,
        ended: Instant,
        job: JobId,
        why: &'a ClientError,
    },
    /// `put BEGUN ENDED FILE`: a stored file.
    Put {
        begun: Instant,
        ended: Instant,
        file: FileId,
    },
    /// `get BEGUN ENDED FILE WHAT`: a file that was read back. WHAT is `right`, or the error.
    Get {
        begun: Instant,
        ended: Instant,
        file: FileId,
        what: &'a str,
    },
    /// `VERB BEGUN ENDED AMOUNT HOW`: the work time that was recorded or paid, in microseconds. HOW
    /// is `now`, `before` if an earlier transmission of the command took effect, or the error code.
    Ledger {
        verb: &'a str,
        begun: Instant,
        ended: Instant,
        amount: u64,
        how: &'a str,
    },
    /// `guest BEGUN ENDED WHAT`: a temporary user joined, submitted a job, and lost access. WHAT is
    /// `right`, or the error.
    Guest {
        begun: Instant,
        ended: Instant,
        what: &'a str,
    },
    /// `end JOB NUMBER CHUNKS WHAT`: the results of an ended job.
    End {
        job: JobId,
        number: u64,
        chunks: u64,
        what: &'a str,
    },
    /// `books COUNTED UNPAID PAID`: the ledger's final sums of work time.
    Books {
        counted: u64,
        unpaid: u64,
        paid: u64,
    },
}

impl fmt::Display for HistoryLine<'_> {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            HistoryLine::Node { node, name } => write!(to, "node {node} {name}"),
            HistoryLine::Harm { at, what } => write!(to, "harm {} {what}", at.0),
            HistoryLine::Answer {
                verb,
                begun,
                ended,
                position,
                job,
                what,
            } => {
                write!(
                    to,
                    "{verb} {} {} {} {} {job} {what}",
                    begun.0, ended.0, position.term, position.index
                )
            }
            HistoryLine::Failed {
                verb,
                begun,
                ended,
                job,
                why,
            } => {
                let code = why.word();
                let why = why.to_string().replace('\n', " ");
                write!(
                    to,
                    "failed {} {} {verb} {job} {code} {why}",
                    begun.0, ended.0
                )
            }
            HistoryLine::Put { begun, ended, file } => {
                write!(to, "put {} {} {file}", begun.0, ended.0)
            }
            HistoryLine::Get {
                begun,
                ended,
                file,
                what,
            } => write!(to, "get {} {} {file} {what}", begun.0, ended.0),
            HistoryLine::Ledger {
                verb,
                begun,
                ended,
                amount,
                how,
            } => {
                write!(to, "{verb} {} {} {amount} {how}", begun.0, ended.0)
            }
            HistoryLine::Guest { begun, ended, what } => {
                write!(to, "guest {} {} {what}", begun.0, ended.0)
            }
            HistoryLine::End {
                job,
                number,
                chunks,
                what,
            } => write!(to, "end {job} {number} {chunks} {what}"),
            HistoryLine::Books {
                counted,
                unpaid,
                paid,
            } => write!(to, "books {counted} {unpaid} {paid}"),
        }
    }
}

/// Prints a line of the history. If it cannot be printed, the process exits: an incomplete history
/// cannot be checked.
pub fn print_line(line: &HistoryLine<'_>) {
    let mut out = std::io::stdout().lock();
    if writeln!(out, "{line}").and_then(|()| out.flush()).is_err() {
        std::process::exit(1);
    }
}
