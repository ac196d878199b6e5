//! `zg project`: the names that jobs are charged to, their funds, and the workers of others that they pay.

use clap::{Args, Subcommand};
use client::Connection;
use client::usage::name_in_ledger;
use ledger::{Kind, MarketRules, Name};
use serde_json::{Value, json};
use wire::AccountId;
use wire::query::ListProjects;
use wire::usage::{ProjectRecord, ProjectStep};

use super::context::{CommandResult, Context};
use super::failure::Failure;
use super::json_text::{self, plain};
use super::ledger::perform;
use super::output::{Output, fields};

#[derive(Subcommand)]
pub enum ProjectCommand {
    /// Create a project; its members charge jobs to it with --project
    Add {
        /// Its name, which no account has
        name: AccountId,
        /// Other accounts that may charge it
        #[arg(long = "member", value_name = "ACCOUNT", value_delimiter = ',')]
        members: Vec<AccountId>,
        /// Its owner; only operators can name another account [default: your own]
        #[arg(long, value_name = "ACCOUNT")]
        owner: Option<AccountId>,
    },
    /// List all projects
    List,
    /// Show a project, its fund, and the workers that are offered to it or admitted
    Info {
        /// The project
        name: AccountId,
    },
    /// Let an account charge jobs to a project
    AddMember(ProjectMember),
    /// Stop an account from charging new jobs to a project
    RemoveMember(ProjectMember),
    /// Remove a project; its usage stays, and its name cannot be used again
    Remove {
        /// The project
        name: AccountId,
    },
    /// Give a project a fund, or add money to it; from then on its jobs are paid
    #[command(after_help = "Example:\n  zg project fund primes '50 ZIG' --pay '1 ZIG/cpu-hour'")]
    Fund {
        /// The project
        name: AccountId,
        /// Money to lock, e.g. '50 ZIG'
        amount: String,
        #[command(flatten)]
        terms: FundTerms,
    },
    /// Let a worker that is offered to a project run its jobs, and see their inputs
    Admit {
        #[command(flatten)]
        worker: OfferedWorker,
        /// Number of its CPUs that are used and paid for [default: all]
        #[arg(long, value_name = "N")]
        cpus: Option<u32>,
    },
    /// Stop a worker from running the jobs of a project, at once
    Dismiss(OfferedWorker),
}

#[derive(Args)]
pub struct ProjectMember {
    /// The project
    name: AccountId,
    /// Name of the account
    account: AccountId,
}

/// The settings of a new fund.
#[derive(Args, Default, PartialEq)]
pub struct FundTerms {
    /// Pay for each hour that a CPU is held, e.g. '1 ZIG/cpu-hour'; required for a new fund
    #[arg(long, value_name = "RATE")]
    pay: Option<String>,
    /// Additional pay for the cluster, which assigns the work
    #[arg(long, value_name = "RATE")]
    dispatcher_pay: Option<String>,
    /// Pay only when `zg ledger contract payout` is called, instead of every minute
    #[arg(long)]
    pay_by_hand: bool,
    /// URL of the data, or id of a stored directory; its jobs find it at `datadir`
    #[arg(long, value_name = "URL")]
    datadir: Option<String>,
}

#[derive(Args)]
pub struct OfferedWorker {
    /// The project
    name: AccountId,
    /// Name or node_id of the worker; ACCOUNT/NAME if several accounts have such a worker
    node: String,
}

impl ProjectCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let name = match self {
            Self::List => return list(connection, &context.output),
            Self::Info { name } => name,
            Self::Add {
                name,
                members,
                owner,
            } => {
                let owner = owner.map_or_else(|| connection.own_account(), Ok)?;
                connection.change_project(name, ProjectStep::Create(owner))?;
                for member in members {
                    connection.change_project(name, ProjectStep::AddMember(member)).map_err(|error| {
                        let hint = format!("The project exists. Add its members: zg project add-member {name} NAME");
                        Failure::from(error).hint(hint)
                    })?;
                }
                name
            }
            Self::AddMember(ProjectMember { name, account }) => connection
                .change_project(name, ProjectStep::AddMember(account))
                .map(|_| name)?,
            Self::RemoveMember(ProjectMember { name, account }) => connection
                .change_project(name, ProjectStep::RemoveMember(account))
                .map(|_| name)?,
            Self::Remove { name } => {
                connection.change_project(name, ProjectStep::Remove)?;
                context
                    .output
                    .value("project", name.to_string().into(), || {
                        format!("project {name} is removed")
                    });
                return Ok(0);
            }
            Self::Fund {
                name,
                amount,
                terms,
            } => fund(connection, name, &amount, terms).map(|()| name)?,
            Self::Admit { worker, cpus } => {
                let offers = offers_to(connection, worker.name)?;
                let mut arguments = worker.arguments(connection, &offers, "is offered to")?;
                arguments["cpus"] = cpus.into();
                perform(connection, Kind::RegisterWorker, arguments).map(|_| worker.name)?
            }
            Self::Dismiss(worker) => {
                let admitted = connection
                    .fund_of(worker.name)?
                    .and_then(|fund| fund["admitted"].as_array().cloned());
                let arguments = worker.arguments(
                    connection,
                    &admitted.unwrap_or_default(),
                    "was admitted by",
                )?;
                perform(connection, Kind::DeleteWorker, arguments).map(|_| worker.name)?
            }
        };
        info(connection, &context.output, name)
    }
}

impl OfferedWorker {
    /// Finds the worker among the rows of a view, and returns the arguments that name it in the jobs contract.
    fn arguments(
        &self,
        connection: &mut Connection,
        rows: &[Value],
        relation: &str,
    ) -> Result<Value, Failure> {
        let Self { name, node } = self;
        let owner = find(connection, *name)?.owner;
        if connection.own_account()? != owner {
            return Err(Failure::new(
                wire::ErrorCode::NotAllowed,
                format!("only {owner} chooses the workers of project {name}"),
            ));
        }
        if connection.fund_of(*name)?.is_none() {
            return Err(Failure::usage(format!("project {name} has no fund"))
                .hint("Give it one: zg project fund"));
        }
        let is_named = |row: &&Value| {
            let own = plain(&row["node"]);
            [
                plain(&row["node_id"]),
                format!("{}/{own}", plain(&row["account"])),
                own,
            ]
            .contains(node)
        };
        match rows.iter().filter(is_named).collect::<Vec<_>>()[..] {
            [row] => Ok(
                json!({ "worker": row["account"], "researcher": Name::of(*name).to_string(), "node": row["node_id"] }),
            ),
            [] => {
                let message = format!("no worker '{node}' {relation} project {name}");
                Err(Failure::new(wire::ErrorCode::NodeUnknown, message)
                    .hint(format!("See: zg project info {name}")))
            }
            _ => Err(
                Failure::usage(format!("several workers are called '{node}'"))
                    .hint("Use ACCOUNT/NAME, or its node_id"),
            ),
        }
    }
}

fn find(connection: &mut Connection, name: AccountId) -> Result<ProjectRecord, Failure> {
    let missing = || Failure::from(client::ClientError::NotFound(format!("no project {name}")));
    connection
        .project(name)?
        .ok_or_else(|| missing().hint("See: zg project list"))
}

fn offers_to(connection: &mut Connection, project: AccountId) -> Result<Vec<Value>, Failure> {
    Ok(connection.view_all(&format!("market/workers?to={}", Name::of(project)))?)
}

fn fund(
    connection: &mut Connection,
    name: AccountId,
    amount: &str,
    terms: FundTerms,
) -> Result<(), Failure> {
    let project = find(connection, name)?;
    let (owner, researcher) = (
        name_in_ledger(project.owner).to_string(),
        Name::of(name).to_string(),
    );
    if connection.fund_of(name)?.is_some() {
        if terms != FundTerms::default() {
            let hint = format!(
                "Leave out the options. To change them, first run: zg ledger protocol remove {name}"
            );
            return Err(Failure::usage(format!("project {name} already has a fund")).hint(hint));
        }
        return perform(
            connection,
            Kind::FundProtocol,
            json!({ "owner": owner, "researcher": researcher, "quantity": amount }),
        )
        .map(drop);
    }
    if connection.own_account()? != project.owner {
        return Err(Failure::new(
            wire::ErrorCode::NotAllowed,
            format!(
                "only {} can give project {name} its first fund",
                project.owner
            ),
        ));
    }
    let missing =
        || Failure::usage("a new fund needs --pay").hint("For example: --pay '1 ZIG/cpu-hour'");
    let mut arguments = json!({
        "title": name.to_string(),
        "owner": owner,
        "researcher": researcher,
        "datadir": terms.datadir.unwrap_or_default(),
        "fundaccount": owner,
        "fund": amount,
        "tokencontract": MarketRules::default().token.0.to_string(),
        "pay": terms.pay.ok_or_else(missing)?,
        "pay_by_hand": terms.pay_by_hand,
    });
    if let Some(rate) = terms.dispatcher_pay {
        arguments["dispatcher_pay"] = rate.into();
    }
    perform(connection, Kind::AddProtocol, arguments).map(drop)
}

fn project_json(project: &ProjectRecord) -> Value {
    json!({
        "name": project.name.to_string(),
        "owner": project.owner.name().unwrap_or(ledger::OPERATOR_ACCOUNT),
        "members": project.members.iter().map(AccountId::to_string).collect::<Value>(),
    })
}

fn list(connection: &mut Connection, output: &Output) -> CommandResult {
    let rows: Vec<Value> = connection
        .list(ListProjects::default())?
        .iter()
        .map(project_json)
        .collect();
    output.value("projects", rows.clone().into(), || {
        json_text::table(output, &["name", "owner", "members"], &rows)
    });
    Ok(0)
}

fn info(connection: &mut Connection, output: &Output, name: AccountId) -> CommandResult {
    let mut project = project_json(&find(connection, name)?);
    let fund = connection.fund_of(name)?;
    let mut workers = fund
        .as_ref()
        .and_then(|fund| fund["admitted"].as_array().cloned())
        .unwrap_or_default();
    let offers = if fund.is_some() {
        offers_to(connection, name)?
    } else {
        Vec::new()
    };
    for offer in offers {
        match workers
            .iter_mut()
            .find(|worker| worker["node_id"] == offer["node_id"])
        {
            Some(worker) => worker["cpu_price"] = offer["cpu_price"].clone(),
            None => {
                let copied = ["node", "node_id", "account", "cpus", "cpu_price"]
                    .map(|field| (field, offer[field].clone()));
                workers.push(
                    copied
                        .into_iter()
                        .chain([("state", "offered".into())])
                        .collect(),
                );
            }
        }
    }
    project["fund"] = fund.into();
    project["workers"] = workers.clone().into();
    output.value("project", project.clone(), || {
        let mut lines = vec![
            ("project", name.to_string()),
            ("owner", plain(&project["owner"])),
        ];
        let members: Vec<String> = project["members"]
            .as_array()
            .into_iter()
            .flatten()
            .map(plain)
            .collect();
        lines.push(("members", members.join(", ")));
        let of_fund = ["fund", "owed", "pay"].map(|field| (field, plain(&project["fund"][field])));
        lines.extend(of_fund.into_iter().filter(|_| !project["fund"].is_null()));
        let columns = ["node", "account", ">cpus", ">cpu_price", "state"];
        let table = if workers.is_empty() {
            String::new()
        } else {
            json_text::table(output, &columns, &workers)
        };
        format!("{}\n\n{table}", fields(&lines).trim_end())
            .trim_end()
            .to_owned()
    });
    Ok(0)
}
