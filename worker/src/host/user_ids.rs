//! Chooses the range of Unix ids that a worker assigns to accounts.
//!
//! Root in a user namespace can switch only to the ids that the namespace maps. The default ranges
//! are fixed, so that an account keeps its id when the worker restarts.

use std::fs;

use rustix::process::geteuid;
use wire::owner::{USER_ID_COUNT, USER_ID_FIRST};

use crate::config::Config;

/// The first id in a namespace with the usual 65,536 ids. The range ends below `nobody`.
const LOW_ID_FIRST: u32 = 35_000;

#[derive(PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "this worker's user namespace does not map all ids from {first} to {}, which it needs for \
     accounts. Set user_id_first to the first of {USER_ID_COUNT} unused ids in /proc/self/uid_map \
     and gid_map, or start the worker as a user other than root",
    first + USER_ID_COUNT - 1
)]
pub(crate) struct UnmappedIds {
    first: u32,
}

/// Returns the first id of the range. Fails if the worker needs the range and cannot use it.
pub(crate) fn first_id(config: &Config) -> Result<u32, UnmappedIds> {
    // A kernel without user namespaces has no maps.
    let maps: Vec<String> = ["/proc/self/uid_map", "/proc/self/gid_map"]
        .iter()
        .filter_map(|path| fs::read_to_string(path).ok())
        .collect();

    let changes_user = geteuid().is_root() && config.sandbox;
    match choose(config.user_id_first, &maps) {
        Err(unmapped) if !changes_user => Ok(unmapped.first),
        chosen => chosen,
    }
}

fn choose(setting: Option<u32>, maps: &[String]) -> Result<u32, UnmappedIds> {
    let is_mapped = |first| maps.iter().all(|map| has_range(map, first));
    let first = setting.unwrap_or(USER_ID_FIRST);
    if is_mapped(first) {
        Ok(first)
    } else if setting.is_none() && is_mapped(LOW_ID_FIRST) {
        Ok(LOW_ID_FIRST)
    } else {
        Err(UnmappedIds { first })
    }
}

/// True if a map has all ids of the range. Its lines never overlap: see user_namespaces(7).
fn has_range(map: &str, first: u32) -> bool {
    let end = first + USER_ID_COUNT;
    let mut mapped = 0;
    for line in map.lines() {
        let numbers: Vec<u32> = line.split_whitespace().flat_map(str::parse).collect();
        if let [inside, _, count] = numbers[..] {
            mapped += end.min(inside + count).saturating_sub(first.max(inside));
        }
    }
    mapped == USER_ID_COUNT
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOST: &str = "         0          0 4294967295\n";
    const CONTAINER: &str = "0 1000 1\n1 100000 39999\n40000 200000 25536\n";

    #[test]
    fn the_default_range_is_one_that_both_maps_have() {
        assert_eq!(choose(None, &[HOST.into(), HOST.into()]), Ok(70_000));
        assert_eq!(choose(None, &[HOST.into(), CONTAINER.into()]), Ok(35_000));
    }

    #[test]
    fn a_setting_is_used_or_refused_but_never_replaced() {
        let maps = [CONTAINER.into()];
        assert_eq!(choose(Some(35_536), &maps), Ok(35_536));
        assert_eq!(
            choose(Some(35_537), &maps),
            Err(UnmappedIds { first: 35_537 })
        );
    }

    #[test]
    fn a_namespace_that_maps_only_root_is_refused_with_the_name_of_the_setting() {
        let error = choose(None, &["0 1000 1\n".into()]).unwrap_err();
        assert!(error.to_string().contains("user_id_first"));
    }
}
