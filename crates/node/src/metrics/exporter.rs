//! Serves the metrics of a role by HTTP, on its own thread.
//!
//! The owner, which is the thread that runs the role's core, writes the metrics when they are
//! requested, and never waits for a client. The HTTP thread keeps few connections, each with a
//! time limit, so that clients cannot exhaust memory, threads or descriptors. It answers whichever
//! request is complete, so silent clients delay no other. Metrics younger than a
//! second are served again without asking the owner.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use wire::{Instant, Role};

use super::text::{Metrics, labels};
use crate::system::bell::Bell;
use crate::system::channel::{self, Inbox, Outbox, Receiver, Sender};
use crate::system::clock::Clock;
use crate::system::disk;

/// Metrics younger than this are served from the cache.
const AGE_MAX: Duration = Duration::from_secs(1);
/// Time that the owner has to write new metrics. After that the old ones are served, with their
/// age.
const OWNER_TIMEOUT: Duration = Duration::from_secs(1);
/// Time limit for receiving a request, and for sending the answer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
const REQUEST_SIZE_MAX: usize = 8 * wire::limit::KIB;
/// Maximum number of connections with an incomplete request. Beyond it, the oldest is closed.
const CLIENTS_MAX: usize = 16;

/// Metrics cannot be served.
#[derive(Debug, thiserror::Error)]
pub enum MetricsError {
    #[error("metrics = \"{address}\": cannot listen on this address: {source}")]
    Bind {
        address: SocketAddr,
        source: io::Error,
    },
    #[error("cannot start the thread for metrics: {0}")]
    Thread(io::Error),
}

/// The process that the metrics belong to.
#[derive(Clone, Debug)]
pub struct About {
    pub role: Role,
    pub name: String,
    /// The data directory of the process.
    pub dir: PathBuf,
}

/// The owner's side of the exporter. It does nothing if the settings have no address.
#[derive(Debug)]
pub struct Exporter {
    channels: Option<(Inbox<()>, Sender<OwnerMetrics>)>,
}

#[derive(Debug)]
struct OwnerMetrics {
    written_at: Instant,
    text: String,
}

impl Exporter {
    /// Listens on `address`, if there is one. `bell` wakes the owner, which must call `publish` in
    /// each turn.
    pub fn start(
        address: Option<SocketAddr>,
        about: About,
        bell: Bell,
    ) -> Result<Self, MetricsError> {
        let Some(address) = address else {
            return Ok(Self { channels: None });
        };
        let listener = TcpListener::bind(address)
            .and_then(|listener| listener.set_nonblocking(true).map(|()| listener))
            .map_err(|source| MetricsError::Bind { address, source })?;
        let bound = listener.local_addr().unwrap_or(address);
        tracing::info!("metrics: http://{bound}/metrics");
        let (requests, requested) = channel::to_owner(1, &bell);
        let (written, answers) = channel::unbounded();
        let serve = move || serve(&listener, &about, &requests, &answers);
        std::thread::Builder::new()
            .name("metrics".into())
            .spawn(serve)
            .map_err(MetricsError::Thread)?;
        Ok(Self {
            channels: Some((requested, written)),
        })
    }

    /// Calls `write` if metrics have been requested.
    pub fn publish(&self, write: impl FnOnce(&mut Metrics)) {
        let Some((requested, written)) = &self.channels else {
            return;
        };
        if requested.try_recv().is_ok() {
            let mut metrics = Metrics::default();
            write(&mut metrics);
            // The HTTP thread runs until the process ends.
            let _ = written.send(OwnerMetrics {
                written_at: Clock.now(),
                text: metrics.text,
            });
        }
    }
}

fn serve(
    listener: &TcpListener,
    about: &About,
    requests: &Outbox<()>,
    answers: &Receiver<OwnerMetrics>,
) {
    let mut latest = None;
    let mut clients: VecDeque<Client> = VecDeque::new();
    loop {
        wait(listener, &clients);
        clients.extend(accept(listener));

        for mut client in std::mem::take(&mut clients) {
            // Errors are ignored: the client has disconnected, or has broken a limit.
            match client.receive() {
                Ok(Some(request)) => {
                    let _ = answer(client.stream, &request, || {
                        refresh(&mut latest, requests, answers);
                        text(about, latest.as_ref())
                    });
                }
                Ok(None) => clients.push_back(client),
                Err(_) => {}
            }
        }
        if clients.len() > CLIENTS_MAX {
            clients.pop_front();
        }
    }
}

/// Sleeps until there is a new connection or data, or until the oldest client's time is up.
fn wait(listener: &TcpListener, clients: &VecDeque<Client>) {
    let mut polled = vec![PollFd::new(listener, PollFlags::IN)];
    for client in clients {
        polled.push(PollFd::new(&client.stream, PollFlags::IN));
    }
    let timeout = clients
        .front()
        .and_then(|oldest| Timespec::try_from(oldest.deadline.since(Clock.now())).ok());

    // After an error, such as a signal, the caller finds nothing to do and waits again.
    let _ = poll(&mut polled, timeout.as_ref());
}

fn accept(listener: &TcpListener) -> Option<Client> {
    match listener.accept() {
        Ok((stream, _)) => {
            stream.set_nonblocking(true).ok()?;
            Some(Client {
                stream,
                received: Vec::new(),
                deadline: Clock.now() + REQUEST_TIMEOUT,
            })
        }
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => None,
        Err(error) => {
            tracing::debug!(%error, "cannot accept a connection for metrics");
            // The process may be out of descriptors for the moment.
            std::thread::sleep(Duration::from_millis(100));
            None
        }
    }
}

/// A connection whose request is not complete yet.
struct Client {
    stream: TcpStream,
    received: Vec<u8>,
    deadline: Instant,
}

impl Client {
    /// Reads what has arrived. Returns the first line of the request once all of it is there.
    fn receive(&mut self) -> io::Result<Option<String>> {
        let mut piece = [0; 1024];
        while !self.received.windows(4).any(|end| end == b"\r\n\r\n") {
            let count = match self.stream.read(&mut piece) {
                Err(error)
                    if error.kind() == io::ErrorKind::WouldBlock && Clock.now() < self.deadline =>
                {
                    return Ok(None);
                }
                read => read?,
            };
            if count == 0 || self.received.len() + count > REQUEST_SIZE_MAX {
                return Err(io::ErrorKind::InvalidData.into());
            }
            self.received.extend(&piece[..count]);
        }

        let mut lines = self.received.split(|byte| *byte == b'\r');
        let line = lines.next().unwrap_or_default();
        Ok(Some(String::from_utf8_lossy(line).into_owned()))
    }
}

/// Requests new metrics from the owner, unless the latest ones are recent.
fn refresh(
    latest: &mut Option<OwnerMetrics>,
    requests: &Outbox<()>,
    answers: &Receiver<OwnerMetrics>,
) {
    // The owner may have answered after the timeout.
    *latest = answers.try_iter().last().or(latest.take());
    if latest
        .as_ref()
        .is_none_or(|latest| Clock.now().since(latest.written_at) >= AGE_MAX)
    {
        // The channel is full if the owner has not taken the last request yet.
        let _ = requests.try_send(());
        *latest = answers.recv_timeout(OWNER_TIMEOUT).ok().or(latest.take());
    }
}

/// Answers one request and closes the connection.
fn answer(mut stream: TcpStream, request: &str, text: impl FnOnce() -> String) -> io::Result<()> {
    let mut words = request.split(' ');
    let method = words.next().unwrap_or("");
    let path = words.next().unwrap_or("");
    let (status, kind, body) = match (method, path.split('?').next()) {
        ("GET", Some("/metrics")) => ("200 OK", super::CONTENT_TYPE, text()),
        ("GET", _) => (
            "404 Not Found",
            "text/plain",
            "Not found. Use /metrics.\n".to_owned(),
        ),
        _ => (
            "405 Method Not Allowed",
            "text/plain",
            "Only GET is allowed.\n".to_owned(),
        ),
    };
    stream.set_nonblocking(false)?;
    stream.set_write_timeout(Some(REQUEST_TIMEOUT))?;
    let length = body.len();
    let head = format!(
        "HTTP/1.1 {status}\r\nContent-Type: {kind}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n"
    );
    stream.write_all((head + &body).as_bytes())
}

/// Builds the text: the process metrics, followed by the owner's metrics.
fn text(about: &About, latest: Option<&OwnerMetrics>) -> String {
    let mut metrics = Metrics::default();
    let build = labels(&[
        ("version", &env!("CARGO_PKG_VERSION")),
        ("role", &about.role),
        ("name", &about.name),
    ]);
    metrics.family(
        "ziggurat_build",
        "info",
        "_info",
        "Version, role and name of the process.",
        [(build, 1)],
    );

    let process = ProcessUsage::read().unwrap_or_default();
    metrics.family(
        "process_cpu_seconds",
        "counter",
        "_total",
        "CPU time used.",
        one(process.cpu_seconds),
    );
    metrics.family(
        "process_resident_memory_bytes",
        "gauge",
        "",
        "Resident memory.",
        one(process.resident_bytes),
    );
    let help = "Start time of the process, in seconds since 1970.";
    metrics.family(
        "process_start_time_seconds",
        "gauge",
        "",
        help,
        one(process.started_at),
    );

    metrics.gauge(
        "disk_free_bytes",
        "Free space on the disk with the data directory.",
        disk::free_bytes(&about.dir),
    );
    metrics.gauge(
        "disk_size_bytes",
        "Size of the disk with the data directory.",
        disk::total_bytes(&about.dir),
    );

    if let Some(OwnerMetrics { written_at, text }) = latest {
        let age = Clock.now().since(*written_at).as_secs_f64();
        metrics.gauge(
            "numbers_age_seconds",
            "Age of the following metrics. Above 2 seconds, the process is stuck.",
            age,
        );
        metrics.text += text;
    }
    metrics.finish()
}

fn one<V>(value: V) -> [(String, V); 1] {
    [(String::new(), value)]
}

/// Resource usage of this process, from the kernel; zero if it cannot be read.
#[derive(Default)]
struct ProcessUsage {
    cpu_seconds: f64,
    resident_bytes: u64,
    /// Start time of the process, in seconds since 1970.
    started_at: f64,
}

impl ProcessUsage {
    fn read() -> procfs::ProcResult<Self> {
        let stat = procfs::process::Process::myself()?.stat()?;
        let booted_at = procfs::boot_time_secs().unwrap_or(0) as f64;

        let seconds = |ticks: u64| ticks as f64 / procfs::ticks_per_second() as f64;
        Ok(Self {
            cpu_seconds: seconds(stat.utime + stat.stime),
            resident_bytes: stat.rss * procfs::page_size(),
            started_at: booted_at + seconds(stat.starttime),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start(bell: &Bell) -> (Exporter, SocketAddr) {
        let free = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = free.local_addr().unwrap();
        drop(free);
        let about = About {
            role: Role::Storage,
            name: "s1".into(),
            dir: "/".into(),
        };
        (
            Exporter::start(Some(address), about, bell.clone()).unwrap(),
            address,
        )
    }

    fn ask(address: SocketAddr, request: &str) -> String {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.write_all(request.as_bytes()).unwrap();
        let mut answer = String::new();
        let _ = stream.read_to_string(&mut answer);
        answer
    }

    #[test]
    fn a_stuck_owner_does_not_block_requests() {
        let (exporter, address) = start(&Bell::new().unwrap());
        let get = move || ask(address, "GET /metrics HTTP/1.1\r\n\r\n");
        let stuck = get();
        assert!(
            stuck.starts_with("HTTP/1.1 200 OK\r\n") && stuck.ends_with("\n# EOF\n"),
            "{stuck}"
        );
        assert!(
            stuck.contains("ziggurat_build_info{version=") && !stuck.contains("ziggurat_files"),
            "{stuck}"
        );

        let asker = std::thread::spawn(get);
        while !asker.is_finished() {
            exporter.publish(|metrics| metrics.gauge("files", "Files.", 3));
            std::thread::yield_now();
        }
        let written = asker.join().unwrap();
        assert!(
            written.contains("\nziggurat_files 3\n")
                && written.contains("\nziggurat_numbers_age_seconds 0."),
            "{written}"
        );
        exporter.publish(|_| panic!("there was no request"));
    }

    #[test]
    fn invalid_and_silent_clients_do_not_block_others() {
        let (_exporter, address) = start(&Bell::new().unwrap());
        let silent = TcpStream::connect(address).unwrap();
        assert!(ask(address, "GET / HTTP/1.1\r\n\r\n").contains("Use /metrics."));
        assert!(ask(address, "POST /metrics HTTP/1.1\r\n\r\n").starts_with("HTTP/1.1 405 "));
        assert_eq!(ask(address, &"x".repeat(2 * REQUEST_SIZE_MAX)), "");
        assert!(ask(address, "GET /metrics HTTP/1.1\r\n\r\n").contains("# EOF"));
        drop(silent);
    }

    #[test]
    fn a_request_is_answered_while_an_earlier_one_is_incomplete() {
        let (_exporter, address) = start(&Bell::new().unwrap());
        let _silent: Vec<TcpStream> = (0..4 * CLIENTS_MAX)
            .map(|_| TcpStream::connect(address).unwrap())
            .collect();
        let mut slow = TcpStream::connect(address).unwrap();
        slow.write_all(b"GET / HTTP/1.1\r\n").unwrap();

        assert!(ask(address, "GET / HTTP/1.1\r\n\r\n").contains("Use /metrics."));

        slow.write_all(b"\r\n").unwrap();
        let mut answer = String::new();
        slow.read_to_string(&mut answer).unwrap();
        assert!(answer.contains("Use /metrics."), "{answer}");
    }

    #[test]
    fn an_address_in_use_is_an_error() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = taken.local_addr().unwrap();
        let about = About {
            role: Role::Storage,
            name: "s1".into(),
            dir: "/".into(),
        };
        let refused = Exporter::start(Some(address), about, Bell::new().unwrap())
            .unwrap_err()
            .to_string();
        assert!(
            refused.contains(&format!("metrics = \"{address}\"")),
            "{refused}"
        );
    }
}
