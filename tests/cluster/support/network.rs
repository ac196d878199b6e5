//! Keeps tests that run at the same time away from each other's ports.
//!
//! As root, each test gets a network of its own. An ordinary user's tests share the machine's
//! network. There `zg dev` picks random ports, and the tests that use default ports take turns.

use std::cell::OnceCell;
use std::fs::File;
use std::net::{TcpListener, UdpSocket};
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

use client::{Cluster, Connection};
use rustix::thread::{CapabilitySet, capabilities};

use super::wait::until;

thread_local! {
    /// Whether this test has a network of its own; empty until it has tried to get one.
    static IS_ISOLATED: OnceCell<bool> = const { OnceCell::new() };
    /// The lock on the default ports. It is released when the thread of the test ends.
    static PORTS_LOCK: OnceCell<File> = const { OnceCell::new() };
    /// The lock on the ZeroMQ context of this process, which is released in the same way.
    static ZEROMQ_LOCK: OnceCell<MutexGuard<'static, ()>> = const { OnceCell::new() };
}

/// Moves this thread, and all that it starts later, into a network with only a loopback interface.
/// Returns false if that is not permitted. Further calls change nothing.
pub(super) fn isolate_network() -> bool {
    IS_ISOLATED.with(|cell| *cell.get_or_init(enter_new_network))
}

fn enter_new_network() -> bool {
    // A container may allow a new network, but not its configuration.
    let own = capabilities(None).expect("they can be read");
    if !own.effective.contains(CapabilitySet::NET_ADMIN) {
        return false;
    }

    // SAFETY: the call has no arguments that point to memory.
    if unsafe { libc::unshare(libc::CLONE_NEWNET) } != 0 {
        return false;
    }

    let socket = UdpSocket::bind("0.0.0.0:0").expect("a socket");
    // SAFETY: zeros are a valid request, and the kernel only reads it during the call.
    let result = unsafe {
        let mut request: libc::ifreq = std::mem::zeroed();
        request.ifr_name[..2].copy_from_slice(&b"lo".map(|byte| byte as libc::c_char));
        request.ifr_ifru.ifru_flags = libc::IFF_UP as libc::c_short;
        libc::ioctl(socket.as_raw_fd(), libc::SIOCSIFFLAGS, &request)
    };
    assert_eq!(result, 0, "cannot bring up the loopback interface");
    true
}

/// Keeps other tests from taking the default port of a node while this test has stopped the node.
pub(super) fn reserve_default_ports() {
    if isolate_network() {
        return;
    }

    PORTS_LOCK.with(|cell| {
        cell.get_or_init(|| {
            // Any file that all tests can open, and that nothing else locks, serves as the lock.
            let file = File::open("/bin/true").expect("it exists");
            file.lock().expect("locked");
            file
        });
    });
}

/// Returns a port that is currently free, together with the next one.
pub fn free_port() -> u16 {
    reserve_default_ports();

    until("two ports are free", || {
        let first = TcpListener::bind("127.0.0.1:0").ok()?;
        let port = first.local_addr().ok()?.port();
        TcpListener::bind(("127.0.0.1", port.checked_add(1)?)).ok()?;
        Some(port)
    })
}

/// Connects this process to a cluster, with the login in `dir`.
pub fn connect(dir: &Path) -> Connection {
    reserve_zeromq();
    Connection::open(Cluster::load(dir).expect("a cluster")).expect("it connects")
}

/// Takes the ZeroMQ lock. Call this before any use of ZeroMQ in this process: all sockets share one
/// context, which stays in the network of the test that opened the first socket, so such tests take
/// turns.
pub fn reserve_zeromq() {
    static ZEROMQ: Mutex<()> = Mutex::new(());

    if isolate_network() {
        ZEROMQ_LOCK.with(|cell| {
            cell.get_or_init(|| ZEROMQ.lock().unwrap_or_else(PoisonError::into_inner));
        });
    }
}
