//! The ledger commands: `zg task`, the subcommands of `zg ledger`, and the offer commands of `zg
//! node`.
//!
//! Each command is a line in `table.rs`, and has the arguments of its action in `ledger::action`.

mod argument;
mod letter;
mod meet;
pub mod signing_account;
mod table;

use std::marker::PhantomData;

use clap::error::ErrorKind;
use clap::{Arg, ArgMatches, Command, FromArgMatches, Subcommand};
use client::cluster::key;
use client::report::Failure;
use client::{Cluster, Connection, escaped};
use launch::layout::OPERATOR;
use ledger::{Kind, Name, Reply, action};
use serde_json::{Map, Value, json};
use terminal::context::{CommandResult, Context};

use crate::ui::ids;
use crate::ui::json_text::{self, plain};
use signing_account::{SigningAccount, register};
use table::{CommandGroup, CommandSpec, GROUPS, List, OF_NODES, OF_TASKS, Operation, Show};

/// The environment variable that names the account that signs.
const ACCOUNT_VARIABLE: &str = "ZG_ACCOUNT";

/// A ledger command as given on the command line. `P` is its position in the command tree.
pub struct LedgerSubcommand<P> {
    spec: &'static CommandSpec,
    matches: ArgMatches,
    place: PhantomData<P>,
}

/// A position in the command tree, with the ledger commands that appear there.
pub trait CommandPlace {
    const GROUPS: &[CommandGroup] = &[];
    const COMMANDS: &[CommandSpec] = &[];
}

pub struct BelowTask;
pub struct BelowLedger;
pub struct BelowNode;

impl CommandPlace for BelowTask {
    const COMMANDS: &[CommandSpec] = &OF_TASKS;
}

impl CommandPlace for BelowLedger {
    const GROUPS: &[CommandGroup] = &GROUPS;
}

impl CommandPlace for BelowNode {
    const COMMANDS: &[CommandSpec] = &OF_NODES;
}

impl CommandGroup {
    fn command(&self) -> Command {
        let command = Command::new(self.name)
            .about(self.about)
            .subcommand_required(true)
            .arg_required_else_help(true);
        command.subcommands(self.commands.iter().map(CommandSpec::command))
    }
}

impl CommandSpec {
    fn command(&self) -> Command {
        let command = Command::new(self.name).about(self.about).args(self.args());
        let command = match self.operation {
            Operation::OpenAccount => command.visible_alias("new"),
            Operation::Act(Kind::CreateTask) => command.visible_alias("register"),
            Operation::Act(Kind::RegisterReservation) => command.visible_alias("create"),
            List("reservations", ..) => command.visible_alias("reservation_list"),
            Show("reservations/{reservation}") => command.visible_alias("reservation_get"),
            List("reservations/workloads", ..) => command.visible_alias("workloads_list"),
            Show("reservations/workloads/{workload}") => command.visible_alias("workload_get"),
            _ => command,
        };

        let action = Kind::ALL
            .iter()
            .find(|(kind, _)| matches!(self.operation, Operation::Act(own) if own == *kind));
        // The action's name is an alias.
        let command = match action.filter(|(_, name)| *name != self.name) {
            Some((_, name)) => command.visible_alias(*name),
            None => command,
        };
        if !self.has_signer() {
            return command;
        }
        let help = "Account that signs [default: $ZG_ACCOUNT, or your own]";
        command.arg(Arg::new("as").long("as").value_name("ACCOUNT").help(help))
    }
}

impl<P: CommandPlace> Subcommand for LedgerSubcommand<P> {
    fn augment_subcommands(command: Command) -> Command {
        command.subcommands(
            P::GROUPS
                .iter()
                .map(CommandGroup::command)
                .chain(P::COMMANDS.iter().map(CommandSpec::command)),
        )
    }

    fn augment_subcommands_for_update(command: Command) -> Command {
        Self::augment_subcommands(command)
    }

    fn has_subcommand(name: &str) -> bool {
        P::GROUPS.iter().any(|group| group.name == name)
            || P::COMMANDS.iter().any(|spec| spec.name == name)
    }
}

impl<P: CommandPlace> FromArgMatches for LedgerSubcommand<P> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let (commands, matches) = match matches.subcommand() {
            Some((name, inner))
                if let Some(group) = P::GROUPS.iter().find(|group| group.name == name) =>
            {
                (group.commands, inner)
            }
            _ => (P::COMMANDS, matches),
        };
        let found = matches.subcommand().and_then(|(name, matches)| {
            let spec = commands.iter().find(|known| known.name == name)?;
            Some(Self {
                spec,
                matches: matches.clone(),
                place: PhantomData,
            })
        });
        found.ok_or_else(|| clap::Error::new(ErrorKind::MissingSubcommand))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl<P> LedgerSubcommand<P> {
    pub fn execute(self, context: &Context) -> CommandResult {
        let signer = self.signer(context);
        let arguments = self.spec.values(&self.matches, &signer);
        match self.spec.operation {
            Operation::OpenAccount => open_account(context, arguments),
            Operation::Act(Kind::SetRoles) if !arguments.contains_key("roles") => {
                show(context, "accounts/{account}", &arguments)
            }
            Operation::Quote => quote(context, parse_name(&signer)?, &arguments),
            Operation::Act(kind) => act(context, kind, parse_name(&signer)?, arguments),
            Operation::Meet => meet::meet(context, parse_name(&signer)?, &arguments),
            Operation::Show(path) => show(context, path, &arguments),
            Operation::List(path, _, columns) => {
                list(context, self.spec.name, path, columns, &arguments)
            }
        }
    }

    /// The name of the account that signs.
    fn signer(&self, context: &Context) -> String {
        let own = || {
            let cluster = Cluster::load(&Cluster::find(context.cluster.as_deref()).ok()?).ok()?;
            own_account(&cluster).map(|name| name.to_string())
        };
        let option = self
            .spec
            .has_signer()
            .then(|| self.matches.get_one::<String>("as").cloned())
            .flatten();
        let variable = || {
            std::env::var(ACCOUNT_VARIABLE)
                .ok()
                .filter(|name| !name.is_empty())
        };
        option
            .or_else(variable)
            .or_else(own)
            .unwrap_or_else(|| OPERATOR.to_owned())
    }
}

/// Returns the ledger account of an invited user, which is derived from the name in the user's
/// certificate. `None` for operators.
pub fn own_account(cluster: &Cluster) -> Option<Name> {
    let name = Name::of(cluster.certificate.name()?.parse().ok()?);
    // Operators sign with the key of the account `operator`, whatever the name in their
    // certificate.
    let is_operator = key::path_of(&cluster.dir, OPERATOR.parse().ok()?).exists();
    (key::path_of(&cluster.dir, name).exists() || !is_operator).then_some(name)
}

pub fn parse_name(text: &str) -> Result<Name, Failure> {
    match text.parse() {
        Ok(account) => Ok(Name::of(account)),
        Err(_) => text
            .parse()
            .map_err(|rejection| Failure::from(rejection).exit(2)),
    }
}

fn open_account(context: &Context, arguments: Map<String, Value>) -> CommandResult {
    let name = parse_name(&plain(&arguments["account"]))?;
    let value = register(&mut context.connect()?, name, arguments)?;
    context.output.value("account", value.clone(), || {
        let [tid, pubkey, path] = ["tid", "pubkey", "key"].map(|name| plain(&value[name]));
        format!("account {name}, number {tid}, public key {pubkey}\nsecret key: {path}")
    });
    Ok(0)
}

fn act(context: &Context, kind: Kind, name: Name, arguments: Map<String, Value>) -> CommandResult {
    let mut connection = context.connect()?;
    let account = SigningAccount::open(&mut connection, name)?;
    let reply = account.act(&mut connection, kind, arguments)?;
    let Reply {
        is_replayed,
        height,
        epoch,
        seq,
        outcome,
    } = reply;
    let result = action::result(kind, &outcome?)?;
    // If no worker fits a purchase, the ledger accepts the command but creates no agreement, and
    // returns a reason.
    let is_refused = result["reason"]
        .as_str()
        .is_some_and(|reason| !reason.is_empty());

    let value = json!({
        "ok": true, "height": height, "epoch": epoch, "seq": seq, "replayed": is_replayed, "result": result,
    });
    context.output.object(value, || match kind {
        // The offer has been made, even if it cannot be read back.
        Kind::OfferNode | Kind::RegisterMarketWorker => {
            describe_offer(&mut connection, name, &result["index"]).unwrap_or_else(|| "done".into())
        }
        _ if result == json!({}) => "done".into(),
        _ => json_text::lines(&result),
    });

    if kind == Kind::BuyContract && !is_refused {
        let agreement = plain(&result["address"]);
        // Ask the workers for their endpoints. The purchase is valid even if these requests are
        // lost, and `zg ledger market meet` sends them again.
        let _ = meet::endpoint_requests(&mut connection, &account, &agreement)
            .and_then(|requests| meet::send(&mut connection, &requests));
        context.output.note(&format!(
            "to get the workers' endpoints: zg ledger market meet {agreement} --as {name}"
        ));
    }
    Ok(is_refused.into())
}

/// Describes the seller's offer with this index: which accounts it serves, and at what price.
fn describe_offer(connection: &mut Connection, seller: Name, index: &Value) -> Option<String> {
    let path = format!("market/workers?account={seller}");
    let offers = connection.view_all(&path).ok()?;
    let offer = offers.iter().find(|offer| offer["index"] == *index)?;

    // The ledger has only a hash of the name of an account's project.
    let projects = connection.list(wire::query::ListProjects::default()).ok()?;
    let mut buyers = Vec::new();
    for id in offer["to"].as_array()?.iter().map(plain) {
        let mut names = projects.iter().map(|project| project.name);
        let project = names.find(|name| Name::of(*name).to_string() == id);
        buyers.push(project.map_or(id, |name| name.to_string()));
    }
    let buyers = if buyers.is_empty() {
        "everybody".into()
    } else {
        buyers.join(", ")
    };

    let node = plain(&offer["node"]);
    let price = plain(&offer["cpu_price"]);
    Some(format!("{node} is offered to {buyers} for {price}"))
}

fn show(context: &Context, path: &str, arguments: &Map<String, Value>) -> CommandResult {
    let value = context.connect()?.view(&fill(path, arguments))?.body;
    let what = path
        .split("/{")
        .next()
        .and_then(|path| path.rsplit('/').next())
        .unwrap_or(path);
    let what = if path.contains('{') {
        what.trim_end_matches('s')
    } else {
        what
    };
    context
        .output
        .value(what, value.clone(), || json_text::lines(&value));
    Ok(0)
}

fn list(
    context: &Context,
    verb: &str,
    path: &str,
    columns: &str,
    arguments: &Map<String, Value>,
) -> CommandResult {
    let rows = context
        .connect()?
        .view_all(&with_filters(path, arguments))?;
    let what = path.rsplit('/').next().unwrap_or(path);
    let columns: Vec<&str> = columns.split_whitespace().collect();
    context.output.value(what, rows.clone().into(), || {
        // These rows are amounts, which have no ids.
        if matches!(verb, "balances" | "history" | "earnings" | "jobs") {
            json_text::table(&context.output, &columns, &rows)
        } else {
            ids::or_json_table(&context.output, &columns, &rows)
        }
    });
    Ok(0)
}

fn quote(context: &Context, client: Name, arguments: &Map<String, Value>) -> CommandResult {
    let mut arguments = arguments.clone();
    arguments.insert("client".into(), client.to_string().into());
    let value = context
        .connect()?
        .view(&with_filters("market/quote", &arguments))?
        .body;
    context
        .output
        .value("quote", value.clone(), || json_text::lines(&value));
    Ok(0)
}

/// Fills in a path, and adds the other arguments as its parameters.
fn with_filters(path: &str, arguments: &Map<String, Value>) -> String {
    let filters = arguments
        .iter()
        .filter(|(name, _)| !path.contains(&format!("{{{name}}}")));
    let filters: Vec<String> = filters
        .map(|(name, value)| format!("{name}={}", escaped(&plain(value))))
        .collect();
    let query = if filters.is_empty() {
        String::new()
    } else {
        format!("?{}", filters.join("&"))
    };
    format!("{}{query}", fill(path, arguments))
}

/// Replaces the names in braces by the values of the arguments.
fn fill(path: &str, arguments: &Map<String, Value>) -> String {
    arguments
        .iter()
        .fold(path.to_owned(), |path, (name, value)| {
            path.replace(&format!("{{{name}}}"), &escaped(&plain(value)))
        })
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use ledger::action::text::hex;

    use super::*;

    #[derive(Parser)]
    struct TestCli {
        #[command(subcommand)]
        command: LedgerSubcommand<BelowLedger>,
    }

    /// Parses a line in which single quotes protect spaces.
    fn parse(line: &str) -> Result<LedgerSubcommand<BelowLedger>, clap::Error> {
        let parts = line.split('\'').enumerate();
        let words = parts.flat_map(|(place, part)| match place % 2 {
            0 => part.split_whitespace().collect(),
            _ => vec![part],
        });
        TestCli::try_parse_from(std::iter::once("zg").chain(words)).map(|cli| cli.command)
    }

    /// Returns the arguments of a command line that is signed by alice.
    fn arguments_of(line: &str) -> Value {
        let LedgerSubcommand { spec, matches, .. } =
            parse(line).unwrap_or_else(|error| panic!("{line}: {error}"));
        spec.values(&matches, "alice").into()
    }

    #[test]
    fn every_action_has_a_command() {
        let commands = || {
            GROUPS
                .iter()
                .flat_map(|group| group.commands)
                .chain(&OF_NODES)
                .chain(&OF_TASKS)
        };
        for (kind, name) in Kind::ALL {
            let count = commands()
                .filter(|spec| matches!(spec.operation, Operation::Act(own) if own == kind))
                .count();
            // `PayProtocol` has no command, because only the jobs contract calls it.
            assert_eq!(count > 0, kind != Kind::PayProtocol, "{name}");
        }
    }

    #[test]
    fn a_command_line_becomes_the_arguments_of_its_action() {
        for (line, arguments) in [
            (
                "account transfer bob '12.3456 ZIG' --memo 'thanks ✓'",
                json!({"contract":"zgtoken","from":"alice","to":"bob","quantity":"12.3456 ZIG","memo":"thanks ✓"}),
            ),
            (
                "account grant clusterreg",
                json!({"account":"alice","code":"clusterreg"}),
            ),
            (
                "account roles bob worker storage",
                json!({"account":"bob","roles":["worker","storage"]}),
            ),
            ("account roles bob", json!({"account":"bob"})),
            ("account info", json!({"account":"alice"})),
            (
                "account token ZIG",
                json!({"contract":"zgtoken","symbol":"ZIG"}),
            ),
            (
                "protocol add 'Pi ⅔' '500.0000 ZIG' --datadir hdfs:///pi --dispatcher-pay '0.1 ZIG/cpu-hour' --pay '0.5 ZIG/cpu-hour'",
                json!({"title":"Pi ⅔","owner":"alice","researcher":"alice","datadir":"hdfs:///pi","fundaccount":"alice","fund":"500.0000 ZIG","tokencontract":"zgtoken","dispatcher_pay":"0.1 ZIG/cpu-hour","pay":"0.5 ZIG/cpu-hour"}),
            ),
            ("protocol list --owner bob", json!({"owner":"bob"})),
            (
                "contract start workloadmanager",
                json!({"name":"workloadmanager"}),
            ),
            (
                "contract newjob alice bob 250",
                json!({"researcher":"alice","worker":"bob","time":"250"}),
            ),
            (
                "contract payout bob worker --researcher dora",
                json!({"owner":"alice","funder":"alice","researcher":"dora","contributor":"bob","type":"worker"}),
            ),
            (
                "market buy 40 400 --redundancy 2 --workers bob,dora",
                json!({"redundancy":"2","length":"40","value":"400","workers":["bob","dora"]}),
            ),
            (
                "market workers --idle --max-price 3",
                json!({"max_price":"3","idle":true}),
            ),
            ("market meet", json!({})),
            (
                "market meet 0xe7 --endpoint tcp://10.0.0.5:7021",
                json!({"agreement":"0xe7","endpoint":"tcp://10.0.0.5:7021"}),
            ),
            (
                "reservation set-result 7-1 VOLUME OK",
                json!({"global_workload_id":"7-1","category":"VOLUME","state":"OK"}),
            ),
            ("reservation create -", json!({"json":"-"})),
            ("reservation sign-farmer 7", json!({"reservation_id":"7"})),
        ] {
            assert_eq!(arguments_of(line), arguments, "{line}");
        }
        for line in [
            "account transfer bob",
            "account roles bob king",
            "reservation set-result 7-1 VOLUME maybe",
            "account",
            "market buy",
        ] {
            assert_eq!(
                parse(line).err().map(|error| error.exit_code()),
                Some(2),
                "{line}"
            );
        }
    }

    #[test]
    fn encoded_arguments_match_their_test_vectors() {
        let line = "protocol add 'Pi ⅔' '500.0000 ZIG' --datadir hdfs:///pi --dispatcher-pay '0.1 ZIG/cpu-hour' --pay '0.5 ZIG/cpu-hour'";
        let packed = |kind, line| {
            hex(&action::encode(kind, arguments_of(line).as_object().unwrap()).unwrap())
        };
        let protocol = "06000000506920e285940000000000855c340000000000855c340a000000686466733a2f2f2f70690000000000855c34404b4c0000000000045a494700000000000000602a4833fb0100000000000000015a4947000000000500000000000000015a494700000000";
        assert_eq!(packed(Kind::AddProtocol, line), protocol);
        let purchase = "0200000028000000000000009001000000000000000000000000000000";
        assert_eq!(
            packed(Kind::BuyContract, "market buy 40 400 --redundancy 2"),
            purchase
        );
    }

    #[test]
    fn every_argument_has_a_help_text() {
        for group in &GROUPS {
            for spec in group.commands {
                for arg in spec.args() {
                    assert!(
                        arg.get_help()
                            .is_some_and(|help| !help.to_string().is_empty()),
                        "{} {arg}",
                        spec.name
                    );
                }
            }
        }
    }

    #[test]
    fn arguments_in_paths_are_escaped() {
        let arguments = json!({"owner":"bob","researcher":"a/b?c"});
        assert_eq!(
            fill(
                "protocols/{owner}/{researcher}",
                arguments.as_object().unwrap()
            ),
            "protocols/bob/a%2Fb%3Fc"
        );
        assert_eq!(escaped("é &"), "%C3%A9%20%26");
    }
}
