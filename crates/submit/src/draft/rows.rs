//! Reads the table of a request, whose factors may be local, stored, or listings of URLs.

use client::report::Failure;
use client::request::{ResultNames, StoredSource, Text};
use client::{JobRequest, stage_reader};
use job::RemoteObject;
use wire::ResultNaming;
use wire::job::TableFactor;

use super::DraftBuilder;
use crate::table::{Cells, LocalRows, RemoteRows};
use crate::url::{self, Transfers};

impl DraftBuilder<'_> {
    /// Reads the table of a request. Its large factors become inputs.
    pub(super) fn read_table(&mut self, request: &mut JobRequest) -> Result<LocalRows, Failure> {
        let inputs: Vec<StoredSource> = request
            .input
            .iter()
            .filter_map(StoredSource::parse)
            .collect();
        let stored = |position| {
            inputs
                .iter()
                .find(|input| input.path == TableFactor::input_path(position))
        };
        let options = JobRequest {
            table: Default::default(),
            ..request.clone()
        };
        let notes = self.notes;
        let rows = LocalRows::read(
            request,
            &mut ClusterRows {
                builder: self,
                inputs: &inputs,
                options,
            },
            notes,
        )?;
        let columns = rows.table.table.columns();
        if columns.len() == 1 && !(rows.file_columns.is_empty() && rows.url_columns.is_empty()) {
            request
                .result_names
                .get_or_insert(ResultNames(ResultNaming::File));
        }

        for (position, bytes) in rows.table.stored.iter().enumerate() {
            if !bytes.is_empty() && stored(position).is_none() {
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
        Ok(rows)
    }
}

/// Reads the factors of one request from the cluster.
struct ClusterRows<'a, 'b> {
    builder: &'a mut DraftBuilder<'b>,
    inputs: &'a [StoredSource],
    /// The request, without its table.
    options: JobRequest,
}

impl RemoteRows for ClusterRows<'_, '_> {
    fn stored(&mut self, position: usize) -> Result<Vec<u8>, Failure> {
        let input = self
            .inputs
            .iter()
            .find(|input| input.path == TableFactor::input_path(position));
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
        let DraftBuilder {
            connection,
            notes,
            objects,
            ..
        } = self.builder;
        let url = url::checked_source(url, "--each-file")?;

        let mut cells = Vec::new();
        for object in Transfers::of(&self.options)?.list_one(connection, *notes, url)? {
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
        Transfers::of(&self.options)?.download(self.builder.connection, self.builder.notes, url)
    }
}
