//! Creates the standard streams that are connected to the worker: pipes, terminals and sockets.
//!
//! They are created here and as the run's user, so that the program can reopen them as `/dev/stdin`
//! or under the name of its terminal.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;

use rustix::pipe::{PipeFlags, pipe_with};
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};
use rustix::termios::{Winsize, tcsetwinsize};
use wire::stream::TerminalSize;

use crate::linux::descriptors;
use crate::process::SlotProcess;
use crate::protocol::SlotReport;
use crate::protocol::start::{Connected, StartProgram};

/// The ends of a program's streams.
#[derive(Default)]
pub(crate) struct ConnectedStreams {
    /// Standard input, output and error. `None` for a stream that is not connected.
    pub(crate) of_program: [Option<OwnedFd>; 3],
    pub(crate) of_worker: Vec<OwnedFd>,
}

impl ConnectedStreams {
    /// Creates the connected streams. The caller must have switched to the run's user.
    pub(crate) fn open(start: &StartProgram, is_session: bool) -> io::Result<Self> {
        match start.streams.connected {
            Connected::Nothing => Ok(Self::default()),
            Connected::Pipes => Self::pipes(is_session),
            Connected::Terminal(size) => Self::terminal(size),
            Connected::Socket => Self::socket(start.is_runtime()),
        }
    }

    fn pipes(has_outputs: bool) -> io::Result<Self> {
        let (reader, writer) = pipe_with(PipeFlags::CLOEXEC)?;
        let mut streams = Self {
            of_program: [Some(reader), None, None],
            of_worker: vec![writer],
        };

        for output in streams.of_program[1..].iter_mut().filter(|_| has_outputs) {
            let (reader, writer) = pipe_with(PipeFlags::CLOEXEC)?;
            *output = Some(writer);
            streams.of_worker.push(reader);
        }
        Ok(streams)
    }

    fn terminal(size: TerminalSize) -> io::Result<Self> {
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let master = openpt(flags)?;
        unlockpt(&master)?;
        set_terminal_size(&master, size);

        let slave = ioctl_tiocgptpeer(&master, flags)?;
        Ok(Self {
            of_program: [slave.try_clone()?, slave.try_clone()?, slave].map(Some),
            of_worker: vec![master],
        })
    }

    fn socket(is_output_too: bool) -> io::Result<Self> {
        let (of_program, of_worker) = UnixStream::pair()?;
        let input = OwnedFd::from(of_program);
        let output = is_output_too.then(|| input.try_clone()).transpose()?;
        Ok(Self {
            of_program: [Some(input), output, None],
            of_worker: vec![of_worker.into()],
        })
    }
}

/// Sets the size of the terminal with this master. If that fails, programs assume a default size.
pub fn set_terminal_size(master: &OwnedFd, size: TerminalSize) {
    let size = Winsize {
        ws_row: size.rows,
        ws_col: size.columns,
        ws_xpixel: 0,
        ws_ypixel: 0,
    };
    let _ = tcsetwinsize(master, size);
}

impl SlotProcess {
    /// Prepares the worker's ends of a run's streams, and sends them to the worker.
    pub(crate) fn connect_run(&mut self, start: &StartProgram, ends: &[OwnedFd]) -> io::Result<()> {
        if ends.is_empty() {
            return Ok(());
        }
        if start.has_terminal() {
            let spool = self.sandbox.host_path(&start.streams.stdout);
            self.streams.add_terminal(ends[0].try_clone()?, spool)?;
        }
        self.pass_to_worker(start.run, None, ends)
    }

    pub(crate) fn pass_to_worker(
        &mut self,
        run: u64,
        session: Option<u64>,
        ends: &[OwnedFd],
    ) -> io::Result<()> {
        self.flush()?;

        let mut frame = Vec::new();
        let report = SlotReport::Opened {
            run,
            session,
            count: ends.len() as u32,
        };
        report.append_to(&mut frame);
        descriptors::send(&self.link, &frame, ends)?;
        self.tickets.wake_worker();
        Ok(())
    }
}
