//! Slurm's names for the states of jobs.

use client::report::Failure;
use wire::ChunkState;
use wire::record::ChunkRecord;

/// The abbreviation and the full name of a state.
pub type SlurmState = (&'static str, &'static str);

pub const PENDING: SlurmState = ("PD", "PENDING");
pub const RUNNING: SlurmState = ("R", "RUNNING");
pub const COMPLETING: SlurmState = ("CG", "COMPLETING");
/// The states of jobs that have not ended.
pub const LIVE: [SlurmState; 3] = [PENDING, RUNNING, COMPLETING];
pub const STATES: [SlurmState; 9] = [
    PENDING,
    RUNNING,
    COMPLETING,
    ("CD", "COMPLETED"),
    ("F", "FAILED"),
    ("CA", "CANCELLED"),
    ("TO", "TIMEOUT"),
    ("OOM", "OUT_OF_MEMORY"),
    ("NF", "NODE_FAIL"),
];
/// States that jobs never have here. They match nothing.
const OTHER_STATES: [&str; 8] = [
    "S",
    "SUSPENDED",
    "CF",
    "CONFIGURING",
    "PR",
    "PREEMPTED",
    "BF",
    "BOOT_FAIL",
];

/// Parses a list such as `PD,running`. The name `all` selects every state.
pub fn parse_states(text: &str) -> Result<Vec<SlurmState>, Failure> {
    if text.eq_ignore_ascii_case("all") {
        return Ok(STATES.to_vec());
    }

    let mut states = Vec::new();
    for word in text.split(',').map(str::trim) {
        let state = STATES.into_iter().find(|(short, long)| {
            short.eq_ignore_ascii_case(word) || long.eq_ignore_ascii_case(word)
        });
        let is_other = OTHER_STATES
            .iter()
            .any(|other| other.eq_ignore_ascii_case(word));
        if state.is_none() && !is_other {
            return Err(Failure::usage(format!(
                "'{word}' is not a state such as PENDING or R"
            )));
        }
        states.extend(state);
    }
    Ok(states)
}

pub fn state_of(chunk: &ChunkRecord) -> SlurmState {
    let word = match chunk.state {
        ChunkState::Waiting => "PD",
        ChunkState::Running => "R",
        ChunkState::Stopping => "CG",
        ChunkState::Finished => "CD",
        ChunkState::Canceled | ChunkState::Aborted => "CA",
        ChunkState::Failed => match client::explain::failures::cause(chunk) {
            Some("timeout") => "TO",
            Some("oom") => "OOM",
            Some("worker_lost" | "requeued" | "interrupted") => "NF",
            _ => "F",
        },
    };
    STATES
        .into_iter()
        .find(|(short, _)| *short == word)
        .expect("all are listed")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn states_have_short_and_long_words() {
        let parse = |text| parse_states(text).map_err(|error| error.message);
        assert_eq!(parse("pd,RUNNING,suspended"), Ok(vec![PENDING, RUNNING]));
        assert_eq!(parse("all").unwrap().len(), STATES.len());
        assert!(parse("asleep").is_err());
    }
}
