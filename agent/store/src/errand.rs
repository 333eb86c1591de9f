//! A run without a process. It takes a key's orders, and brings a key of 0.5.0 into today's form.

use std::{mem::take, sync::Arc};

use parking_lot::RwLock;

use crate::{
    Folders, Result,
    folders::Beginning,
    history::{Pieces, State},
    layout::{Kind, Order, OrderKind},
    legacy::OldKey,
    off_runtime, orders,
    run::Run,
    syncer::Local,
    tree::Tree,
};

/// An order that is forgotten here only costs another errand, if its object is still there.
const TAKEN_ORDERS_MAX: usize = 10_000;

impl Folders {
    pub(crate) async fn do_errand(&self, beginning: Beginning) -> Result<()> {
        let Beginning {
            mut run,
            pieces,
            orders,
            old,
        } = beginning;
        if let Err(error) = self.store_result(&mut run, pieces, &orders, old.as_ref()).await {
            return Err(self.give_up(&run, error).await);
        }
        if let Some(old) = old {
            old.drop_puts(&self.store).await;
        }

        self.note_taken(orders);
        Ok(())
    }

    /// Call it only for orders that a final piece has taken.
    pub(crate) fn note_taken(&self, orders: Vec<Order>) {
        let mut taken = self.taken.lock();
        taken.extend(orders);
        while taken.len() > TAKEN_ORDERS_MAX {
            taken.pop_first();
        }
        self.has_taken.notify_one();
    }

    async fn store_result(
        &self,
        run: &mut Run,
        mut pieces: Pieces,
        orders: &[Order],
        old: Option<&OldKey>,
    ) -> Result<()> {
        let mut kind = match pieces.head {
            Some(head) if head.kind == Kind::Deletion => Kind::Deletion,
            Some(_) | None => Kind::Index,
        };
        let state = match old {
            Some(old) => self.convert(run, old).await,
            None => State::of_head(&self.store, &run.key, &mut pieces)
                .await
                .map(|state| state.tree),
        };
        let mut tree = orders::base(state, orders)?;

        // A deletion ends the history, so it needs a piece even if further orders follow.
        let is_deletion = |order: &Order| order.kind == OrderKind::Deletion;
        let due = Vec::from_iter(orders.iter().filter(|order| tree.is_due(order.id)).cloned());
        for orders in due.split_inclusive(is_deletion) {
            kind = if orders.iter().any(is_deletion) {
                Kind::Deletion
            } else {
                Kind::Index
            };
            tree = orders::apply(&self.store, tree, orders).await?;
            tree = run.store_state(kind, tree).await?;
        }
        if due.is_empty() {
            tree = run.store_state(kind, tree).await?;
        }

        // The last piece says that the result is final.
        run.check_final()?;
        let last_kind = if kind == Kind::Index { Kind::Pin } else { kind };
        run.store_state(last_kind, tree).await.map(drop)
    }

    /// Restores the key's databases of 0.5.0 into a slot, and stores them as a piece.
    async fn convert(&self, run: &mut Run, old: &OldKey) -> Result<Tree> {
        let slot = self.take_slot(&run.key).await?;
        let stale_slot = Arc::clone(&slot);
        off_runtime(move || stale_slot.clear(0)).await?;
        old.restore(&self.store, &slot.dir(), slot.path(), &self.run_program, &|_| true)
            .await?;

        let local = Local {
            folder: Arc::new(RwLock::new(self.folder_in(&slot, Tree::default())?)),
            slot,
        };
        local.store(run, &|| {}).await?;
        Ok(local.with(|folder| take(&mut folder.tree)).await)
    }
}
