//! Lookups for a pass over all peers. A search for each peer would cost more than the rest of the pass.

use std::cmp::Ordering;

use crate::PeerId;

/// Returns a lookup over entries in order of id. It must be called with rising ids.
pub(crate) fn lookup_in_order<'a, V>(
    entries: impl IntoIterator<Item = (&'a PeerId, V)>,
) -> impl FnMut(&PeerId) -> Option<V> {
    let mut entries = entries.into_iter().peekable();
    move |id| {
        loop {
            match entries.peek()?.0.cmp(id) {
                Ordering::Less => drop(entries.next()),
                Ordering::Equal => return entries.next().map(|(_, value)| value),
                Ordering::Greater => return None,
            }
        }
    }
}
