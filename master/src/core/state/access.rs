//! Access control. Every message passes `admit`.
//!
//! Requests that change the log also pass `check`: when the leader receives them, and again when
//! they are applied, against the accounts and owners at that moment. A job or file that an account
//! may not see is reported as nonexistent.

use job::{WorkerFacts, WorkerKind};
use ledger::{Kind, Name, SignedCommand};
use wire::change::{AccessChange, JobStep, NodeStep, PinStep};
use wire::job::{JobPayment, JobSpec};
use wire::query::AnyQuery;
use wire::record::NodeRecord;
use wire::stream::StreamPurpose;
use wire::usage::ProjectStep;
use wire::{AccountId, Audience, JobId, NodeId, Record, Role, Scope, ToMaster};

use super::super::entry::{Cancel, JobChange, LogRequest, RequestError, Submit};
use super::admin_events::{EVENT_DAYS, RECENT_EVENTS_MAX};
use super::{AcceptedJob, Caller, RequestOutcome, State, gateway_account};

/// The sender of a message.
#[derive(Clone, Copy, Debug)]
pub struct MessageSender {
    pub by: Caller,
    /// The role of the sender's key. `None` = the sender uses a local socket, which only users who
    /// can read the keys can open.
    pub role: Option<Role>,
    /// The scope of the sender's access token.
    pub scope: Scope,
}

impl MessageSender {
    /// True if the sender has one of these roles, or uses a local socket.
    fn has_role(&self, roles: &[Role]) -> bool {
        self.role.is_none_or(|role| roles.contains(&role))
    }
}

/// Refuses a message that its sender may not send. Messages that change the log must also pass
/// `check`.
pub fn admit(
    state: &State,
    sender: MessageSender,
    message: &ToMaster<'_>,
) -> Result<(), RequestError> {
    let MessageSender { by, role, .. } = sender;
    // The holder of an invitation joins with this message, and `check` refuses its other uses.
    if let Some(why) = refusal(by).filter(|_| !matches!(message, ToMaster::ChangeAccess(..))) {
        return Err(RequestError::NotAllowed(why.into()));
    }

    let is_worker = matches!(by, Caller::Worker(_));
    let node = message.header().sender();
    match message {
        // A malformed query is refused when it is answered.
        ToMaster::Query(_, body) => {
            AnyQuery::from_record(body).map_or(Ok(()), |query| admit_query(sender, &query))
        }
        ToMaster::Watch(watch, _) if watch.job_uuid.is_nil() => {
            require(by.is_operator(), "only load balancers may watch all jobs")
        }
        ToMaster::Watch(..) => require(!is_worker, "a worker may not watch jobs"),
        ToMaster::ReadOutput(..) => {
            require(!is_worker, "a worker may not read the output of others")
        }
        ToMaster::ExplainJob(..) => require(!is_worker, "a worker may not ask why jobs wait"),
        ToMaster::RequeueChunk(requeue, _) => {
            admit_to_chunk(state, sender, requeue.job_uuid, "requeue")
        }
        ToMaster::SignalChunk(signal, _) => {
            admit_to_chunk(state, sender, signal.job_uuid, "signal")
        }
        ToMaster::SaveChunk(save, _) => admit_to_chunk(state, sender, save.job_uuid, "save"),
        ToMaster::OpenStream(_, body)
            if StreamPurpose::from_record(body) == Ok(StreamPurpose::Output) =>
        {
            require(!is_worker, "a worker may not read the output of others")
        }
        ToMaster::OpenStream(open, _) => admit_to_chunk(state, sender, open.job_uuid, "attach to"),
        ToMaster::WorkerStatus(status, _) if status.num_runs > 0 => require(
            sender.has_role(&[Role::Worker]),
            "only workers may send results",
        ),
        ToMaster::LeaseRequest(..) => require(
            sender.has_role(&[Role::Worker]),
            "only workers may ask for leases",
        ),
        ToMaster::WorkerStatus(..)
        | ToMaster::WorkerCapabilityReport(..)
        | ToMaster::OutputRead(..)
        | ToMaster::ChunkRequeued(..)
        | ToMaster::ChunkSignaled(..)
        | ToMaster::ChunkSaved(..)
        | ToMaster::StreamOpened(..)
        | ToMaster::JobExplained(..)
        | ToMaster::LoadBalancerHeartbeat(..) => require(
            !matches!(by, Caller::Account(_)),
            "only nodes send this message",
        ),
        ToMaster::NodeHello(hello, _) => {
            let subject = hello.subject;
            let claimed = Role::from_number(hello.role);
            match claimed.filter(|claimed| subject != node || !sender.has_role(&[*claimed])) {
                Some(claimed) if !subject.is_nil() => Err(RequestError::NotAllowed(format!(
                    "the sender may not register {claimed} {subject}"
                ))),
                Some(_) | None => Ok(()),
            }
        }
        ToMaster::ChangeMaster(change, _) if role == Some(Role::Master) => {
            require(change.subject == node, "a master may only add itself")
        }
        ToMaster::ChangeMaster(..) => require(
            sender.has_role(&[Role::Gateway, Role::Client]),
            "this role may not change the masters",
        ),
        ToMaster::SwitchBuild(..) => require(
            sender.has_role(&[Role::Client]),
            "this role may not switch builds",
        ),
        ToMaster::ChangeNode(change, body) if role == Some(Role::Worker) => {
            let is_leave = matches!(NodeStep::from_record(body), Ok(NodeStep::Leave { .. }));
            require(
                is_leave && change.subject == node,
                "a worker may only end its own registration",
            )
        }
        ToMaster::ChangeNode(..) => require(
            sender.has_role(&[Role::Gateway, Role::Client]),
            "this role may not change nodes",
        ),
        ToMaster::DropFiles(..) => require(
            sender.has_role(&[Role::Storage]),
            "only storage nodes may drop files",
        ),
        ToMaster::SubmitJob(..)
        | ToMaster::SubmitGraph(..)
        | ToMaster::CancelJob(..)
        | ToMaster::RecordFile(..)
        | ToMaster::PinFile(..)
        | ToMaster::ForgetJob(..)
        | ToMaster::ChangeAccess(..)
        | ToMaster::ShareJob(..)
        | ToMaster::ChangeJob(..)
        | ToMaster::ExtendWorkspace(..)
        | ToMaster::AdoptResults(..)
        | ToMaster::LedgerCommand(..)
        | ToMaster::Lost(..) => Ok(()),
        // These messages have no effect.
        ToMaster::Error(..) | ToMaster::FileRequest(..) => Ok(()),
    }
}

fn require(is_allowed: bool, why: &str) -> Result<(), RequestError> {
    if is_allowed {
        Ok(())
    } else {
        Err(RequestError::NotAllowed(why.to_owned()))
    }
}

/// Refuses a request that acts on a running chunk, unless the sender may change the job.
fn admit_to_chunk(
    state: &State,
    sender: MessageSender,
    job: JobId,
    verb: &str,
) -> Result<(), RequestError> {
    let MessageSender { by, scope, .. } = sender;
    if matches!(by, Caller::Worker(_)) {
        return Err(RequestError::NotAllowed(format!(
            "a worker may not {verb} the chunks of others"
        )));
    }
    if scope < Scope::Write {
        return Err(RequestError::NotAllowed(
            "this access token allows only reading".into(),
        ));
    }

    // A job that the sender may not see is reported as nonexistent later.
    match state
        .jobs
        .get(&job)
        .filter(|job| may_see(by, job) && !owns(by, job))
    {
        Some(job) => Err(RequestError::NotAllowed(format!(
            "only {} may {verb} job {}",
            job.owner, job.number
        ))),
        None => Ok(()),
    }
}

/// Refuses a query if the sender may not send queries of its kind. Answers to admitted queries
/// contain only the data that the caller may see.
fn admit_query(sender: MessageSender, query: &AnyQuery) -> Result<(), RequestError> {
    let MessageSender { by, role, scope } = sender;
    let is_operator = by.is_operator();
    let is_worker = matches!(by, Caller::Worker(_));
    let (is_allowed, who) = match query {
        AnyQuery::ListNodes(_)
        | AnyQuery::ListCapabilityReports(_)
        | AnyQuery::GetJob(_)
        | AnyQuery::ListChunks(_)
        | AnyQuery::ListSegments(_)
        | AnyQuery::RequestFiles(_)
        | AnyQuery::ShareReads(_)
        | AnyQuery::ListPartialOutputs(_) => return Ok(()),
        AnyQuery::ListJobs(_)
        | AnyQuery::FindJob(_)
        | AnyQuery::ListFiles(_)
        | AnyQuery::GetFile(_)
        | AnyQuery::GetStatus(_)
        | AnyQuery::GetHealth(_)
        | AnyQuery::ListInputCounts(_)
        | AnyQuery::ViewLedger(_)
        | AnyQuery::ListStates(_)
        | AnyQuery::ListRunning(_)
        | AnyQuery::ListJobInputs(_)
        | AnyQuery::ListFileUsers(_)
        | AnyQuery::ListAccounts(_)
        | AnyQuery::GetOwnAccount(_)
        | AnyQuery::ListEvents(_)
        | AnyQuery::ListAllocators(_)
        | AnyQuery::GetDemand(_)
        | AnyQuery::FindWanted(_)
        | AnyQuery::FindShared(_)
        | AnyQuery::ListCachedJobs(_)
        | AnyQuery::ListSecrets(_)
        | AnyQuery::ListUsage(_)
        | AnyQuery::ListBudgets(_)
        | AnyQuery::ListProjects(_)
        | AnyQuery::ReadJournal(_)
        | AnyQuery::ListAsking(_)
        | AnyQuery::DecryptVariables(_)
        | AnyQuery::GetStudy(_)
        | AnyQuery::GetDefinition(_) => (!is_worker, "clients"),
        AnyQuery::CheckShown(_) | AnyQuery::CheckStored(_) => (is_worker || is_operator, "workers"),
        AnyQuery::CheckReadable(_) => (is_operator, "nodes"),
        AnyQuery::FindTokenOwner(_) => (
            is_operator || by == Caller::Account(gateway_account()),
            "gateways",
        ),
        AnyQuery::GetJobSecrets(_) => (role.is_none_or(|role| role == Role::Worker), "workers"),
        AnyQuery::GetGatewayKey(_) | AnyQuery::GetRegistryLogin(_) => {
            (role == Some(Role::Gateway), "gateways")
        }
        AnyQuery::ReadBackup(_) => (
            is_operator && scope == Scope::Admin && role.is_none_or(|role| role == Role::Client),
            "operators",
        ),
        AnyQuery::GetReceiptKey(_) => (
            matches!(role, Some(Role::Master | Role::Storage)),
            "masters and storage nodes",
        ),
    };

    if is_allowed {
        Ok(())
    } else {
        Err(RequestError::NotAllowed(format!(
            "only {who} may send the query '{}'",
            query.word()
        )))
    }
}

/// Refuses a request that the caller may not make, or that exceeds a quota of its account. Returns
/// that account, which owns the jobs and files that the request creates.
pub fn check(
    state: &State,
    by: Caller,
    scope: Scope,
    request: &LogRequest<'_>,
) -> Result<AccountId, RequestOutcome> {
    check_scope(scope, request)?;
    // Otherwise the registered key would remain in the account of a person who gets this name
    // later.
    if matches!(request, LogRequest::Command(command) if takes_name(command, by.account()))
        && scope < Scope::Admin
    {
        return Err(RequestOutcome::not_allowed(
            "only an operator's login or admin token may register other names in the ledger",
        ));
    }

    check_rights(state, by, request)?;

    let submits = request.submits();
    let owner = state.owner_of_new(by, &submits)?;
    check_submits(state, by, owner, &submits)?;
    state.check_limits(by, owner, request)?;
    Ok(owner)
}

fn check_rights(state: &State, by: Caller, request: &LogRequest<'_>) -> Result<(), RequestOutcome> {
    let adds_key = matches!(
        request,
        LogRequest::ChangeAccess(
            AccessChange::Invite(_) | AccessChange::Join { .. } | AccessChange::AddToken(_)
        )
    );
    if adds_key
        && state
            .admin_events
            .is_full(state.directory.acting_account(by), state.stamp)
    {
        return Err(RequestOutcome::not_allowed(format!(
            "this account has changed its keys {RECENT_EVENTS_MAX} times in {EVENT_DAYS} days, which is the limit: use \
             tokens for longer, and ask an operator for the next one"
        )));
    }

    match by {
        Caller::Operator(_) => Ok(()),
        Caller::Account(account) => check_account(state, account, request),
        Caller::Worker(audience) => check_worker(state, audience, request),
        Caller::Invited(_)
            if matches!(request, LogRequest::ChangeAccess(AccessChange::Join { .. })) =>
        {
            Ok(())
        }
        Caller::Invited(_) | Caller::Revoked => {
            Err(RequestOutcome::not_allowed(refusal(by).unwrap_or_default()))
        }
    }
}

/// Refuses a request that an ordinary account may not make.
fn check_account(
    state: &State,
    account: AccountId,
    request: &LogRequest<'_>,
) -> Result<(), RequestOutcome> {
    if let LogRequest::Cancel(Cancel { job, .. })
    | LogRequest::ChangeJob(JobChange { job, .. })
    | LogRequest::Forget(job) = request
        && state
            .jobs
            .get(job)
            .is_some_and(|job| job.settings.port.is_some())
    {
        return Err(RequestOutcome::not_allowed(
            "to stop a reserved container, delete its reservation: zg ledger reservation sign-delete RESERVATION",
        ));
    }

    match request {
        LogRequest::Submit(submit) | LogRequest::RunTask(_, submit) => {
            check_id(state, account, submit.job)
        }
        LogRequest::SubmitGraph(graph) => {
            check_id(state, account, graph.graph)?;
            graph
                .submits()
                .iter()
                .try_for_each(|submit| check_id(state, account, submit.job))
        }
        LogRequest::Cancel(cancel) => check_owner(state, account, cancel.job),
        LogRequest::Forget(job) | LogRequest::ExtendWorkspace(job, _) => {
            check_owner(state, account, *job)
        }
        LogRequest::Share(share) => check_owner(state, account, share.job),
        LogRequest::ChangeJob(JobChange {
            step: JobStep::SetUrgent(true),
            ..
        }) => Err(needs_operator(account, "make a job urgent")),
        LogRequest::ChangeJob(change) => check_owner(state, account, change.job),
        LogRequest::Adopt(adoption) => {
            check_owner(state, account, adoption.job)?;
            check_owner(state, account, adoption.earlier.job)
        }
        LogRequest::RecordFile(recorded) => match recorded
            .parts
            .iter()
            .find(|part| !state.may_read(**part, account))
        {
            Some(part) => Err(RequestOutcome::UnknownFile { file: *part }),
            None => Ok(()),
        },
        LogRequest::Pin(_, PinStep::MakeSpace { .. }) => Ok(()),
        LogRequest::Pin(file, _) if state.files.is_held(*file, account) => Ok(()),
        LogRequest::Pin(file, step)
            if *step != PinStep::Delete && state.brings_image(account, *file) =>
        {
            Ok(())
        }
        LogRequest::Pin(file, _) => Err(RequestOutcome::UnknownFile { file: *file }),
        LogRequest::Command(command) if takes_name(command, account) => Err(needs_operator(
            account,
            "register other names in the ledger",
        )),
        // The ledger checks the signature.
        LogRequest::Command(_) | LogRequest::StoreSecret(_) => Ok(()),
        LogRequest::ChangeAccess(change) => check_access_change(state, account, change),
        LogRequest::ChangeNode(change) if is_own_worker(state, account, change.node) => Ok(()),
        LogRequest::ChangeNode(_) => Err(needs_operator(
            account,
            "change nodes other than its own workers",
        )),
        LogRequest::ChangeMaster(_) => Err(needs_operator(account, "change masters")),
        LogRequest::SwitchBuild(_) => Err(needs_operator(account, "upgrade the cluster")),
        LogRequest::Results(_)
        | LogRequest::Register(_)
        | LogRequest::Lost(..)
        | LogRequest::Survived(..)
        | LogRequest::Lease(_)
        | LogRequest::Abandon(_)
        | LogRequest::Meter(_)
        | LogRequest::AddFileRequests(_)
        | LogRequest::AbandonFileRequests(_)
        | LogRequest::GrantEpoch(_)
        | LogRequest::ArchiveSegment(_)
        | LogRequest::ArchiveShard(_)
        | LogRequest::ArchiveDefinition(_)
        | LogRequest::ArchiveJournal(_)
        | LogRequest::DropFiles(..)
        | LogRequest::Expire(_)
        | LogRequest::ImportKeys(_)
        | LogRequest::ShareKey(_)
        | LogRequest::FoundLedger(_)
        | LogRequest::TickLedger { .. } => {
            Err(RequestOutcome::not_allowed("only nodes send this message"))
        }
    }
}

/// True if `node` is a registered worker whose key belongs to the account.
fn is_own_worker(state: &State, account: AccountId, node: NodeId) -> bool {
    state.nodes.get(&node).is_some_and(|record| {
        record.role == Role::Worker
            && state.directory.account_of(record.public_key) == Some(account)
    })
}

/// Refuses a change of access that an ordinary account may not make. It may change only its own
/// keys, allocators, secrets and projects.
fn check_access_change(
    state: &State,
    account: AccountId,
    change: &AccessChange,
) -> Result<(), RequestOutcome> {
    let is_own = match change {
        AccessChange::AddToken(token) if token.scope == Scope::Admin => {
            let detail = "only operators can have tokens with the scope 'admin': use 'write'";
            return Err(RequestOutcome::not_allowed(detail));
        }
        AccessChange::SetAllocator(plan) if plan.serves_all => {
            return Err(needs_operator(account, "start workers for all accounts"));
        }
        AccessChange::SetQuotas { .. } => {
            return Err(needs_operator(account, "set quotas or pools"));
        }
        AccessChange::ResumeDeletion => return Err(needs_operator(account, "resume deletion")),
        AccessChange::SetBudget { .. } => return Err(needs_operator(account, "set budgets")),
        AccessChange::ChangeProject { name, step } => {
            return check_project_step(state, account, *name, *step);
        }
        // An account may invite its own other machines, and workers that run only its jobs.
        AccessChange::Invite(invited) => {
            invited.account == account && matches!(invited.role, Role::Client | Role::Worker)
        }
        AccessChange::Revoke { key, .. } => state.directory.account_of(*key) == Some(account),
        AccessChange::AddToken(token) => token.account == account,
        AccessChange::SetAllocator(_)
        | AccessChange::RemoveAllocator { .. }
        | AccessChange::SetSecret(_)
        | AccessChange::RemoveSecret { .. } => true,
        // Only a gateway can read the number of a session from its cookie.
        AccessChange::EndDashboardSession { .. } => account == gateway_account(),
        AccessChange::Join { .. }
        | AccessChange::Remove { .. }
        | AccessChange::SetUnixUser { .. }
        | AccessChange::SetOperator { .. }
        | AccessChange::MapStarter(_)
        | AccessChange::NoteBackup => false,
    };

    if is_own {
        Ok(())
    } else {
        Err(needs_operator(account, "change the access of others"))
    }
}

fn check_project_step(
    state: &State,
    account: AccountId,
    name: AccountId,
    step: ProjectStep,
) -> Result<(), RequestOutcome> {
    let owner = state.projects.get(name).map(|project| project.owner);
    match (step, owner.filter(|owner| *owner != account)) {
        (ProjectStep::Create(owner), _) if owner != account => {
            Err(needs_operator(account, "create projects for others"))
        }
        (ProjectStep::Create(_), _) if name.prefix() != Some(account) => {
            Err(RequestOutcome::not_allowed(format!(
                "{account} may not create a project {name}: use a name that begins with {account}/"
            )))
        }
        (ProjectStep::RemoveMember(member), _) if member == account => Ok(()),
        (ProjectStep::Create(_), _) | (_, None) => Ok(()),
        (_, Some(owner)) => Err(RequestOutcome::not_allowed(format!(
            "only {owner} may change project {name}"
        ))),
    }
}

/// Refuses a request that is outside the scope of an access token.
fn check_scope(scope: Scope, request: &LogRequest<'_>) -> Result<(), RequestOutcome> {
    let is_own = matches!(
        request,
        LogRequest::Submit(_)
            | LogRequest::SubmitGraph(_)
            | LogRequest::RunTask(..)
            | LogRequest::Cancel(_)
            | LogRequest::Forget(_)
            | LogRequest::Share(_)
            | LogRequest::ChangeJob(_)
            | LogRequest::ExtendWorkspace(..)
            | LogRequest::Adopt(_)
            | LogRequest::RecordFile(_)
            | LogRequest::Pin(..)
            | LogRequest::Command(_)
    );

    let needed = if is_own { Scope::Write } else { Scope::Admin };
    let detail = || format!("this access token allows '{scope}', but the request needs '{needed}'");
    if scope < needed {
        Err(RequestOutcome::not_allowed(detail()))
    } else {
        Ok(())
    }
}

/// Refuses a request that a worker may not make. A worker may register, leave, and report results
/// of the jobs that it serves.
fn check_worker(
    state: &State,
    audience: Audience,
    request: &LogRequest<'_>,
) -> Result<(), RequestOutcome> {
    let is_own = |job: &JobId| {
        state
            .jobs
            .get(job)
            .is_none_or(|job| state.serves(audience, job))
    };
    // The key in the worker's record determines which account it serves.
    let has_own_key = |record: &NodeRecord| state.directory.audience(record.public_key) == audience;

    let is_allowed = matches!(request, LogRequest::Register(record) if record.role == Role::Worker && has_own_key(record))
        || matches!(request, LogRequest::Results(results) if is_own(&results.job) || state.jobs[&results.job].has_dismissed(results.worker))
        // A lease is granted only for the jobs that the worker serves.
        || matches!(request, LogRequest::Lease(_))
        || matches!(request, LogRequest::ChangeNode(change) if matches!(change.step, NodeStep::Leave { .. }));
    if is_allowed {
        return Ok(());
    }
    Err(RequestOutcome::not_allowed(match audience {
        Audience::Everybody => "a worker may not make this request".into(),
        Audience::Account(account) => format!("this worker serves only account {account}"),
    }))
}

/// The reason to refuse all requests of this caller, if any.
fn refusal(by: Caller) -> Option<&'static str> {
    match by {
        Caller::Operator(_) | Caller::Account(_) | Caller::Worker(_) => None,
        Caller::Invited(_) => Some("an invitation can only register a new key: run zg login"),
        Caller::Revoked => Some("this key was revoked: ask an operator for an invitation"),
    }
}

/// True if the caller may see the command and results of a job, because it owns the job or the job
/// is shared with it.
pub fn may_see(by: Caller, job: &AcceptedJob) -> bool {
    owns(by, job) || matches!(by, Caller::Account(account) if job.is_shared_with(account))
}

/// True if the caller owns the job or is an operator. Only then may it see the job's environment
/// and run commands next to its chunks.
pub fn owns(by: Caller, job: &AcceptedJob) -> bool {
    match by {
        Caller::Operator(_) => true,
        Caller::Account(account) => job.owner == account,
        Caller::Worker(_) | Caller::Invited(_) | Caller::Revoked => false,
    }
}

/// True if the command registers a name other than the account's own.
fn takes_name(command: &[u8], account: AccountId) -> bool {
    let takes = |command: &SignedCommand<'_>| {
        command.kind == Kind::RegisterAccount as u16 && command.account != Name::of(account)
    };
    SignedCommand::decode(command).is_ok_and(|command| takes(&command))
}

fn needs_operator(account: AccountId, what: &str) -> RequestOutcome {
    RequestOutcome::not_allowed(format!("account {account} may not {what}: ask an operator"))
}

fn check_owner(state: &State, account: AccountId, job: JobId) -> Result<(), RequestOutcome> {
    match state.jobs.get(&job) {
        // If the account can see the job but not change it, the error explains why.
        Some(known) if known.owner != account && known.is_shared_with(account) => {
            let detail = format!(
                "account {account} may read job {}, but only {} may change it",
                known.number, known.owner
            );
            Err(RequestOutcome::not_allowed(detail))
        }
        Some(known) if known.owner != account => Err(RequestOutcome::UnknownJob { job }),
        // A job that does not exist is refused later with the same error.
        Some(_) | None => Ok(()),
    }
}

fn check_id(state: &State, account: AccountId, id: JobId) -> Result<(), RequestOutcome> {
    if id.is_free_for(account) && state.jobs.get(&id).is_none_or(|job| job.owner == account) {
        return Ok(());
    }
    Err(RequestOutcome::ExistsDifferent {
        detail: format!("the uuid {id} belongs to another job: choose another one"),
    })
}

/// Refuses new jobs that their owner may not have, whoever submits them.
fn check_submits(
    state: &State,
    by: Caller,
    account: AccountId,
    submits: &[Submit<'_>],
) -> Result<(), RequestOutcome> {
    // A repetition of an accepted request gets the first answer.
    let mut new = submits
        .iter()
        .filter(|it| !state.jobs.contains_key(&it.job));
    new.try_for_each(|submit| {
        if submit.spec.start.is_urgent && !by.is_operator() {
            return Err(needs_operator(account, "use --urgent"));
        }
        check_host_options(state, account, &submit.spec)?;

        if state.directory.is_operator(account) {
            Ok(())
        } else {
            check_references(state, account, submit)
        }
    })
}

/// Refuses host options unless the account has a Unix user or a personal worker. Only such an
/// account can have files on the machines of workers. See also `JobShape::set_owner`.
fn check_host_options(
    state: &State,
    account: AccountId,
    spec: &JobSpec,
) -> Result<(), RequestOutcome> {
    if spec.host.no_sandbox && !state.directory.is_operator(account) {
        return Err(needs_operator(account, "use --no-sandbox"));
    }

    let is_mapped = state.directory.owner(account).user_name.is_some();
    match job::host_option(spec) {
        Some(option) if !is_mapped && !has_personal_worker(state, account) => {
            Err(RequestOutcome::not_allowed(format!(
                "account {account} may not use {option} without its own worker or a Unix user: \
                 zg user set-unix-user {account} USER:ID"
            )))
        }
        Some(_) | None => Ok(()),
    }
}

/// True if the account has a personal worker, or an allocator that starts such workers.
fn has_personal_worker(state: &State, account: AccountId) -> bool {
    let mut allocators = state.directory.allocators.serving(account, state.stamp);
    let mut own = state
        .worker_kinds()
        .filter(|(kind, _)| kind.account == Some(account));

    allocators
        .any(|it| WorkerFacts::of_allocator(it, &WorkerKind::of_allocator(it)).is_personal(account))
        || own.any(|(kind, mut workers)| {
            workers
                .any(|worker| WorkerFacts::of_node(worker, kind, state.stamp).is_personal(account))
        })
}

/// Refuses a job that names a payer or another job that its owner may not use.
fn check_references(
    state: &State,
    account: AccountId,
    submit: &Submit<'_>,
) -> Result<(), RequestOutcome> {
    let spec = &submit.spec;
    if let Some(JobPayment {
        researcher: other, ..
    }) = spec.payment
        && Name::of(other) != Name::of(account)
        && state.projects.get(other).is_none()
    {
        let detail = format!(
            "account {account} may not submit jobs that {other} pays for: leave out --researcher {other}"
        );
        return Err(RequestOutcome::not_allowed(detail));
    }

    // Input files are not checked here but where missing files are detected, so that forbidden and
    // missing files give the same error.
    let may_use = |job: &JobId| {
        state
            .jobs
            .get(job)
            .is_none_or(|known| may_see(Caller::Account(account), known))
    };
    let after = submit
        .spec
        .start
        .after
        .iter()
        .map(|dependency| &dependency.job);
    match submit
        .spec
        .needed_jobs()
        .chain(after.copied())
        .find(|job| !may_use(job))
    {
        Some(job) => Err(RequestOutcome::UnknownJob { job }),
        None => Ok(()),
    }
}
