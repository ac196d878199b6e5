//! Turns a request into the spec of a job, and a spec back into a request.
//!
//! Both directions name every field of the request and of the spec, so a new field does not compile
//! until both handle it.

use job::{TemplateNames, is_url};
use wire::job::{
    ChunkLimits, HostAccess, Invocation, JobCache, JobInputs, JobOutputs, JobPayment, JobSpec,
    JobTable, Project, Requirements, RetryPolicy, StartRules, Variables, WritableDirectories,
};
use wire::path::UserPath;
use wire::stream::ClientStdin;
use wire::{ArraySpec, JobId};

use super::value::{
    AccountName, After, Array, Begin, Causes, Count, Cpus, Delay, GpuAmount, Interval, JobPriority,
    Kept, MemoryLimit, OutputPattern, PoolAmount, ProgramBytes, Signal, Tag, Text, Umask, Variable,
};
use super::{
    CacheChoice, InheritedRequest, JobRequest, ProjectRequest, Referents, ResultNames, TableSource,
    TableSources, input, shell,
};
use crate::{ClientError, JobDraft};

/// Default delay before a failed chunk is retried.
const RETRY_WAIT_MS: u64 = 1_000;
/// The command of a job that runs nothing. It cannot be run by mistake.
const NOOP_NAME: &[u8] = b":noop";

impl JobRequest {
    /// Builds the job, with a nil ID. `referents` must have the files and jobs that the request
    /// names.
    pub fn to_draft(&self, referents: &Referents) -> Result<JobDraft, ClientError> {
        let Self {
            command,
            program,
            program_file,
            uses,
            submit_dir,
            places,
            in_place_inputs,
            result_names,
            stores,
            destination,
            get,
            merge,
            withholds_stdin,
            slurm,
            stack_limit,
            inherited,
            array: _,
            jobs: _,
            table,
            shell,
            software,
            no_input: _,
            copy,
            env_all,
            input,
            output,
            cpus,
            mem,
            time_limit,
            name,
            replace,
            env,
            secret,
            cache,
            stdin,
            image,
            noop,
            retries,
            retry_wait,
            retry_on,
            crash_limit,
            max_fails,
            signal,
            grace,
            checkpoint,
            keep,
            after,
            hold,
            begin,
            priority,
            urgent,
            wait_for_workers,
            gpus,
            resource,
            require,
            node,
            exclude_node,
            exclusive,
            preemptible,
            nodes,
            on_each,
            idempotency_key: _,
            cwd,
            stdout,
            stderr,
            truncate,
            host_stdin,
            umask,
            tag,
            writable,
            host_tmp,
            no_sandbox,
            project: charge,
            protocol,
            researcher,
            redundancy,
        } = self.clone();

        refuse_local(&software, env_all, get.is_some() || merge)?;

        let table = table.to_table()?;
        let project = Project::from(places.unwrap_or_default());
        if copy && project.needs_mount(image.is_some()) {
            let why = "`places` describes files that were stored to be mounted. \
                       Run the original command again with --copy";
            return Err(ClientError::field("copy", why));
        }

        let names = TemplateNames {
            columns: table.columns(),
            replace: replace.as_ref().map(|text| &text.0[..]),
        };
        let arguments = match &shell {
            Some(script) => shell_arguments(script, &command, &names)?,
            None => arguments(command, noop, image.is_some())?,
        };
        let patterns = output_patterns(output)?;
        let (environment, chunk_environment) = split_variables(env, &names)?;
        let (inherited, computer) = inherited.unwrap_or_default().into_spec(&environment);

        let standard = JobSpec::default();
        let spec = JobSpec {
            cache: cache
                .map_or(Ok(None), |choice| choice.to_cache(name.as_ref(), referents))?
                .map(|cache| JobCache {
                    in_place_inputs: in_place_inputs.into_iter().map(|path| path.0).collect(),
                    ..cache
                }),
            name: name.unwrap_or_default().0,
            array: self.chunks(&table),
            command: Invocation {
                is_on_each: on_each,
                replace: replace
                    .map(|text| replaced(text, &arguments, &project))
                    .transpose()?,
                arguments,
                environment,
                chunk_environment,
                submit_dir: submit_dir
                    .map(|path| UserPath::from(path.0))
                    .filter(|path| !path.is_empty()),
                is_noop: noop,
                is_shell: shell.is_some(),
                is_of_slurm: slurm,
                secrets: secret.into_iter().collect(),
                stores: stores.into_iter().collect(),
                inherited,
                encrypted: None,
            },
            inputs: JobInputs {
                has_live_files: false,
                client_stdin: if withholds_stdin {
                    ClientStdin::Withheld
                } else {
                    ClientStdin::Unused
                },
                ..JobInputs::default()
            },
            outputs: JobOutputs {
                patterns,
                checkpoint_ms: checkpoint.map(|interval| interval.0),
                keep: keep.map_or(standard.outputs.keep, |keep| keep.0),
                naming: result_names.map_or(ResultNames::default_for(&table), |it| it.0),
                destination,
                continues: Vec::new(),
            },
            host: HostAccess {
                cwd: absolute("cwd", cwd)?,
                stdout: absolute("stdout", stdout)?,
                stderr: absolute("stderr", stderr)?,
                stdin: absolute("host_stdin", host_stdin)?,
                truncates: truncate,
                umask: umask.map(|umask| umask.0),
                stack_limit,
                no_sandbox,
                host_tmp,
                writable: writable.map(|paths| WritableDirectories {
                    paths: paths.into_iter().map(|path| path.0.into()).collect(),
                }),
            },
            limits: ChunkLimits {
                cpus_milli: cpus.map_or(standard.limits.cpus_milli, |cpus| cpus.0),
                memory: mem.map(MemoryLimit::bytes),
                time_limit_ms: time_limit.map(|limit| limit.0),
                signal: signal.map(|signal| signal.0),
                grace_ms: grace.map_or(standard.limits.grace_ms, |grace| grace.0),
            },
            retry: RetryPolicy {
                count: retries.map_or(0, |count| count.0),
                on: retry_on.map_or(standard.retry.on, |causes| causes.0),
                wait_ms: retry_wait.map_or(RETRY_WAIT_MS, |wait| wait.0),
                crash_limit: crash_limit.map_or(standard.retry.crash_limit, |limit| limit.0),
                max_fails: max_fails.map(|count| count.0),
            },
            start: StartRules {
                priority: priority.map_or(0, |priority| priority.0),
                after: referents.dependencies(&after)?,
                is_held: hold,
                begin_at: begin.map(|begin| begin.time(referents.now)).transpose()?,
                is_urgent: urgent,
                waits_for_workers: wait_for_workers,
            },
            requirements: Requirements {
                gpus_milli: gpus.map_or(0, |gpus| gpus.0),
                named: resource
                    .into_iter()
                    .map(|PoolAmount { name, amount }| (name, amount))
                    .collect(),
                labels: require.into_iter().collect(),
                nodes: node.into_iter().collect(),
                excluded_nodes: exclude_node.into_iter().collect(),
                is_exclusive: exclusive,
                is_preemptible: preemptible,
                members: nodes.map(|count| count.0),
                computer,
            },
            payment: payment(researcher, protocol, referents),
            charge: charge.map(|name| name.0),
            tags: tag
                .into_iter()
                .map(|Tag { key, value }| (key, value))
                .collect(),
            redundancy: redundancy.map(|count| count.0),
            rerun_of: referents.rerun_of,
            study: None,
            table,
            project,
        };

        let program = program.map(|program| program.0).unwrap_or_default();
        let mut draft = JobDraft {
            job: JobId::NIL,
            spec,
            program,
            inputs: Vec::new(),
        };
        input::Sources {
            program_file,
            image,
            input,
            stdin,
            uses,
        }
        .add_to(&mut draft, referents)?;
        Ok(draft)
    }

    /// Returns the request that produces this job, omitting options that have their default values.
    /// `word_of` returns the selector for another job.
    pub fn of(draft: &JobDraft, word_of: impl Fn(JobId) -> String) -> Self {
        let input::Sources {
            program_file,
            image,
            input,
            stdin,
            uses,
        } = input::Sources::of(draft, &word_of);

        let JobSpec {
            name,
            array,
            command,
            inputs,
            outputs,
            host,
            limits,
            retry,
            start,
            payment,
            charge,
            redundancy,
            table,
            project,
            requirements,
            cache,
            tags,
            // A job file creates a new job, owned by the user who submits it.
            rerun_of: _,
            study: _,
        } = draft.spec.clone();

        let Requirements {
            gpus_milli,
            named,
            labels,
            nodes,
            excluded_nodes,
            is_exclusive,
            is_preemptible,
            members,
            computer: _,
        } = requirements;
        let Invocation {
            mut arguments,
            is_on_each,
            environment,
            chunk_environment,
            replace,
            submit_dir,
            is_noop,
            is_shell,
            is_of_slurm,
            secrets,
            stores,
            inherited: _,
            encrypted: _,
        } = command;

        let JobInputs {
            client_stdin,
            // Only the client that has submitted the job serves its files.
            has_live_files: _,
            files: _,
            stdin: _,
            program: _,
            image: _,
            results: _,
            uses: _,
        } = inputs;
        let JobOutputs {
            patterns,
            checkpoint_ms,
            keep,
            naming,
            destination,
            continues: _,
        } = outputs;
        let result_names = unless(naming, ResultNames::default_for(&table)).map(ResultNames);
        let HostAccess {
            cwd,
            stdout,
            stderr,
            no_sandbox,
            host_tmp,
            stdin: host_stdin,
            truncates,
            umask,
            stack_limit,
            writable,
        } = host;

        let ChunkLimits {
            cpus_milli,
            memory,
            time_limit_ms,
            signal,
            grace_ms,
        } = limits;
        let RetryPolicy {
            count,
            on,
            wait_ms,
            crash_limit,
            max_fails,
        } = retry;
        let StartRules {
            priority,
            after,
            is_held,
            begin_at,
            is_urgent,
            waits_for_workers,
        } = start;

        // Otherwise the array would cut off the rows that are added to the table later.
        let is_whole_table = !table.is_empty() && array.parts == all_rows(&table).parts;
        let (array, jobs) = if is_whole_table {
            (None, array.running_max)
        } else {
            (unless(array, all_rows(&table)), None)
        };

        let standard = JobSpec::default();
        let names = TemplateNames::of(&draft.spec);
        let mut env = environment;
        for value in env.values_mut() {
            *value = names.escape(value);
        }
        env.extend(chunk_environment);

        let shell = is_shell
            .then(|| std::mem::take(&mut arguments).pop())
            .flatten()
            .map(Text);
        Self {
            command: arguments.into_iter().map(Text).collect(),
            program: unless(draft.program.clone(), Vec::new()).map(ProgramBytes),
            program_file,
            array: array.map(Array),
            jobs: jobs.map(Count),
            table: TableSources(table.factors.into_iter().map(TableSource::of).collect()),
            shell,
            software: Vec::new(),
            no_input: false,
            copy: false,
            get: None,
            merge: false,
            result_names,
            destination,
            stores: stores.into_iter().collect(),
            env_all: false,
            in_place_inputs: cache
                .iter()
                .flat_map(|cache| cache.in_place_inputs.iter().cloned().map(Text))
                .collect(),
            withholds_stdin: client_stdin != ClientStdin::Unused,
            slurm: is_of_slurm,
            stack_limit,
            inherited: InheritedRequest::of(&draft.spec),
            places: unless(project, Project::default()).map(ProjectRequest::from),
            uses,
            // Set it even if it is empty. Otherwise `zg` would fill in its own directory.
            submit_dir: Some(submit_dir.unwrap_or_default().into()),
            input,
            output: patterns.into_iter().map(OutputPattern::unchecked).collect(),
            cpus: unless(cpus_milli, standard.limits.cpus_milli).map(Cpus),
            mem: memory.map(MemoryLimit::unchecked),
            time_limit: time_limit_ms.map(Interval),
            name: unless(name, Vec::new()).map(Text),
            replace: replace.map(Text),
            env: Variable::list(env),
            secret: secrets.into_iter().collect(),
            cache: cache.map(|cache| CacheChoice::of(cache, &word_of)),
            stdin,
            image,
            noop: is_noop,
            retries: unless(count, 0).map(Count),
            retry_wait: unless(wait_ms, RETRY_WAIT_MS).map(Delay),
            retry_on: unless(on, standard.retry.on).map(Causes),
            crash_limit: unless(crash_limit, standard.retry.crash_limit).map(Count),
            max_fails: max_fails.map(Count),
            signal: signal.map(Signal),
            grace: unless(grace_ms, standard.limits.grace_ms).map(Delay),
            checkpoint: checkpoint_ms.map(Interval),
            keep: unless(keep, standard.outputs.keep).map(Kept),
            after: after
                .iter()
                .map(|after| After::Job {
                    kind: after.kind,
                    job: word_of(after.job),
                    chunk: after.chunk,
                })
                .collect(),
            hold: is_held,
            begin: begin_at.map(Begin::At),
            priority: unless(priority, 0).map(JobPriority),
            urgent: is_urgent,
            wait_for_workers: waits_for_workers,
            gpus: unless(gpus_milli, 0).map(GpuAmount),
            resource: named
                .into_iter()
                .map(|(name, amount)| PoolAmount { name, amount })
                .collect(),
            require: labels.into_iter().collect(),
            node: nodes.into_iter().collect(),
            exclude_node: excluded_nodes.into_iter().collect(),
            exclusive: is_exclusive,
            preemptible: is_preemptible,
            nodes: members.map(Count),
            on_each: is_on_each,
            idempotency_key: None,
            cwd: cwd.map(Text),
            stdout: stdout.map(Text),
            stderr: stderr.map(Text),
            truncate: truncates,
            host_stdin: host_stdin.map(Text),
            umask: umask.map(Umask),
            tag: tags
                .into_iter()
                .map(|(key, value)| Tag { key, value })
                .collect(),
            writable: writable.map(|writable| writable.paths.into_iter().map(Text::from).collect()),
            host_tmp,
            no_sandbox,
            project: charge.map(AccountName),
            protocol: payment
                .and_then(|payment| payment.protocol)
                .map(AccountName),
            researcher: payment.map(|payment| AccountName(payment.researcher)),
            redundancy: redundancy.map(Count),
        }
    }

    /// Returns the numbers of the job's chunks. `table` is the job's table, which must already be
    /// validated.
    pub fn chunks(&self, table: &JobTable) -> ArraySpec {
        let array = self
            .array
            .clone()
            .map_or_else(|| all_rows(table), |array| array.0);
        let running_max = self
            .jobs
            .map_or(array.running_max, |count| unless(count.0, 0));
        ArraySpec {
            running_max,
            ..array
        }
    }
}

fn unless<T: PartialEq>(value: T, standard: T) -> Option<T> {
    (value != standard).then_some(value)
}

/// Returns an array with one chunk for each row. A job without a table has the single chunk 0.
fn all_rows(table: &JobTable) -> ArraySpec {
    if table.is_empty() {
        ArraySpec::plain(1)
    } else {
        ArraySpec {
            parts: vec![(1, table.count(), 1)],
            running_max: None,
        }
    }
}

/// Refuses the options that only `zg` on the user's machine can resolve.
fn refuse_local(software: &[Text], env_all: bool, has_get: bool) -> Result<(), ClientError> {
    if has_get {
        let what = "a destination for results".to_owned();
        return Err(ClientError::local_form(
            "get",
            what,
            "fetch them afterwards",
        ));
    }
    if let Some(path) = software.first() {
        return Err(ClientError::local_form(
            "software",
            format!("'{path}'"),
            "store it, and list it in `places`",
        ));
    }
    if env_all {
        return Err(ClientError::local_form(
            "env_all",
            "the environment".to_owned(),
            "list the environment variables in `env`",
        ));
    }
    Ok(())
}

/// Returns the environment variables that are the same for all chunks, and those whose values have
/// placeholders.
fn split_variables(
    env: Vec<Variable>,
    names: &TemplateNames<'_>,
) -> Result<(Variables, Variables), ClientError> {
    let names = names.without_replace();

    let mut literals = Variables::new();
    let mut templates = Variables::new();
    for (name, value) in Variable::collect(env)? {
        match names.unescape(&value) {
            Some(text) => literals.insert(name, text),
            None => templates.insert(name, value),
        };
    }
    Ok((literals, templates))
}

fn output_patterns(output: Vec<OutputPattern>) -> Result<Vec<Vec<u8>>, ClientError> {
    let patterns: Vec<_> = output.into_iter().map(OutputPattern::into_bytes).collect();
    if let Some(url) = patterns.iter().find(|pattern| is_url(pattern)).cloned() {
        return Err(ClientError::field(
            "output",
            format!("{} is a URL. To write results there, use --get", Text(url)),
        ));
    }
    Ok(patterns)
}

fn shell_arguments(
    script: &Text,
    command: &[Text],
    names: &TemplateNames<'_>,
) -> Result<Vec<Vec<u8>>, ClientError> {
    if let Some(word) = command.first() {
        return Err(ClientError::field(
            "shell",
            format!("it replaces the command '{word}'; put the whole script in quotes"),
        ));
    }
    shell::check(&script.0, names).map_err(|why| ClientError::field("shell", why))?;
    Ok(shell_command(script))
}

/// The arguments of a job with `--shell`. A worker replaces `sh` by bash if it has one.
pub(super) fn shell_command(script: &Text) -> Vec<Vec<u8>> {
    vec![b"sh".to_vec(), b"-c".to_vec(), script.0.clone()]
}

fn arguments(
    command: Vec<Text>,
    is_noop: bool,
    has_image: bool,
) -> Result<Vec<Vec<u8>>, ClientError> {
    // An image supplies a command of its own.
    if !command.is_empty() || has_image {
        return Ok(command.into_iter().map(|word| word.0).collect());
    }
    if is_noop {
        return Ok(vec![NOOP_NAME.to_vec()]);
    }
    Err(ClientError::field(
        "command",
        r#"no command given; for example: ["sh", "-c", "make all"]"#,
    ))
}

fn replaced(text: Text, arguments: &[Vec<u8>], project: &Project) -> Result<Vec<u8>, ClientError> {
    if arguments
        .iter()
        .chain(project.chunk_inputs.iter().map(|input| &input.path))
        .any(|argument| text.is_in(argument))
    {
        return Ok(text.0);
    }
    Err(ClientError::field(
        "replace",
        format!("no argument and no input contains '{text}'"),
    ))
}

fn absolute(field: &str, path: Option<Text>) -> Result<Option<Vec<u8>>, ClientError> {
    match path {
        Some(path) if is_url(&path.0) => Err(ClientError::field(
            field,
            format!("{path} is a URL, not a path"),
        )),
        Some(path) if !path.0.starts_with(b"/") => Err(ClientError::local_form(
            field,
            format!("the relative path '{path}'"),
            "use an absolute path",
        )),
        path => Ok(path.map(|path| path.0)),
    }
}

/// Returns the payment settings of a job. The researcher of a paid job is its sender, unless the
/// job names one. For an operator's job, the researcher is the owner of the protocol.
pub(super) fn payment(
    researcher: Option<AccountName>,
    protocol: Option<AccountName>,
    referents: &Referents,
) -> Option<JobPayment> {
    let protocol = protocol.map(|owner| owner.0);
    let researcher = match researcher {
        Some(researcher) => researcher.0,
        None if referents.sender.is_first() => protocol?,
        None => protocol.and(Some(referents.sender))?,
    };
    Some(JobPayment {
        researcher,
        protocol,
    })
}
