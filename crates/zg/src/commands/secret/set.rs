//! `zg secret set`.

use std::io::{self, IsTerminal, Read};

use clap::Args;
use client::report::Failure;
use job::secret::check_secret_name;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use serde_json::json;
use terminal::context::{CommandResult, Context};
use terminal::output::eprint;
use wire::Role;
use wire::secret::{NewSecret, SecretValue, VALUE_SIZE_MAX};

use crate::ui::nodes::select_node;

/// Set a secret to the text on standard input, without its trailing newline
///
/// Jobs receive it with --secret NAME. A secret named registry:HOST holds the USER:PASSWORD for
/// pulling the images of your tasks.
///
/// A secret can be read by operators, and by root on a master or on a worker that runs the job.
#[derive(Args)]
#[command(
    after_help = "Example:\n  printenv AWS_SECRET_ACCESS_KEY | zg secret set AWS_SECRET_ACCESS_KEY"
)]
pub struct SetCommand {
    /// Name of the secret, and of its environment variable
    name: String,
    /// Allow another account's worker, given as OWNER/NAME, to receive the secret; can be repeated
    #[arg(long, value_name = "NODE")]
    allow_node: Vec<String>,
}

impl SetCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;
        let Self { name, allow_node } = self;

        check_secret_name(&name).map_err(|error| Failure::usage(error.to_string()))?;
        let nodes = allow_node
            .iter()
            .map(|word| Ok(select_node(connection, word, Role::Worker)?.node));
        let nodes = nodes.collect::<Result<_, Failure>>()?;
        connection.set_secret(NewSecret {
            value: read_value(&name)?,
            name: name.clone(),
            nodes,
        })?;
        output.value("secret", json!({ "name": name }), || {
            format!("set the secret {name}")
        });
        Ok(0)
    }
}

/// Reads standard input to its end. On a terminal, reads one line without echoing it.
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
            // This fails only if the terminal was closed.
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
