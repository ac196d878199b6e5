//! Asks before copy mode is chosen for other machines, because programs may behave differently in a
//! copy, and still exit with 0.

use client::Connection;
use client::report::{Failure, Notes};

use crate::workspace::UserRules;
use crate::workspace::sharing::Sharing;

const CONTRACT: &str = "No worker can mount your files, so chunks can only run in a copy of the \
    project and of --input, at another path. They lack your other files and private ones such as \
    .env, and absolute paths in scripts and in /tmp lead to the worker's own files.";

/// Remembers a yes for this cluster. Fails for any other answer, and if nobody can be asked.
pub(super) fn ask(
    connection: &Connection,
    notes: &dyn Notes,
    sharing: &Sharing,
) -> Result<(), Failure> {
    let mut rules = UserRules::of_cluster(&connection.cluster().dir)?;
    if rules.allows_copies {
        return Ok(());
    }

    let answer = notes.ask(&format!(
        "{CONTRACT} Always do that on this cluster? [yes, no]"
    ));
    if answer.is_some_and(|answer| ["y", "yes"].contains(&&*answer.trim().to_lowercase())) {
        rules.allows_copies = true;
        return rules.save();
    }

    let mut hint =
        "To run this job in a copy, add --copy. For all jobs: zg allow --copy".to_owned();
    if let Some(fix) = &sharing.mount_fix {
        hint += &format!("\n  To let workers mount your files, on their machines: {fix}");
    }
    let message = CONTRACT.replacen("No", "no", 1);
    Err(Failure::usage(message.trim_end_matches('.')).hint(hint))
}
