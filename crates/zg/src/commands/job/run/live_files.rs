//! Serves the files of this computer to the only chunk of `zg shell`.

use std::thread;
use std::time::Duration;

use client::report::Failure;
use client::{Connection, JobDraft, Streams, Submitted};
use node::channel::{self, Receiver};
use submit::workspace::Wait;
use submit::workspace::live::{LiveServer, LiveWorkspace, Notice, WorkerOwner};
use terminal::output::eprint;
use wire::stream::StreamPurpose;
use wire::{ErrorCode, JobId};

use crate::ui::file_requests::{self, Asker};
use crate::ui::screen::TerminalMode;

/// Interval at which a new attempt is looked for, while the last one still has its stream.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct LiveFiles {
    workspace: LiveWorkspace,
    notices: Receiver<Notice>,
}

impl LiveFiles {
    /// Returns `None` unless the job mounts live files.
    pub(super) fn new(
        connection: &mut Connection,
        draft: &JobDraft,
    ) -> Result<Option<Self>, Failure> {
        let (sender, notices) = channel::unbounded();
        let on_notice = move |notice| drop(sender.send(notice));
        let server = LiveServer::new()?;
        let workspace = LiveWorkspace::new(&server, connection, draft, Some(draft.job), on_notice)?;
        Ok(workspace.map(|workspace| Self { workspace, notices }))
    }

    /// Serves each attempt of the chunk, for the rest of this process.
    pub(super) fn serve(self, streams: Streams, submitted: Submitted) {
        let Self { workspace, notices } = self;
        let cluster = streams.cluster().clone();
        thread::spawn(move || {
            if let Err(failure) = serve_attempts(&workspace, &streams, submitted.job) {
                eprint(&failure.text(false));
            }
        });

        thread::spawn(move || {
            for notice in notices {
                let Notice::Wait(cause) = notice else {
                    let text = notice.text("a program", "--input");
                    let is_raw = TerminalMode::lock().is_raw();
                    let end = if is_raw { "\r\n" } else { "\n" };
                    eprint(&format!("zg: {text}{end}"));
                    continue;
                };
                let wait = Wait {
                    job: submitted.job.to_string(),
                    number: submitted.number,
                    cause,
                };
                file_requests::prompt(&cluster, submitted.job, &wait, Asker::LiveFiles);
            }
        });
    }
}

fn serve_attempts(workspace: &LiveWorkspace, streams: &Streams, job: JobId) -> Result<(), Failure> {
    while let Some(stream) = streams.open_when_running(job, 0, &StreamPurpose::Files)? {
        let mut connection = Connection::open(streams.cluster().clone())?;
        let owner = loop {
            match WorkerOwner::of(&mut connection, stream.worker) {
                Err(failure) if failure.is_outage() => {}
                owner => break owner?,
            }
        };
        drop(connection);

        match owner {
            WorkerOwner::Trusted => workspace.serve_to_end(&stream.socket),
            WorkerOwner::Unknown => {}
            WorkerOwner::Other { worker, account } => {
                let message =
                    format!("{worker} belongs to {account}, so it does not get your files");
                return Err(Failure::new(ErrorCode::NotAllowed, message)
                    .hint("Choose a worker with --node"));
            }
        }
        thread::sleep(ATTEMPT_INTERVAL);
    }
    Ok(())
}
