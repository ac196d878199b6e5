//! The commands. Each is in a file named after it: `zg job list` is in `job/list.rs`.

mod alloc;
mod allow;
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
pub mod job;
mod join;
mod key;
mod ledger;
mod login;
mod man;
mod node;
mod project;
mod restore;
mod secret;
mod serve_files;
mod server;
mod service;
mod shell;
mod slurm;
mod status;
mod store;
mod task;
mod token;
mod top;
mod ui;
mod up;
mod usage;
mod user;
mod whoami;

use clap::{Args, Command, Subcommand};
use terminal::context::{CommandResult, Context};

#[derive(Subcommand)]
pub enum TopLevelCommand {
    Run(Box<job::run::RunCommand>),
    Submit(Box<job::submit::SubmitCommand>),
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
    ServeFiles(serve_files::ServeFilesCommand),
    /// Serve a Python executor, which starts this command
    #[command(hide = true)]
    Executor,
    /// Manage jobs: inspect, hold, change, resubmit and more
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
    /// Manage secrets, which jobs receive as environment variables
    #[command(subcommand)]
    Secret(secret::SecretCommand),
    /// Manage the endpoints and credentials of your S3 buckets
    #[command(subcommand)]
    Store(store::StoreCommand),
    Usage(usage::UsageCommand),
    /// Set usage budgets for accounts and projects
    #[command(subcommand)]
    Budget(budget::BudgetCommand),
    /// Manage projects: their members, funds and workers
    #[command(subcommand)]
    Project(project::ProjectCommand),
    /// Run a long-lived container with an open port
    #[command(subcommand)]
    Service(service::ServiceCommand),
    Up(up::UpCommand),
    Down(down::DownCommand),
    /// Carry out the steps of `zg up` on this machine (started through ssh)
    #[command(hide = true)]
    UpAgent(up::AgentCommand),
    /// Create a cluster on this machine, or restart its server
    #[command(subcommand)]
    Server(server::ServerCommand),
    Invite(invite::InviteCommand),
    Join(join::JoinCommand),
    Alloc(alloc::AllocCommand),
    Backup(backup::BackupCommand),
    Restore(restore::RestoreCommand),
    /// List administrative changes and refused requests
    Events,
    /// Show which account you are logged in as
    Whoami,
    /// Register container images as tasks, and run them
    #[command(subcommand)]
    Task(task::TaskCommand),
    /// Switch between clusters, and manage cluster-wide settings
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Manage and audit money, funds, the market and reservations
    #[command(subcommand)]
    Ledger(ledger::LedgerCommand),
    On(gang::on::OnCommand),
    Slurm(slurm::SlurmCommand),
    /// Show the state of the cluster
    Status,
    /// Diagnose the cluster and this machine, and suggest fixes
    ///
    /// This queries each master directly, so it works even without a leader. It also runs a small
    /// test job on every worker, including busy ones. The exit code is 1 if a problem is found, and
    /// 0 if there is only advice.
    Doctor,
    /// Watch the workers and unfinished jobs until Ctrl-C
    Top,
    /// Run a whole cluster on this machine until Ctrl-C
    Dev(dev::DevCommand),
    Completions(completions::CompletionsCommand),
    Man(man::ManCommand),
}

/// The variants of `TopLevelCommand` that people and scripts run most often. The options of each
/// are built only if it is parsed.
///
/// `#[command(defer = true)]` would do this for all commands, but would also move the global
/// options to the top of their help.
pub fn daily() -> [Command; 9] {
    [
        Command::new("run").defer(job::run::RunCommand::augment_args),
        Command::new("submit").defer(job::submit::SubmitCommand::augment_args),
        Command::new("list").defer(job::list::ListCommand::augment_args),
        Command::new("logs").defer(job::logs::LogsCommand::augment_args),
        Command::new("wait").defer(job::wait::WaitCommand::augment_args),
        Command::new("get").defer(job::get::GetCommand::augment_args),
        Command::new("cancel").defer(job::cancel::CancelCommand::augment_args),
        Command::new("serve-files").defer(serve_files::ServeFilesCommand::augment_args),
        Command::new("job").defer(job::JobCommand::augment_subcommands),
    ]
}

impl TopLevelCommand {
    /// Runs the command. `tree` describes all commands.
    pub fn execute(self, context: &Context, tree: fn() -> Command) -> CommandResult {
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
            Self::ServeFiles(command) => command.execute(context),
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
            Self::UpAgent(command) => command.execute(),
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
