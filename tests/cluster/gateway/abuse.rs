//! Requests that are too large or too slow.

use std::io::{Read, Write};
use std::net::TcpStream;

use rustix::process::{Pid, Resource, Rlimit, prlimit};

use crate::support::{Dev, Http, SOON, signal};

/// The limit on open files that the test sets for the gateway. It then connects more silent clients
/// than this.
const FILES_MAX: u64 = 200;
const SILENT: usize = 250;

/// Starts a cluster whose gateway limits uploads to 64 MiB, and asks no registry for images.
pub fn with_strict_gateway() -> Dev {
    let dev = Dev::with_gateway(1);
    let path = dev.cluster.join("gateway1/settings.toml");
    let settings = std::fs::read_to_string(&path).expect("it has settings");
    let limits = format!("upload_size_max = {}\nregistries = []\n", 64 << 20);
    std::fs::write(&path, settings + &limits).expect("written");

    let old = Http::process(&dev);
    signal(old, libc::SIGKILL);
    dev.wait_until("the gateway is restarted", || Http::process(&dev) != old);
    dev
}

/// Announces a body of 10 GiB, sends 2 MiB of it, and returns the status of the response.
fn response_to_a_large_body(http: &Http, line: &str, token: &str) -> String {
    let mut stream = TcpStream::connect(&http.address).expect("it listens");
    let length = 10_u64 << 30;
    let head = format!(
        "{line} HTTP/1.0\r\nhost: {}\r\nauthorization: Bearer {token}\r\ncontent-length: {length}\r\n\r\n",
        http.address
    );
    stream.write_all(head.as_bytes()).expect("sent");
    // This exceeds the limit for any body except a file. The gateway may close the connection
    // during the write.
    let _ = stream.write_all(&[b' '; 2 << 20]);
    let mut answer = [0; 12];
    stream.set_read_timeout(Some(SOON)).expect("set");
    stream.read_exact(&mut answer).expect("it answers");
    String::from_utf8_lossy(&answer[9..]).into_owned()
}

mod soak {
    use super::*;

    #[test]
    #[ignore = "soak"]
    fn large_bodies_and_silent_clients_do_not_block_other_clients() {
        as_root!();
        let dev = with_strict_gateway();
        let http = Http::of(&dev);
        for (line, token, status) in [
            ("POST /api/v1/files", "wrong", "401"),
            ("POST /api/v1/files", &http.token, "413"),
            ("POST /api/v1/jobs", &http.token, "413"),
            ("POST /task/", &http.token, "413"),
        ] {
            assert_eq!(
                response_to_a_large_body(&http, line, token),
                status,
                "{line}"
            );
        }

        let gateway = Http::process(&dev);
        let limit = Rlimit {
            current: Some(FILES_MAX),
            maximum: Some(FILES_MAX),
        };
        prlimit(Pid::from_raw(gateway), Resource::Nofile, limit).expect("the limit can be lowered");

        // A client that connected before the silent ones is still served.
        let mut first = TcpStream::connect(&http.address).expect("it listens");
        first
            .write_all(b"POST /api/v1/files HTTP/1.1\r\n")
            .expect("sent");
        let silent: Vec<TcpStream> = (0..SILENT)
            .filter_map(|_| TcpStream::connect(&http.address).ok())
            .collect();
        silent
            .iter()
            .for_each(|mut stream| drop(stream.write_all(b"GET / HTTP/1.1\r\nhost: ")));

        let rest = format!(
            "host: {}\r\nauthorization: Bearer {}\r\nconnection: close\r\ncontent-length: 3\r\n\r\nabc",
            http.address, http.token
        );
        first.write_all(rest.as_bytes()).expect("sent");
        let mut answer = String::new();
        first.read_to_string(&mut answer).expect("it answers");
        assert!(answer.starts_with("HTTP/1.1 201"), "{answer}");

        // The gateway eventually disconnects the idle clients, which frees capacity for new ones.
        // `Http::get` would open a second connection, which may still be refused.
        let token = format!("Bearer {}", http.token);
        let status = || {
            http.send("GET", "/api/v1/status", &[("authorization", &token)], b"")
                .status
        };
        dev.wait_until("another client is served", || status() == 200);
        assert_eq!(Http::process(&dev), gateway, "the gateway was restarted");
        drop(silent);
    }
}
