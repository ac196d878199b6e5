//! `zg user`, `zg login`, `zg whoami`, `zg invite` and `zg events`: accounts, invitations and the event log.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use client::known_clusters::DEV;
use client::quantity::parse_duration_ms;
use client::{Cluster, Connection, account, shape};
use node::Invitation;
use node::invitation::InvitationFile;
use serde_json::{Value, json};
use wire::change::NamedUser;
use wire::query::GetOwnAccount;
use wire::record::{AccountRecord, EventRecord};
use wire::{AccountId, ClientKey, Duration, ErrorCode, KeyKind, Role};

use super::cluster::{known_clusters, warn_of_variable};
use super::context::{CommandResult, Context};
use super::failure::Failure;
use super::ledger as ledger_commands;
use super::limit::{LimitCommand, uses_json, uses_text};
use super::output::{Output, local_time, printable, quoted};
use super::server::SERVER_ROLES;

#[derive(Subcommand)]
pub enum UserCommand {
    /// Invite a person to use the cluster
    ///
    /// Writes NAME.invitation, which the person uses once: zg login NAME.invitation. Send it over a private channel.
    /// Other users cannot see or change this person's jobs. If the account exists, the invitation is for another
    /// machine of the same person.
    Add {
        /// Name of the account: a user name of up to 32 characters, e.g. j.smith-2
        name: AccountId,
        /// How long the invitation is valid
        #[arg(long = "for", value_name = "TIME", value_parser = parse_duration_ms, default_value = "7d")]
        valid: u64,
    },
    /// List the accounts
    List,
    /// Show or set the limits of an account
    ///
    /// A value of none means no limit, and default removes the account's own value. Over --cpus or --gpus, chunks wait.
    /// Over the other limits, new jobs and files are refused. Running chunks go on, and their results are kept.
    Limit(LimitCommand),
    /// Run an account's programs as a Unix user on the workers
    ///
    /// The account can then use --cwd, --stdout and --stderr with this user's files. The user must exist on the workers
    /// with the same name and ID. By default, each account runs under its own user ID.
    SetUnixUser {
        name: AccountId,
        /// Name and id of the Unix user, e.g. alice:1001, or none
        #[arg(value_name = "USER:ID", value_parser = parse_unix_user)]
        user: UnixUserChoice,
    },
    /// Remove an account, revoke its keys and cancel its jobs
    ///
    /// Its results and files stay until they expire. The name cannot be used again.
    Remove {
        name: AccountId,
        /// Give the files, results and money to this account
        #[arg(long, value_name = "ACCOUNT")]
        to: Option<AccountId>,
    },
}

/// `None` = no Unix user.
type UnixUserChoice = Option<NamedUser>;

fn parse_unix_user(text: &str) -> Result<UnixUserChoice, String> {
    if text == "none" {
        return Ok(None);
    }
    let found = text.split_once(':').and_then(|(name, id)| {
        Some(NamedUser {
            id: id.parse().ok()?,
            name: name.into(),
        })
    });
    found
        .filter(|user| !user.name.is_empty())
        .map(Some)
        .ok_or_else(|| "expected USER:ID, e.g. alice:1001, or none".into())
}

pub fn parse_key(text: &str) -> Result<ClientKey, String> {
    wire::parse_z85(text)
        .map(ClientKey)
        .ok_or_else(|| "expected a key of 40 characters".into())
}

/// Accept an invitation, and use this cluster from now on
///
/// Registers a new key and writes it below ~/.config/ziggurat, or to the directory in --cluster. To switch between
/// clusters: zg cluster use
#[derive(Args)]
pub struct LoginCommand {
    /// Invitation file written by `zg user add`; - reads standard input
    invitation: PathBuf,
    /// Name for this cluster in `zg cluster list` [default: the host of one of its masters]
    #[arg(long, value_parser = parse_cluster_name)]
    name: Option<String>,
}

fn parse_cluster_name(text: &str) -> Result<String, String> {
    let is_allowed =
        |character: char| character.is_ascii_alphanumeric() || "._-".contains(character);
    let is_valid =
        text.starts_with(char::is_alphanumeric) && text.chars().all(is_allowed) && text != DEV;
    if is_valid {
        Ok(text.into())
    } else {
        Err("use letters, digits, '.', '_' and '-', but not the name dev".into())
    }
}

impl UserCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let mut connection = context.connect()?;
        match self {
            Self::Add { name, valid } => add(
                &mut connection,
                &context.output,
                name,
                Duration::from_millis(valid),
            ),
            Self::List => list(&mut connection, &context.output),
            Self::Limit(command) => command.execute(&mut connection, &context.output),
            Self::SetUnixUser { name, user } => {
                let changed = connection.set_unix_user(name, user.clone())?;
                context
                    .output
                    .value("changed", changed.into(), || match &user {
                        Some(NamedUser { id, name: user }) => {
                            format!("programs of {name} run as {user} ({id})\n")
                        }
                        None => format!("programs of {name} run under the account's own user ID\n"),
                    });
                Ok(0)
            }
            Self::Remove { name, to } => {
                let changed = connection.remove_account(name, to)?;
                context.output.value("removed", changed.into(), || {
                    format!("{name} no longer has access\n")
                });
                Ok(0)
            }
        }
    }
}

pub fn add(
    connection: &mut Connection,
    output: &Output,
    name: AccountId,
    valid: Duration,
) -> CommandResult {
    let path = PathBuf::from(format!("{name}.invitation"));
    check_new(&path)?;
    account::save(
        &InvitationFile::Single(connection.invite(Role::Client, name, 1, valid)?),
        &path,
    )?;
    output.value("invitation", path.to_string_lossy().into(), || {
        let path = quoted(&path);
        format!("wrote {path}. Send it to {name} over a private channel. They log in with: zg login {path}\n")
    });
    Ok(0)
}

fn check_new(path: &Path) -> Result<(), Failure> {
    if !path.exists() {
        return Ok(());
    }
    let message = format!("{} already exists", quoted(path));
    Err(Failure::new(ErrorCode::Exists, message)
        .hint("Delete it, or run this command in another directory"))
}

/// Invite machines to the cluster
///
/// Writes ROLE.invitation. On each new machine, run: zg join ROLE.invitation. Only operators can invite nodes
/// that serve all users. A worker invited by another user runs only that user's jobs.
#[derive(Args)]
pub struct InviteCommand {
    /// What to invite. A server runs a master, a load balancer, a storage node and a gateway; an operator is a person
    #[arg(value_parser = ["worker", "server", "operator", "master", "loadbalancer", "storage", "gateway"])]
    role: String,
    /// Number of times that the file can be used; each start of a guest worker uses it once
    #[arg(long, default_value_t = 1)]
    uses: u32,
    /// How long the invitation is valid
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration_ms, default_value = "7d")]
    valid: u64,
    /// For operators: the account that owns the invited workers [default: the cluster, whose workers serve everybody]
    #[arg(long, value_name = "ACCOUNT")]
    owner: Option<AccountId>,
    /// File to write; - = standard output [default: ROLE.invitation]
    #[arg(short, long)]
    output: Option<PathBuf>,
}

impl InviteCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let Self {
            role,
            uses,
            valid,
            owner,
            output,
        } = self;
        if owner.is_some() && role != "worker" {
            return Err(
                Failure::usage(format!("only workers can have an owner, not a {role}"))
                    .hint("Remove --owner"),
            );
        }
        let path = output.unwrap_or_else(|| PathBuf::from(format!("{role}.invitation")));
        check_new(&path)?;
        let mut connection = context.connect()?;
        let own = connection.own_account()?;
        if role == "operator" && own.name().is_some() {
            let refusal = Failure::new(
                ErrorCode::NotAllowed,
                "only operators can invite an operator",
            );
            return Err(refusal.hint("For another machine of your own: zg key add"));
        }
        // An invitation would create the account.
        if let Some(owner) = owner.filter(|owner| *owner != own)
            && own.is_operators()
            && connection
                .accounts()?
                .iter()
                .all(|known| known.account != owner)
        {
            return Err(
                Failure::new(ErrorCode::NotFound, format!("no account {owner}"))
                    .hint("See: zg user list"),
            );
        }
        let mut invite = |role| {
            connection.invite(
                role,
                owner.unwrap_or(own),
                uses,
                Duration::from_millis(valid),
            )
        };
        let file = match &*role {
            "server" => InvitationFile::Server(
                SERVER_ROLES
                    .into_iter()
                    .map(invite)
                    .collect::<Result<_, _>>()?,
            ),
            word => InvitationFile::Single(invite(Role::from_word(word).unwrap_or(Role::Client))?),
        };
        if path == Path::new("-") {
            let text = file.to_text();
            context
                .output
                .value("invitation", text.clone().into(), || text);
            return Ok(0);
        }
        account::save(&file, &path)?;
        context.output.value("invitation", path.to_string_lossy().into(), || {
            let path = quoted(&path);
            match &*role {
                "operator" => format!("wrote {path}. The new operator runs: zg login {path}\n"),
                "server" => format!(
                    "wrote {path}. Copy it to the new machine, and run there: zg join {path}\n\
                     Servers do not share your key. Keep a second one on another machine: zg invite operator\n"
                ),
                _ => format!("wrote {path}. Copy it to the new machine, and run there: zg join {path}\n"),
            }
        });
        Ok(0)
    }
}

/// Prints administrative changes and refused requests.
pub fn events(context: &Context) -> CommandResult {
    let events = context.connect()?.events()?;
    let account = |event: &EventRecord| event.account.name().map(str::to_owned);
    let to_json = |event: &EventRecord| json!({ "at": shape::time(event.at), "account": account(event), "event": event.text });
    context
        .output
        .value("events", events.iter().map(to_json).collect(), || {
            let row = |event: &EventRecord| {
                let by = account(event).unwrap_or_else(|| "operator".into());
                vec![local_time(event.at), by, printable(event.text.as_bytes())]
            };
            context.output.table(
                &["TIME", "BY", "EVENT"],
                &events.iter().map(row).collect::<Vec<_>>(),
            )
        });
    Ok(0)
}

/// The display name of an account.
pub fn owner_name(account: AccountId) -> String {
    account.name().unwrap_or("(operators)").into()
}

fn to_json(account: &AccountRecord) -> Value {
    let of_kind = |kind| account.keys.iter().filter(move |key| key.kind == kind);
    json!({
        "name": account.account.name(),
        "ledger_id": account.account.name().map(|_| ledger::Name::of(account.account).to_string()),
        "created_at": account.created_at.and_then(shape::time),
        "unix_user": account.user_name,
        "unix_id": account.user_id,
        "keys": of_kind(KeyKind::Connection).map(|key| wire::z85(&key.key.0)).collect::<Vec<_>>(),
        "tokens": of_kind(KeyKind::Token).count(),
        "open_invitations": of_kind(KeyKind::Invitation).count(),
        "limits": uses_json(&account.uses),
    })
}

fn list(connection: &mut Connection, output: &Output) -> CommandResult {
    let accounts = connection.accounts()?;
    output.value("users", accounts.iter().map(to_json).collect(), || {
        let row = |account: &AccountRecord| {
            let value = to_json(account);
            let keys = value["keys"].as_array().map_or(0, Vec::len);
            vec![
                owner_name(account.account),
                keys.to_string(),
                value["tokens"].to_string(),
                value["open_invitations"].to_string(),
                account.created_at.and_then(shape::time).unwrap_or_default(),
                value["ledger_id"].as_str().unwrap_or_default().to_owned(),
            ]
        };
        output.table(
            &[
                "NAME",
                ">KEYS",
                ">TOKENS",
                ">INVITATIONS",
                "CREATED",
                "LEDGER ID",
            ],
            &accounts.iter().map(row).collect::<Vec<_>>(),
        )
    });
    Ok(0)
}

impl LoginCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let invitation = InvitationFile::load(Some(&self.invitation))
            .and_then(|file| file.for_role(Role::Client));
        let invitation = invitation.map_err(|error| Failure::usage(error.to_string()))?;
        log_in(context, &invitation, self.name)
    }
}

/// Accepts an invitation, and uses its cluster from now on. `name` is that of the cluster on this machine.
pub fn log_in(
    context: &Context,
    invitation: &node::Invitation,
    name: Option<String>,
) -> CommandResult {
    let (dir, listed) = match &context.cluster {
        Some(dir) => (dir.clone(), None),
        None => {
            let known = known_clusters()?;
            let name = name.unwrap_or_else(|| known.free_name(&default_name(invitation)));
            (known.path_of(&name), Some((known, name)))
        }
    };
    let cluster = account::accept(invitation, &dir)?;
    if let Some((known, name)) = listed {
        known
            .choose(&name)
            .map_err(|error| Failure::unwritable(&dir, &error))?;
        warn_of_variable(context);
    }
    // An answer to this request proves that the key works.
    let mut connection = Connection::open(cluster)?;
    let own = connection.own_account()?;
    ledger_commands::register_person(&mut connection, own);
    let name = Some(&*invitation.account).filter(|name| !name.is_empty());
    context.output.value("account", name.into(), || {
        logged_in(name.unwrap_or("an operator"), &dir, context)
    });
    Ok(0)
}

/// The host of an invitation's first master.
fn default_name(invitation: &Invitation) -> String {
    let address = invitation.masters[0].endpoint.trim_start_matches("tcp://");
    address
        .rsplit_once(':')
        .and_then(|(host, _)| parse_cluster_name(host).ok())
        .unwrap_or_else(|| "cluster".into())
}

fn logged_in(account: &str, dir: &Path, context: &Context) -> String {
    let use_it = match context.cluster {
        Some(_) => format!(". To use it: export ZG_CLUSTER={}", quoted(dir)),
        None => String::new(),
    };
    format!("you are {account} on this cluster{use_it}\n")
}

/// Prints the account of this client, its cluster, and what it uses of its limits.
pub fn whoami(context: &Context) -> CommandResult {
    let dir = Cluster::find(context.cluster.as_deref())?;
    let masters: Vec<String> = Cluster::load(&dir)?
        .masters
        .into_iter()
        .map(|master| master.endpoint)
        .collect();
    let record = context.connect()?.ask(&GetOwnAccount)?;
    let name = record.account.name();
    let value = json!({ "account": name, "is_operator": name.is_none(), "cluster": dir.to_string_lossy(), "masters": masters, "limits": uses_json(&record.uses) });
    context.output.value("caller", value, || {
        let name = name.unwrap_or("an operator");
        format!(
            "{name}\ncluster: {} ({})\n\n{}",
            quoted(&dir),
            masters.join(", "),
            uses_text(&context.output, &record.uses)
        )
    });
    Ok(0)
}
