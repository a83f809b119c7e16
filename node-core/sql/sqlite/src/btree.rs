//! The order of pages in the B-trees of a database, so that neighbours are stored together.
//!
//! SQLite's file format: the first byte of a page in a B-tree tells its kind. An inner page has the numbers of its
//! children, from the least key to the greatest. Pages that are no longer in use may look like any other. They
//! can only make the order worse: each page comes once, whatever the pages say.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use crate::Page;

/// Length of the database's header, at the start of the first page.
const HEADER_BYTES: usize = 100;
/// Kinds of inner pages: of an index, and of a table.
const INNER: [u8; 2] = [2, 5];
/// Length of an inner page's header. It ends with the number of the last child.
const INNER_HEADER_BYTES: usize = 12;

/// True for the inner pages of B-trees, of which every search reads some, and for the first page, which every
/// connection reads.
#[must_use]
pub fn is_inner(number: u32, page: &[u8]) -> bool {
    number == 1 || page.get(start(number)).is_some_and(|kind| INNER.contains(kind))
}

fn start(number: u32) -> usize {
    if number == 1 { HEADER_BYTES } else { 0 }
}

/// The children of an inner page, in the order of their keys.
fn children(number: u32, page: &[u8]) -> Vec<u32> {
    let start = start(number);
    if page.get(start).is_none_or(|kind| !INNER.contains(kind)) {
        return Vec::new();
    }
    let short = |at: usize| {
        let bytes = page.get(at..at + 2)?;
        Some(usize::from(u16::from_be_bytes([bytes[0], bytes[1]])))
    };
    let child = |at: usize| {
        let bytes = page.get(at..at + 4)?;
        Some(u32::from_be_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]))
    };
    let cells = short(start + 3).unwrap_or(0);
    let of_cell = |cell: usize| child(short(start + INNER_HEADER_BYTES + 2 * cell)?);
    (0..cells).filter_map(of_cell).chain(child(start + 8)).collect()
}

/// Puts the pages `numbers` into the order of the B-trees that `inner` describes. The others follow by number.
#[must_use]
pub fn in_tree_order(inner: &BTreeMap<u32, Page>, numbers: &BTreeSet<u32>) -> Vec<u32> {
    let below: BTreeMap<u32, Vec<u32>> =
        inner.iter().map(|(number, page)| (*number, children(*number, page))).collect();
    let has_parent: HashSet<u32> = below.values().flatten().copied().collect();
    let mut seen = HashSet::with_capacity(numbers.len());
    let mut order = Vec::with_capacity(numbers.len());
    // Damaged pages may form a circle, in which each page has a parent. They are added at the end.
    for root in below.keys().filter(|number| !has_parent.contains(number)) {
        let mut next = vec![*root];
        while let Some(number) = next.pop() {
            if !seen.insert(number) {
                continue;
            }
            if numbers.contains(&number) {
                order.push(number);
            }
            next.extend(below.get(&number).into_iter().flatten().rev());
        }
    }
    order.extend(numbers.iter().filter(|number| !seen.contains(number)));
    order
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An inner page with these children.
    fn inner(children: &[u32]) -> Page {
        let (last, cells) = children.split_last().expect("a child");
        let mut page = vec![0; 512];
        page[0] = 5;
        page[3..5].copy_from_slice(&(cells.len() as u16).to_be_bytes());
        page[8..12].copy_from_slice(&last.to_be_bytes());
        for (at, child) in cells.iter().enumerate() {
            let cell = 500 - 8 * at;
            page[12 + 2 * at..14 + 2 * at].copy_from_slice(&(cell as u16).to_be_bytes());
            page[cell..cell + 4].copy_from_slice(&child.to_be_bytes());
        }
        page.into()
    }

    #[test]
    fn leaves_come_in_the_order_of_their_keys() {
        let pages = BTreeMap::from([(2, inner(&[4, 3])), (4, inner(&[9, 5])), (3, inner(&[6, 8]))]);
        let numbers = BTreeSet::from([5, 6, 7, 8, 9]);
        assert_eq!(in_tree_order(&pages, &numbers), [9, 5, 6, 8, 7]);
    }

    #[test]
    fn damaged_pages_only_make_the_order_worse() {
        let pages =
            BTreeMap::from([(2, inner(&[3, 2])), (3, inner(&[2, 70])), (4, [5; 512].into())]);
        let numbers = BTreeSet::from([5, 6]);
        assert_eq!(in_tree_order(&pages, &numbers), [5, 6]);
    }
}
