//! Checks, before any work starts, that the results of jobs can be written to the `--get`
//! destination.

use client::report::{Failure, Notes};
use client::{Connection, JobDraft, ResultDirectoryNames};
use job::is_url;
use wire::ResultNaming;
use wire::path::as_path;

use crate::draft::ResultTarget;
use crate::url::{ResultUrl, check_destination};

/// Checks the destination for `jobs`, which is a single job or all jobs of a graph. Their tables
/// must be stored.
pub fn check_target(
    connection: &mut Connection,
    notes: &dyn Notes,
    jobs: &[JobDraft],
    target: &ResultTarget,
) -> Result<(), Failure> {
    let ResultTarget { to, is_merged } = target;
    for job in jobs {
        let mut names = ResultDirectoryNames::new(&job.spec, connection.load_table(job)?)?;
        let prefix = as_path(names.take_template(&to.0));
        if names.has_template() && jobs.len() > 1 {
            return Err(template_for_graph());
        }
        names.check(*is_merged)?;

        if job.spec.outputs.naming == ResultNaming::File && !is_merged && jobs.len() == 1 {
            let first = prefix.join(as_path(&names.directory(0)?.unwrap_or_default()));
            if !is_url(&to.0) && first.is_file() {
                let message = format!(
                    "the results of a chunk would go to {}, which is a file",
                    first.display()
                );
                return Err(Failure::usage(message)
                    .hint("Add --merge, or name another directory: --get out"));
            }
        }
    }

    if !is_url(&to.0) {
        return Ok(());
    }
    if *is_merged && jobs.len() > 1 {
        return Err(
            Failure::usage("the results of several jobs cannot be merged at a URL")
                .hint("Remove --merge"),
        );
    }
    ResultUrl::new(check_destination(to)?, &jobs[0], *is_merged)?.check(connection, notes, &jobs[0])
}

pub(super) fn template_for_graph() -> Failure {
    Failure::usage("the --get of a whole graph cannot contain a column")
        .hint("Give each job its own `get` field in the graph file")
}
