//! The work of an agent that no request waits for: it looks for orders, deletes expired history, and drops stale folders.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    future::pending,
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use crate::{
    ErrorKind, Folders, KeyName, Result,
    cache::Sleeper,
    history::{Pieces, State},
    layout::{IDENTITY, KEYS, Kind, ORDERS, Order, OrderKind, RELEASES},
    objects::PAGE_OBJECTS,
    off_runtime, period,
    prune::{LONG_AGO, find_floor, prune},
    tree::Tree,
};

/// Each look is a call to the store, which may cost money.
const LOOK_EVERY: Duration = Duration::from_secs(3);
/// All agents see the notice of a deletion in this time. An agent that has not looked for half of it reviews all its folders.
const NOTICE_STAYS_FOR: Duration = Duration::from_secs(60);
const PROBE_EVERY: Duration = Duration::from_secs(3_600);
const PROBE_AFTER_FAILURE: Duration = Duration::from_secs(30);
const SWEEPS_IN_PERIOD: u32 = 7;
const SWEEP_PAUSE_MIN: Duration = Duration::from_secs(1);
/// An agent that is restarted often must sweep too.
const FIRST_SWEEP_WITHIN: Duration = Duration::from_secs(3_600);
const KEYS_AT_ONCE: usize = 4;

/// The first page of the store's orders. Further orders move up into that page as the first ones are taken.
#[derive(Clone, Default)]
struct Look {
    orders: Vec<Order>,
    /// Counts the times at which a notice may have been missed.
    gaps: u64,
}

impl Folders {
    /// Does this work for ever. `take_orders` must end a key's process, and then call [`Folders::take_orders`].
    pub async fn keep_house<Errand: Future<Output = ()>>(
        self: &Arc<Self>,
        owns: impl Fn(&KeyName) -> bool,
        take_orders: impl Fn(KeyName) -> Errand,
    ) -> Infallible {
        let (sender, looks) = watch::channel(Look::default());
        tokio::select! {
            never = self.keep_looking(&sender) => never,
            never = self.run_errands(looks.clone(), &owns, take_orders) => never,
            never = self.clear_taken_orders(looks.clone()) => never,
            never = self.follow_notices(looks) => never,
            never = self.remember_period() => never,
            never = self.keep_sweeping(&owns) => never,
            never = self.keep_probing() => never,
        }
    }

    async fn keep_looking(&self, looks: &watch::Sender<Look>) -> Infallible {
        let mut looked_at_ms = 0;
        let mut known_releases = Vec::new();
        loop {
            // The syncs and starts of keys report a store that fails.
            if let Ok(Some(page)) = self.store.listing(ORDERS, PAGE_OBJECTS).next_page().await {
                // Only this clock goes on while the machine is suspended.
                let last_ms = std::mem::replace(&mut looked_at_ms, self.store.now_ms());
                let pause = Duration::from_millis(looked_at_ms.abs_diff(last_ms));
                looks.send_modify(|look| {
                    look.orders = Vec::from_iter(page.iter().filter_map(|object| Order::parse(&object.name)));
                    if pause > NOTICE_STAYS_FOR / 2 {
                        look.gaps += 1;
                    }
                });

                let mut releases = Vec::from_iter(page.into_iter().map(|object| object.name));
                releases.retain(|name| name.starts_with(RELEASES));
                // The check ends the awake keys if this agent is no longer the user, and is repeated until it passes.
                if releases != known_releases && self.identity.check().await.is_ok() {
                    known_releases = releases;
                }
            }

            let cache = Arc::clone(&self.cache);
            off_runtime(move || cache.make_room(0)).await;
            // Either way, it is time for the next look.
            timeout(LOOK_EVERY, self.has_taken.notified()).await.ok();
        }
    }

    async fn run_errands<Errand: Future<Output = ()>>(
        &self,
        mut looks: watch::Receiver<Look>,
        owns: impl Fn(&KeyName) -> bool,
        take_orders: impl Fn(KeyName) -> Errand,
    ) -> Infallible {
        loop {
            let orders = next(&mut looks).await.orders.into_iter();
            let waiting = orders.filter(|order| order.kind != OrderKind::Deleted && !self.taken.lock().contains(order));
            let mut keys = BTreeMap::<KeyName, Vec<Order>>::new();
            for order in waiting.filter(|order| owns(&order.key)) {
                keys.entry(order.key.clone()).or_default().push(order);
            }

            let errand = async |(key, orders): (KeyName, Vec<Order>)| {
                // An order that has arrived again, or cannot be deleted, must not stop the key's process.
                match self.final_state(&key).await {
                    Ok(Some(tree)) if !orders.iter().any(|order| tree.is_due(order.id)) => self.note_taken(orders),
                    Err(error) if error.kind() == ErrorKind::Store => {}
                    Ok(_) | Err(_) => take_orders(key).await,
                }
            };
            stream::iter(keys).for_each_concurrent(KEYS_AT_ONCE, errand).await;
        }
    }

    /// Returns the key's newest final index. Each errand leaves one.
    async fn final_state(&self, key: &KeyName) -> Result<Option<Tree>> {
        let Some(index) = find_floor(&mut Pieces::list(&self.store, key).await?, u64::MAX).await? else {
            return Ok(None);
        };
        Ok(Some(State::read(&self.store, key, vec![index]).await?.tree))
    }

    async fn clear_taken_orders(&self, mut looks: watch::Receiver<Look>) -> Infallible {
        loop {
            let mut orders = next(&mut looks).await.orders;
            orders.retain(|order| self.taken.lock().contains(order));
            let clear = async |order: Order| {
                if let Err(error) = self.clear(&order).await {
                    tracing::debug!(
                        key = order.key.hash_text(),
                        why = error.detail(),
                        "cannot delete an order"
                    );
                }
            };
            stream::iter(orders).for_each_concurrent(KEYS_AT_ONCE, clear).await;
        }
    }

    /// The order of a deletion stays until its work is done, so a crash delays none.
    pub(crate) async fn clear(&self, order: &Order) -> Result<()> {
        if order.kind == OrderKind::Deletion {
            let notice = Order {
                kind: OrderKind::Deleted,
                ..order.clone()
            };
            self.store.write(&notice.to_string(), "").await?;
            self.drop_deleted(&BTreeSet::from([order.key.clone()])).await?;
            prune(&self.store, &order.key, self.period().await?).await?;
        }
        self.store.delete(vec![order.to_string()]).await
    }

    async fn follow_notices(&self, mut looks: watch::Receiver<Look>) -> Infallible {
        let mut followed = BTreeMap::<Order, Instant>::new();
        let mut gaps = 0;
        loop {
            let look = next(&mut looks).await;
            if look.gaps > gaps && self.review_folders(None).await.is_ok() {
                gaps = look.gaps;
            }

            let notices = BTreeSet::from_iter(look.orders.into_iter().filter(|order| order.kind == OrderKind::Deleted));
            followed.retain(|notice, _| notices.contains(notice));
            let new = Vec::from_iter(notices.into_iter().filter(|notice| !followed.contains_key(notice)));
            let keys = BTreeSet::from_iter(new.iter().map(|notice| notice.key.clone()));
            if !keys.is_empty() && self.drop_deleted(&keys).await.is_ok() {
                followed.extend(new.into_iter().map(|notice| (notice, Instant::now())));
            }

            let old = followed.iter().filter(|(_, since)| since.elapsed() >= NOTICE_STAYS_FOR);
            // The next look tries again.
            self.store
                .delete(old.map(|(notice, _)| notice.to_string()).collect())
                .await
                .ok();
        }
    }

    async fn drop_deleted(&self, keys: &BTreeSet<KeyName>) -> Result<()> {
        let cache = Arc::clone(&self.cache);
        let deleted = keys.clone();
        off_runtime(move || deleted.iter().for_each(|key| cache.remove_unsaved(key))).await;
        self.review_folders(Some(keys)).await
    }

    /// Removes the sleeping folders, of these keys or of all, that no longer have their key's state.
    async fn review_folders(&self, keys: Option<&BTreeSet<KeyName>>) -> Result<()> {
        let cache = Arc::clone(&self.cache);
        let (mut sleepers, unsaved) = off_runtime(move || {
            cache.scan();
            (cache.sleepers(), cache.unsaved())
        })
        .await;
        sleepers.retain(|sleeper| keys.is_none_or(|keys| keys.contains(&sleeper.key)));
        if !sleepers.is_empty() {
            // A store that is not mounted looks as if all keys were gone.
            self.identity.check().await?;
        }

        let review = async |sleeper: Sleeper| {
            if Pieces::list(&self.store, &sleeper.key).await?.head != Some(sleeper.piece) {
                let cache = Arc::clone(&self.cache);
                off_runtime(move || cache.remove(&sleeper)).await;
            }
            Result::<()>::Ok(())
        };
        stream::iter(sleepers)
            .map(Ok)
            .try_for_each_concurrent(KEYS_AT_ONCE, review)
            .await?;

        // Only a review of all folders can follow a missed notice of a deletion.
        if keys.is_some() {
            return Ok(());
        }
        for (key, age) in unsaved {
            if self.has_deletion_within(&key, age).await? {
                let cache = Arc::clone(&self.cache);
                off_runtime(move || cache.remove_unsaved(&key)).await;
            }
        }
        Ok(())
    }

    /// Returns true if a key was deleted in this past time, or if its history is too short to rule that out.
    async fn has_deletion_within(&self, key: &KeyName, time: Duration) -> Result<bool> {
        let since_ms = self.store.now_ms().saturating_sub(time.as_millis() as u64);
        let mut pieces = Pieces::list(&self.store, key).await?;
        let step = pieces.find(|piece| piece.time_ms < since_ms).await?;
        Ok(match step.map(|step| step.piece) {
            Some(piece) => piece.kind == Kind::Deletion && piece.time_ms >= since_ms,
            None => time > self.period().await?.max(LONG_AGO),
        })
    }

    async fn period(&self) -> Result<Duration> {
        period::read(&self.store, self.history).await
    }

    /// Makes the store remember this agent's period, once. A later agent may be given another one.
    async fn remember_period(&self) -> Infallible {
        while let Some(own) = self.history {
            let remembered = async {
                self.identity.check().await?;
                period::remember(&self.store, own).await
            };
            // The syncs and starts of keys report a store that fails.
            if remembered.await.is_ok() {
                break;
            }
            sleep(LOOK_EVERY).await;
        }
        pending().await
    }

    async fn pause_between_sweeps(&self) -> Duration {
        let period = match self.history {
            Some(own) => own,
            // A wrong guess only changes the time of the next sweep.
            None => self.period().await.unwrap_or(period::DEFAULT),
        };
        (period / SWEEPS_IN_PERIOD).max(SWEEP_PAUSE_MIN)
    }

    async fn keep_sweeping(&self, owns: impl Fn(&KeyName) -> bool) -> Infallible {
        let pause = self.pause_between_sweeps().await;
        sleep(pause.min(FIRST_SWEEP_WITHIN).mul_f64(rand::random_range(0.5..1.0))).await;
        loop {
            if let Err(error) = self.sweep(&owns).await {
                tracing::warn!(
                    why = error.detail(),
                    hint = error.hint(),
                    "cannot delete expired history"
                );
            }
            sleep(self.pause_between_sweeps().await).await;
        }
    }

    /// One key's failure does not keep the others from their turn. Returns the last failure.
    async fn sweep(&self, owns: impl Fn(&KeyName) -> bool) -> Result<()> {
        self.identity.check().await?;
        let mut result = self.review_folders(None).await;
        let mut folders = self.store.folders(KEYS);
        while let Some(page) = folders.next_page().await? {
            let keys = page
                .iter()
                .filter_map(|folder| KeyName::parse(folder.name.strip_prefix(KEYS)?));
            let keys = Vec::from_iter(keys.filter(&owns));

            let period = self.period().await?;
            let pruned = stream::iter(keys).map(async |key| prune(&self.store, &key, period).await);
            let pruned = pruned.buffer_unordered(KEYS_AT_ONCE);
            result = pruned.fold(result, async |all, one| one.and(all)).await;
        }
        result
    }

    /// Finds out that deletions are refused long before the first history expires.
    async fn keep_probing(&self) -> Infallible {
        let name = format!("{IDENTITY}probe");
        loop {
            let probe = async {
                self.identity.check().await?;
                self.store.write(&name, "").await?;
                self.store.delete(vec![name.clone()]).await?;
                // It fails for an agent that has lived through a restore of its mesh. That one may go on.
                self.identity.renew().await.ok();
                Result::<()>::Ok(())
            };
            let result = probe.await;
            if let Err(error) = &result
                && self.refuses_deletions()
            {
                tracing::warn!(
                    why = error.detail(),
                    hint = error.hint(),
                    "the store grows, because it refuses deletions"
                );
            }
            sleep(if result.is_ok() {
                PROBE_EVERY
            } else {
                PROBE_AFTER_FAILURE
            })
            .await;
        }
    }
}

async fn next(looks: &mut watch::Receiver<Look>) -> Look {
    // The sender lives as long as all receivers.
    looks.changed().await.ok();
    looks.borrow_and_update().clone()
}
