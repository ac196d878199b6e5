//! Tells the user of `zg run` when the environments that are uploaded in the background no longer need
//! this computer.

use std::mem::take;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use submit::workspace::background::ListedEnvironment;
use terminal::output::{Output, eprint};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Dropping this reports the uploads that outlast the job.
pub struct UploadNotes<'a> {
    /// The environments that have not been reported as stored.
    open: Arc<Mutex<Vec<ListedEnvironment>>>,
    output: &'a Output,
}

impl<'a> UploadNotes<'a> {
    pub fn start(mut listed: Vec<ListedEnvironment>, output: &'a Output, job: u64) -> Self {
        listed.retain(|_| !output.is_quiet() && !output.is_json());
        let has_any = !listed.is_empty();
        let open = Arc::new(Mutex::new(listed));

        if has_any {
            let open = open.clone();
            thread::spawn(move || {
                while open
                    .lock()
                    .iter()
                    .any(|environment| environment.is_complete().is_none())
                {
                    thread::sleep(POLL_INTERVAL);
                }
                report_stored(&take(&mut *open.lock()), job);
            });
        }
        Self { open, output }
    }
}

impl Drop for UploadNotes<'_> {
    fn drop(&mut self) {
        for environment in self
            .open
            .lock()
            .drain(..)
            .filter(ListedEnvironment::is_uploading)
        {
            self.output.note(&format!(
                "zg: the upload of {} continues in the background, for later jobs. You may go offline",
                environment.shown
            ));
        }
    }
}

fn report_stored(environments: &[ListedEnvironment], job: u64) {
    let mut all = environments.iter();
    if let Some(changed) = all.find(|environment| environment.is_complete() == Some(false)) {
        eprint(&format!(
            "zg: warning: {} has changed during its upload. Job {job} fails if it reads a file that is gone or has changed\n",
            changed.shown
        ));
    } else if !environments.is_empty() {
        let names =
            Vec::from_iter(environments.iter().map(|environment| &*environment.shown)).join(", ");
        eprint(&format!(
            "zg: stored {names}. Job {job} now needs this computer only for other files that it reads\n"
        ));
    }
}
