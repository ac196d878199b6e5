//! Divides lists into pages. An answer contains the key at which the next page starts.

use std::collections::BTreeMap;

use wire::Record;
use wire::limit::BLOCK_SIZE;
use wire::query::{PAGE_ITEMS_MAX, Page, Paging};

/// Maximum size in bytes of a field's number and the length of its value.
const ITEM_OVERHEAD: usize = 4;

/// Maximum number of items in the page.
pub(super) fn limit_of(paging: Paging) -> u32 {
    paging
        .limit
        .unwrap_or(PAGE_ITEMS_MAX)
        .clamp(1, PAGE_ITEMS_MAX)
}

/// Adds items until the page is full; the first item always fits. Each item is paired with the key
/// that requests a page starting at that item.
pub(super) fn page_of<T: for<'a> Record<'a>>(
    items: impl Iterator<Item = (u64, T)>,
    paging: Paging,
) -> Page<T> {
    let mut page = Page {
        items: Vec::new(),
        next: None,
    };
    let mut size = 0;
    for (key, item) in items {
        size += item.record_size() + ITEM_OVERHEAD;
        let is_full = page.items.len() == limit_of(paging) as usize || size > BLOCK_SIZE;
        if is_full && !page.items.is_empty() {
            page.next = Some(key);
            break;
        }
        page.items.push(item);
    }
    page
}

/// Builds a page whose keys are positions. If the list changes between two pages, an item may be
/// missing or repeated.
pub(super) fn by_position<T: for<'a> Record<'a>>(
    items: impl Iterator<Item = T>,
    paging: Paging,
) -> Page<T> {
    let skipped = usize::try_from(paging.start.unwrap_or(0)).unwrap_or(usize::MAX);
    page_of((0..).zip(items).skip(skipped), paging)
}

/// Pairs each item with its predecessor's number, which is the key that requests a page starting at
/// the item.
pub(super) fn after_previous<T>(
    items: impl Iterator<Item = (u64, T)>,
    paging: Paging,
) -> impl Iterator<Item = (u64, T)> {
    items.scan(paging.start.unwrap_or(0), |previous, (number, item)| {
        Some((std::mem::replace(previous, number), item))
    })
}

/// Returns the items with numbers above the page's key. With `is_newest_first`, returns the items
/// below the key, in descending order.
pub(super) fn numbered<T>(
    by_number: &BTreeMap<u64, T>,
    is_newest_first: bool,
    paging: Paging,
) -> Box<dyn Iterator<Item = &T> + '_> {
    if is_newest_first {
        return Box::new(
            by_number
                .range(..paging.start.unwrap_or(u64::MAX))
                .rev()
                .map(|(_, id)| id),
        );
    }
    Box::new(
        by_number
            .range(paging.start.unwrap_or(0).saturating_add(1)..)
            .map(|(_, id)| id),
    )
}
