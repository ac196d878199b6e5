//! Names the result directories of a job's chunks after the job's table.

use std::collections::BTreeMap;

use job::{ResultLayout, RowIdentities, TemplateNames, split_template};
use wire::job::JobSpec;
use wire::path::{as_path, check_path};
use wire::record::JobRecord;
use wire::{ArraySpec, ErrorCode, ResultNaming, bytes_text};

use crate::{ClientError, Connection, LoadedTable};

#[derive(Debug)]
pub struct ResultDirectoryNames {
    naming: ResultNaming,
    array: ArraySpec,
    table: LoadedTable,
    identities: RowIdentities,
    /// See `ResultLayout::template`.
    template: Option<Vec<u8>>,
}

impl ResultDirectoryNames {
    pub fn new(spec: &JobSpec, table: LoadedTable) -> Result<Self, ClientError> {
        Ok(Self {
            naming: spec.outputs.naming,
            array: spec.array.clone(),
            identities: table.identities()?,
            table,
            template: None,
        })
    }

    /// Names each directory after the number of its chunk.
    pub fn of_numbers(array: &ArraySpec) -> Self {
        Self {
            naming: ResultNaming::Numbers,
            array: array.clone(),
            table: LoadedTable::default(),
            identities: RowIdentities::default(),
            template: None,
        }
    }

    /// Names the directories after another table with the same rows, unless the job's is unknown.
    pub fn set_table(&mut self, table: LoadedTable) -> Result<(), ClientError> {
        if !self.table.table.is_empty() {
            self.identities = table.identities()?;
            self.table = table;
        }
        Ok(())
    }

    /// If a directory or URL contains placeholders, uses that trailing part as the template for the
    /// names. Returns the part before it.
    pub fn take_template<'a>(&mut self, destination: &'a [u8]) -> &'a [u8] {
        let (prefix, template) = split_template(destination, &self.table.table);
        self.template = template.map(<[u8]>::to_vec);
        prefix
    }

    pub fn has_template(&self) -> bool {
        self.template.is_some()
    }

    /// Returns true if each chunk has its own directory. A job that is not an array has none.
    pub fn has_directories(&self) -> bool {
        self.naming != ResultNaming::Numbers || self.array.directory(0).is_some()
    }

    /// The directory of the chunk with this index. `None` if the job is not an array.
    pub fn directory(&self, index: u32) -> Result<Option<Vec<u8>>, ClientError> {
        let layout = ResultLayout {
            naming: self.naming,
            template: self.template.as_deref(),
            array: &self.array,
            table: &self.table.table,
            identities: &self.identities,
            hash: content::hash_bytes,
        };
        Ok(layout.directory(index, &self.table.row(self.array.number(index))?))
    }

    /// Fails if the results of two chunks could get the same path, or a path outside the
    /// destination.
    pub fn check(&self, is_merged: bool) -> Result<(), ClientError> {
        let refused = |why: String| Err(ClientError::Request(why));
        if is_merged && self.has_template() {
            return refused(
                "--merge needs one directory, but the path of --get contains a placeholder".into(),
            );
        }
        if let Some(template) = &self.template {
            let names = TemplateNames {
                columns: self.table.table.columns(),
                replace: None,
            };
            names
                .check_for_client(template)
                .or_else(|error| refused(format!("--get: {error}")))?;
        }
        if is_merged || !self.has_template() && self.naming != ResultNaming::File {
            return Ok(());
        }

        let mut chunks = BTreeMap::new();
        for index in 0..self.array.count() as u32 {
            let directory = self.directory(index)?.unwrap_or_default();
            if let Err(error) = check_path(&directory) {
                let number = self.array.number(index);
                return refused(format!(
                    "the directory for the results of chunk {number} is refused: {error}"
                ));
            }
            let earlier = chunks.insert(as_path(&directory).to_owned(), index);
            if let Some(earlier) = earlier {
                return refused(self.overlap(earlier, index, &directory));
            }
        }

        for (directory, index) in &chunks {
            let mut above = directory.ancestors().skip(1);
            if let Some((outer, other)) = above.find_map(|it| chunks.get_key_value(it)) {
                return refused(self.overlap(*other, *index, outer.as_os_str().as_encoded_bytes()));
            }
        }
        Ok(())
    }

    fn overlap(&self, one: u32, other: u32, directory: &[u8]) -> String {
        let fix = if self.has_template() {
            "Use a path for --get that differs for each row, or one without columns"
        } else {
            "Add --merge, or use a pattern that matches no file together with its directory"
        };
        format!(
            "the results of chunks {} and {} would both be in {}. {fix}",
            self.array.number(one),
            self.array.number(other),
            bytes_text(directory)
        )
    }
}

impl Connection {
    /// Reads the directory names of a job's results. An account that may not see the job's table
    /// gets chunk numbers instead.
    pub fn directory_names(
        &mut self,
        job: &JobRecord,
    ) -> Result<ResultDirectoryNames, ClientError> {
        let numbers = ResultDirectoryNames::of_numbers(&job.array);
        if job.array.directory(0).is_none() {
            return Ok(numbers);
        }

        match self.definition(job) {
            Ok(draft) => ResultDirectoryNames::new(&draft.spec, self.load_table(&draft)?),
            Err(
                ClientError::Refused {
                    code: ErrorCode::NotAllowed,
                    ..
                }
                | ClientError::NotFound(_),
            ) => Ok(numbers),
            Err(error) => Err(error),
        }
    }
}
