//! `--on-each`: member 0 runs the job's command on all members, and collects their output.

use std::io;
use std::process::ExitStatus;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use node::channel::unbounded;

use crate::Roster;
use crate::message::RemoteCommand;
use crate::session::Session;

/// How long the other commands may continue after one has failed. The command that exits first is
/// often not the one that prints the cause.
const FAILURE_WAIT: Duration = Duration::from_secs(2);

/// Returns the status of the first command that fails, or success. If `is_stopping` is set, it
/// waits for all commands to exit.
pub(crate) fn run(roster: &Roster, is_stopping: &AtomicBool) -> io::Result<ExitStatus> {
    let (tx, rx) = unbounded();
    for rank in 0..roster.peers.len() {
        let command = RemoteCommand {
            is_task: true,
            ..RemoteCommand::default()
        };
        let session = Session::start(roster, rank, command);
        let tx = tx.clone();
        thread::spawn(move || tx.send((rank, session.and_then(Session::wait))));
    }
    drop(tx);

    let mut ends = rx.iter();
    let Some((rank, end)) = ends.find(|(_, end)| !end.as_ref().is_ok_and(ExitStatus::success))
    else {
        return Ok(ExitStatus::default());
    };

    while rx.recv_timeout(FAILURE_WAIT).is_ok() {}
    if is_stopping.load(Ordering::SeqCst) {
        while rx.recv().is_ok() {}
        return end;
    }

    let member = format!("member {rank} on {}", roster.peers[rank].worker);
    let status = end.map_err(|error| io::Error::other(format!("lost {member}: {error}")))?;
    eprintln!("zg: {member} has failed ({status})");
    Ok(status)
}
