//! Floods of connections, with and without a key, against nodes that may open few files.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;

use node::{Certificate, Clock, Endpoint, EndpointConfig, PeerClass};
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use wire::query::{GetStatus, TypedQuery};
use wire::record::NodeRecord;
use wire::{BootNonce, Duration, NodeId, Role};

use super::with_attacker;
use crate::support::{Dev, Http, SOON, connect};

const FILES_MAX: u64 = 200;
const FLOOD: usize = 250;
/// The interval at which ZeroMQ reconnects by default.
const FLOOD_PAUSE: Duration = Duration::from_millis(100);

fn limit_files(pid: libc::pid_t) {
    let limit = Rlimit {
        current: Some(FILES_MAX),
        maximum: Some(FILES_MAX),
    };
    prlimit(Pid::from_raw(pid), Resource::Nofile, limit).expect("the limit can be lowered");
}

fn open_files(pid: libc::pid_t) -> u64 {
    let open = fs::read_dir(format!("/proc/{pid}/fd")).expect("it runs");
    open.count() as u64
}

/// Opens many connections, and opens them again when they are closed, until the sender of `stop`
/// is dropped. Half of them send queries, and the others stay silent.
fn flood(master: &NodeRecord, certificate: Certificate, stop: &Receiver<()>) {
    let node = NodeId::random();
    let config = EndpointConfig::new(node, BootNonce(1), certificate);
    let mut endpoint = Endpoint::open(config).expect("opened");
    let key = Some(master.public_key);
    let mut peers = Vec::new();
    for _ in 0..FLOOD {
        let peer = endpoint.connect(&master.endpoint, key, Role::Master, PeerClass::Control);
        peers.push(peer.expect("a socket"));
    }

    while stop.recv_timeout(FLOOD_PAUSE) == Err(RecvTimeoutError::Timeout) {
        for peer in peers.iter().step_by(2) {
            let _ = endpoint.send(*peer, GetStatus.frame(node, 1, 0));
        }
        endpoint.wait(Some(Clock::new().now()));
        endpoint.drain(FLOOD, &mut |_, _, _| {});
    }
}

#[test]
#[ignore = "ci"]
fn the_connections_of_one_account_lock_nobody_out_of_a_master() {
    as_root!();
    let dev = with_attacker();
    let token = dev.zg_as("mal", &["token", "add", "read"]);
    let token = client::cluster::key::parse(token.expect_success().text().trim()).expect("a key");
    let nodes = connect(&dev.cluster).nodes().expect("listed");
    let master = nodes.iter().find(|node| node.role == Role::Master);
    let master = master.expect("there is one");
    let pid = dev.pid(&master.name);
    limit_files(pid);

    let log = dev.cluster.join(format!("{}.log", master.name));
    thread::scope(|scope| {
        let (_continues, stop) = mpsc::channel();
        scope.spawn(move || flood(master, Certificate::from_secret(token), &stop));
        dev.wait_until("the master has too many connections", || {
            let log = fs::read_to_string(&log).expect("its log");
            log.contains("more than 100 connections") || open_files(pid) >= FILES_MAX
        });

        for who in ["ann", "cluster"] {
            dev.zg_as(who, &["run", "--", "echo", "served"])
                .expect_success();
        }
        assert_eq!(dev.pid(&master.name), pid, "the master was restarted");
        dev.wait_until("descriptors are free for the disk", || {
            open_files(pid) < FILES_MAX * 3 / 4
        });
    });
}

#[test]
#[ignore = "ci"]
fn silent_connections_lock_nobody_out_of_a_gateway_and_are_closed() {
    as_root!();
    let dev = Dev::with_gateway(1);
    let http = Http::of(&dev);
    limit_files(Http::process(&dev));

    // This client has authenticated, and keeps its connection.
    let mut known = TcpStream::connect(&http.address).expect("it listens");
    let request = format!(
        "GET /api/v1/caller HTTP/1.1\r\nhost: {}\r\nauthorization: Bearer {}\r\n",
        http.address, http.token
    );
    write!(known, "{request}\r\n").expect("sent");
    known.peek(&mut [0]).expect("it answers");

    let silent: Vec<TcpStream> = (0..FLOOD)
        .map(|_| TcpStream::connect(&http.address).expect("it listens"))
        .collect();
    assert_eq!(http.get("/api/v1/status").status, 200);

    write!(known, "{request}connection: close\r\n\r\n").expect("sent");
    let mut answers = String::new();
    known.read_to_string(&mut answers).expect("it answers");
    assert_eq!(answers.matches("HTTP/1.1 200").count(), 2, "{answers}");

    for mut stream in silent {
        stream.set_read_timeout(Some(SOON)).expect("set");
        assert_eq!(stream.read(&mut [0]).expect("it is closed"), 0);
    }
}

#[test]
#[ignore = "ci"]
fn more_tokens_give_an_account_no_more_of_a_gateway() {
    as_root!();
    let dev = Dev::with_gateway(1);
    let mal = Http::of_new_user(&dev, "mal");
    let mut streams = Vec::new();
    let mut is_served = |token: &str| {
        let mut stream = TcpStream::connect(&mal.address).expect("it listens");
        let headers = format!("host: {}\r\nauthorization: Bearer {token}", mal.address);
        let request = "GET /api/v1/events HTTP/1.0\r\naccept: text/event-stream";
        write!(stream, "{request}\r\n{headers}\r\n\r\n").expect("sent");

        let mut status = [0; 12];
        stream.read_exact(&mut status).expect("it answers");
        streams.push(stream);
        status.ends_with(b"200")
    };

    let mut served = 0;
    for _ in 0..10 {
        let token = dev.zg_as("mal", &["token", "add", "read"]);
        let token = token.expect_success().text();
        served += (0..4).filter(|_| is_served(token.trim())).count();
    }
    assert_eq!(served, 32);
    assert!(is_served(&Http::of(&dev).token));
}
