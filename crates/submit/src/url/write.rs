//! `--get URL`: one job writes the results of each chunk that has finished, and another the
//! manifest.

use client::report::{Failure, Notes};
use client::request::{After, Array, JobRequest, ParentRows, Referents};
use client::{Connection, JobDraft, Submitted};
use job::split_template;
use wire::{ArraySpec, DependencyKind};

use super::Transfers;

/// Where the results of one job are written.
pub struct ResultUrl {
    /// The fixed part of the URL, without a trailing slash.
    pub prefix: String,
    /// The rest of the URL, starting at the first path component that contains a column. May be
    /// empty.
    pub template: String,
    pub is_merged: bool,
}

impl ResultUrl {
    pub fn new(url: &str, job: &JobDraft, is_merged: bool) -> Result<Self, Failure> {
        let (prefix, template) = split_template(url.as_bytes(), &job.spec.table);
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        if prefix.ends_with(b"://") {
            return Err(Failure::usage(format!(
                "--get {url}: the bucket name cannot contain a column"
            )));
        }

        Ok(Self {
            prefix: text(prefix).trim_end_matches('/').to_owned(),
            template: template.map_or_default(text),
            is_merged,
        })
    }

    /// Runs a job that writes and deletes a test object at the URL.
    pub fn check(
        &self,
        connection: &mut Connection,
        notes: &dyn Notes,
        job: &JobDraft,
    ) -> Result<(), Failure> {
        let url = &self.prefix;
        let request =
            transfers_of(job, None)?.request(connection, "check", &[url], &["check", url])?;
        super::run_for_output(connection, notes, request, &format!("write to {url}")).map(drop)
    }

    /// Submits both jobs. With `is_repeatable`, a second call for the same job submits nothing.
    pub fn submit(
        &self,
        connection: &mut Connection,
        job: &JobDraft,
        is_repeatable: bool,
    ) -> Result<[Submitted; 2], Failure> {
        let transfers = transfers_of(job, is_repeatable.then(|| job.job.to_string()))?;
        let after = |kind, job: wire::JobId| After::Job {
            kind,
            job: job.to_string(),
            chunk: None,
        };

        let mut put = self.request(connection, &transfers, "put", job)?;
        if self.is_merged {
            put.after.push(after(DependencyKind::Ok, job.job));
            put.input
                .push(format!("job:{}.merged:results", job.job).into());
        } else {
            put.after.push(after(DependencyKind::Each, job.job));
            put.input
                .push(format!("job:{}.{{#}}:results", job.job).into());
            put.array = Some(Array(ArraySpec {
                running_max: None,
                ..job.spec.array.clone()
            }));
        }
        let put = submit(connection, &put, job)?;

        let mut manifest = self.request(connection, &transfers, "manifest", job)?;
        manifest.after.push(after(DependencyKind::Ok, put.job));
        manifest
            .input
            .push(format!("job:{}.merged:results", job.job).into());
        Ok([put, submit(connection, &manifest, job)?])
    }

    /// A request for one chunk, with the table that names the results. See `job::WriteOrder::of`.
    fn request(
        &self,
        connection: &mut Connection,
        transfers: &Transfers,
        verb: &str,
        job: &JobDraft,
    ) -> Result<JobRequest, Failure> {
        let layout = if self.is_merged { "merged" } else { "results" };
        let arguments = [verb, layout, &self.prefix, &self.template];
        let mut request = transfers.request(connection, verb, &[&self.prefix], &arguments)?;

        if let Some(rows) = ParentRows::of(job).filter(|_| !self.is_merged) {
            request.array = Some("1".parse().expect("it is an array"));
            rows.give_to(&mut request);
        }
        Ok(request)
    }
}

fn transfers_of(job: &JobDraft, idempotency_key: Option<String>) -> Result<Transfers, Failure> {
    Transfers::of(&JobRequest {
        idempotency_key,
        ..JobRequest::of(job, |id| id.to_string())
    })
}

fn submit(
    connection: &mut Connection,
    request: &JobRequest,
    job: &JobDraft,
) -> Result<Submitted, Failure> {
    let mut draft = connection.draft(request, &mut Referents::default())?;
    // The transfer runs before the job's other chunks, so that results do not pile up on storage.
    draft.spec.start.priority = job.spec.start.priority.saturating_add(1);
    Ok(connection.submit(&draft)?)
}
