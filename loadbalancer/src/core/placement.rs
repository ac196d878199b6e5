//! Data-aware placement: finds the worker that has to fetch the fewest bytes for a job, and chooses
//! the chunks for a worker.
//!
//! A worker's *own* chunks are those whose per-chunk input was last assigned to it. It gets its own
//! chunks first, then chunks whose data no worker has, and only then the chunks of other workers.
//! Placement never leaves a worker idle.

use wire::{ChunkRange, JobId, NodeId};

use super::LoadBalancer;
use super::data_table::{DataHolders, HOLDER_LOOKS_MAX};
use super::log_view::JobView;

/// Maximum number of a worker's ranges that one search examines. The next search continues where
/// this one stopped.
const RANGE_LOOKS_MAX: usize = 32;
/// Maximum number of a job's children that may take the job's turn.
const CHILDREN_MAX: usize = 4;

/// The unheld chunks that a worker should get next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ChosenChunks {
    /// Chunks whose data this worker has.
    Own(ChunkRange),
    /// Chunks whose data no worker is known to have.
    New(ChunkRange),
    /// Chunks whose data another worker has.
    Foreign(ChunkRange),
}

/// The result of a search for a worker's own chunks.
struct OwnSearch {
    found: Option<ChunkRange>,
    /// The chunk at which the search stopped.
    cursor: u32,
}

impl LoadBalancer {
    /// Records an assignment in the table.
    pub(super) fn record_data(&mut self, node: NodeId, job: JobId, range: ChunkRange) {
        let data = &self.log.jobs[&job].data;
        for input in &data.shared {
            self.data
                .add_whole(input.key, node, |node| self.workers.contains_key(node));
        }
        for key in data
            .per_chunk
            .map(|input| input.key)
            .into_iter()
            .chain(data.results)
        {
            self.data.add_range(key, data.place_of(range), node);
        }
    }

    /// The bytes that a worker would have to fetch for the job's next chunk, as far as the table
    /// shows.
    pub(super) fn missing_bytes(&self, view: &JobView, node: NodeId) -> u64 {
        let has_whole = |key| {
            self.data
                .holders(key)
                .is_some_and(|holders| holders.has_whole(node))
        };
        let shared = view
            .data
            .shared
            .iter()
            .filter(|input| !has_whole(&input.key));

        let has_own = || {
            self.range_holders(view)
                .is_some_and(|it| self.search_own(view, it, node).found.is_some())
        };
        let per_chunk = view.data.per_chunk.iter().filter(|_| !has_own());

        shared
            .chain(per_chunk)
            .fold(0, |sum, input| sum.saturating_add(input.bytes))
    }

    /// Some of the workers that have data of the job. Workers with shared data are listed starting
    /// at `from`, so that searches for different workers see different candidates.
    pub(super) fn workers_with_data(&self, view: &JobView, from: NodeId) -> Vec<NodeId> {
        let shared = view
            .data
            .shared
            .iter()
            .filter_map(|input| self.data.holders(&input.key));
        let mut nodes: Vec<NodeId> = shared
            .flat_map(|holders| holders.some_with_whole(from))
            .collect();

        if let Some(holders) = self.range_holders(view) {
            let places = view
                .unheld
                .ranges()
                .take(HOLDER_LOOKS_MAX)
                .map(|range| view.data.place_of(range));
            let pieces = places.flat_map(|place| holders.by_range.pieces(place));
            nodes.extend(pieces.take(HOLDER_LOOKS_MAX).map(|(_, node)| node));
        }

        nodes.sort_unstable();
        nodes.dedup();
        nodes
    }

    /// Chooses the chunks of a job for a worker. Returns `None` if data locality does not decide,
    /// in which case chunks are assigned in order.
    pub(super) fn choose_chunks(&mut self, job: JobId, node: NodeId) -> Option<ChosenChunks> {
        let view = &self.log.jobs[&job];
        let holders = self.range_holders(view)?;
        // A retry must not wait for the worker on which it has failed, nor for the end of the
        // array.
        let lowest = view
            .unheld
            .ranges()
            .next()
            .filter(|lowest| !view.has_failed(lowest.first))?;

        let OwnSearch { found, cursor } = self.search_own(view, holders, node);
        let chosen = found.map_or_else(
            || chunks_of_others(view, holders, lowest),
            ChosenChunks::Own,
        );
        let is_retry = view.has_failed(chosen.range().first);

        self.log
            .jobs
            .get_mut(&job)
            .expect("found above")
            .data
            .cursors
            .insert(node, cursor);
        (!is_retry).then_some(chosen)
    }

    /// True if the next chunks of the job for this worker are another worker's own chunks.
    pub(super) fn would_move_data(&mut self, job: JobId, node: NodeId) -> bool {
        matches!(
            self.choose_chunks(job, node),
            Some(ChosenChunks::Foreign(_))
        )
    }

    /// Chooses the stage of a pipeline that a worker runs when it is the turn of `job`.
    ///
    /// A worker continues with the results that it has produced. If it has none, it runs the
    /// earlier stage instead of fetching another worker's results. So all workers share all stages,
    /// and no worker ends up processing the results of all the others.
    pub(super) fn stage_for(&mut self, mut job: JobId, node: NodeId) -> JobId {
        self.list_as_child(job);
        while let Some(child) = self.child_with_own_chunks(job, node) {
            job = child;
        }
        while let Some(parent) = self
            .parent_of(job)
            .filter(|parent| self.may_take_turn(*parent, job, node))
            && self.would_move_data(job, node)
        {
            job = parent;
        }
        job
    }

    /// Returns the live job whose results `job` reads chunk by chunk. The parent is always older,
    /// so no job is its own ancestor.
    fn parent_of(&self, job: JobId) -> Option<JobId> {
        let child = &self.log.jobs[&job];
        child.data.parent().filter(|parent| {
            self.log
                .jobs
                .get(parent)
                .is_some_and(|it| it.number < child.number)
        })
    }

    fn list_as_child(&mut self, job: JobId) {
        let Some(parent) = self.parent_of(job) else {
            return;
        };
        let children = &mut self
            .log
            .jobs
            .get_mut(&parent)
            .expect("it is live")
            .data
            .children;
        if !children.contains(&job) {
            children.insert(0, job);
            children.truncate(CHILDREN_MAX);
        }
    }

    fn child_with_own_chunks(&mut self, job: JobId, node: NodeId) -> Option<JobId> {
        self.log.jobs[&job]
            .data
            .children
            .clone()
            .into_iter()
            .find(|child| {
                self.may_take_turn(*child, job, node)
                    && matches!(self.choose_chunks(*child, node), Some(ChosenChunks::Own(_)))
            })
    }

    /// True if `other` can start on the worker, and has the same account and priority as `job`.
    fn may_take_turn(&self, other: JobId, job: JobId, node: NodeId) -> bool {
        let standing = |job| {
            let listed = self.log.jobs.get(&job)?.listed.as_ref()?;
            Some((listed.account, listed.rank.tier, listed.rank.priority))
        };
        let fits = |vacancy| self.count_for(&vacancy, &self.log.jobs[&other]) > 0;
        standing(other).is_some()
            && standing(other) == standing(job)
            && self.vacancy(node).is_some_and(fits)
    }

    fn range_holders(&self, view: &JobView) -> Option<&DataHolders> {
        self.data.holders(&view.data.per_chunk?.key)
    }

    /// Finds unheld chunks whose data the worker has. The search starts at the worker's cursor and
    /// wraps around, because chunks may be released in any order.
    fn search_own(&self, view: &JobView, holders: &DataHolders, node: NodeId) -> OwnSearch {
        let Some(own) = holders.ranges_of(node) else {
            return OwnSearch {
                found: None,
                cursor: 0,
            };
        };

        let rest_from = |first: u32| ChunkRange::new(first, view.chunk_count - first);
        let mut cursor = view.data.cursors.get(&node).copied().unwrap_or(0);
        let mut may_wrap = cursor > 0;
        for _ in 0..RANGE_LOOKS_MAX {
            self.count_step();
            let unheld = view.unheld.iter_from(cursor).next();
            let next =
                unheld.and_then(|chunk| own.pieces(view.data.place_of(rest_from(chunk))).next());
            let Some(range) = next.map(|(place, ())| view.data.chunks_at(place)) else {
                cursor = 0;
                if std::mem::take(&mut may_wrap) {
                    continue;
                }
                break;
            };

            if let Some(found) = view.unheld.ranges_in(range).next() {
                return OwnSearch {
                    found: Some(found),
                    cursor: found.first,
                };
            }
            cursor = range.first + range.count;
        }

        OwnSearch {
            found: None,
            cursor,
        }
    }
}

impl ChosenChunks {
    pub fn range(self) -> ChunkRange {
        match self {
            Self::Own(range) | Self::New(range) | Self::Foreign(range) => range,
        }
    }
}

/// Chooses chunks for a worker that has none of its own. `lowest` is the first unheld range.
///
/// Every worker runs its own chunks in order, so the lowest unheld chunk belongs to the worker that
/// is furthest behind, or to one that has left. That worker is the least likely to run out of
/// chunks and to take other workers' chunks in turn.
fn chunks_of_others(view: &JobView, holders: &DataHolders, lowest: ChunkRange) -> ChosenChunks {
    let place = view.data.place_of(lowest);
    let (holder, end) = holders.by_range.run_at(place.first);
    let range = ChunkRange::new(
        lowest.first,
        (end.min(place.end()) - u64::from(place.first)) as u32,
    );
    if holder.is_none() {
        return ChosenChunks::New(range);
    }

    let (highest, _) = holders
        .by_range
        .iter()
        .next_back()
        .expect("one range has a holder");
    let known_end = highest.first + highest.count;
    let all = view.data.place_of(ChunkRange::new(0, view.chunk_count));
    let beyond = all.within(ChunkRange::new(known_end, u32::MAX - known_end));
    let new = beyond.and_then(|beyond| view.unheld.ranges_in(view.data.chunks_at(beyond)).next());
    new.map_or(ChosenChunks::Foreign(range), ChosenChunks::New)
}
