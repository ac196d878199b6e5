//! `zg project info`.

use clap::Args;
use client::Connection;
use client::report::Failure;
use ledger::Name;
use serde_json::{Value, json};
use terminal::context::{CommandResult, Context};
use terminal::output::{Output, fields};
use wire::AccountId;
use wire::usage::ProjectRecord;

use crate::ui::json_text::{self, plain};

/// Show a project, its fund, and its offered and admitted workers
#[derive(Args)]
pub struct InfoCommand {
    /// Name of the project
    #[arg(value_parser = AccountId::from_project)]
    name: AccountId,
}

impl InfoCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let name = connection.full_project_name(self.name)?;
        print_project(connection, &context.output, name)
    }
}

pub fn print_project(
    connection: &mut Connection,
    output: &Output,
    name: AccountId,
) -> CommandResult {
    let mut project = project_json(&find_project(connection, name)?);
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

pub fn find_project(
    connection: &mut Connection,
    name: AccountId,
) -> Result<ProjectRecord, Failure> {
    let missing = || Failure::from(client::ClientError::NotFound(format!("no project {name}")));
    connection
        .project(name)?
        .ok_or_else(|| missing().hint("See: zg project list"))
}

pub fn offers_to(connection: &mut Connection, project: AccountId) -> Result<Vec<Value>, Failure> {
    Ok(connection.view_all(&format!("market/workers?to={}", Name::of(project)))?)
}

pub fn project_json(project: &ProjectRecord) -> Value {
    json!({
        "name": project.name.to_string(),
        "owner": project.owner.name().unwrap_or(ledger::OPERATOR_ACCOUNT),
        "members": project.members.iter().map(AccountId::to_string).collect::<Value>(),
    })
}
