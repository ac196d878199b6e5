//! Simulated programs that wait for uploads of their job's workspace files.

use wire::query::{RequestFiles, TypedQuery};
use wire::{Duration, ToClient};
use worker::core::{Disturbance, Event};

use super::{Delayed, WorkerShell};
use crate::context::TurnContext;
use crate::network;

const ASK_INTERVAL: Duration = Duration::from_millis(30);
/// Much shorter than a real worker's timeout, so that chunks are often held.
const PATIENCE: Duration = Duration::from_millis(400);

impl WorkerShell {
    /// Resumes a program if its uploads have arrived. Otherwise sends a file request to any master,
    /// or times out.
    pub(super) fn ask(&mut self, run: u64, context: &mut TurnContext<'_>) {
        let Some(program) = self.programs.get_mut(&run) else {
            return;
        };
        let job = program.job;
        let known = self.uploads.get(&job).map_or(0, Vec::len);

        if known >= program.behaviour.uploads_of(program.chunk) {
            if let Some((end, duration)) = program.blocked.take() {
                self.delay_by(duration, Delayed::Exited { run, end }, context);
            }
            return;
        }
        if context.now.since(program.started_at) > PATIENCE {
            let by = Disturbance::NotUploaded;
            self.step(Event::Disturbed { run, by }, context);
            return self.step(Event::Abandoned { run }, context);
        }

        let query = RequestFiles {
            job,
            known: known as u32,
            paths: vec![format!("/file{known}").into_bytes()],
        };
        let request = self.next_transfer();
        self.queries.insert(request, (job, known));

        let master = network::server(*context.random.pick(&self.identity.masters));
        context.send(master, query.frame(self.identity.node, request, 0));
        self.delay_by(ASK_INTERVAL, Delayed::Ask { run }, context);
    }

    /// Returns false unless the frame is the reply to `ask`.
    pub(super) fn receive_news(&mut self, frame: &[u8], context: &mut TurnContext<'_>) -> bool {
        let (request, body) = match ToClient::decode(frame) {
            Ok(ToClient::Answer(answer, body)) => (answer.request, Some(body)),
            Ok(ToClient::Error(error, _)) => (error.request, None),
            _ => return false,
        };
        let Some(&(job, known)) = self.queries.get(&request) else {
            return false;
        };

        let uploads = self.uploads.entry(job).or_default();
        if let Some(body) = body.filter(|_| uploads.len() == known) {
            let news = RequestFiles::read_answer(body).expect("masters send valid records");
            uploads.extend(news.layers);
            context.journal.see_uploads(job, uploads);
        }
        true
    }
}
