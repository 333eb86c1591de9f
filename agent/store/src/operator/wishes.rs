//! Changes a key through its owner. If a command wrote a higher piece itself, the running process would go on
//! acknowledging writes into a lower run.

use std::{
    env,
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime},
};

use tokio::time::sleep;

use crate::{
    Error, ErrorKind, KeyName, Result, Store,
    capture::{Folder, Watcher},
    error::OnDisk as _,
    history::{Pieces, State},
    layout::{Order, OrderId, OrderKind, Place, from_ms},
    legacy, off_runtime, orders,
    outgoing::Outgoing,
    tree::Tree,
};

const LOOK_EVERY: Duration = Duration::from_millis(250);

/// The change that an operator wants for a key.
pub enum Wish<'a> {
    /// This local folder replaces the key's.
    Folder(&'a Path),
    /// The files of this local folder replace those of the same names.
    Files(&'a Path),
    /// The key's folder and its history are deleted.
    Deletion,
}

/// An order that waits in the store for its key's owner.
pub struct Waiting {
    store: Store,
    order: Order,
    /// No piece up to this one has taken the order.
    untaken_until: Option<Place>,
    /// False if no process of the key can be using other data, so that the order is in effect already.
    pub may_be_running: bool,
}

/// Uploads the wish's data, and then its order.
///
/// # Errors
/// The local folder cannot be read or is beyond a limit, or the store fails.
pub async fn order(store: &Store, key: &KeyName, wish: Wish<'_>) -> Result<Waiting> {
    let (kind, path) = match wish {
        Wish::Folder(path) => (OrderKind::Folder, Some(path.to_owned())),
        Wish::Files(path) => (OrderKind::Files, Some(path.to_owned())),
        Wish::Deletion => (OrderKind::Deletion, None),
    };
    let earliest = orders::of_key(store, key)
        .await?
        .last()
        .map_or(0, |last| last.id.number + 1);
    let id = OrderId {
        number: store.now_ms().max(earliest),
        nonce: rand::random(),
    };
    let order = Order {
        id,
        key: key.clone(),
        kind,
    };
    let staged = order.clone();
    let mut outgoing = off_runtime(move || stage(&staged, path.as_deref())).await?;

    store.prepare().await?;
    let untaken_until = Pieces::list(store, key).await?.head.map(|head| head.place);
    if untaken_until.is_none() && !legacy::has_run(store, key).await? {
        legacy::refuse_old_agents(store, key).await?;
    }
    outgoing.upload(store, &|| {}).await?;

    // A run reserves its number, and then looks for orders.
    let has_run = Pieces::list(store, key).await?.highest_run > 0 || legacy::has_run(store, key).await?;
    Ok(Waiting {
        store: store.clone(),
        order,
        untaken_until,
        may_be_running: has_run || kind == OrderKind::Deletion,
    })
}

fn stage(order: &Order, path: Option<&Path>) -> Result<Outgoing> {
    let Some(path) = path else {
        return Ok(Outgoing::order(order, &mut Tree::default(), None));
    };
    let path = path.canonicalize().on_disk("read", path)?;
    let watcher = Watcher::start().on_disk("watch", &path)?;
    let mut folder = Folder::new(&path, &env::temp_dir(), Tree::default(), &Arc::default(), &watcher)?;
    let changes = folder.snapshot()?;
    Ok(Outgoing::order(order, &mut folder.tree, changes))
}

impl Waiting {
    /// Waits until the key's owner has carried the order out, and returns the last moment before that.
    /// The caller limits the time.
    ///
    /// # Errors
    /// The order will never be taken.
    pub async fn until_taken(&self) -> Result<SystemTime> {
        let mut untaken_until = self.untaken_until;
        let moment = loop {
            match self.look(&mut untaken_until).await {
                Ok(Some(moment)) => break moment,
                Err(error) if error.kind() == ErrorKind::Invalid => return Err(error),
                // The store may return, and a damaged piece has not taken the order.
                Ok(None) | Err(_) => sleep(LOOK_EVERY).await,
            }
        };

        // The owner deletes this order last, after the history.
        while self.order.kind == OrderKind::Deletion && !self.is_gone().await {
            sleep(LOOK_EVERY).await;
        }
        Ok(moment)
    }

    async fn is_gone(&self) -> bool {
        let orders = orders::of_key(&self.store, &self.order.key).await;
        orders.is_ok_and(|orders| !orders.contains(&self.order))
    }

    /// Only an index takes an order. Its run has ended the key's process, and each later run takes the order first.
    async fn look(&self, untaken_until: &mut Option<Place>) -> Result<Option<SystemTime>> {
        let store = &self.store;
        let Order { id, key, .. } = &self.order;

        let mut pieces = Pieces::list(store, key).await?;
        let mut indexes = Vec::new();
        while let Some(step) = pieces.next_in_history().await?
            && Some(step.piece.place) > *untaken_until
        {
            if step.piece.kind.is_whole() {
                indexes.push(step.piece);
            }
        }

        for index in indexes.into_iter().rev() {
            let tree = State::read(store, key, vec![index]).await?.tree;
            if tree.taken.contains(id) {
                return Ok(Some(from_ms(index.time_ms.saturating_sub(1))));
            }
            if !tree.is_due(*id) {
                let detail = "the key's owner has ignored the change, because it has taken many later ones";
                return Err(Error::new(
                    ErrorKind::Invalid,
                    detail,
                    "check this machine's clock, and try again",
                ));
            }
        }
        *untaken_until = pieces.head.map(|head| head.place).max(*untaken_until);
        Ok(None)
    }
}
