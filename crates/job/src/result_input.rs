//! Decides where the results of another job appear as an input, and which of its chunks to await.

use wire::job::{Dependency, ResultChunks, ResultInput};
use wire::{ArraySpec, DependencyKind};

use crate::template::TemplateNames;

/// Maximum number of selected chunks that a job awaits one by one.
const AWAITED_CHUNKS_MAX: u64 = 64;

/// Returns true if the input differs from chunk to chunk. The text of `-I` is not replaced in
/// it.
pub fn varies(input: &ResultInput, names: &TemplateNames<'_>) -> bool {
    let names = names.without_replace();
    let numbers = match &input.chunks {
        ResultChunks::Same => return true,
        ResultChunks::Numbers(text) => text.as_bytes(),
        ResultChunks::All | ResultChunks::Merged | ResultChunks::Finished => b"",
    };
    names.is_in(numbers) || names.is_in(&input.path) || names.is_in(&input.to)
}

/// Returns the path that the input takes, unless only a worker can know it.
pub fn fixed_path(input: &ResultInput, names: &TemplateNames<'_>) -> Option<Vec<u8>> {
    let to = input.to.strip_suffix(b"/").unwrap_or(&input.to);
    let path = names.without_replace().unescape(to)?;
    (!path.is_empty()).then_some(path)
}

/// Returns the dependencies that hold a chunk back until these results exist. `array` belongs
/// to the other job, and `own` to the job with this input.
pub fn dependencies(input: &ResultInput, array: &ArraySpec, own: &ArraySpec) -> Vec<Dependency> {
    let on = |kind| Dependency::on(kind, input.job);
    let numbers = match (&input.chunks, input.chunks.numbers()) {
        // The masters pair only the chunks of equal arrays.
        (ResultChunks::Same, _) if array.parts == own.parts => {
            return vec![on(DependencyKind::Each)];
        }
        (ResultChunks::All | ResultChunks::Merged, _) => return vec![on(DependencyKind::Ok)],
        (_, None) => return vec![on(DependencyKind::Any)],
        (_, Some(numbers)) => numbers,
    };

    let selected = array.positions(&numbers);
    if selected.len() == array.count() {
        return vec![on(DependencyKind::Ok)];
    }
    // The worker then checks that the selected chunks have finished.
    if selected.len() > AWAITED_CHUNKS_MAX {
        return vec![on(DependencyKind::Any)];
    }

    let indexes = selected.ranges().flat_map(|it| it.first..it.end() as u32);
    let on_chunk = |index| Dependency {
        chunk: Some(array.number(index)),
        ..on(DependencyKind::Ok)
    };
    indexes.map(on_chunk).collect()
}

#[cfg(test)]
mod tests {
    use wire::JobId;

    use super::*;

    #[test]
    fn a_job_waits_only_for_the_chunks_that_it_selects() {
        use DependencyKind::{Any, Each, Ok};
        let array = ArraySpec::parse("1-999:2").unwrap();
        let awaited = |chunks| {
            let input = ResultInput {
                chunks,
                ..ResultInput::new(JobId([1; 16]), b"to")
            };
            let found = dependencies(&input, &array, &array);
            Vec::from_iter(found.iter().map(|it| (it.kind, it.chunk)))
        };
        let numbers = |text: &str| awaited(ResultChunks::Numbers(text.into()));

        assert_eq!(awaited(ResultChunks::All), [(Ok, None)]);
        assert_eq!(awaited(ResultChunks::Same), [(Each, None)]);
        assert_eq!(awaited(ResultChunks::Finished), [(Any, None)]);
        assert_eq!(numbers("3-6"), [(Ok, Some(3)), (Ok, Some(5))]);
        assert_eq!(numbers("1-999"), [(Ok, None)]);
        assert_eq!(numbers("1-500"), [(Any, None)]);
        assert_eq!(numbers("{fold}"), [(Any, None)]);
    }
}
