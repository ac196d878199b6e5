//! Tasks and their runs: registration, import status, refresh, removal, requests to run
//! (ledger-rules.md, "Tasks and results").
//!
//! A gateway signs the commands of its callers, and names the caller in the argument
//! `on_behalf_of`.

use wire::AccountId;

use crate::arguments::unpack;
use crate::event::emit;
use crate::ledger::{Applied, Ledger};
use crate::record::LedgerInput;
use crate::reply::{ensure, reject, require};
use crate::repository::{registry_of, whole_repository};
use crate::table::accounts::{GATEWAY, OPERATOR};
use crate::table::tasks::{
    PRIVATE, PROGRAM, RequestKey, TIMES_MAX, Task, TaskRun, TaskRunEnd, TaskStatus, job_of,
};
use crate::{Digest, Kind, Name, Result, SignedCommand};

/// Maximum size in bytes of a command and its parameters. The same limit applies to every job.
const COMMAND_SIZE_MAX: usize = 128 << 10;
const TASKS_MAX: usize = 10_000;
const TASKS_PER_ACCOUNT_MAX: usize = 1_000;

impl Ledger {
    pub fn task(&self, id: u64) -> Result<&Task> {
        Ok(require!(
            self.tasks.tasks.get(&id),
            "task_unknown",
            "no task {id}"
        ))
    }

    pub fn run(&self, id: u64) -> Result<&TaskRun> {
        Ok(require!(
            self.tasks.runs.get(&id),
            "result_unknown",
            "no result {id}"
        ))
    }

    /// True if this job was created by running a task.
    pub fn has_run(&self, job: [u8; 16]) -> bool {
        self.tasks.runs_by_job.contains_key(&job)
    }

    /// The images that gateways have to import.
    pub fn new_images(&self) -> impl Iterator<Item = &str> {
        let is_new =
            |task: &&Task| matches!(task.status, TaskStatus::Submitted | TaskStatus::Importing);
        self.tasks
            .tasks
            .values()
            .filter(is_new)
            .map(|task| &*task.repository)
    }

    /// The owner of a task that waits for an image from this registry.
    pub fn importer_from(&self, task: u64, registry: &str) -> Option<Name> {
        let task = self
            .tasks
            .tasks
            .get(&task)
            .filter(|task| task.status == TaskStatus::Importing)?;
        (registry_of(&task.repository) == registry).then_some(task.owner)
    }

    /// True if `name` is one of the names under which operators act.
    pub fn is_of_operators(&self, name: Name) -> bool {
        self.accounts.has_roles(name, OPERATOR | GATEWAY)
    }

    /// True if every task with this image is private and belongs to an account other than
    /// `account`.
    pub fn is_image_private(&self, digest: Digest, account: AccountId) -> bool {
        let mut tasks = self
            .tasks
            .tasks
            .values()
            .filter(|task| task.digest == Some(digest))
            .peekable();
        let is_hidden = |task: &Task| task.is_private && task.owner != Name::of(account);
        !account.is_first() && tasks.peek().is_some() && tasks.all(is_hidden)
    }

    /// BLAKE3 hashes of the stored images of all tasks.
    pub fn task_images(&self) -> impl Iterator<Item = Digest> {
        self.tasks.tasks.values().filter_map(|task| task.digest)
    }

    /// BLAKE3 hash and size of the image with this name, if a task has imported it without a
    /// password.
    pub fn stored_image(&self, repository: &str) -> Option<(Digest, u64)> {
        let whole = whole_repository(repository).ok()?;
        let is_it = |task: &&Task| {
            let stored = task.previous.as_ref().unwrap_or(&task.repository);
            !task.is_program && !task.is_private && whole_repository(stored).as_ref() == Ok(&whole)
        };
        self.tasks
            .tasks
            .values()
            .find(is_it)
            .and_then(|task| Some((task.digest?, task.size)))
    }

    /// The images that a signed command names, if it creates or refreshes a task, or registers a
    /// reservation.
    pub fn images_in(command: &[u8]) -> Vec<String> {
        let Ok(command) = SignedCommand::decode(command) else {
            return Vec::new();
        };
        if command.kind == Kind::RegisterReservation as u16 {
            return Self::reserved_images(command.body);
        }
        let repository = match Kind::from_number(command.kind) {
            Some(Kind::CreateTask) => creation(command.body)
                .ok()
                .map(|(repository, ..)| repository),
            Some(Kind::RefreshTask) => refresh(command.body)
                .ok()
                .map(|(_, repository, _)| repository),
            _ => None,
        };
        repository.into_iter().collect()
    }

    /// The account that a command acts for. Only gateways and operators may name an account other
    /// than their own.
    fn acting_for(&self, sender: Name, other: Option<Name>) -> Result<Name> {
        let Some(other) = other.filter(|other| *other != sender) else {
            return Ok(sender);
        };
        ensure!(
            self.accounts.has_roles(sender, OPERATOR | GATEWAY),
            "not_authorized",
            "'{sender}' may not act for '{other}'"
        );
        Ok(other)
    }

    /// Fails unless the command acts for the owner of the task or an operator.
    fn expect_owner(&self, id: u64, sender: Name, other: Option<Name>) -> Result<()> {
        let account = self.acting_for(sender, other)?;
        let owner = self.task(id)?.owner;
        let may_change = owner == account || self.accounts.has_roles(account, OPERATOR);
        ensure!(
            may_change,
            "not_authorized",
            "only '{owner}' or an operator may change task {id}"
        );
        Ok(())
    }

    /// Registers an image and returns the task's id. Repeating the request retries a failed import.
    pub(crate) fn create_task(&mut self, sender: Name, body: &[u8]) -> Result<u64> {
        let (repository, name, key, other) = creation(body)?;
        let sender = self.acting_for(sender, other)?;
        let whole = whole_repository(&repository)?;

        let name = if name.is_empty() {
            repository.clone()
        } else {
            name
        };
        let is_valid = (1..=100).contains(&name.chars().count())
            && !name.contains(|c: char| c < ' ' || c == '\u{7f}');
        ensure!(
            is_valid,
            "name_invalid",
            "name must have 1 to 100 characters"
        );

        let now = self.epoch();
        let is_same = |task: &Task| has_image(task, &whole);
        let find =
            |test: &dyn Fn(&Task) -> bool| self.tasks.tasks.iter().find(|(_, task)| test(task));
        if let Some((id, task)) =
            find(&|task| !key.is_empty() && (task.owner, &task.key) == (sender, &key))
        {
            ensure!(
                is_same(task) && task.name == name,
                "idempotency_conflict",
                "key was used with another body"
            );
            return Ok(*id);
        }

        if let Some((id, task)) = find(&is_same) {
            let id = *id;
            let may_retry = task.status == TaskStatus::Error && task.name == name;
            ensure!(may_retry, "repository_exists", "{repository} is task {id}");

            let task = self.tasks.tasks.get_mut(&id).expect("found above");
            task.status = TaskStatus::Submitted;
            task.error = String::new();
            task.updated = now;
            task.imports += 1;
            emit!(
                self,
                "task.status",
                task = id,
                status = TaskStatus::Submitted.word()
            );
            return Ok(id);
        }

        if let Some((id, _)) = find(&|task| task.name == name) {
            reject!("name_exists", "{name} is the name of task {id}");
        }
        self.make_space_for_task(sender)?;

        let id = self.tasks.last_task + 1;
        self.tasks.last_task = id;
        let task = Task {
            repository,
            name,
            owner: sender,
            imports: 1,
            created: now,
            updated: now,
            key,
            ..Task::default()
        };
        self.tasks.tasks.insert(id, task);
        emit!(self, "task.created", task = id);
        Ok(id)
    }

    /// Enforces the task limits. Evicts the oldest task whose import failed, or fails if there is
    /// none.
    fn make_space_for_task(&mut self, sender: Name) -> Result<()> {
        let tasks = &self.tasks.tasks;
        let is_shared = self.accounts.has_roles(sender, OPERATOR | GATEWAY);
        let is_own = |task: &&Task| task.owner == sender;
        let is_full = tasks.len() >= TASKS_MAX;
        let has_many = !is_shared && tasks.values().filter(is_own).count() >= TASKS_PER_ACCOUNT_MAX;
        if !is_full && !has_many {
            return Ok(());
        }
        let gives_way =
            |task: &Task| task.status == TaskStatus::Error && (!has_many || task.owner == sender);
        let oldest = tasks
            .iter()
            .filter(|(_, task)| gives_way(task))
            .min_by_key(|(_, task)| task.updated);
        let detail = if has_many {
            format!("'{sender}' has {TASKS_PER_ACCOUNT_MAX} tasks, which is the limit")
        } else {
            format!("there are {TASKS_MAX} tasks, which is the limit")
        };
        let id = *require!(
            oldest,
            "limit_invalid",
            "{detail}: remove one with zg task remove"
        )
        .0;
        self.tasks.tasks.remove(&id);
        emit!(self, "task.removed", task = id);
        Ok(())
    }

    /// Removes a task. The results of its runs stay.
    pub(crate) fn remove_task(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        let (id, other) = unpack(body, |from| (from.u64(), from.appended(|from| from.name())))?;
        self.expect_owner(id, sender, other)?;
        self.tasks.tasks.remove(&id);
        emit!(self, "task.removed", task = id);
        Ok(())
    }

    /// Imports the image of a task again, or another image under the same name. Runs that have
    /// already started keep the old image.
    pub(crate) fn refresh_task(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        let (id, repository, other) = refresh(body)?;
        self.expect_owner(id, sender, other)?;
        let repository = if repository.is_empty() {
            self.task(id)?.repository.clone()
        } else {
            repository
        };
        let whole = whole_repository(&repository)?;
        if let Some((taken, _)) = self
            .tasks
            .tasks
            .iter()
            .find(|(other, task)| **other != id && has_image(task, &whole))
        {
            reject!("repository_exists", "{repository} is task {taken}");
        }

        let updated = self.epoch();
        let task = self.tasks.tasks.get_mut(&id).expect("found above");
        let previous = std::mem::replace(&mut task.repository, repository);
        if task.status == TaskStatus::Ready {
            task.previous = Some(previous);
        }
        task.status = TaskStatus::Submitted;
        task.error = String::new();
        task.updated = updated;
        task.imports += 1;

        emit!(
            self,
            "task.status",
            task = id,
            status = TaskStatus::Submitted.word()
        );
        Ok(())
    }

    pub(crate) fn set_task_status(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        let (id, next, digest, size, error, import) = unpack(body, |from| {
            let id = from.u64();
            let next = from.one_of(TaskStatus::ALL);
            let digest = from.optional(|from| from.array());
            let size = from.u64();
            let error = from.text(0..=512);
            (
                id,
                next,
                digest,
                size,
                error,
                from.appended(|from| from.u64()),
            )
        })?;

        ensure!(
            self.accounts.has_roles(sender, OPERATOR | GATEWAY),
            "not_authorized",
            "'{sender}' is neither a gateway nor an operator"
        );

        let Task {
            status: before,
            imports,
            ..
        } = *self.task(id)?;
        // A slow gateway must not report the old image after a refresh.
        ensure!(
            import.is_none_or(|import| import == imports),
            "state_invalid",
            "stale status: the current import of task {id} is {imports}"
        );
        let may_change = before.may_become(next) && (next == TaskStatus::Ready) == digest.is_some();
        ensure!(
            may_change,
            "state_invalid",
            "task {id} is {} and cannot become {}",
            before.word(),
            next.word()
        );

        let updated = self.epoch();
        let task = self.tasks.tasks.get_mut(&id).expect("found above");
        task.status = next;
        task.updated = updated;
        match next {
            TaskStatus::Ready => {
                task.digest = digest;
                task.size = size;
                task.is_program = error == PROGRAM;
                task.is_private = error == PRIVATE;
                task.error = String::new();
                task.previous = None;
            }
            TaskStatus::Error => match task.previous.take() {
                Some(previous) => {
                    task.status = TaskStatus::Ready;
                    task.repository = previous;
                    task.error =
                        format!("the refresh failed, and the previous image stays: {error}");
                }
                None => task.error = error,
            },
            TaskStatus::Submitted | TaskStatus::Importing => {}
        }

        let status = task.status.word();
        emit!(self, "task.status", task = id, status);
        Ok(())
    }

    /// Adds a run. Returns its id and the id of its first execution (a "detail" in the API).
    pub(crate) fn run_task(
        &mut self,
        sender: Name,
        command: &Digest,
        body: &[u8],
    ) -> Result<(u64, u64)> {
        let run = self.check_run(sender, command, body)?;
        if let Some(id) = self.tasks.runs_by_key.get(&run.key) {
            let known = &self.tasks.runs[id];
            let request = |it: &TaskRun| {
                (
                    it.task,
                    it.times,
                    it.command.clone(),
                    it.parameters.clone(),
                    it.researcher,
                )
            };
            ensure!(
                request(known) == request(&run),
                "idempotency_conflict",
                "key was used with another body"
            );
            return Ok((*id, known.first_detail));
        }

        ensure!(
            !self.has_run(run.job),
            "nonce_replayed",
            "another key of '{sender}' has sent the same command"
        );

        let TaskRun {
            task,
            times,
            first_detail,
            ..
        } = run;
        let id = self.tasks.insert(run);
        emit!(self, "result.created", result = id, task, times);
        Ok((id, first_detail))
    }

    /// Checks a request to run a task, and returns the run that it would add.
    pub fn check_run(&self, sender: Name, command_digest: &Digest, body: &[u8]) -> Result<TaskRun> {
        let (task, times, command, parameters, researcher, key) = unpack(body, |from| {
            let task = from.u64();
            let times = from.u64();
            let command = from.list(4, |from| from.any_text().to_owned());
            let parameters = from.list(8, |from| {
                (from.any_text().to_owned(), from.any_text().to_owned())
            });
            (
                task,
                times,
                command,
                parameters,
                from.optional(|from| from.name()),
                from.text(0..=64),
            )
        })?;

        let is_allowed = (1..=TIMES_MAX).contains(&times);
        ensure!(
            is_allowed,
            "times_invalid",
            "times must be an integer from 1 to {TIMES_MAX}"
        );

        let texts = command
            .iter()
            .chain(parameters.iter().flat_map(|(name, value)| [name, value]));
        let size = texts.map(String::len).sum::<usize>();
        let max = COMMAND_SIZE_MAX;
        ensure!(
            size <= max,
            "command_invalid",
            "command and parameters take {size} bytes, at most {max}"
        );
        parameters
            .iter()
            .try_for_each(|(name, _)| check_parameter(name))?;

        if let Some(researcher) = researcher {
            self.accounts.expect(researcher)?;
            // The researcher pays. A gateway has authenticated the caller.
            let may_pay =
                researcher == sender || self.accounts.has_roles(sender, OPERATOR | GATEWAY);
            ensure!(may_pay, "not_authorized", "researcher must be the caller");
        }

        let status = self.task(task)?.status;
        let key = RequestKey {
            signer: sender,
            text: key,
        };
        // A repeated request gets its original answer, even during a refresh.
        let is_repeated = self.tasks.runs_by_key.contains_key(&key);
        ensure!(
            status == TaskStatus::Ready || is_repeated,
            "task_not_ready",
            "task {task} is {}",
            status.word()
        );

        Ok(TaskRun {
            task,
            command,
            parameters,
            times,
            researcher,
            job: job_of(command_digest),
            submitted_us: self.epoch_us,
            first_detail: self.tasks.last_detail + 1,
            end: None,
            key,
        })
    }

    /// Sets the result of a run whose job has ended. Other jobs are ignored.
    pub fn end_run(&mut self, job: [u8; 16], end: TaskRunEnd, epoch_us: u64) -> Applied {
        let Some(id) = self.tasks.runs_by_job.get(&job).copied() else {
            return self.unchanged(Ok(()));
        };
        self.advance_time(epoch_us);
        self.tasks
            .runs
            .get_mut(&id)
            .expect("indexed by its job")
            .end = Some(end);
        emit!(self, "result.status", result = id, finished = end.finished);
        self.finish(LedgerInput::RunEnded(job, end))
    }
}

/// The arguments of `task_create`: repository, name, idempotency key, and the account that it acts
/// for.
fn creation(body: &[u8]) -> Result<(String, String, String, Option<Name>)> {
    unpack(body, |from| {
        let repository = from.any_text().to_owned();
        let name = from.any_text().to_owned();
        (
            repository,
            name,
            from.text(0..=64),
            from.appended(|from| from.name()),
        )
    })
}

/// The arguments of `task_refresh`: task, repository, and the account that it acts for.
fn refresh(body: &[u8]) -> Result<(u64, String, Option<Name>)> {
    unpack(body, |from| {
        (
            from.u64(),
            from.any_text().to_owned(),
            from.optional(|from| from.name()),
        )
    })
}

/// True if the task uses the image reference `whole`, or would revert to it if its refresh failed.
fn has_image(task: &Task, whole: &str) -> bool {
    std::iter::once(&task.repository)
        .chain(&task.previous)
        .any(|known| whole_repository(known).is_ok_and(|known| known == whole))
}

fn check_parameter(name: &str) -> Result<()> {
    let is_letter = |b: u8| b.is_ascii_alphanumeric() || b == b'_';
    let is_name = !name.is_empty()
        && name.bytes().all(is_letter)
        && !name.starts_with(|c: char| c.is_ascii_digit());
    ensure!(
        is_name,
        "parameter_invalid",
        "'{name}' is not a valid environment variable name"
    );
    ensure!(
        !name.starts_with("ZG_"),
        "parameter_invalid",
        "{name} is reserved"
    );
    Ok(())
}

/// Returns the arguments of a valid `task_run` with the command line and the parameters removed.
pub(crate) fn without_private_arguments(body: &[u8]) -> Vec<u8> {
    let public = unpack(body, |from| {
        let task = from.u64();
        let times = from.u64();
        from.list(4, |from| from.any_text());
        from.list(8, |from| (from.any_text(), from.any_text()));
        (
            task,
            times,
            0_u32,
            0_u32,
            from.optional(|from| from.name()),
            from.text(0..=64),
        )
    });
    crate::packed::pack(&public.expect("the command was applied"))
}
