//! Command-line arguments of ledger commands, generated from the arguments of their actions in
//! `ledger::action`.

use clap::builder::PossibleValuesParser;
use clap::{Arg, ArgAction, ArgMatches};
use client::ledger::argument::describe;
use ledger::Name;
use ledger::action::{ActionField, ROLES, Type};
use serde_json::{Map, Value};

use super::table::{CommandSpec, Operation};

/// The contract of the market's token.
const TOKEN_CONTRACT: &str = "zgtoken";

/// The arguments of ledger lists and views that name an account.
const ACCOUNT_FILTERS: [&str; 9] = [
    "to",
    "account",
    "owner",
    "researcher",
    "worker",
    "dispatcher",
    "customer",
    "client",
    "tester",
];

/// Stands for an empty list of roles.
const NO_ROLE: &str = "none";

/// The default of an omitted argument.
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
        "account" | "from" | "issuer" | "owner" | "researcher" | "funder" | "fundaccount" => {
            ArgumentDefault::Signer
        }
        "contract" | "tokencontract" => ArgumentDefault::Fixed(TOKEN_CONTRACT),
        "tid" | "customer_tid" | "signature" | "customer_signature" | "sequence" => {
            ArgumentDefault::Computed
        }
        _ => ArgumentDefault::None,
    }
}

/// The argument's id in clap, which the usage line shows for positional arguments.
fn id(name: &str) -> String {
    match name {
        "json" | "content" => "FILE".to_owned(),
        "file" => "STORED".to_owned(),
        _ => name
            .trim_start_matches("global_")
            .trim_end_matches("_id")
            .to_uppercase(),
    }
}

impl CommandSpec {
    /// Returns the default of an argument. Positional arguments of an action and filters of a list
    /// have none.
    fn default_of(&self, name: &str) -> ArgumentDefault {
        match self.operation {
            Operation::List(..) | Operation::Quote if !self.is_in_path(name) => {
                ArgumentDefault::None
            }
            // Without a researcher, a run is free.
            Operation::Act(ledger::Kind::RunTask) => ArgumentDefault::None,
            _ if self.position(name).is_some() => ArgumentDefault::None,
            _ => common_default(name),
        }
    }

    fn is_in_path(&self, name: &str) -> bool {
        self.path_arguments().any(|(argument, _)| argument == name)
    }

    fn position(&self, name: &str) -> Option<usize> {
        self.positional
            .split_whitespace()
            .position(|positional| positional == name)
    }

    fn is_positional(&self, name: &str) -> bool {
        let is_fixed = matches!(common_default(name), ArgumentDefault::Fixed(_));
        self.position(name).is_some() || self.is_in_path(name) && !is_fixed
    }

    /// True if the command signs something, or if an argument defaults to the signing account.
    pub fn has_signer(&self) -> bool {
        let is_signer =
            |(name, _): &ActionField| matches!(self.default_of(name), ArgumentDefault::Signer);
        matches!(
            self.operation,
            Operation::Act(_) | Operation::Meet | Operation::Quote
        ) || self.arguments().iter().any(is_signer)
    }

    pub fn args(&self) -> Vec<Arg> {
        let mut arguments = self.arguments();
        arguments.sort_by_key(|(name, _)| self.position(name));
        arguments.iter().map(|field| self.arg(field)).collect()
    }

    fn arg(&self, (name, of): &ActionField) -> Arg {
        let default = self.default_of(name);
        let is_required = matches!(default, ArgumentDefault::None) && of.default().is_none();
        let mut help = describe(name, of).to_owned();
        match default {
            ArgumentDefault::Signer => help += " [default: the signing account]",
            ArgumentDefault::Fixed(value) => help += &format!(" [default: {value}]"),
            ArgumentDefault::Computed | ArgumentDefault::None => {}
        }

        let arg = Arg::new(id(name)).help(help).required(is_required);
        let arg = if self.is_positional(name) {
            arg
        } else {
            arg.long(name.replace('_', "-"))
        };
        match of {
            Type::Flag => arg.action(ArgAction::SetTrue),
            Type::Word(words) => arg
                .value_parser(PossibleValuesParser::new(*words))
                .ignore_case(true),
            Type::Roles if self.is_positional(name) => {
                let words = ROLES.into_iter().chain([NO_ROLE]);
                arg.value_parser(PossibleValuesParser::new(words))
                    .value_delimiter(',')
                    .num_args(1..)
            }
            Type::Roles => arg.value_parser(ROLES).value_delimiter(','),
            // The arguments of a command may contain commas and begin with '-'.
            Type::List(_) if self.is_positional(name) => arg
                .num_args(1..)
                .trailing_var_arg(true)
                .allow_hyphen_values(true),
            Type::List(_) => arg.value_delimiter(','),
            Type::Pairs => arg.value_name("NAME=VALUE").action(ArgAction::Append),
            _ => arg,
        }
    }

    /// The values of the arguments by name, with the defaults that are known before signing.
    pub fn values(&self, matches: &ArgMatches, signer: &str) -> Map<String, Value> {
        let given = |(name, of): &ActionField| match of {
            Type::Flag => matches.get_flag(&id(name)).then_some(Value::Bool(true)),
            Type::List(_) | Type::Roles => {
                let words = matches.get_many::<String>(&id(name));
                let is_value = |word: &&str| !matches!(of, Type::Roles) || *word != NO_ROLE;
                words.map(|words| words.map(String::as_str).filter(is_value).collect())
            }
            Type::Pairs => matches.get_many::<String>(&id(name)).map(|pairs| {
                let pair = |pair: &String| {
                    let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
                    (name.to_owned(), Value::from(value))
                };
                Value::Object(pairs.map(pair).collect())
            }),
            _ => matches
                .get_one::<String>(&id(name))
                .map(String::as_str)
                .map(Value::from),
        };
        let default = |name| match self.default_of(name) {
            ArgumentDefault::Signer => Some(signer.into()),
            ArgumentDefault::Fixed(value) => Some(value.into()),
            ArgumentDefault::Computed | ArgumentDefault::None => None,
        };

        let mut values = Map::new();
        for field in &self.arguments() {
            let Some(mut value) = given(field).or_else(|| default(field.0)) else {
                continue;
            };
            let is_name = matches!(
                field.1,
                Type::Name | Type::Optional(Type::Name) | Type::List(Type::Name)
            );
            if is_name
                || ACCOUNT_FILTERS.contains(&field.0)
                    && !matches!(self.operation, Operation::Act(_))
            {
                replace_user_names(&mut value);
            }
            values.insert(field.0.to_owned(), value);
        }
        values
    }
}

/// Replaces the names of users and projects by their ids in the ledger.
fn replace_user_names(value: &mut Value) {
    if let Value::Array(items) = value {
        for item in items {
            replace_user_names(item);
        }
    } else if let Some(Ok(account)) = value.as_str().map(wire::AccountId::from_project) {
        *value = Name::of(account).to_string().into();
    }
}
