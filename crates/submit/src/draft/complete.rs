//! Completes a request with the rows of its table, whose factors may be local, stored, or listings
//! of URLs, and spells out its placeholders.
//!
//! The order matters. `job:JOB.{#}` decides which table the request inherits, and that table
//! decides what the text of `-I` stands for elsewhere.

use client::report::Failure;
use client::request::{FutureResults, ResultNames, StoredSource, Text};
use client::{JobRequest, stage_reader};
use job::{FILE_COLUMN, LINE_COLUMN, RemoteObject, Substitute, TemplateNames};
use wire::ResultNaming;
use wire::job::TableFactor;

use super::DraftBuilder;
use crate::table::{Cells, LocalRows, RemoteRows, WORKER_PREFIX};
use crate::url::{self, Transfers};

impl DraftBuilder<'_> {
    /// Returns the complete request, and its rows. The large factors of its table are inputs.
    pub(super) fn complete(
        &mut self,
        request: JobRequest,
    ) -> Result<(JobRequest, LocalRows), Failure> {
        self.worker_data = Default::default();
        let request = with_followed_chunks(request);
        let typed = self.connection.completed(request, &mut self.referents)?;

        let notes = self.notes;
        let mut remote = ClusterRows {
            builder: self,
            request: &typed,
        };
        let (mut request, rows) = LocalRows::read(&typed, &mut remote, notes)?;
        let columns = rows.table.table.columns();
        if columns.len() == 1 && !(rows.file_columns.is_empty() && rows.url_columns.is_empty()) {
            request
                .result_names
                .get_or_insert(ResultNames(ResultNaming::File));
        }

        for (position, bytes) in rows.table.stored.iter().enumerate() {
            if !bytes.is_empty() && stored_factor(&typed, position).is_none() {
                let (content, staged) = stage_reader(&bytes[..])?;
                request
                    .input
                    .push(self.input(staged, TableFactor::input_path(position)));
                self.referents.factors.insert(staged.file, bytes.clone());
                self.tables.push((content, staged));
            }
        }

        if request.is_typed() {
            let count = rows.array.count();
            let all = rows.table.table.count();
            if count < all {
                self.notes.note(&format!(
                    "zg: --array selects {count} of the {all} rows; to repeat each row, use --param"
                ));
            }
        }
        let request = self.with_worker_data(request)?;
        Ok((with_spelled_out_replace(request, &rows.names()), rows))
    }
}

/// The input that holds a factor of a request's table.
fn stored_factor(request: &JobRequest, position: usize) -> Option<StoredSource> {
    let mut inputs = request.input.iter().filter_map(StoredSource::parse);
    inputs.find(|input| input.path == TableFactor::input_path(position))
}

/// Reads the factors of one request from the cluster.
struct ClusterRows<'a, 'b> {
    builder: &'a mut DraftBuilder<'b>,
    request: &'a JobRequest,
}

impl RemoteRows for ClusterRows<'_, '_> {
    fn stored(&mut self, position: usize) -> Result<Vec<u8>, Failure> {
        let input = stored_factor(self.request, position);
        let missing = || {
            Failure::usage(format!(
                "factor {position} of the table is stored, but is not an input"
            ))
        };
        let address = input.ok_or_else(missing)?.address;

        let DraftBuilder {
            connection,
            referents,
            ..
        } = self.builder;
        Ok(connection.read_factor(address, referents)?)
    }

    fn objects(&mut self, column: &str, url: &Text) -> Result<Cells, Failure> {
        if url.0.starts_with(WORKER_PREFIX.as_bytes()) {
            let files = self.builder.files_on_workers(self.request, url)?;
            return Ok((vec![column.to_owned()], files));
        }

        let DraftBuilder {
            connection,
            notes,
            objects,
            ..
        } = self.builder;
        let url = url::checked_source(url, "--each-file")?;

        let mut cells = Vec::new();
        for object in Transfers::of(self.request)?.list_one(connection, *notes, url)? {
            cells.push(object.url.clone().into_bytes());
            let path = String::new();
            objects
                .by_url
                .insert(object.url.clone(), vec![RemoteObject { path, ..object }]);
        }
        Ok((vec![column.to_owned()], cells))
    }

    fn download(&mut self, url: &Text) -> Result<Vec<u8>, Failure> {
        let url = url::checked_source(url, "the table")?;
        Transfers::of(self.request)?.download(self.builder.connection, self.builder.notes, url)
    }
}

/// In a job without a table of its own, turns `job:JOB.N` into `job:JOB.{#}` if `N` is the text of
/// `-I`. The job then inherits the other job's table.
pub fn with_followed_chunks(mut request: JobRequest) -> JobRequest {
    if let Some(replace) = request
        .replace
        .as_ref()
        .filter(|_| request.table.0.is_empty())
    {
        replace_chunks(&mut request.input, replace, "{#}");
    }
    request
}

fn replace_chunks(inputs: &mut [Text], replace: &Text, placeholder: &str) {
    for word in inputs {
        if let Some(results) = FutureResults::parse(word)
            && let Some(new) = results.with_replaced_chunk(replace, placeholder)
        {
            *word = new;
        }
    }
}

/// Writes the text of `-I` in `job:` inputs as the placeholder that it stands for. Workers do not
/// replace it there, because default names such as that of the job may contain it by chance.
fn with_spelled_out_replace(mut request: JobRequest, names: &TemplateNames<'_>) -> JobRequest {
    let Some(replace) = request.replace.clone() else {
        return request;
    };
    let mut columns = [LINE_COLUMN, FILE_COLUMN].into_iter();
    let column = columns.find(|column| names.columns.contains(column));
    let placeholder = format!("{{{}}}", column.unwrap_or("#"));

    for word in &mut request.input {
        // The inputs of a printed request are final.
        let results = FutureResults::parse(word);
        let Some(results) = results.filter(|results| !request.uses.contains(&results.job.into()))
        else {
            continue;
        };

        let start = "job:".len() + results.selector().len();
        let rest = word.0.split_off(start);
        let mut end = 0;
        for found in names.find(&rest) {
            if found.by == Substitute::Replaced {
                word.0.extend(&rest[end..found.range.start]);
                word.0.extend(placeholder.as_bytes());
                end = found.range.end;
            }
        }
        word.0.extend(&rest[end..]);
    }
    replace_chunks(&mut request.input, &replace, &placeholder);

    // The text of `-I` may be meant only for results.
    let inputs = request.input.iter();
    let inputs = inputs.filter(|word| FutureResults::parse(word).is_none());
    let mut others = request.command.iter().chain(&request.shell).chain(inputs);
    let is_used = others.any(|word| replace.is_in(&word.0));
    let spellings = [&*placeholder, "{#}"].map(Text::from);
    let is_spelled_out = |word: &Text| spellings.iter().any(|spelling| spelling.is_in(&word.0));
    if !is_used && request.input.iter().any(is_spelled_out) {
        request.replace = None;
    }
    request
}
