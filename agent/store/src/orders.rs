//! The orders of operators, and the state that results from them.

use crate::{
    Error, ErrorKind, KeyName, Result, Store,
    layout::{Order, OrderKind},
    off_runtime,
    piece::{Audience, Flaw, PAYLOAD_BYTES_MAX, Reader, unseal},
    tree::{Before, Content, Tree},
};

/// SQLite would apply these files of a replaced database to the new one.
pub(crate) const COMPANIONS: [&str; 2] = ["-wal", "-journal"];

/// Lists the orders that a key has in the store, oldest first. Some may have been taken already.
pub(crate) async fn of_key(store: &Store, key: &KeyName) -> Result<Vec<Order>> {
    let objects = store.list(&Order::folder_of(key)).await?;
    let orders = objects.iter().filter_map(|object| Order::parse(&object.name));
    let mut orders = Vec::from_iter(orders.filter(|order| order.kind != OrderKind::Deleted));
    orders.sort();
    Ok(orders)
}

/// Returns true if the order's result does not depend on the state before it.
pub(crate) fn replaces_all(order: &Order) -> bool {
    order.kind != OrderKind::Files
}

/// Returns the state that the orders apply to. An order that replaces all can repair a key that cannot be read.
pub(crate) fn base(state: Result<Tree>, orders: &[Order]) -> Result<Tree> {
    let is_replaced = orders.iter().any(replaces_all);
    match state {
        Err(error) if is_replaced && matches!(error.kind(), ErrorKind::Damaged | ErrorKind::Invalid) => {
            Ok(Tree::default())
        }
        state => state,
    }
}

/// Applies the orders that the tree has not taken yet, and returns the result.
pub(crate) async fn apply(store: &Store, mut tree: Tree, orders: &[Order]) -> Result<Tree> {
    let due = Vec::from_iter(orders.iter().filter(|order| tree.is_due(order.id)));
    let first_that_matters = due.iter().rposition(|order| replaces_all(order)).unwrap_or(0);
    for (index, order) in due.into_iter().enumerate() {
        if index >= first_that_matters {
            let mut given = read(store, order).await?;
            tree = if replaces_all(order) {
                given.taken = tree.taken;
                given
            } else {
                off_runtime(move || add_files(tree, &given)).await
            };
            tree.changed_ms = order.id.number;
        }
        tree.note_taken(order.id);
    }
    Ok(tree)
}

async fn read(store: &Store, order: &Order) -> Result<Tree> {
    let name = order.to_string();
    let object = store
        .read(&name, PAYLOAD_BYTES_MAX)
        .await?
        .ok_or_else(Error::overtaken)?;

    off_runtime(move || {
        let mut reader = Reader::default();
        let read = unseal(&name, &object).and_then(|payload| reader.apply(payload, Audience::Store));
        read.map_err(|flaw: Flaw| Error::damaged(format_args!("{name} {flaw}"), None))?;
        Ok(reader.tree)
    })
    .await
}

fn add_files(mut tree: Tree, given: &Tree) -> Tree {
    let first_pack = tree.packs.len() as u32;
    tree.packs.extend(&given.packs);
    for (name, node) in given.iter() {
        if node.is_folder() && tree.get(name).is_some_and(|known| known.is_folder()) {
            continue;
        }

        let mut node = node.clone();
        if let Content::File(file) = &mut node.content {
            file.blocks.iter_mut().for_each(|block| block.pack += first_pack);
            // If they are given too, they come after this file.
            for ending in COMPANIONS {
                tree.set(&name.with_ending(ending), None, &mut Before::new());
            }
        }
        tree.set(name, Some(node), &mut Before::new());
    }
    tree
}
