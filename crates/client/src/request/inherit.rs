//! The rows of a job that follows another one chunk by chunk.
//!
//! The masters pair chunks by number. So the later job inherits the table of the earlier one, and
//! a table of its own must have the same rows at the same numbers.

use wire::job::{JobTable, TableFactor};
use wire::{ArraySpec, DependencyKind, FileAddress};

use super::{
    After, Array, CacheChoice, FutureResults, JobRequest, ParentRows, Referents, ResultNames,
    StoredSource, Text,
};
use crate::{ClientError, Connection, JobDraft, LoadedTable};

impl ParentRows {
    /// Returns the rows of a job's table, or `None` if the job has no table.
    pub fn of(draft: &JobDraft) -> Option<Self> {
        if draft.spec.table.is_empty() {
            return None;
        }
        let JobRequest { table, input, .. } = JobRequest::of(draft, |job| job.to_string());
        let inputs = factor_inputs(&draft.spec.table, &input);

        Some(Self {
            table,
            inputs,
            naming: draft.spec.outputs.naming,
            array: ArraySpec {
                running_max: None,
                ..draft.spec.array.clone()
            },
        })
    }

    /// Gives these rows to a request.
    pub fn give_to(self, request: &mut JobRequest) {
        request.table = self.table;
        request.result_names.get_or_insert(ResultNames(self.naming));
        request.input.extend(self.inputs);
        request.array.get_or_insert(Array(self.array));
    }
}

impl Connection {
    /// Gives a request without a table the table of the job that it follows, or else that job's
    /// array.
    pub fn inherit_rows(
        &mut self,
        request: &mut JobRequest,
        referents: &Referents,
    ) -> Result<(), ClientError> {
        if !request.table.0.is_empty() {
            return Ok(());
        }

        for word in request.each_parents() {
            if let Some(rows) = self.rows_of(&word, referents)? {
                rows.give_to(request);
                return Ok(());
            }
        }

        // Only inputs pass on an array without a table.
        if let Some(word) = request.followed_inputs().first()
            && request.array.is_none()
        {
            let array = match referents.jobs.get(word).map(Vec::as_slice) {
                Some([parent]) => parent.array.clone(),
                _ => self.job(word)?.array,
            };
            request.array = Some(Array(ArraySpec {
                running_max: None,
                ..array
            }));
        }
        Ok(())
    }

    /// Fails if a chunk would follow the chunk of another row.
    pub(super) fn check_rows(
        &mut self,
        request: &JobRequest,
        referents: &Referents,
    ) -> Result<(), ClientError> {
        for word in request.each_parents() {
            let Some(parent) = self.rows_of(&word, referents)? else {
                continue;
            };
            let table = request.table.to_table()?;
            let inputs = factor_inputs(&table, &request.input);
            if parent.table == request.table && parent.inputs == inputs {
                continue;
            }

            let array = request.chunks(&table);
            job::check_array(&table, &array)?;
            let own = self.load_rows(table, &inputs, referents)?;
            let earlier = self.load_rows(parent.table.to_table()?, &parent.inputs, referents)?;
            if let Some(why) = first_mismatch(&earlier, &own, &array)? {
                let job = match referents.jobs.get(&word).map(Vec::as_slice) {
                    Some([parent]) => wire::bytes_text(&parent.directory),
                    _ => word,
                };
                return Err(ClientError::Request(format!(
                    "this job follows '{job}' chunk by chunk, but {why}. \
                     Leave out this job's table, and it inherits the table of '{job}'"
                )));
            }
        }
        Ok(())
    }

    /// Reads a stored factor, which need not be uploaded yet.
    pub fn read_factor(
        &mut self,
        address: FileAddress,
        referents: &Referents,
    ) -> Result<Vec<u8>, ClientError> {
        match referents.factors.get(&address.file) {
            Some(bytes) => Ok(bytes.clone()),
            None => self.read_bytes(address),
        }
    }

    /// Reads the stored factors of a table, which are among `inputs`.
    pub(super) fn load_rows(
        &mut self,
        table: JobTable,
        inputs: &[Text],
        referents: &Referents,
    ) -> Result<LoadedTable, ClientError> {
        let mut stored = Vec::new();
        for position in 0..table.factors.len() {
            let mut sources = inputs.iter().filter_map(StoredSource::parse);
            let source = sources.find(|it| it.path == TableFactor::input_path(position));
            stored.push(match source {
                Some(source) => self.read_factor(source.address, referents)?,
                None => Vec::new(),
            });
        }
        Ok(LoadedTable { table, stored })
    }
}

/// Returns the inputs that contain the stored factors of a table.
fn factor_inputs(table: &JobTable, inputs: &[Text]) -> Vec<Text> {
    let paths = Vec::from_iter((0..table.factors.len()).map(TableFactor::input_path));
    let is_factor =
        |word: &&Text| StoredSource::parse(word).is_some_and(|it| paths.contains(&it.path));
    inputs.iter().filter(is_factor).cloned().collect()
}

/// Describes the first chunk of `array` whose row lacks the cells that identify the earlier job's
/// row with the same number.
fn first_mismatch(
    earlier: &LoadedTable,
    own: &LoadedTable,
    array: &ArraySpec,
) -> Result<Option<String>, ClientError> {
    let earlier_identities = earlier.identities()?;
    let own_identities = own.identities()?;
    let count = earlier.table.count();

    for index in 0..array.count() as u32 {
        let number = array.number(index);
        if count < number {
            let own = own.table.count();
            return Ok(Some(format!("it has {own} rows instead of {count}")));
        }

        let row = own.row(number)?;
        let expected = earlier_identities.of(&earlier.table, number, &earlier.row(number)?);
        if !expected.matches(&row) {
            let found = own_identities.of(&own.table, number, &row);
            return Ok(Some(format!(
                "its row {number} is {found} instead of {expected}"
            )));
        }
    }
    Ok(None)
}

impl JobRequest {
    pub fn is_cached(&self) -> bool {
        self.cache
            .as_ref()
            .is_some_and(|choice| *choice != CacheChoice::Off)
    }

    /// The selectors of the jobs whose results are inputs chunk by chunk.
    fn followed_inputs(&self) -> Vec<String> {
        let inputs = self.input.iter().filter_map(FutureResults::parse);
        inputs
            .filter(|results| results.is_same_chunk)
            .map(|results| results.job.to_owned())
            .collect()
    }

    /// The selectors of the jobs on which this job depends chunk by chunk.
    pub fn each_parents(&self) -> Vec<String> {
        let mut words = self.followed_inputs();
        for condition in &self.after {
            if let After::Job {
                kind: DependencyKind::Each,
                job,
                ..
            } = condition
            {
                words.push(job.clone());
            }
        }
        words
    }
}

#[cfg(test)]
mod tests {
    use wire::job::FactorRows;

    use super::*;

    fn sheet(text: &str) -> LoadedTable {
        let mut lines = text.split(' ').map(|line| line.split(','));
        let columns = lines.next().unwrap().map(str::to_owned).collect();
        let cells = lines.flatten().map(Vec::from).collect();
        let factors = vec![TableFactor {
            columns,
            rows: FactorRows::Listed { cells },
        }];
        LoadedTable {
            table: JobTable { factors },
            stored: vec![Vec::new()],
        }
    }

    fn mismatch(earlier: &str, own: &str) -> Option<String> {
        let own = sheet(own);
        let array = ArraySpec::parse(&format!("1-{}", own.table.count())).unwrap();
        first_mismatch(&sheet(earlier), &own, &array).unwrap()
    }

    #[test]
    fn a_table_matches_if_each_row_has_the_cells_that_identify_its_counterpart() {
        assert_eq!(mismatch("s,x a,1 b,2", "s,x a,7 b,8"), None);
        assert_eq!(mismatch("file a.fq b.fq", "s,file a,a.fq b,b.fq"), None);
    }

    #[test]
    fn swapped_unrelated_and_further_rows_do_not_match() {
        assert_eq!(
            mismatch("s a b", "s b a").unwrap(),
            "its row 1 is s=b instead of s=a"
        );
        assert_eq!(
            mismatch("file a.fq b.fq", "s a b").unwrap(),
            "its row 1 is s=a instead of file=a.fq"
        );
        assert_eq!(
            mismatch("s a b", "s a b c").unwrap(),
            "it has 3 rows instead of 2"
        );
    }
}
