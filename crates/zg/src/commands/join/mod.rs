//! `zg join`: adds this machine to a cluster, in the role that its invitation specifies.

mod examine;

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::Args;
use client::escape::quoted;
use client::report::Failure;
use launch::newcomer::Newcomer;
use launch::ready::PROBE_INTERVAL;
use launch::unit::SystemdUnit;
use node::Invitation;
use node::invitation::{InvitationFile, JOIN_VARIABLE};
use node::program::PlaceArguments;
use terminal::context::{CommandResult, Context};
use terminal::output::print;
use wire::{ErrorCode, Role};
use worker::command_line::WorkerOptions;

use super::server::run::{prepare_server, run_server};
use examine::{examine_later, examine_now};

/// Add this machine to a cluster, and run its server or worker
///
/// The first start registers keys and writes settings. Later starts with the same directory reuse
/// them.
#[derive(Args)]
pub struct JoinCommand {
    /// Invitation file written by `zg invite`; - reads standard input [default: the text in
    /// $ZG_JOIN]
    #[arg(value_name = "FILE", required = std::env::var_os(JOIN_VARIABLE).is_none())]
    invitation: Option<PathBuf>,
    #[command(flatten)]
    place: PlaceArguments,
    /// Install and start a systemd unit instead of running in the foreground
    #[arg(long, conflicts_with_all = ["ephemeral", "idle", "until"])]
    service: bool,
    #[command(flatten)]
    worker: WorkerOptions,
}

impl JoinCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let file = InvitationFile::load(self.invitation.as_deref())?;
        let is_worker =
            matches!(&file, InvitationFile::Single(invitation) if invitation.role == Role::Worker);
        if let Some(option) = self.worker.to_arguments().first().filter(|_| !is_worker) {
            let option = option.split('=').next().unwrap_or_default();
            return Err(Failure::usage(format!(
                "{option} applies only to workers, but this invitation is for another role"
            ))
            .hint("Remove the option"));
        }
        match file {
            InvitationFile::Server(invitations) => {
                join_as_server(context, &invitations, &self.place, self.service)
            }
            InvitationFile::Single(Invitation {
                role: Role::Client, ..
            }) => Err(
                Failure::usage("this invitation is for a user, not a machine")
                    .hint("Run: zg login FILE"),
            ),
            InvitationFile::Single(invitation) if self.service => self.install(context, invitation),
            InvitationFile::Single(invitation) => {
                if is_worker && !self.worker.is_ephemeral(false) {
                    examine_later(context, &self.place.dir_of(Role::Worker));
                }
                Err(self.become_role(invitation))
            }
        }
    }

    fn install(&self, context: &Context, invitation: Invitation) -> CommandResult {
        let role = invitation.role;
        let dir = self.place.dir_of(invitation.role).0;
        let dir = std::path::absolute(&dir).map_err(|error| Failure::io(&dir, &error))?;
        let service = SystemdUnit::prepare(role.word(), &dir)?;
        let place = PlaceArguments {
            dir: Some(dir),
            ..self.place.clone()
        };
        let masters = invitation.masters.clone();
        let via = self.worker.via();
        let settings = place.settle(role, &via, || Ok(InvitationFile::Single(invitation)))?;

        let mut newcomer = Newcomer::new(place.dir_of(role), role, masters, via)?;
        service.install(
            &[
                vec![role.word().into(), settings.display().to_string()],
                self.worker.to_arguments(),
            ]
            .concat(),
        )?;
        service.wait_until_up(
            || newcomer.is_up(),
            || {
                std::thread::sleep(PROBE_INTERVAL);
                false
            },
        )?;
        print(&service.installed_text());

        if role == Role::Worker {
            return examine_now(context, newcomer);
        }
        Ok(0)
    }

    /// Replaces this process with the role's program. Returns only if that fails.
    fn become_role(&self, invitation: Invitation) -> Failure {
        let PlaceArguments { dir, address, name } = &self.place;
        let mut command = Command::new(node::program::installed_path());
        command
            .arg0(format!("zg-{}", invitation.role))
            .args(self.worker.to_arguments());
        let given = [
            ("--dir", dir.as_deref()),
            ("--address", address.as_ref().map(Path::new)),
            ("--name", name.as_ref().map(Path::new)),
        ];
        for (option, value) in given
            .into_iter()
            .filter_map(|(option, value)| Some((option, value?)))
        {
            command.arg(option).arg(value);
        }
        // The file may have been a pipe, which cannot be read again.
        let error = command
            .env(JOIN_VARIABLE, InvitationFile::Single(invitation).to_text())
            .exec();
        Failure::new(ErrorCode::System, format!("cannot start zg: {error}"))
    }
}

/// Joins a cluster with the invitations of a server's processes, and runs the server.
fn join_as_server(
    context: &Context,
    invitations: &[Invitation],
    place: &PlaceArguments,
    is_service: bool,
) -> CommandResult {
    let server = prepare_server(place.dir.as_deref(), is_service)?;
    let is_new = server.dir.join(invitations, place)?;
    if !is_new {
        context.output.note(&format!(
            "{} has a server already, so the invitation is not used",
            quoted(&server.dir.0)
        ));
    }

    run_server(server, place.address.as_deref(), is_new)
}
