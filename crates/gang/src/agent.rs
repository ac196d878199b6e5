//! The agent: the program that a worker runs to start a gang member.
//!
//! It serves `zg on` requests until the worker terminates it. On member 0 it first waits for all
//! other members, then runs the job's command, and exits with the command's status.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener};
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitCode, ExitStatus};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{env, process, thread};

use node::signal::{self, Received, SignalQueue};

use crate::channel::{Receiver, Sender};
use crate::on::EXIT_CODE_FAILED;
use crate::server::{Server, exit_code_of};
use crate::signal::{RELAYED, blocked_signals, exit_like};
use crate::variables::{ROSTER_VARIABLE, own_directory};
use crate::{Roster, channel, each};

/// How long to retry while this member's port is in use, or another member's port is unreachable.
const PORT_WAIT: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(10);

/// Set when the worker has sent SIGTERM.
static IS_STOPPING: AtomicBool = AtomicBool::new(false);

/// Runs the agent. `words` are the job's program, and then its complete `argv`.
pub fn main(words: &[OsString]) -> ExitCode {
    let Err(error) = run(words);
    eprintln!("zg: {error}");
    EXIT_CODE_FAILED.into()
}

/// Listens on all addresses of the family of `ip`.
pub fn listen(ip: IpAddr, port: u16) -> io::Result<TcpListener> {
    match ip {
        IpAddr::V4(_) => TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)),
        IpAddr::V6(_) => TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)),
    }
}

fn run(words: &[OsString]) -> io::Result<!> {
    let given = env::var(ROSTER_VARIABLE).ok().zip(own_directory());
    let Some((roster, directory)) = given.filter(|_| 2 <= words.len()) else {
        return Err(io::Error::other("only a worker can start a member"));
    };
    let roster: Roster = serde_json::from_str(&roster)?;
    let listener = take_port(&roster, roster.own().port)?;

    if roster.rank == 0 {
        check_hosts(&roster)?;
        for rank in 1..roster.peers.len() {
            wait_for(&roster, rank, roster.peers[rank].port)?;
        }
    }

    roster.write_files(&directory)?;
    let server = Server::new(roster, words.to_vec());
    start_threads(&server, listener)?;
    if server.roster.rank == 0 {
        exit_like(lead(&server)?);
    }

    while !IS_STOPPING.load(Ordering::SeqCst) {
        thread::park();
    }
    wait_for_sessions(&server);
    exit_like(ExitStatus::from_raw(libc::SIGTERM))
}

/// Runs the job as member 0.
fn lead(server: &Server) -> io::Result<ExitStatus> {
    let status = if server.roster.is_on_each {
        each::run(&server.roster, &IS_STOPPING)?
    } else {
        run_command(server)?
    };

    if IS_STOPPING.load(Ordering::SeqCst) {
        wait_for_sessions(server);
    }
    Ok(status)
}

/// Runs the job's command with the streams and the terminal of this process.
fn run_command(server: &Server) -> io::Result<ExitStatus> {
    let null = File::open("/dev/null")?;
    let mut command = server.job_command();
    node::child::unblock_signals(&mut command, blocked_signals());
    let mut child = command.spawn().unwrap_or_else(|error| {
        eprintln!(
            "zg: cannot run {}: {error}",
            command.get_program().display()
        );
        process::exit(exit_code_of(&error).into())
    });

    // The worker can only detect that the command closed its stdin if this process does not keep it
    // open too.
    let _ = rustix::stdio::dup2_stdin(null);
    server.job_pid.store(child.id() as i32, Ordering::SeqCst);
    let status = child.wait();
    server.job_pid.store(0, Ordering::SeqCst);
    status
}

/// Binds a port of this member. Retries, because the worker listens on the port until it is
/// notified that the agent has started.
pub(crate) fn take_port(roster: &Roster, port: u16) -> io::Result<TcpListener> {
    let ip = roster.own().ip;
    let bound = retry(|| {
        if roster.is_local() {
            TcpListener::bind((ip, port))
        } else {
            listen(ip, port)
        }
    });
    bound.map_err(|error| io::Error::other(format!("cannot listen on port {port}: {error}")))
}

fn check_hosts(roster: &Roster) -> io::Result<()> {
    let mut seen = BTreeSet::new();
    for peer in &roster.peers {
        let why = if !seen.insert(&peer.host) {
            "which another member has too"
        } else if peer.ip.is_loopback() && !roster.is_local() {
            "which other machines cannot reach"
        } else {
            continue;
        };
        return Err(io::Error::other(format!(
            "worker {} has the address {}, {why}. Start it with another --address, or use \
             --exclude-node",
            peer.worker, peer.ip
        )));
    }
    Ok(())
}

/// Connects to a port of a member. Until its agent starts, its worker keeps connections waiting and
/// then resets them. A member may therefore take any time to prepare, while a blocked port is still
/// detected.
pub(crate) fn wait_for(roster: &Roster, rank: usize, port: u16) -> io::Result<(Sender, Receiver)> {
    let reached = retry(|| channel::call_port(roster, rank, port));
    let peer = &roster.peers[rank];
    reached.map_err(|error| {
        io::Error::other(format!(
            "{} cannot reach {} at {}, port {port}: {error}. Members need all TCP ports of each \
             other: check the firewall, and the --address of that worker",
            roster.own().worker,
            peer.worker,
            peer.ip,
        ))
    })
}

/// Retries `attempt` for up to `PORT_WAIT` after the first failure.
fn retry<T>(attempt: impl Fn() -> io::Result<T>) -> io::Result<T> {
    let mut outcome = attempt();
    let clock = node::Clock::new();
    let deadline = clock.now() + PORT_WAIT;

    while outcome.is_err() && clock.now() < deadline {
        thread::sleep(PAUSE);
        outcome = attempt();
    }
    outcome
}

fn start_threads(server: &Arc<Server>, listener: TcpListener) -> io::Result<()> {
    let signals = SignalQueue::block(blocked_signals())?;

    let serving = server.clone();
    thread::spawn(move || serving.serve(&listener));
    let server = server.clone();
    let main = thread::current();
    thread::spawn(move || {
        loop {
            for Received { number, .. } in signals.wait(None) {
                let job_pid = server.job_pid.load(Ordering::SeqCst);
                if number == libc::SIGTERM {
                    IS_STOPPING.store(true, Ordering::SeqCst);
                    main.unpark();
                } else if RELAYED < number && job_pid != 0 {
                    let _ = signal::send(job_pid, number - RELAYED);
                }
            }
        }
    });
    Ok(())
}

fn wait_for_sessions(server: &Server) {
    while 0 < server.sessions.load(Ordering::SeqCst) {
        thread::sleep(PAUSE);
    }
}
