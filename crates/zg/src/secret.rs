//! `zg secret`: values that jobs get as variables, and that no listing shows.

use std::io::{self, IsTerminal, Read};

use clap::Subcommand;
use client::Connection;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use serde_json::{Value, json};
use wire::query::ListSecrets;
use wire::secret::{NewSecret, SecretRecord, SecretValue, VALUE_SIZE_MAX, check_secret_name};
use wire::{ErrorCode, NodeId};

use super::context::{CommandResult, Context};
use super::failure::Failure;
use super::node;
use super::output::{Output, eprint, local_time, printable};

#[derive(Subcommand)]
pub enum SecretCommand {
    /// Set a secret to the text on standard input, without its last newline
    ///
    /// Jobs get it with --secret NAME. The secret registry:HOST has USER:PASSWORD for the images of your tasks. Root on
    /// a master or on a worker that runs the job can read it, and so can operators.
    #[command(
        after_help = "Example:\n  printenv AWS_SECRET_ACCESS_KEY | zg secret set AWS_SECRET_ACCESS_KEY"
    )]
    Set {
        /// Name of the secret, and of its variable
        name: String,
        /// Worker of another account that may get the value; can be repeated
        #[arg(long, value_name = "NODE")]
        allow_node: Vec<String>,
    },
    /// List the names of your secrets
    List,
    /// Remove a secret; chunks that need it can no longer start
    Remove {
        /// Name of the secret
        name: String,
    },
}

impl SecretCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let (mut connection, output) = (context.connect()?, &context.output);
        match self {
            Self::Set { name, allow_node } => {
                check_secret_name(&name).map_err(Failure::usage)?;
                let nodes = allow_node
                    .iter()
                    .map(|word| Ok(node::select(&mut connection, word)?.node));
                let nodes = nodes.collect::<Result<_, Failure>>()?;
                connection.set_secret(NewSecret {
                    value: read_value(&name)?,
                    name: name.clone(),
                    nodes,
                })?;
                output.value("secret", json!({ "name": name }), || {
                    format!("set the secret {name}")
                });
            }
            Self::List => list(&mut connection, output)?,
            Self::Remove { name } => {
                if !connection.remove_secret(&name)? {
                    let failure =
                        Failure::new(ErrorCode::NotFound, format!("you have no secret {name}"));
                    return Err(failure.hint("See: zg secret list"));
                }
                output.value("secret", json!({ "name": name }), || {
                    format!("removed the secret {name}")
                });
            }
        }
        Ok(0)
    }
}

/// Reads standard input to its end, or one line from a terminal, which does not show it.
fn read_value(name: &str) -> Result<SecretValue, Failure> {
    let stdin = io::stdin();
    let mut value = Vec::new();
    let read = match tcgetattr(&stdin).ok().filter(|_| stdin.is_terminal()) {
        None => stdin
            .lock()
            .take(VALUE_SIZE_MAX as u64 + 2)
            .read_to_end(&mut value),
        Some(before) => {
            let mut hidden = before.clone();
            hidden.local_modes.remove(LocalModes::ECHO);
            hidden.local_modes.insert(LocalModes::ECHONL);
            let read = tcsetattr(&stdin, OptionalActions::Now, &hidden)
                .map_err(io::Error::from)
                .and_then(|()| {
                    eprint(&format!("value of {name}: "));
                    io::BufRead::read_until(&mut stdin.lock(), b'\n', &mut value)
                });
            // If this fails, the terminal is gone.
            let _ = tcsetattr(&stdin, OptionalActions::Now, &before);
            read
        }
    };
    read.map_err(|error| Failure::unreadable("standard input".as_ref(), &error))?;
    if value.pop_if(|last| *last == b'\n').is_some() {
        value.pop_if(|last| *last == b'\r');
    }
    Ok(SecretValue(value))
}

fn list(connection: &mut Connection, output: &Output) -> Result<(), Failure> {
    let (secrets, nodes) = (
        connection.list(ListSecrets::default())?,
        connection.nodes()?,
    );
    let name_of = |id: &NodeId| {
        nodes
            .iter()
            .find(|node| node.node == *id)
            .map_or_else(|| id.to_string(), |it| printable(it.name.as_bytes()))
    };
    let names = |secret: &SecretRecord| secret.nodes.iter().map(name_of).collect::<Vec<String>>();
    let value = |it: &SecretRecord| json!({ "name": it.name, "set_at": it.set_at.rfc3339(), "nodes": names(it) });
    let row = |it: &SecretRecord| vec![it.name.clone(), local_time(it.set_at), names(it).join(",")];
    output.value(
        "secrets",
        secrets.iter().map(value).collect::<Value>(),
        || {
            output.table(
                &["NAME", "SET", "ALSO FOR"],
                &secrets.iter().map(row).collect::<Vec<_>>(),
            )
        },
    );
    Ok(())
}
