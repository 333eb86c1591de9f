//! A piece or an order with its data, on the way to the store.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};

use crate::{
    KeyName, Result, Store,
    capture::{Changes, Spool},
    layout::{Kind, Order, Pack, PieceName, in_key},
    objects::UPLOADS_AT_ONCE,
    off_runtime,
    piece::{Audience, Records, seal},
    tree::{PackSize, Tree},
};

/// A smaller object does not wait for its turn.
const LARGE_BYTES: usize = 64 * 1_024;

/// Its content never changes, so a call that arrives late or twice does no harm.
pub(crate) struct Outgoing {
    key: KeyName,
    name: String,
    object: Bytes,
    /// The size of the data that this adds to the store.
    pub data_bytes: u64,
    spool: Option<Arc<Spool>>,
    /// The spool's packs that are not stored yet, and are not in `object`.
    packs_left: BTreeSet<u32>,
    packs: Vec<PackSize>,
}

impl Outgoing {
    /// `changes` must be those that have led to `tree`, which gets their packs. It may take long.
    pub fn piece(key: &KeyName, name: PieceName, tree: &mut Tree, changes: Option<Changes>) -> Self {
        if changes.is_some() {
            tree.changed_ms = name.time_ms;
        }
        let (records, spool) = changes.map(|changes| (changes.records, changes.spool)).unzip();
        let mut this = Self::new(key, in_key(key, name), spool, |part| Pack::Data(name.place, part));

        // The last pack travels inside the piece, so a small write takes one call.
        let mut data = &[][..];
        if name.kind == Kind::Change
            && let Some(spool) = &this.spool
            && let Some(last) = this.packs_left.pop_last()
        {
            data = spool.last_pack();
            this.packs[last as usize].name = Pack::Piece(name);
        }
        tree.packs.extend(&this.packs);

        let records = match name.kind {
            Kind::Pin => return this,
            Kind::Change => records.unwrap_or_default(),
            Kind::Index | Kind::Deletion => {
                tree.drop_needless_packs();
                Records::whole(tree, Audience::Store)
            }
        };
        this.object = seal(&name.to_string(), &records.into_payload(tree, data));
        this
    }

    /// `changes` must have made `tree` of an empty one.
    pub fn order(order: &Order, tree: &mut Tree, changes: Option<Changes>) -> Self {
        let spool = changes.map(|changes| changes.spool);
        let mut this = Self::new(&order.key, order.to_string(), spool, |part| Pack::Given(order.id, part));
        tree.packs.extend(&this.packs);
        tree.changed_ms = order.id.number;
        this.object = seal(
            &this.name,
            &Records::whole(tree, Audience::Store).into_payload(tree, &[]),
        );
        this
    }

    fn new(key: &KeyName, name: String, spool: Option<Spool>, pack: impl Fn(u32) -> Pack) -> Self {
        let sizes = spool.as_ref().map(Spool::pack_sizes).unwrap_or_default();
        Self {
            key: key.clone(),
            name,
            object: Bytes::new(),
            data_bytes: sizes.iter().copied().map(u64::from).sum(),
            spool: spool.map(Arc::new),
            packs_left: BTreeSet::from_iter(0..sizes.len() as u32),
            packs: Vec::from_iter((0..).zip(sizes).map(|(part, bytes)| PackSize {
                name: pack(part),
                bytes,
            })),
        }
    }

    pub fn object_bytes(&self) -> u64 {
        self.object.len() as u64
    }

    /// Uploads the packs, and then the object that names them. After a failure, it goes on where it was.
    pub async fn upload(&mut self, store: &Store, on_progress: &(dyn Fn() + Sync)) -> Result<()> {
        if let Some(spool) = &self.spool {
            let uploads = Vec::from_iter(
                self.packs_left
                    .iter()
                    .map(|part| (*part, self.packs[*part as usize].name)),
            );
            let key = &self.key;
            let mut uploads = stream::iter(uploads)
                .map(|(part, name)| upload_pack(store, key, Arc::clone(spool), part, name))
                .buffer_unordered(UPLOADS_AT_ONCE);
            while let Some(part) = uploads.try_next().await? {
                self.packs_left.remove(&part);
                on_progress();
            }
        }

        let mut _turn = None;
        if self.object.len() >= LARGE_BYTES {
            _turn = store.upload_turn().await;
        }
        store.write(&self.name, self.object.clone()).await
    }
}

async fn upload_pack(store: &Store, key: &KeyName, spool: Arc<Spool>, part: u32, name: Pack) -> Result<u32> {
    let _turn = store.upload_turn().await;
    let object = off_runtime(move || spool.read(part).map(|data| seal(&name.to_string(), &data))).await?;
    store.write(&in_key(key, name), object).await?;
    Ok(part)
}
