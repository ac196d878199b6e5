//! Makes an input of a partial output, for `zg job shell`.

use content::{Source, SourcePart, temporary_file};
use wire::bytes_text;

use crate::batch::Staged;
use crate::error::put_failed;
use crate::file::{file_unknown, whole};
use crate::{ClientError, Connection, ReadError, ResultEntry};

impl Connection {
    /// Makes an input of one result file, without copying it.
    pub(crate) fn result_as_input(&mut self, result: &ResultEntry) -> Result<Staged, ClientError> {
        let executable = result.entry.mode & 0o111 != 0;
        let Some(place) = result.place.filter(|_| result.entry.holes.is_empty()) else {
            // The file is empty, or has holes. An input cannot refer to such a result, so store a
            // plain copy.
            return Ok(Staged {
                executable,
                ..self.store_again(result)?
            });
        };
        let record = self
            .file(place.file)?
            .ok_or_else(|| file_unknown(place.file))?;
        if record.replicas == 0 {
            // The stored file has no intact replica, but the part with this result may be
            // undamaged. Store that part again.
            return Ok(Staged {
                executable,
                ..self.store_again(result)?
            });
        }
        Ok(Staged {
            piece: place.piece,
            executable,
            file: place.file,
            ..whole(record.hash, record.length)
        })
    }

    /// Stores the content of a result as a file of its own.
    fn store_again(&mut self, result: &ResultEntry) -> Result<Staged, ClientError> {
        let mut file = temporary_file().map_err(put_failed)?;
        let mut list = self.result_list(std::slice::from_ref(result));
        self.read_result(&mut list, result, &mut file)
            .map_err(|error| match error {
                ReadError::Client(ClientError::Refused { code, detail }) => ClientError::Refused {
                    code,
                    detail: format!("{}: {detail}", bytes_text(&result.path)),
                },
                error => error.into(),
            })?;

        let length = file
            .metadata()
            .map_err(|error| ClientError::local("a temporary file", error))?
            .len();
        let mut content = Source::new(vec![SourcePart::Open { file, length }]);
        let staged = whole(content.hash().map_err(put_failed)?, length);
        self.store(content, &staged)?;
        Ok(staged)
    }
}
