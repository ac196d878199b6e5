//! A slow network link: forwards TCP connections with a limited number of bytes per second in each
//! direction.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

/// Size in bytes of each forwarded piece, and of the receive buffer.
const PIECE: usize = 8 << 10;

pub struct SlowLink {
    pub address: String,
    carried: Arc<AtomicUsize>,
}

impl SlowLink {
    /// Bytes forwarded on all connections in both directions.
    pub fn bytes_carried(&self) -> usize {
        self.carried.load(Ordering::Relaxed)
    }
}

/// Starts a link to the server at `tcp://host:port`.
pub fn to(server: &str, bytes_per_second: usize) -> SlowLink {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    limit_buffer(listener.as_raw_fd());
    let address = format!("tcp://{}", listener.local_addr().expect("bound"));
    let server = server
        .strip_prefix("tcp://")
        .expect("a TCP address")
        .to_owned();
    let carried = Arc::new(AtomicUsize::new(0));
    let count = carried.clone();
    thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            let Ok(upstream) = TcpStream::connect(&server) else {
                return;
            };
            for (from, to) in [(&client, &upstream), (&upstream, &client)] {
                let from = from.try_clone().expect("a descriptor");
                let to = to.try_clone().expect("a descriptor");
                let count = count.clone();
                thread::spawn(move || forward(from, to, bytes_per_second, &count));
            }
        }
    });
    SlowLink { address, carried }
}

fn forward(mut from: TcpStream, mut to: TcpStream, bytes_per_second: usize, carried: &AtomicUsize) {
    let mut buffer = [0; PIECE];
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        thread::sleep(Duration::from_secs(1) * length as u32 / bytes_per_second as u32);
        carried.fetch_add(length, Ordering::Relaxed);
        if to.write_all(&buffer[..length]).is_err() {
            return;
        }
    }
}

/// Shrinks the socket's receive buffer, so that the kernel does not take megabytes at once.
/// Accepted connections inherit the setting.
fn limit_buffer(socket: RawFd) {
    let size = PIECE as libc::c_int;
    // SAFETY: the option takes an int, which the kernel copies.
    let status = unsafe {
        libc::setsockopt(
            socket,
            libc::SOL_SOCKET,
            libc::SO_RCVBUF,
            (&raw const size).cast(),
            size_of_val(&size) as libc::socklen_t,
        )
    };
    assert_eq!(status, 0);
}
