//! Starts the program of a run, and the commands of its sessions, with their standard streams and
//! limits.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;

use libc::pid_t;
use rustix::fs::{FileType, OFlags, fstat};
use rustix::io::Errno;
use rustix::thread::{CpuSet, sched_setaffinity};
use wire::OutputStream;

use super::live::LiveRun;
use super::spawn::{in_slot, launch, not_startable};
use super::stdio::connected::ConnectedStreams;
use super::stdio::redirect::{self, ErrorFile};
use super::stdio::spool::Spool;
use super::{APPENDED_OUTPUT_DELAY, RunningProgram, SlotProcess, inherited};
use crate::backend;
use crate::cgroup::OomScore;
use crate::cgroup::mount::ShownUsage;
use crate::linux::clock::now;
use crate::protocol::credentials::Credentials;
use crate::protocol::outcome::EXIT_CODE_NOT_STARTABLE;
use crate::protocol::start::{Launcher, StartProgram};
use crate::protocol::{ENGINE_AWAY, SlotReport, StartError};
use crate::rootfs::input::InputDirectory;
use crate::security::user::AsUser;

impl SlotProcess {
    pub(super) fn start(&mut self, start: StartProgram) {
        let run = start.run;
        let started = now();
        let usage = match self.make_ready(&start) {
            Ok(usage) => usage,
            Err(error) => return self.report(&SlotReport::Failed { run, error }),
        };

        match self.launch(&start) {
            Ok((main, live, save_notes)) => {
                self.lease.set(start.lease_end);
                let mut running = RunningProgram {
                    memory_max: start.limits.memory,
                    shown_memory: start.limits.shown_memory,
                    shown_usage: usage,
                    has_terminal: start.has_terminal(),
                    inputs: start.files.inputs.clone(),
                    launcher: start.launcher.clone(),
                    save_notes,
                    live,
                    start: Some(start),
                    ..RunningProgram::new(run, main, started)
                };

                if self.range.last_taken == Some(run) {
                    running.watch_at = started + APPENDED_OUTPUT_DELAY;
                } else {
                    let pid = main.unsigned_abs();
                    self.report(&SlotReport::Started { run, pid });
                }
                self.running = Some(running);
            }
            Err(error) => {
                std::mem::take(&mut self.error_file).note(&format!("zg: {}\n", error.message));
                self.streams.end();
                self.report(&SlotReport::Failed { run, error });
            }
        }
    }

    /// Checks that the previous run has left nothing that affects this one, and applies the memory
    /// limit. Returns the file that shows the memory usage to the program, if there is one.
    fn make_ready(&mut self, start: &StartProgram) -> Result<Option<ShownUsage>, StartError> {
        if self.is_exposed && inherited().ok() != Some(self.inherited) {
            self.is_spoiled = true;
            // The worker retries the run in a new slot process.
            let message = "a program has changed the limits of its slot".to_owned();
            return Err(StartError::new(libc::EAGAIN, message));
        }

        if let Err(why) = self.sweep() {
            // The leftover container may write to the same files.
            let message = format!("cannot clean up after the previous run: {why}");
            return Err(StartError::new(ENGINE_AWAY, message));
        }

        if let Some(memory) = &mut self.memory
            && let Err(error) = memory.limit(start.limits.memory)
        {
            // Most likely the limit is too small to start anything, or is below the current usage,
            // which includes in-memory files left by an earlier run.
            let message = match start.limits.memory {
                Some(bytes) => format!("cannot limit memory to {bytes} bytes: {error}"),
                None => format!("cannot remove the memory limit: {error}"),
            };
            return Err(StartError::new(
                error.raw_os_error().unwrap_or_default(),
                message,
            ));
        }

        // The kernel may have killed a process of the previous run after its main process.
        if let Some(memory) = &mut self.memory {
            memory.forget_kills();
        }

        let usage = self.sandbox.reset_usage(start);
        usage.map_err(|error| StartError::of_slot(&error))
    }

    /// Returns the id of the main process, and `RunningProgram::live` and `save_notes`.
    fn launch(
        &mut self,
        start: &StartProgram,
    ) -> Result<(pid_t, Option<LiveRun>, ErrorFile), StartError> {
        backend::mount_all(&mut self.sandbox, start).map_err(|error| match error.kind() {
            ErrorKind::PermissionDenied => StartError {
                message: error.to_string(),
                ..in_slot(error)
            },
            _ => in_slot(error),
        })?;
        self.use_cpus(start).map_err(in_slot)?;
        self.streams
            .begin(start.limits.output_size_max)
            .map_err(in_slot)?;
        let stdin = self.open_stdin(start)?;

        let acting = act_as(start.user.as_ref(), start)?;
        let mut connected = ConnectedStreams::open(start, false).map_err(in_slot)?;
        let [input, output, error] = connected.of_program;
        let files = [
            input.unwrap_or(stdin),
            match output {
                Some(output) => output,
                None => self.open_output(start, OutputStream::Output)?,
            },
            match error {
                Some(error) => error,
                None => self.open_output(start, OutputStream::Error)?,
            },
        ];
        drop(acting);
        let mut stream = None;
        if start.live.as_ref().is_some_and(|it| it.has_stream) {
            let (of_helper, of_worker) = UnixStream::pair().map_err(in_slot)?;
            stream = Some(of_helper.into());
            connected.of_worker.push(of_worker.into());
        }
        self.connect_run(start, &connected.of_worker)
            .map_err(in_slot)?;
        if let Some(checkpoint) = &start.checkpoint {
            self.restore_streams(&checkpoint.directory)
                .map_err(in_slot)?;
        }

        self.error_file = ErrorFile::of(start, &files[2]);
        self.is_exposed = start.program_user().is_none();
        let (main, live) = match &start.live {
            Some(order) => {
                let launched = self.launch_live(start, order, &files, stream);
                let (main, live) = launched.inspect_err(|_| self.kill_all())?;
                (main, Some(live))
            }
            None => (self.launch_as_user(start, &files, &[])?, None),
        };
        Ok((main, live, ErrorFile::for_saves(start, &files[2])))
    }

    fn restore_streams(&mut self, checkpoint: &Path) -> io::Result<()> {
        for (stream, name) in [
            (OutputStream::Output, "stdout"),
            (OutputStream::Error, "stderr"),
        ] {
            let earlier = File::open(self.sandbox.host_path(&checkpoint.join(name)))?;
            self.streams.continue_from(stream, earlier)?;
        }
        Ok(())
    }

    pub(super) fn launch_as_user(
        &self,
        start: &StartProgram,
        files: &[OwnedFd; 3],
        inherited: &[OwnedFd],
    ) -> Result<pid_t, StartError> {
        OomScore::start_first_victim(self.oom_score.as_ref(), || {
            let _acting = act_as(start.program_user(), start)?;
            launch(start, files, inherited, &self.sandbox)
        })
    }

    /// Opens standard input: a file of the machine, an input, or `/dev/null`.
    fn open_stdin(&self, start: &StartProgram) -> Result<OwnedFd, StartError> {
        let Some(path) = &start.streams.stdin else {
            return self.null.try_clone().map_err(in_slot);
        };

        let opened = match &start.streams.stdin_inputs {
            Some(files) => self.open_input(start, files, path),
            None => self.open_host_stdin(start, path),
        };
        opened
            .and_then(refuse_directory)
            .map_err(|errno| not_startable("cannot read standard input from", path, errno))
    }

    fn open_host_stdin(&self, start: &StartProgram, path: &Path) -> Result<OwnedFd, Errno> {
        let _acting = AsUser::of(start.user.as_ref())?;
        redirect::open_input(&self.sandbox, path)
    }

    /// Opens a path in the directory of inputs `files`.
    fn open_input(
        &self,
        start: &StartProgram,
        files: &Path,
        path: &Path,
    ) -> Result<OwnedFd, Errno> {
        let mut directory = InputDirectory::open(&self.sandbox.host_path(files))?;
        // Other programs see the whole machine anyway, or get a pipe from a Docker Engine.
        if self.sandbox.confines() || matches!(start.launcher, Launcher::Runtime(_)) {
            directory = directory.detach()?;
        }

        // The user that an image specifies does not own the inputs.
        let _acting = AsUser::of(start.program_user())?;
        directory.open_below(path, OFlags::RDONLY)
    }

    /// Opens standard output or error: the job's own file, or else a pipe to the spool file. The
    /// caller must have switched to the run's user, so that the program can reopen a pipe as
    /// `/dev/stdout`.
    fn open_output(
        &mut self,
        start: &StartProgram,
        stream: OutputStream,
    ) -> Result<OwnedFd, StartError> {
        let streams = &start.streams;
        let (what, spool, file) = match stream {
            OutputStream::Output => ("output", &streams.stdout, &streams.stdout_file),
            OutputStream::Error => ("error", &streams.stderr, &streams.stderr_file),
        };
        let Some(file) = file else {
            let path = self.sandbox.host_path(spool);
            return self
                .streams
                .pipe_to(Spool { stream, path })
                .map_err(in_slot);
        };

        let opened = redirect::open_output(&self.sandbox, file, start).map_err(|errno| {
            not_startable(&format!("cannot write standard {what} to"), file, errno)
        })?;
        if start.is_runtime() {
            self.streams
                .pipe_to_open(opened.into(), start.user.clone())
                .map_err(in_slot)
        } else {
            Ok(opened)
        }
    }

    /// Applies the next program's CPU affinity and CPU time limit to this process, from which the
    /// program inherits them.
    fn use_cpus(&mut self, start: &StartProgram) -> io::Result<()> {
        if let Some(cpu_time) = &mut self.cpu_time {
            // The affinity alone is not enough, because a program can change it.
            cpu_time.limit(Some(start.limits.cpus_milli).filter(|milli| *milli > 0))?;
        }
        if !self.is_exposed && self.cpus == start.limits.cpus {
            return Ok(());
        }

        self.cpus.clone_from(&start.limits.cpus);
        let mut set = CpuSet::new();
        for cpu in &start.limits.cpus {
            set.set(*cpu as usize);
        }
        Ok(sched_setaffinity(
            None,
            if start.limits.cpus.is_empty() {
                &self.all_cpus
            } else {
                &set
            },
        )?)
    }

    /// Starts a session command alongside the running program.
    pub(super) fn join(&mut self, session: u64, start: &StartProgram) {
        let run = start.run;
        let exit_code = match self
            .is_running(run)
            .then(|| self.launch_beside(session, start))
        {
            Some(Ok(pid)) => {
                self.joined.insert(pid, (run, session));
                return;
            }
            Some(Err(error)) => error.exit_code,
            None => EXIT_CODE_NOT_STARTABLE,
        };
        self.report(&SlotReport::Left {
            run,
            session,
            exit_code,
        });
    }

    fn launch_beside(&mut self, session: u64, start: &StartProgram) -> Result<pid_t, StartError> {
        let acting = act_as(start.program_user(), start)?;
        let connected = ConnectedStreams::open(start, true).map_err(in_slot)?;
        drop(acting);
        self.pass_to_worker(start.run, Some(session), &connected.of_worker)
            .map_err(in_slot)?;
        let files = connected.of_program;
        let files = files.map(|file| file.expect("a session has pipes or a terminal"));

        let launch = || self.launch_as_user(start, &files, &[]);
        let launched = match self.running.as_ref().and_then(|it| it.live.as_ref()) {
            Some(live) => live.inside(launch),
            None => launch(),
        };
        launched.inspect_err(|error| {
            // If the client has disconnected, the message is lost.
            let _ = rustix::io::write(&files[2], format!("{}\n", error.message).as_bytes());
        })
    }
}

fn act_as(user: Option<&Credentials>, start: &StartProgram) -> Result<Option<AsUser>, StartError> {
    AsUser::of(user)
        .map_err(|errno| not_startable("cannot change the user for", &start.program, errno))
}

/// A program could open paths relative to the descriptor of a directory, so it never gets one.
fn refuse_directory(file: OwnedFd) -> Result<OwnedFd, Errno> {
    if FileType::from_raw_mode(fstat(&file)?.st_mode).is_dir() {
        Err(Errno::ISDIR)
    } else {
        Ok(file)
    }
}
