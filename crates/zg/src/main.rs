//! The `zg` command line. Each group of commands, such as `zg job`, has its own module. All of them use `context`,
//! `output` and `failure`.

mod alloc;
mod attend;
mod audit;
mod backup;
mod charge;
mod chunk;
mod cluster;
mod command;
mod context;
mod dev;
mod difference;
mod doctor;
mod draft;
mod failure;
mod file;
mod get;
mod graph_file;
mod hosting;
mod job;
mod join;
mod json_text;
mod key;
mod label;
mod layout;
mod ledger;
mod limit;
mod local;
mod logs;
mod move_master;
mod node;
mod output;
mod pattern;
mod printer;
mod progress;
mod project;
mod requeue;
mod restore;
mod result;
mod results;
mod resume;
mod reuse;
mod role;
mod script;
mod secret;
mod server;
mod service;
mod shell;
mod slurm;
mod status;
mod submit;
mod supervisor;
mod table;
mod timeline;
mod token;
mod top;
mod transfer;
mod unread;
mod upgrade;
mod usage;
mod user;
mod wait;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, ColorChoice, CommandFactory, FromArgMatches, Parser, Subcommand};

use context::Context;
use failure::Failure;
use output::Output;

/// Run arrays of programs on many machines
#[derive(Parser)]
#[command(
    name = "zg",
    version,
    propagate_version = false,
    arg_required_else_help = true
)]
struct Cli {
    #[command(flatten)]
    global: GlobalFlags,
    #[command(subcommand)]
    command: TopLevelCommand,
}

#[derive(Args)]
#[command(next_help_heading = "Global options")]
struct GlobalFlags {
    /// Name or directory of a cluster [default: $ZG_CLUSTER, that of `zg cluster use`, or the running `zg dev`]
    #[arg(long, global = true, value_name = "DIR")]
    cluster: Option<PathBuf>,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    /// Suppress progress and notes
    #[arg(short, long, global = true)]
    quiet: bool,
    /// When to color states; NO_COLOR also disables it
    #[arg(long, global = true, value_name = "WHEN", default_value = "auto", value_parser = ["auto", "never"])]
    color: String,
}

#[derive(Subcommand)]
enum TopLevelCommand {
    /// Submit a job: an array of chunks that run the same command
    #[command(after_help = submit::SUBMIT_EXAMPLES)]
    Submit(submit::SubmitCommand),
    /// Submit a job, stream its output, and exit with its exit code
    ///
    /// The output of a single chunk is printed as it is written. If there are several chunks, the output of each is
    /// printed when it ends; --label shows which chunk wrote a line. Ctrl-C cancels the job.
    #[command(after_help = submit::RUN_EXAMPLES)]
    Run(submit::RunCommand),
    /// Manage jobs, and print their output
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
    Login(user::LoginCommand),
    /// Manage access tokens for the REST API and the web page
    #[command(subcommand)]
    Token(token::TokenCommand),
    /// Manage passwords and keys that jobs get as variables
    #[command(subcommand)]
    Secret(secret::SecretCommand),
    Usage(usage::UsageCommand),
    /// Limit what accounts and projects may use in a month
    #[command(subcommand)]
    Budget(usage::BudgetCommand),
    /// Manage projects: their members, their funds, and the workers that they pay
    #[command(subcommand)]
    Project(charge::ProjectCommand),
    /// Run a container with an open port for a long time
    #[command(subcommand)]
    Service(hosting::ServiceCommand),
    /// Found a cluster on this machine, or run its server again
    #[command(subcommand)]
    Server(server::ServerCommand),
    Invite(user::InviteCommand),
    Join(join::JoinCommand),
    Alloc(alloc::AllocCommand),
    Backup(backup::BackupCommand),
    Restore(restore::RestoreCommand),
    /// List administrative changes and refused requests
    Events,
    /// Print the account of this client
    Whoami,
    #[command(flatten)]
    Task(ledger::LedgerSubcommand<ledger::BelowZg>),
    /// Show and stop the runs of tasks
    ///
    /// Each run of a task creates a result, which consists of one or more executions.
    #[command(subcommand)]
    Result(result::ResultCommand),
    /// Choose among your clusters, and set the pools of one
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Manage money, funds, the market and reservations, and verify their history
    #[command(subcommand)]
    Ledger(audit::AuditCommand),
    Slurm(slurm::SlurmCommand),
    /// Show the state of the cluster
    Status,
    /// Look for what is wrong with the cluster and this machine, and say what to do
    ///
    /// It asks each master directly, so it works without a leader. It exits with 1 if it finds a problem, and with 0 if it
    /// has only advice.
    Doctor,
    /// Watch the workers and unfinished jobs until Ctrl-C
    Top,
    /// Run a whole cluster on this machine until Ctrl-C
    Dev(dev::DevCommand),
    /// Print a shell completion script, e.g. for ~/.bashrc: source <(zg completions bash)
    Completions {
        shell: clap_complete::Shell,
    },
    /// Write the manual pages of all commands, e.g. to ~/.local/share/man/man1
    Man {
        /// Directory to write to; it is created if necessary
        directory: PathBuf,
    },
    /// Print the version
    Version,
}

fn main() -> ExitCode {
    if let Some(code) = role::main() {
        return code;
    }
    // Rust ignores SIGPIPE. `zg job list | head` must end quietly, like other programs.
    // SAFETY: no other thread runs yet, and the default action needs no handler.
    unsafe { libc::signal(libc::SIGPIPE, libc::SIG_DFL) };
    if let Some(code) = slurm::main() {
        return code;
    }
    let wants_json = std::env::args_os()
        .skip(1)
        .take_while(|word| word != "--")
        .any(|word| word == "--json");
    let cli = match parse() {
        Ok(cli) => cli,
        Err(error) if error.use_stderr() && wants_json => {
            // Keep only the first paragraph; the rest is usage advice.
            let text = error.render().to_string();
            let message = text.split("\n\n").next().unwrap_or_default();
            return Failure::usage(message.trim_start_matches("error: "))
                .hint("See: zg --help")
                .print(true);
        }
        // This includes help and version, which clap prints.
        Err(error) => error.exit(),
    };
    let output = Output::new(
        cli.global.json,
        cli.global.quiet,
        cli.global.color == "never",
    );
    let context = Context {
        cluster: cli.global.cluster,
        output,
    };
    let result = match cli.command {
        TopLevelCommand::Submit(command) => command.execute(&context),
        TopLevelCommand::Run(command) => command.execute(&context),
        TopLevelCommand::Job(command) => command.execute(&context),
        TopLevelCommand::Chunk(command) => command.execute(&context),
        TopLevelCommand::File(command) => command.execute(&context),
        TopLevelCommand::User(command) => command.execute(&context),
        TopLevelCommand::Key(command) => command.execute(&context),
        TopLevelCommand::Login(command) => command.execute(&context),
        TopLevelCommand::Token(command) => command.execute(&context),
        TopLevelCommand::Secret(command) => command.execute(&context),
        TopLevelCommand::Usage(command) => command.execute(&context),
        TopLevelCommand::Budget(command) => command.execute(&context),
        TopLevelCommand::Project(command) => command.execute(&context),
        TopLevelCommand::Service(command) => command.execute(&context),
        TopLevelCommand::Whoami => user::whoami(&context),
        TopLevelCommand::Invite(command) => command.execute(&context),
        TopLevelCommand::Server(command) => command.execute(&context),
        TopLevelCommand::Join(command) => command.execute(&context),
        TopLevelCommand::Alloc(command) => command.execute(&context),
        TopLevelCommand::Backup(command) => command.execute(&context),
        TopLevelCommand::Restore(command) => command.execute(&context),
        TopLevelCommand::Events => user::events(&context),
        TopLevelCommand::Node(command) => command.execute(&context),
        TopLevelCommand::Task(command) => command.execute(&context),
        TopLevelCommand::Result(command) => command.execute(&context),
        TopLevelCommand::Cluster(command) => command.execute(&context),
        TopLevelCommand::Ledger(command) => command.execute(&context),
        TopLevelCommand::Slurm(command) => command.execute(&context),
        TopLevelCommand::Status => status::execute(&context),
        TopLevelCommand::Doctor => doctor::execute(&context),
        TopLevelCommand::Dev(command) => command.execute(&context),
        TopLevelCommand::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut command_tree(), "zg", &mut script);
            output::print(String::from_utf8_lossy(&script).trim_end());
            Ok(0)
        }
        TopLevelCommand::Top => top::execute(&context),
        TopLevelCommand::Man { directory } => match std::fs::create_dir_all(&directory)
            .and_then(|()| clap_mangen::generate_to(command_tree(), &directory))
        {
            Ok(()) => Ok(0),
            Err(error) => Err(Failure::unwritable(&directory, &error)),
        },
        TopLevelCommand::Version => status::version(&context),
    };
    match result {
        Ok(0) if output::has_print_failed() => ExitCode::FAILURE,
        Ok(code) => ExitCode::from(code),
        Err(failure) => failure.print(context.output.is_json()),
    }
}

fn command_tree() -> clap::Command {
    Cli::command().subcommands(role::commands())
}

fn parse() -> Result<Cli, clap::Error> {
    let color = if std::env::var_os("NO_COLOR").is_some() {
        ColorChoice::Never
    } else {
        ColorChoice::Auto
    };
    let mut command = command_tree().color(color);
    let matches = command.try_get_matches_from_mut(std::env::args_os())?;
    if let Some(role) = matches.subcommand_name().and_then(wire::Role::from_word) {
        let message = format!(
            "`{role}` must be the first argument of zg; it takes none of the global options"
        );
        return Err(command.error(clap::error::ErrorKind::ArgumentConflict, message));
    }
    Cli::from_arg_matches(&matches).map_err(|error| error.format(&mut command))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_well_formed() {
        Cli::command().debug_assert();
    }

    #[test]
    fn unknown_flags_are_refused() {
        for flags in [&["--tpus", "1"][..], &["--nonsense"]] {
            let words = [&["zg", "submit"], flags, &["--", "true"]].concat();
            let error = Cli::try_parse_from(words).err().expect("an unknown flag");
            assert_eq!(error.exit_code(), 2);
            assert!(error.to_string().contains(flags[0]), "{error}");
        }
    }

    #[test]
    fn flags_after_the_command_belong_to_it() {
        for words in [
            &["zg", "submit", "--", "ls", "--json"][..],
            &["zg", "submit", "ls", "--json"],
        ] {
            let cli = Cli::try_parse_from(words).unwrap();
            assert!(!cli.global.json);
            let TopLevelCommand::Submit(submit) = cli.command else {
                panic!("not a submit")
            };
            assert_eq!(submit.job.command, ["ls".into(), "--json".into()]);
        }
    }
}
