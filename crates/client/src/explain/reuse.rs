//! Reports how many chunks of a cached job were reused, and why the others ran.
//!
//! A result records which read had changed. A cache key does not reveal its components, so the
//! other reasons are found by comparing the definitions of two jobs.

use std::collections::{BTreeMap, BTreeSet};

use content::reads::{Access, Read, ReadRecord};
use job::{RowIdentities, RowIdentity, TableRow, TemplateNames};
use serde_json::{Value, json};
use wire::path::as_path;
use wire::record::JobRecord;
use wire::result::ChunkResult;
use wire::stream::ClientStdin;
use wire::{ChunkState, Hash};

use super::difference::{changed_input, changed_options, changed_variables, unless_gone};
use crate::escape::printable;
use crate::jobs::selection::find_chunk;
use crate::report::Failure;
use crate::{Connection, JobDraft, LoadedTable, SentFiles, first_difference};

/// Maximum number of chunks whose records are read. The remaining chunks are assumed to have the
/// same reason as the last one read.
const RECORDS_MAX: usize = 200;

/// Why a chunk ran.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum RunReason {
    /// A file or other part has changed, possibly a different one for each chunk.
    Changed,
    New,
    Gone,
    /// The data needed for the comparison was not uploaded, or is too large.
    Unknown,
    Other(String),
}

pub struct Reuse {
    reused: u64,
    /// The number of the earlier job that the job is compared with, if all reasons refer to it.
    earlier: Option<u64>,
    /// The number of chunks that ran for each reason, and what has changed for them.
    ran: BTreeMap<RunReason, (u64, BTreeSet<String>)>,
}

impl Reuse {
    /// Builds the report for a job. Returns `None` if the job is not cached, or if only its owner
    /// may see its definition.
    pub fn of(connection: &mut Connection, job: &JobRecord) -> Result<Option<Self>, Failure> {
        let Some(reused) = job.reused else {
            return Ok(None);
        };
        let Some(draft) = unless_gone(connection.definition(job))? else {
            return Ok(None);
        };
        let cache = draft.spec.cache.clone().unwrap_or_default();
        let can_reuse = job::can_reuse(&draft.spec);

        let mut chunks = Vec::new();
        find_chunk(connection, job, |chunk| {
            chunks.extend(
                chunk
                    .result
                    .filter(|result| !result.is_reused())
                    .map(|result| (chunk.chunk, result)),
            );
            None::<()>
        })?;

        let earlier = cache
            .earlier
            .first()
            .filter(|_| can_reuse)
            .map(|id| unless_gone(connection.job_by_id(*id)))
            .transpose()?
            .flatten();
        let mut reuse = Self {
            reused,
            earlier: earlier.as_ref().map(|job| job.number),
            ran: BTreeMap::new(),
        };
        let comparison = earlier
            .map(|earlier| JobComparison::new(connection, &earlier, draft))
            .transpose()?;
        let without = match (cache.earlier.is_empty(), cache.is_chosen) {
            _ if !can_reuse => "copy mode cannot record what a program reads",
            (true, true) => "of --cache=refresh",
            (true, false) => "no earlier job with --cache has this name or command",
            (false, _) => "their cache keys were new; the earlier job has since been deleted",
        };

        let mut misses = MissReader::default();
        for (chunk, result) in chunks {
            let (reason, changed) = match &comparison {
                // A row that the newest job lacks may have a result in an older one.
                Some(comparison) => match misses.reason(connection, comparison, &result)? {
                    Some(found) => found,
                    None if let Some(new) = comparison.new_row(chunk)? => {
                        (RunReason::New, Some(new))
                    }
                    None => comparison.reason(chunk)?,
                },
                None => (RunReason::Other(without.into()), None),
            };
            let group = reuse.ran.entry(reason).or_default();
            group.0 += 1;
            group.1.extend(changed);
        }

        // A miss refers to the newest result with the same key, which may belong to an older job.
        if !misses.known.is_empty() {
            reuse.earlier = None;
        }
        Ok(Some(reuse))
    }

    fn reasons(&self) -> impl Iterator<Item = (u64, String)> {
        self.ran.iter().map(|(reason, (count, changed))| {
            let first = changed.first().map_or("", String::as_str);
            let more = if changed.len() > 1 {
                format!(" and {} more", changed.len() - 1)
            } else {
                String::new()
            };
            let verb = if more.is_empty() { "is" } else { "are" };
            let text = match reason {
                RunReason::Changed => format!("{first}{more} changed"),
                RunReason::New => format!("{first}{more} {verb} new"),
                RunReason::Gone => format!("{first}{more} {verb} missing"),
                RunReason::Unknown => format!("{first}{more} could not be compared"),
                RunReason::Other(text) => text.clone(),
            };
            (*count, text)
        })
    }

    /// Formats the report, for example as `980 reused; 20 ran because data/a.csv changed`.
    pub fn text(&self) -> String {
        let ran: String = self
            .reasons()
            .map(|(count, why)| format!("; {count} ran because {why}"))
            .collect();
        let earlier = self
            .earlier
            .filter(|_| !ran.is_empty())
            .map(|number| format!(" (compared with job {number})"));
        format!("{} reused{ran}{}", self.reused, earlier.unwrap_or_default())
    }

    pub fn json(&self) -> Value {
        let ran: Vec<Value> = self
            .reasons()
            .map(|(count, why)| json!({ "count": count, "because": why }))
            .collect();
        json!({ "reused": self.reused, "compared_with": self.earlier, "ran": ran })
    }
}

/// A reason, and the name of the file or option that it concerns.
type NamedReason = (RunReason, Option<String>);

/// Determines from the result records which read had changed.
#[derive(Default)]
struct MissReader {
    count: usize,
    last: Option<NamedReason>,
    known: BTreeMap<Read, NamedReason>,
}

impl MissReader {
    /// Returns the reason why a chunk ran, or `None` if no earlier result had the same cache key.
    fn reason(
        &mut self,
        connection: &mut Connection,
        comparison: &JobComparison,
        result: &ChunkResult,
    ) -> Result<Option<NamedReason>, Failure> {
        let Some(bundle) = result.bundle.filter(|_| result.cache.is_some()) else {
            return Ok(None);
        };
        self.count += 1;
        if self.count > RECORDS_MAX {
            return Ok(self.last.clone());
        }

        let record = ReadRecord::load(&bundle, |address| connection.read_bytes(address));
        self.last = unless_gone(record)?.and_then(|it| it.miss).map(|read| {
            let known = self.known.entry(read);
            known
                .or_insert_with_key(|read| comparison.describe(read))
                .clone()
        });
        Ok(self.last.clone())
    }
}

/// A cached job, and the newest of its earlier jobs.
struct JobComparison {
    number: u64,
    draft: JobDraft,
    table: LoadedTable,
    /// The first difference that concerns all chunks.
    shared: Option<String>,
    identities: RowIdentities,
    /// The chunks of the earlier job.
    counterparts: BTreeMap<ChunkIdentity, Counterpart>,
    /// The files of the earlier job and of this job.
    files: Option<(SentFiles, SentFiles)>,
}

/// What makes chunks of two jobs correspond.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum ChunkIdentity {
    Number(u64),
    Row(RowIdentity),
}

impl ChunkIdentity {
    fn of(draft: &JobDraft, identities: &RowIdentities, number: u64, row: &TableRow) -> Self {
        if draft.spec.table.is_empty() {
            Self::Number(number)
        } else {
            Self::Row(identities.of(&draft.spec.table, number, row))
        }
    }
}

/// A chunk of the earlier job.
struct Counterpart {
    index: u32,
    number: u64,
    state: ChunkState,
    cells: BTreeMap<String, Vec<u8>>,
}

impl JobComparison {
    fn new(
        connection: &mut Connection,
        earlier: &JobRecord,
        draft: JobDraft,
    ) -> Result<Self, Failure> {
        let before = connection.definition(earlier)?;
        let table = connection.load_table(&draft)?;
        let earlier_table = connection.load_table(&before)?;
        let earlier_identities = earlier_table.identities()?;

        let mut counterparts = BTreeMap::new();
        find_chunk(connection, earlier, |chunk| {
            let number = earlier.array.number(chunk.chunk);
            let row = earlier_table.row(number).ok()?;
            let identity = ChunkIdentity::of(&before, &earlier_identities, number, &row);
            let counterpart = Counterpart {
                index: chunk.chunk,
                number,
                state: chunk.state,
                cells: row.0.into_iter().collect(),
            };
            counterparts.insert(identity, counterpart);
            None::<()>
        })?;

        let files = unless_gone(connection.sent_files(&before))?;
        let files = files.zip(unless_gone(connection.sent_files(&draft))?);
        let shared = match changed_option(&before, &draft) {
            None => changed_input(connection, &before, &draft, &BTreeMap::new())?,
            found => found,
        };
        Ok(Self {
            number: earlier.number,
            draft,
            identities: table.identities()?,
            table,
            shared,
            counterparts,
            files,
        })
    }

    fn counterpart(&self, number: u64, row: &TableRow) -> Option<&Counterpart> {
        let identity = ChunkIdentity::of(&self.draft, &self.identities, number, row);
        self.counterparts.get(&identity)
    }

    /// The name of the chunk with this index, if the earlier job did not have it.
    fn new_row(&self, chunk: u32) -> Result<Option<String>, Failure> {
        let number = self.draft.spec.array.number(chunk);
        let row = self.table.row(number)?;
        if self.counterpart(number, &row).is_some() {
            return Ok(None);
        }

        Ok(Some(if row.0.is_empty() {
            format!("chunk {number}")
        } else {
            printable(&row.name())
        }))
    }

    /// Names the file behind a read that has changed.
    fn describe(&self, read: &Read) -> NamedReason {
        let path = &read.path[..];
        let Some((before, now)) = &self.files else {
            return (RunReason::Changed, Some(printable(path)));
        };
        let shown = printable(&now.shown(path));
        let of_worker = format!("the worker's {}", printable(path));
        let exists_in = |files: &SentFiles| files.workspace.find(as_path(path)).node().is_some();

        let (reason, name) = match read.access {
            Access::Dropped => {
                let why = "a full storage node had dropped their earlier results";
                return (RunReason::Other(why.into()), None);
            }
            Access::EarlierAttempt => {
                let why = "their earlier results were resumed from a checkpoint";
                return (RunReason::Other(why.into()), None);
            }
            _ if read.found.is_none() => (RunReason::Unknown, shown),
            Access::Entry | Access::Attributes => match (exists_in(before), exists_in(now)) {
                (false, true) => (RunReason::New, shown),
                (true, false) => (RunReason::Gone, shown),
                (true, true) | (false, false) => (RunReason::Changed, shown),
            },
            Access::Listing => {
                let names = [before.names_in(path), now.names_in(path)];
                match names[0].symmetric_difference(&names[1]).next() {
                    Some(name) if names[1].contains(name) => (RunReason::New, printable(name)),
                    Some(name) => (RunReason::Gone, printable(name)),
                    None => (RunReason::Changed, format!("the names in {shown}")),
                }
            }
            Access::Tree => {
                let contents = [before.below(path), now.below(path)];
                let first = first_difference(&contents[0], &contents[1]);
                (RunReason::Changed, first.map_or(shown, printable))
            }
            Access::Machine if read.found == Some(Hash::NIL) => (RunReason::Gone, of_worker),
            Access::Machine | Access::MachineEntry => (RunReason::Changed, of_worker),
            Access::MachineListing => (RunReason::Changed, format!("the names in {of_worker}")),
        };
        (reason, Some(name))
    }

    /// Returns why the chunk with this index has a different cache key than in the earlier job.
    fn reason(&self, chunk: u32) -> Result<NamedReason, Failure> {
        let number = self.draft.spec.array.number(chunk);
        let row = self.table.row(number)?;
        let name = printable(&row.name());
        let earlier = self.counterpart(number, &row).expect("the row is not new");

        let changed = self.changed_file(earlier.index, chunk)?;
        let changed = changed.or(self.shared.clone());
        if let Some(changed) = changed.or_else(|| self.changed_value(earlier, number, &row)) {
            return Ok((RunReason::Changed, Some(changed)));
        }

        let results = &self.draft.spec.inputs.results;
        let has_objects = self.draft.spec.has_objects();
        Ok(
            match results
                .iter()
                .find(|input| input.is_same_chunk())
                .or(results.first())
            {
                _ if earlier.state != ChunkState::Finished => (
                    RunReason::Other(format!("they had not finished in job {}", self.number)),
                    None,
                ),
                Some(input) if has_objects => (
                    RunReason::Changed,
                    Some(format!("{name} or {}", printable(&input.to))),
                ),
                Some(input) if input.to.is_empty() && input.path.is_empty() => (
                    RunReason::Changed,
                    Some("the results of the job before it".into()),
                ),
                Some(input) if input.to.is_empty() => (
                    RunReason::Changed,
                    Some(format!("the results {}", printable(&input.path))),
                ),
                Some(input) => (
                    RunReason::Changed,
                    Some(format!("the results in {}", printable(&input.to))),
                ),
                None if has_objects => (RunReason::Changed, Some(name)),
                None if !self.draft.spec.command.secrets.is_empty() => (
                    RunReason::Other(format!(
                        "a secret changed, or results of job {} were missing",
                        self.number
                    )),
                    None,
                ),
                None => (
                    RunReason::Other(format!(
                        "their cache keys were new, or results of job {} were missing",
                        self.number
                    )),
                    None,
                ),
            },
        )
    }

    /// Names a cell of a row that differs, or its number if the job uses that.
    fn changed_value(&self, earlier: &Counterpart, number: u64, row: &TableRow) -> Option<String> {
        let spec = &self.draft.spec;
        let name = printable(&self.table.name(number)?);

        let mut columns = row.0.iter().map(|it| &it.0).chain(earlier.cells.keys());
        let is_changed = |it: &&String| earlier.cells.get(*it).map(Vec::as_slice) != row.cell(it);
        if let Some(column) = columns.find(is_changed) {
            return Some(format!("{{{column}}} of {name}"));
        }

        let names = TemplateNames::of(spec);
        let has_number = job::templates(spec).any(|text| names.has_number(text));
        (has_number && earlier.number != number).then(|| format!("{{#}} of {name}"))
    }

    fn changed_file(&self, earlier: u32, chunk: u32) -> Result<Option<String>, Failure> {
        let Some((before, now)) = &self.files else {
            return Ok(None);
        };
        let contents = [before.of_chunk(earlier)?, now.of_chunk(chunk)?];
        Ok(first_difference(&contents[0], &contents[1]).map(printable))
    }
}

/// The first option or environment variable in the key that differs.
fn changed_option(earlier: &JobDraft, new: &JobDraft) -> Option<String> {
    let before = &earlier.spec;
    let now = &new.spec;

    let mut changed = changed_options(earlier, new);
    if job::keyed_workspace(before) != job::keyed_workspace(now) {
        changed.push("the directories around the project".into());
    }
    if (before.inputs.client_stdin == ClientStdin::Unused)
        != (now.inputs.client_stdin == ClientStdin::Unused)
    {
        changed.push("whether zg had standard input".into());
    }
    changed.extend(changed_variables(earlier, new));
    changed.into_iter().next()
}
