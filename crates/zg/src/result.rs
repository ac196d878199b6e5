//! `zg result`: the results of tasks. A result is one run of a task, and a detail is one of its executions.

use clap::Subcommand;
use client::task::{ResultFilter, TaskStop};

use super::context::{CommandResult, Context};
use super::failure::Failure;
use super::json_text;

/// Number of rows in one request.
const PAGE_LENGTH: u32 = 1000;

#[derive(Subcommand)]
pub enum ResultCommand {
    /// List the results of all tasks
    List {
        /// List only the results of this task
        #[arg(long, value_name = "TASK")]
        task: Option<u64>,
    },
    /// Show a result
    Info {
        /// Number of the result
        result: String,
    },
    /// List the executions of a result
    Details {
        /// Number of the result
        result: String,
    },
    /// Cancel the waiting executions of a result
    Cancel {
        /// Number of the result
        result: String,
        /// Cancel only this execution
        detail: Option<String>,
    },
    /// Cancel the waiting executions of a result and kill the running ones
    Kill {
        /// Number of the result
        result: String,
        /// Kill only this execution
        detail: Option<String>,
    },
}

impl ResultCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        match self {
            Self::List { task } => list(context, task)?,
            Self::Info { result } => {
                let value = context.connect()?.result(&result)?;
                context
                    .output
                    .value("result", value.clone(), || json_text::lines(&value));
            }
            Self::Details { result } => details(context, &result)?,
            Self::Cancel { result, detail } => {
                stop(context, &result, detail.as_deref(), TaskStop::Cancel)?
            }
            Self::Kill { result, detail } => {
                stop(context, &result, detail.as_deref(), TaskStop::Kill)?
            }
        }
        Ok(0)
    }
}

fn list(context: &Context, task: Option<u64>) -> Result<(), Failure> {
    let mut connection = context.connect()?;
    let (mut rows, mut after) = (Vec::new(), None);
    loop {
        let (page, next) = connection.results(
            ResultFilter { task, job: None },
            false,
            after.as_deref(),
            PAGE_LENGTH,
        )?;
        rows.extend(page);
        after = next;
        if after.is_none() {
            break;
        }
    }
    let columns = [
        "result_id",
        "task_id",
        "job",
        "status",
        "times",
        "start",
        "duration",
    ];
    context.output.value("results", rows.clone().into(), || {
        json_text::table(&context.output, &columns, &rows)
    });
    Ok(())
}

fn details(context: &Context, result: &str) -> Result<(), Failure> {
    let mut connection = context.connect()?;
    let (mut rows, mut after) = (Vec::new(), Some(0));
    while let Some(from) = after {
        let (page, next) = connection.details(result, from, PAGE_LENGTH)?;
        rows.extend(page);
        after = next;
    }
    let columns = [
        "detail_id",
        "status",
        "exit_code",
        "attempt",
        "start",
        "duration",
        "worker",
        "output_digest",
        "error",
    ];
    context.output.value("details", rows.clone().into(), || {
        json_text::table(&context.output, &columns, &rows)
    });
    Ok(())
}

fn stop(
    context: &Context,
    result: &str,
    detail: Option<&str>,
    how: TaskStop,
) -> Result<(), Failure> {
    let mut connection = context.connect()?;
    let value = match detail {
        Some(detail) => connection.stop_detail(result, detail, how)?,
        None => connection.stop_result(result, how)?,
    };
    context
        .output
        .value("result", value.clone(), || json_text::lines(&value));
    Ok(())
}
