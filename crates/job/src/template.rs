//! The values of a single chunk: its row of the table, the texts in which they replace
//! placeholders, and the name of its result directory.

mod identity;
mod naming;
mod placeholder;
mod table;
mod url;
mod word;

pub use identity::{IdentityCell, RowIdentities, RowIdentity};
pub use naming::{ResultLayout, split_template, value_in_directory};
pub use placeholder::{
    ChunkHost, ChunkValues, PlaceholderError, PlaceholderValues, RunValue, Substitute,
    Substitution, TemplateNames, chunk_id, escape_placeholders, has_chunk_ids, replace, templates,
};
pub use table::{
    FILE_COLUMN, LINE_COLUMN, ROW_SIZE_MAX, RowError, TableRow, VARIABLE_PREFIX, column_variables,
    encode_rows, object_columns, piece_of,
};
pub use url::{NAMELESS_OBJECT, RowUrl, above_wildcards, is_url, literal_part, name_of_url};
pub use word::{is_plain, is_word_character, shell_word};

#[cfg(test)]
mod tests {
    use std::hash::{DefaultHasher, Hasher};

    use wire::Hash;

    pub(super) fn hash(bytes: &[u8]) -> Hash {
        let mut hasher = DefaultHasher::new();
        hasher.write(bytes);
        Hash(
            [hasher.finish().to_le_bytes(); 4]
                .concat()
                .try_into()
                .unwrap(),
        )
    }
}
