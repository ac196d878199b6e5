//! Names the directory that has the results of a job.

use wire::record::JobRecord;

/// The default name of the results directory for a job with this name. `None` if the name is empty
/// or would make a hidden directory, such as `.ssh`.
pub fn directory_name(name: &[u8]) -> Option<Vec<u8>> {
    if matches!(name, [] | [b'.', ..]) {
        return None;
    }
    // A job name may contain any bytes.
    Some(
        name.iter()
            .map(|byte| {
                if matches!(byte, b'/' | b':' | 0) {
                    b'_'
                } else {
                    *byte
                }
            })
            .collect(),
    )
}

/// Like `directory_name`, with `job-NUMBER` for a job whose name is unsuitable.
pub fn directory_of(job: &JobRecord) -> Vec<u8> {
    directory_name(&job.name).unwrap_or_else(|| format!("job-{}", job.number).into_bytes())
}
