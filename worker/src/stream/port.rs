//! `zg-worker connect PORT`: connects its standard streams to a TCP port of its chunk.
//!
//! It runs as a session, so it has the permissions and the network of the job's user, and sees only
//! the chunk's processes. The chunks of a worker share its ports, so it connects only if one of
//! these processes is listening. Otherwise a user might type a token into another user's notebook.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr, TcpStream};
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::thread;

use node::tcp_table;

pub(crate) fn connect(port: &OsStr) -> io::Result<()> {
    let port = port.to_string_lossy().parse().map_err(io::Error::other)?;
    let server = TcpStream::connect(own_listener(port)?)?;
    server.set_nodelay(true)?;

    let requests = server.try_clone()?;
    thread::spawn(move || {
        let _ = copy(io::stdin(), &requests);
        let _ = requests.shutdown(Shutdown::Write);
    });

    // `Stdout` would hold back incomplete lines.
    let output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    if copy(&server, output).is_err() {
        // The client's connection is reset too, which needs no message.
        std::process::exit(1);
    }
    Ok(())
}

/// `io::copy` would splice, which locks the pipe while it waits.
fn copy(mut from: impl Read, mut to: impl Write) -> io::Result<()> {
    let mut buffer = vec![0; 64 << 10];
    while let length @ 1.. = from.read(&mut buffer)? {
        to.write_all(&buffer[..length])?;
    }
    Ok(())
}

fn own_listener(port: u16) -> io::Result<SocketAddr> {
    let mut listeners = tcp_table::sockets();
    listeners.retain(|socket| socket.is_listening && socket.local.port() == port);

    let open = open_files();
    let is_own = |inode| open.contains(&PathBuf::from(format!("socket:[{inode}]")));
    let Some(listener) = listeners.iter().find(|socket| is_own(socket.inode)) else {
        return Err(io::Error::other(if listeners.is_empty() {
            format!("the chunk does not listen on port {port} yet")
        } else {
            format!("another program on the worker has port {port}: choose another one")
        }));
    };

    let host = match listener.local.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
        host => host,
    };
    Ok(SocketAddr::new(host, port))
}

/// The open files of all processes that this process may inspect.
fn open_files() -> BTreeSet<PathBuf> {
    let mut files = BTreeSet::new();
    for process in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let descriptors = fs::read_dir(process.path().join("fd"))
            .into_iter()
            .flatten();
        files.extend(
            descriptors
                .flatten()
                .filter_map(|it| it.path().read_link().ok()),
        );
    }
    files
}
