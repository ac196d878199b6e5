//! The commands, each in a file with the name that is typed: `zg job list` is `job/list.rs`.

mod alloc;
mod allow;
mod answer;
mod backup;
mod budget;
mod chunk;
mod cluster;
mod completions;
mod dev;
mod doctor;
mod down;
mod events;
mod executor;
mod file;
mod invite;
mod job;
mod join;
mod key;
mod ledger;
mod login;
mod man;
mod node;
mod project;
mod restore;
pub mod run;
mod secret;
mod server;
mod service;
mod shell;
mod slurm;
mod status;
mod store;
mod submit;
mod task;
mod token;
mod top;
mod ui;
mod up;
mod usage;
mod user;
mod whoami;

use clap::Subcommand;
use terminal::context::{CommandResult, Context};

#[derive(Subcommand)]
pub enum TopLevelCommand {
    Run(Box<run::RunCommand>),
    Submit(Box<submit::SubmitCommand>),
    Shell(Box<shell::ShellCommand>),
    List(job::list::ListCommand),
    Ls(job::ls::LsCommand),
    Logs(job::logs::LogsCommand),
    Wait(job::wait::WaitCommand),
    Get(job::get::GetCommand),
    Table(job::table::TableCommand),
    Cancel(job::cancel::CancelCommand),
    Explain(job::explain::ExplainCommand),
    Ui(ui::UiCommand),
    Allow(allow::AllowCommand),
    #[command(hide = true)]
    Answer(answer::AnswerCommand),
    /// Serve a Python executor, which starts this command
    #[command(hide = true)]
    Executor,
    /// Manage jobs: the daily commands, and info, hold, resubmit, ...
    #[command(subcommand)]
    Job(job::JobCommand),
    /// Show the chunks of a job
    #[command(subcommand)]
    Chunk(chunk::ChunkCommand),
    /// Store, read and delete files
    #[command(subcommand)]
    File(file::FileCommand),
    /// Manage nodes: list, drain, remove and offer them
    #[command(subcommand)]
    Node(node::NodeCommand),
    /// Manage the users of the cluster
    #[command(subcommand)]
    User(user::UserCommand),
    /// Manage the keys of your machines
    #[command(subcommand)]
    Key(key::KeyCommand),
    Login(login::LoginCommand),
    /// Manage access tokens for a shared gateway
    #[command(subcommand)]
    Token(token::TokenCommand),
    /// Manage passwords and keys that jobs get as variables
    #[command(subcommand)]
    Secret(secret::SecretCommand),
    /// Manage the endpoints and keys of your buckets in S3
    #[command(subcommand)]
    Store(store::StoreCommand),
    Usage(usage::UsageCommand),
    /// Limit what accounts and projects may use in a month
    #[command(subcommand)]
    Budget(budget::BudgetCommand),
    /// Manage projects: their members, funds and workers
    #[command(subcommand)]
    Project(project::ProjectCommand),
    /// Run a container with an open port for a long time
    #[command(subcommand)]
    Service(service::ServiceCommand),
    Up(up::UpCommand),
    Down(down::DownCommand),
    /// Act for `zg up` on this machine, which starts it through ssh
    #[command(hide = true)]
    UpAgent,
    /// Found a cluster on this machine, or run its server again
    #[command(subcommand)]
    Server(server::ServerCommand),
    Invite(invite::InviteCommand),
    Join(join::JoinCommand),
    Alloc(alloc::AllocCommand),
    Backup(backup::BackupCommand),
    Restore(restore::RestoreCommand),
    /// List administrative changes and refused requests
    Events,
    /// Print the account of this client
    Whoami,
    /// Register container images as tasks, and run them
    #[command(subcommand)]
    Task(task::TaskCommand),
    /// Choose among your clusters, and set the pools of one
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Manage and audit money, funds, the market and reservations
    #[command(subcommand)]
    Ledger(ledger::LedgerCommand),
    On(gang::on::OnCommand),
    Slurm(slurm::SlurmCommand),
    /// Show the state of the cluster
    Status,
    /// Find problems of the cluster and this machine, and suggest fixes
    ///
    /// It asks each master directly, so it works without a leader. It runs a small test job on
    /// each worker, also on a busy one. It exits with 1 if it finds a problem, and with 0 if it has
    /// only advice.
    Doctor,
    /// Watch the workers and unfinished jobs until Ctrl-C
    Top,
    /// Run a whole cluster on this machine until Ctrl-C
    Dev(dev::DevCommand),
    Completions(completions::CompletionsCommand),
    Man(man::ManCommand),
}

impl TopLevelCommand {
    /// Runs the command. `tree` describes all commands.
    pub fn execute(self, context: &Context, tree: fn() -> clap::Command) -> CommandResult {
        match self {
            Self::Run(command) => command.execute(context),
            Self::Submit(command) => command.execute(context),
            Self::Shell(command) => command.execute(context),
            Self::List(command) => command.execute(context),
            Self::Ls(command) => command.execute(context),
            Self::Logs(command) => command.execute(context),
            Self::Wait(command) => command.execute(context),
            Self::Get(command) => command.execute(context),
            Self::Table(command) => command.execute(context),
            Self::Cancel(command) => command.execute(context),
            Self::Explain(command) => command.execute(context),
            Self::Ui(command) => command.execute(context),
            Self::Allow(command) => command.execute(context),
            Self::Answer(command) => command.execute(context),
            Self::Executor => executor::execute(context),
            Self::Job(command) => command.execute(context),
            Self::Chunk(command) => command.execute(context),
            Self::File(command) => command.execute(context),
            Self::Node(command) => command.execute(context),
            Self::User(command) => command.execute(context),
            Self::Key(command) => command.execute(context),
            Self::Login(command) => command.execute(context),
            Self::Token(command) => command.execute(context),
            Self::Secret(command) => command.execute(context),
            Self::Store(command) => command.execute(context),
            Self::Usage(command) => command.execute(context),
            Self::Budget(command) => command.execute(context),
            Self::Project(command) => command.execute(context),
            Self::Service(command) => command.execute(context),
            Self::Up(command) => command.execute(context),
            Self::Down(command) => command.execute(context),
            Self::UpAgent => up::agent::execute(),
            Self::Server(command) => command.execute(context),
            Self::Invite(command) => command.execute(context),
            Self::Join(command) => command.execute(context),
            Self::Alloc(command) => command.execute(context),
            Self::Backup(command) => command.execute(context),
            Self::Restore(command) => command.execute(context),
            Self::Events => events::execute(context),
            Self::Whoami => whoami::execute(context),
            Self::Task(command) => command.execute(context),
            Self::Cluster(command) => command.execute(context),
            Self::Ledger(command) => command.execute(context),
            Self::On(command) => Ok(command.execute()),
            Self::Slurm(command) => command.execute(context),
            Self::Status => status::execute(context),
            Self::Doctor => doctor::execute(context),
            Self::Top => top::execute(context),
            Self::Dev(command) => command.execute(context),
            Self::Completions(command) => command.execute(tree()),
            Self::Man(command) => command.execute(tree()),
        }
    }
}
