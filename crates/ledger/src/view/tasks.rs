//! Views of tasks and runs. The state of a run's chunks is in its job, not here.

use serde_json::{Value, json};

use super::{View, ViewParameters, after_key, value};
use crate::ledger::Ledger;
use crate::reply::require;
use crate::text::{from_uuid, hex, uuid};
use crate::{Result, Task, TaskRun};

impl Ledger {
    pub(super) fn tasks_page(&self, query: ViewParameters) -> Result<View> {
        let (after, page) = query.page(value::<u64>)?;
        let rows = after_key(&self.tasks.tasks, after);
        Ok(page.fill(rows.map(|(id, task)| (id.to_string(), self.task_row(*id, task)))))
    }

    pub(super) fn task_json(&self, id: &str) -> Result<Value> {
        let id = require!(id.parse().ok(), "task_unknown", "no task {id}");
        let mut row = self.task_row(id, self.task(id)?);
        row["results"] = self
            .tasks
            .runs
            .values()
            .filter(|run| run.task == id)
            .count()
            .into();
        Ok(row)
    }

    fn task_row(&self, id: u64, task: &Task) -> Value {
        json!({
            "task_id": id,
            "repository": task.repository,
            "name": task.name,
            "owner": task.owner.to_string(),
            "status": task.status.word(),
            "digest": task.digest.as_ref().map(|digest| hex(digest)),
            "size": task.size,
            "is_program": task.is_program,
            "is_private": task.is_private,
            "imports": task.imports,
            "error": Some(&task.error).filter(|error| !error.is_empty()),
            "created_at": task.created,
            "updated_at": task.updated,
        })
    }

    pub(super) fn runs_page(&self, mut query: ViewParameters) -> Result<View> {
        let task = query.take("task_id", value::<u64>)?;
        let job = query.take("job", |text| {
            Ok(require!(
                from_uuid(text),
                "field_invalid",
                "'{text}' is not a UUID"
            ))
        })?;
        let is_newest_first = query.take("last", value::<bool>)?.unwrap_or(false);
        let (after, page) = query.page(value::<u64>)?;
        let rows: Box<dyn Iterator<Item = _>> = if let Some(job) = job {
            let id = self.tasks.runs_by_job.get(&job).filter(|_| after.is_none());
            Box::new(
                id.and_then(|id| self.tasks.runs.get_key_value(id))
                    .into_iter(),
            )
        } else if is_newest_first {
            Box::new(self.tasks.runs.range(..after.unwrap_or(u64::MAX)).rev())
        } else {
            Box::new(after_key(&self.tasks.runs, after))
        };
        let rows = rows.filter(|(_, run)| task.is_none_or(|task| run.task == task));
        Ok(page.fill(rows.map(|(id, run)| (id.to_string(), run_json(*id, run)))))
    }

    pub(super) fn run_json(&self, id: &str) -> Result<Value> {
        let id = require!(id.parse().ok(), "result_unknown", "no result {id}");
        Ok(run_json(id, self.run(id)?))
    }
}

impl View {
    /// Empties the command and the parameters of the task runs in this view, unless `is_own`
    /// accepts the uuid of the run's job. Commands and parameters may contain passwords.
    pub fn hide_runs(&mut self, is_own: impl Fn(&str) -> bool) {
        let rows: Vec<&mut Value> = if self.body.is_array() {
            self.body.as_array_mut().into_iter().flatten().collect()
        } else {
            vec![&mut self.body]
        };
        for run in rows
            .into_iter()
            .filter(|row| row.get("result_id").is_some() && row.get("parameters").is_some())
        {
            if !run["job"].as_str().is_some_and(&is_own) {
                (run["command"], run["parameters"]) = (json!([]), json!({}));
            }
        }
    }
}

fn run_json(id: u64, run: &TaskRun) -> Value {
    let parameters: serde_json::Map<_, _> = run
        .parameters
        .iter()
        .map(|(name, value)| (name.clone(), Value::from(value.as_str())))
        .collect();
    json!({
        "result_id": id,
        "task_id": run.task,
        "command": run.command,
        "parameters": parameters,
        "times": run.times,
        "researcher": run.researcher.map(|name| name.to_string()),
        "job": uuid(run.job),
        "submitted_us": run.submitted_us,
        "first_detail_id": run.first_detail,
        "end": run.end,
    })
}
