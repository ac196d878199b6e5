//! What do 2,000 real connections cost one master and one load balancer?
//!
//! Each stand-in worker is a thread with its own key, encrypted sockets and a real worker core. The
//! workers join a real cluster with an invitation, and then run simulated chunks that only sleep.

#![allow(clippy::disallowed_methods)]

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use bench::{BenchCluster, StandIn, time};
use client::Connection;
use node::Invitation;
use node::invitation::{InvitationFile, JOIN_VARIABLE};
use node::{Certificate, Clock, Endpoint, EndpointConfig, PeerClass};
use wire::{AccountId, BootNonce, Duration, MasterAddress, NodeId, NodeState, Role};
use worker::core::{Action, CoreConfig, Event};

const WORKERS: [u32; 4] = [100, 300, 1_000, 2_000];
/// A ZeroMQ context has at most 1,023 sockets, and a worker needs six.
const WORKERS_PER_PROCESS: u32 = 100;
const IDLE_TIME: Duration = Duration::from_secs(10);
/// Each worker gets two rounds of chunks that take this long, on each of its CPUs.
const CHUNK_SECONDS: u32 = 5;
const CPUS: u32 = 4;

fn run_worker(invitation: &Invitation, own: Certificate) {
    let clock = Clock::new();
    let boot = BootNonce::new(1, 0);
    let node = own.node().expect("it names a node");
    let public_key = own.public;
    let mut endpoint = Endpoint::open(EndpointConfig::new(node, boot, own)).expect("an endpoint");
    let master = MasterAddress {
        endpoint: invitation.masters[0].endpoint.clone(),
        key: invitation.masters[0].key,
    };
    let masters = vec![(endpoint.connect_master(&master).expect("a socket"), master)];

    let config = CoreConfig {
        name: node.to_string(),
        public_key,
        masters,
        ..CoreConfig::new(node, boot, CPUS)
    };
    let mut worker = StandIn::new(config, clock.now());
    let mut actions = Vec::new();

    loop {
        endpoint.wait(worker.next_deadline());
        let now = clock.now();
        endpoint.drain(256, &mut |from, _, frames| {
            worker.step(
                Event::Received {
                    from,
                    frame: &frames[0],
                },
                now,
                &mut actions,
            )
        });
        worker.tick(now, clock.wall(), &mut actions);

        while !actions.is_empty() {
            for action in std::mem::take(&mut actions) {
                match action {
                    Action::Send { to, frame } => drop(endpoint.send(to, frame)),
                    Action::Connect { server } => {
                        let peer = endpoint.connect(
                            &server.endpoint,
                            server.key,
                            Role::LoadBalancer,
                            PeerClass::Control,
                        );
                        let connected = Event::Connected {
                            peer: peer.expect("a socket"),
                            endpoint: &server.endpoint,
                        };
                        worker.step(connected, now, &mut actions);
                    }
                    _ => {}
                }
            }
        }
    }
}

/// The CPU time of a process so far in seconds, and its resident memory in MiB.
fn usage(pid: u32) -> (f64, f64) {
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat")).expect("it runs");
    let fields: Vec<&str> = text
        .rsplit_once(") ")
        .expect("the name ends")
        .1
        .split(' ')
        .collect();
    // See proc_pid_stat(5): utime, stime and rss.
    let [user, system, pages] =
        [14, 15, 24].map(|number| fields[number - 3].parse::<f64>().expect("a number"));
    ((user + system) / 100.0, pages / 256.0)
}

/// Runs workers until standard input is closed. Prints a line when all have joined.
fn run_workers(invitation: &Invitation) {
    for _ in 0..WORKERS_PER_PROCESS {
        let own = Certificate::new()
            .with("role", Role::Worker)
            .with("node", NodeId::random());
        invitation
            .register(&own, false, &node::Via::default())
            .expect("the invitation is valid");
        let invitation = invitation.clone();
        std::thread::spawn(move || run_worker(&invitation, own));
    }
    println!("joined");
    std::io::stdin().lines().for_each(drop);
}

fn start_workers(invitation: &Invitation) -> Child {
    let mut command = Command::new(std::env::current_exe().expect("the path of this process"));
    command
        .env(
            JOIN_VARIABLE,
            InvitationFile::Single(invitation.clone()).to_text(),
        )
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut child = command.spawn().expect("it starts");
    let line = BufReader::new(child.stdout.take().expect("it is piped"))
        .lines()
        .next();
    assert!(line.is_some(), "the workers have not joined");
    child
}

/// Submits an array of chunks that sleep, and waits for it.
fn run_array(cluster: &BenchCluster, chunks: u32) {
    let array = format!("1-{chunks}");
    let seconds = CHUNK_SECONDS.to_string();
    let status = cluster
        .zg()
        .args(["submit", "--wait", "--no-input", "--array", &array])
        .args(["--", "sleep", &seconds])
        .status();
    assert!(status.expect("zg starts").success());
}

fn main() {
    if let Ok(text) = std::env::var(JOIN_VARIABLE) {
        return run_workers(
            &InvitationFile::parse(&text, JOIN_VARIABLE)
                .and_then(|file| file.for_role(Role::Worker))
                .expect("an invitation"),
        );
    }

    let cluster = BenchCluster::start(&["--workers", "1", "--no-gateway"]);
    assert!(
        cluster
            .zg()
            .args(["node", "drain", "worker1"])
            .status()
            .expect("zg starts")
            .success()
    );

    let mut connection = Connection::open(client::Cluster::load(cluster.dir()).expect("it runs"))
        .expect("an endpoint");
    let nodes = connection.nodes().expect("a master answers");
    let pids = [Role::Master, Role::LoadBalancer]
        .map(|role| nodes.iter().find(|it| it.role == role).expect("one").pid);
    let valid = Duration::from_secs(3_600);
    let invitation = connection
        .invite(Role::Worker, AccountId::First, WORKERS[3], valid)
        .expect("an invitation");

    println!(
        "| workers | joining, each | idle master | idle load balancer | memory of both | array | ideal |\n\
         |---|---|---|---|---|---|---|"
    );
    let mut processes = Vec::new();
    for workers in WORKERS {
        let more = workers / WORKERS_PER_PROCESS - processes.len() as u32;
        let joining = time(|| processes.extend((0..more).map(|_| start_workers(&invitation))));
        let joining = joining / (more * WORKERS_PER_PROCESS);

        std::thread::sleep(IDLE_TIME / 2);
        let before = pids.map(usage);
        std::thread::sleep(IDLE_TIME);
        let after = pids.map(usage);
        let [master, balancer] =
            [0, 1].map(|at| (after[at].0 - before[at].0) / IDLE_TIME.as_secs_f64() * 100.0);

        let nodes = connection.nodes().expect("a master answers");
        let up = nodes
            .iter()
            .filter(|node| node.role == Role::Worker && node.state == NodeState::Up)
            .count();
        assert_eq!(up, workers as usize, "workers are lost");

        let array = time(|| run_array(&cluster, 2 * workers * CPUS));
        println!(
            "| {workers} | {joining:.0?} | {master:.1} % | {balancer:.1} % | {:.0} MiB | {array:.1?} | {} s |",
            after[0].1 + after[1].1,
            2 * CHUNK_SECONDS
        );
    }

    for mut process in processes {
        // This closes its standard input.
        process.wait().expect("it is ours");
    }
}
