//! Command-line arguments of ledger commands, generated from the arguments of their actions in `ledger::action`.

use clap::builder::PossibleValuesParser;
use clap::{Arg, ArgAction, ArgMatches};
use ledger::action::{Field, ROLES, Type};
use serde_json::{Map, Value};

use super::table::{CommandSpec, Operation};

/// The contract of the market's token.
const TOKEN_CONTRACT: &str = "zgtoken";

/// Stands for an empty list of roles.
const NO_ROLE: &str = "none";

/// The value of an argument that is not given.
enum ArgumentDefault {
    /// The account that signs.
    Signer,
    Fixed(&'static str),
    /// Computed when the command is signed.
    Computed,
    /// The type's own default. Without one the argument is required.
    None,
}

fn common_default(name: &str) -> ArgumentDefault {
    match name {
        "account" | "from" | "issuer" | "owner" | "researcher" | "funder" | "fundaccount" => ArgumentDefault::Signer,
        "contract" | "tokencontract" => ArgumentDefault::Fixed(TOKEN_CONTRACT),
        "tid" | "customer_tid" | "signature" | "customer_signature" | "sequence" => ArgumentDefault::Computed,
        _ => ArgumentDefault::None,
    }
}

/// The argument's id in clap, which the usage line shows for positional arguments.
fn id(name: &str) -> String {
    match name {
        "json" | "content" => "FILE".to_owned(),
        "file" => "STORED".to_owned(),
        "node_uuid" => "NODE".to_owned(),
        _ => name.trim_start_matches("global_").trim_end_matches("_id").to_uppercase(),
    }
}

impl CommandSpec {
    /// Positional arguments of an action and filters of a list have no default.
    fn default_of(&self, name: &str) -> ArgumentDefault {
        match self.operation {
            Operation::List(..) if !self.is_in_path(name) => ArgumentDefault::None,
            _ if self.position(name).is_some() => ArgumentDefault::None,
            _ => common_default(name),
        }
    }

    fn is_in_path(&self, name: &str) -> bool {
        self.path_arguments().any(|(argument, _)| argument == name)
    }

    fn position(&self, name: &str) -> Option<usize> {
        self.positional.split_whitespace().position(|positional| positional == name)
    }

    fn is_positional(&self, name: &str) -> bool {
        let is_fixed = matches!(common_default(name), ArgumentDefault::Fixed(_));
        self.position(name).is_some() || self.is_in_path(name) && !is_fixed
    }

    /// True if the command signs something, or if an argument defaults to the signing account.
    pub fn has_signer(&self) -> bool {
        let is_signer = |(name, _): &Field| matches!(self.default_of(name), ArgumentDefault::Signer);
        matches!(self.operation, Operation::Act(_) | Operation::Meet) || self.arguments().iter().any(is_signer)
    }

    pub fn args(&self) -> Vec<Arg> {
        let mut arguments = self.arguments();
        arguments.sort_by_key(|(name, _)| self.position(name));
        arguments.iter().map(|field| self.arg(field)).collect()
    }

    fn arg(&self, (name, of): &Field) -> Arg {
        let default = self.default_of(name);
        let is_required = matches!(default, ArgumentDefault::None) && of.default().is_none();
        let mut help = help(name, of).to_owned();
        match default {
            ArgumentDefault::Signer => help += " [default: the signing account]",
            ArgumentDefault::Fixed(value) => help += &format!(" [default: {value}]"),
            ArgumentDefault::Computed | ArgumentDefault::None => {}
        }
        let arg = Arg::new(id(name)).help(help).required(is_required);
        let arg = if self.is_positional(name) { arg } else { arg.long(name.replace('_', "-")) };
        match of {
            Type::Flag => arg.action(ArgAction::SetTrue),
            Type::Word(words) => arg.value_parser(PossibleValuesParser::new(*words)).ignore_case(true),
            Type::Roles if self.is_positional(name) => {
                let words = ROLES.into_iter().chain([NO_ROLE]);
                arg.value_parser(PossibleValuesParser::new(words)).value_delimiter(',').num_args(1..)
            }
            Type::Roles => arg.value_parser(ROLES).value_delimiter(','),
            // The words of a command may contain commas and begin with '-'.
            Type::List(_) if self.is_positional(name) => {
                arg.num_args(1..).trailing_var_arg(true).allow_hyphen_values(true)
            }
            Type::List(_) => arg.value_delimiter(','),
            Type::Pairs => arg.value_name("NAME=VALUE").action(ArgAction::Append),
            _ => arg,
        }
    }

    /// The values of the arguments by name, with the defaults that are known before signing.
    pub fn values(&self, matches: &ArgMatches, signer: &str) -> Map<String, Value> {
        let given = |(name, of): &Field| match of {
            Type::Flag => matches.get_flag(&id(name)).then_some(Value::Bool(true)),
            Type::List(_) | Type::Roles => {
                let words = matches.get_many::<String>(&id(name));
                words.map(|words| words.map(String::as_str).filter(|word| *word != NO_ROLE).collect())
            }
            Type::Pairs => matches.get_many::<String>(&id(name)).map(|pairs| {
                let pair = |pair: &String| {
                    let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
                    (name.to_owned(), Value::from(value))
                };
                Value::Object(pairs.map(pair).collect())
            }),
            _ => matches.get_one::<String>(&id(name)).map(String::as_str).map(Value::from),
        };
        let default = |name| match self.default_of(name) {
            ArgumentDefault::Signer => Some(signer.into()),
            ArgumentDefault::Fixed(value) => Some(value.into()),
            ArgumentDefault::Computed | ArgumentDefault::None => None,
        };
        let value = |field: &Field| Some((field.0.to_owned(), given(field).or_else(|| default(field.0))?));
        self.arguments().iter().filter_map(value).collect()
    }
}

fn help(name: &str, of: &Type) -> &'static str {
    match name {
        "account" => "Name of the account",
        "agreement" => "Address of the agreement, 0x…",
        "app_type" => "Kind of work",
        "category" => "Kind of workload",
        "client" => "Account that bought the agreement",
        "command" => "Command to run in the image [default: the image's own]",
        "code" => "Account of the contract, e.g. clusterreg",
        "content" => "Content of the stored file; - reads standard input",
        "contract" | "tokencontract" => "Contract of the currency token",
        "contributor" => "Account to pay",
        "cpu" => "Number of cores",
        "customer" => "Account that pays",
        "customer_signature" => {
            "Signature of the customer under the canonical JSON, if another account signs the command"
        }
        "customer_tid" => "Number of the customer's account, if another account signs the command",
        "data_json" => "Further data, a JSON object",
        "datadir" => "Location of the data",
        "description" => "Description of the account",
        "digest" => "Hash, 64 hex digits",
        "dispatcher" => "Account of the dispatcher",
        "dispatcher_pay" => "Pay for the load balancer that assigns the work, in addition, e.g. '0.1 ZIG/cpu-hour'",
        "dtport" => "Port for data",
        "email" => "Email address",
        "endpoint" => "Endpoint of this worker, e.g. tcp://10.0.0.5:7021",
        "epoch" => "List only entries created after this time, in seconds since 1970",
        "error" => "Error message",
        "expires" => "Expiry time in seconds since 1970; 0 = never",
        "evidence" => "UUID of a stored file with evidence",
        "farm_id" => "Number of the farm [default: your own]",
        "file" => "UUID of the stored file",
        "from" => "Account to transfer from",
        "fund" => "Amount for payments, which is locked at once, e.g. '500.0000 ZIG'",
        "fundaccount" => "Account that gives the fund, and gets back what is left",
        "funder" => "Account that pays: the protocol's fund account",
        "global_workload_id" | "workload" | "workload_id" => "The workload, as RESERVATION-NUMBER, e.g. 7-1",
        "hdd" => "Size of the hard disks in GiB [default: 0]",
        "ssd" => "Size of the SSDs in GiB [default: 0]",
        "host" => "Host name of the account's machine",
        "idempotency_key" => "Key that makes repeating the command safe: it takes effect only once",
        "idle" => "List only workers without an agreement",
        "import" => "Number of the import that this is about",
        "issuer" => "Account that may issue the token",
        "job" => "UUID of the job",
        "json" => "File with the reservation in JSON; - reads standard input",
        "length" => "Length of the agreement in blocks",
        "deposit" => "Money to lose if outputs are wrong [default: price x max-length]",
        "max_length" => "Maximum length of an agreement in blocks",
        "max_price" => "Maximum price of a worker for a block, e.g. '0.001 ZIG'",
        "maximum_supply" => "Maximum supply, e.g. '1000000.0000 ZIG'",
        "memo" => "Reason for the transfer",
        "memory" => "Size of the memory in MiB",
        "message" => "Message for people",
        "min_length" => "List only workers that accept agreements of this many blocks",
        "name" => "Name",
        "node_id" => "The node: the public key of its account in base58, as shown by zg reservation nodes",
        "node_uuid" => "Name or ID of the node, as shown by zg node list [default: that of the account]",
        "note" => "Purpose of the token",
        "on_behalf_of" => "Account to act for; only for gateways and operators",
        "owner" => "Owner of the protocol",
        "parameters" => "Set an environment variable",
        "pay" => "Pay for an hour of CPU time, e.g. '1 ZIG/cpu-hour'",
        "port" => "Port of the endpoint",
        "rate" => "Price of a reserved CPU, e.g. '0.1 ZIG/cpu-hour' [default: free]",
        "price" => "Price for a block, about a second, e.g. '0.001 ZIG'",
        "pubkey" => "Public key of the account, 64 hex digits",
        "quantity" => "Amount, e.g. '12.3456 ZIG'",
        "redundancy" => "Number of workers that do the same work [default: 1]",
        "registry_contract" => "Account of the registry contract",
        "reservation" | "reservation_id" => "Number of the reservation",
        "repository" => "Image to register, e.g. johncosta/redis, or file:UUID for a stored file",
        "researcher" => "Researcher that the work is for",
        "roles" => "Roles of the account; `none` removes all",
        "scope" => "What the token permits",
        "sequence" => "Number of the report, above that of the previous one [default: the time]",
        "shard" => "Number of the shard",
        "signature" => "Signature made elsewhere [default: made with the signing account's key]",
        "size" => "Size of the image in bytes",
        "state" | "status" => "State",
        "symbol" => "Symbol of the currency token, e.g. ZIG",
        "task_id" => "Number of the task",
        "tester" if *of == Type::Flag => "Test other workers too",
        "tester" => "Account of a tester",
        "tid" => "Number of the account that made the signature [default: that of the signing account]",
        "time" => "Duration in microseconds",
        "times" => "Number of times to run the task",
        "title" => "Title of the research",
        "to" => "Account that receives the money",
        "type" => "Role to pay for: worker or dispatcher",
        "value" => "Maximum total price, e.g. '0.2 ZIG'; the rest is returned",
        "verdict" => "Result of the test",
        "worker" => "Account of the worker",
        "workers" => "Workers to buy, one for each copy of the work [default: the cheapest]",
        _ => "",
    }
}
