//! The format version of data directories and backups.
//!
//! Every version opens all formats since the first release.

/// The format that this version writes. Raise it with a change after which existing data would be
/// misread, and add a converter to each role whose data changes.
pub const DATA_FORMAT: u32 = 8;
/// The format of the first release. It never changes.
const DATA_FORMAT_MIN: u32 = 8;
/// The first bytes of a backup. The number of its format ends that line.
pub const BACKUP_MAGIC: &str = "ziggurat backup ";

/// Data has a format that this version cannot open. The text follows the name of the data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DataFormatError {
    #[error("has format {0}, which is older than release 0.3.0. Use the zg that wrote it")]
    Unreleased(u32),
    #[error("has format {0}, but this zg reads only formats up to {DATA_FORMAT}. Upgrade zg")]
    Newer(u32),
}

/// Fails unless this version opens data in the format `found`.
pub fn check_data_format(found: u32) -> Result<(), DataFormatError> {
    if found < DATA_FORMAT_MIN {
        Err(DataFormatError::Unreleased(found))
    } else if DATA_FORMAT < found {
        Err(DataFormatError::Newer(found))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_format_from_8_on_opens() {
        for format in 8..=DATA_FORMAT {
            assert_eq!(check_data_format(format), Ok(()));
        }

        let next = DATA_FORMAT + 1;
        assert_eq!(check_data_format(7), Err(DataFormatError::Unreleased(7)));
        assert_eq!(check_data_format(next), Err(DataFormatError::Newer(next)));
    }
}
