//! Values in memory that stay equal to those in a store, although their keys leave and return.
//!
//! A value is kept only after it was loaded or saved, together with the token of that time. Every new owner of a key gets
//! a higher token, so an equal token proves that no other process has changed the key since.
//! A request takes the value out while it works, and puts it back last. So an error or a cancellation leaves no unsaved value.

use std::{collections::BTreeMap, sync::Arc};

use api_client::{peer::Claim, shards::Token};
use parking_lot::Mutex;

/// The number of values that [`KeyCache::new`] keeps.
const CAPACITY: usize = 10_000;

/// The store behind a [`KeyCache`]. `docs/services/fencing.md` has both operations for PostgreSQL, Redis and SQLite.
pub trait Store: Send + Sync {
    /// The data of one key.
    type Value: Send + Sync;
    /// A failure or a refusal of the store.
    type Error;

    /// Raises the key's fence, and returns its value. It must fail if the key has a higher fence.
    fn load(&self, key: &str, fence: &str) -> impl Future<Output = Result<Self::Value, Self::Error>> + Send;

    /// Writes the value. It must fail if the key has another fence.
    fn save(&self, key: &str, fence: &str, value: &Self::Value)
    -> impl Future<Output = Result<(), Self::Error>> + Send;
}

/// Keeps the values of a [`Store`] in memory, and loads a value again if its key may have had another owner.
///
/// The calls for one key run one after the other. Pass each call the key of its request, and that request's [`Claim`].
/// Clones share their values.
pub struct KeyCache<S: Store> {
    store: Arc<S>,
    table: Arc<Mutex<Table<S::Value>>>,
}

impl<S: Store> Clone for KeyCache<S> {
    fn clone(&self) -> Self {
        Self {
            store: Arc::clone(&self.store),
            table: Arc::clone(&self.table),
        }
    }
}

impl<S: Store> KeyCache<S> {
    /// Returns a cache that keeps the 10,000 values that were used last.
    pub fn new(store: S) -> Self {
        Self::with_capacity(store, CAPACITY)
    }

    /// Returns a cache that keeps this many values, beside those that are in use.
    pub fn with_capacity(store: S, capacity: usize) -> Self {
        let table = Table {
            slots: BTreeMap::new(),
            idle: BTreeMap::new(),
            last_use: 0,
            capacity,
        };
        Self {
            store: Arc::new(store),
            table: Arc::new(Mutex::new(table)),
        }
    }

    /// Calls `read` with the key's value.
    ///
    /// # Errors
    /// The value had to be loaded, and that has failed.
    pub async fn read<R>(&self, key: &str, claim: &Claim, read: impl FnOnce(&S::Value) -> R) -> Result<R, S::Error> {
        self.with_value(key, claim.token, Access::Read, |value| read(value))
            .await
    }

    /// Calls `change` with the key's value, and saves the value before it returns.
    ///
    /// # Errors
    /// The load or the save has failed. The cache then forgets the change.
    pub async fn change<R>(
        &self,
        key: &str,
        claim: &Claim,
        change: impl FnOnce(&mut S::Value) -> R,
    ) -> Result<R, S::Error> {
        self.with_value(key, claim.token, Access::Change, change).await
    }

    async fn with_value<R>(
        &self,
        key: &str,
        token: Token,
        access: Access,
        work: impl FnOnce(&mut S::Value) -> R,
    ) -> Result<R, S::Error> {
        let user = SlotUser::enter(&self.table, key);
        let mut kept = user.content.lock().await;

        let current = kept.take().filter(|kept| kept.token == token);
        let mut value = match current {
            Some(current) => current.value,
            None => self.store.load(key, &token.fence()).await?,
        };

        let result = work(&mut value);
        if access == Access::Change {
            self.store.save(key, &token.fence(), &value).await?;
        }

        *kept = Some(Kept { token, value });
        Ok(result)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    Read,
    Change,
}

/// A value that the store had under this token.
struct Kept<V> {
    token: Token,
    value: V,
}

/// Its lock gives the calls for one key their turns.
type Content<V> = Arc<tokio::sync::Mutex<Option<Kept<V>>>>;

struct Slot<V> {
    content: Content<V>,
    /// The calls that have the lock or wait for it. Their slot is never evicted, or a key would get two locks.
    users: usize,
    /// Its place in [`Table::idle`], while it has no user.
    idle_at: Option<u64>,
}

struct Table<V> {
    slots: BTreeMap<String, Slot<V>>,
    /// The keys that have no user, by the number of their last use.
    idle: BTreeMap<u64, String>,
    last_use: u64,
    capacity: usize,
}

impl<V> Table<V> {
    fn enter(&mut self, key: &str) -> Content<V> {
        let slot = self.slots.entry(key.to_owned()).or_insert_with(|| Slot {
            content: Arc::default(),
            users: 0,
            idle_at: None,
        });
        slot.users += 1;
        if let Some(place) = slot.idle_at.take() {
            self.idle.remove(&place);
        }
        Arc::clone(&slot.content)
    }

    fn leave(&mut self, key: &str) {
        let Some(slot) = self.slots.get_mut(key) else { return };
        slot.users -= 1;
        if slot.users > 0 {
            return;
        }

        self.last_use += 1;
        slot.idle_at = Some(self.last_use);
        self.idle.insert(self.last_use, key.to_owned());

        if self.idle.len() > self.capacity
            && let Some((_, oldest)) = self.idle.pop_first()
        {
            self.slots.remove(&oldest);
        }
    }
}

/// Keeps a key's slot in the table, until this is dropped.
struct SlotUser<'a, V> {
    table: &'a Mutex<Table<V>>,
    key: &'a str,
    content: Content<V>,
}

impl<'a, V> SlotUser<'a, V> {
    fn enter(table: &'a Mutex<Table<V>>, key: &'a str) -> Self {
        let content = table.lock().enter(key);
        Self { table, key, content }
    }
}

impl<V> Drop for SlotUser<'_, V> {
    fn drop(&mut self) {
        self.table.lock().leave(self.key);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

    use futures::{FutureExt as _, future::join_all};
    use tokio::task::yield_now;

    use super::*;

    #[derive(Default)]
    struct Counters {
        values: Mutex<BTreeMap<String, u32>>,
        loads: AtomicUsize,
        refuses_saves: AtomicBool,
    }

    impl Store for Counters {
        type Value = u32;
        type Error = ();

        async fn load(&self, key: &str, _: &str) -> Result<u32, ()> {
            self.loads.fetch_add(1, Ordering::Relaxed);
            Ok(self.values.lock().get(key).copied().unwrap_or(0))
        }

        async fn save(&self, key: &str, _: &str, value: &u32) -> Result<(), ()> {
            yield_now().await;
            if self.refuses_saves.load(Ordering::Relaxed) {
                return Err(());
            }
            self.values.lock().insert(key.to_owned(), *value);
            Ok(())
        }
    }

    async fn count(cache: &KeyCache<Counters>, key: &str, token: &str) -> Result<u32, ()> {
        let add_one = |value: &mut u32| {
            *value += 1;
            *value
        };
        cache
            .with_value(key, token.parse().unwrap(), Access::Change, add_one)
            .await
    }

    #[tokio::test]
    async fn value_is_loaded_again_only_under_another_token() {
        let cache = KeyCache::new(Counters::default());
        assert_eq!(count(&cache, "a", "1.1").await, Ok(1));
        assert_eq!(count(&cache, "a", "1.1").await, Ok(2));
        assert_eq!(cache.store.loads.load(Ordering::Relaxed), 1);

        cache.store.values.lock().insert("a".to_owned(), 10);
        assert_eq!(count(&cache, "a", "1.3").await, Ok(11));
    }

    #[tokio::test]
    async fn change_whose_save_fails_or_is_cancelled_is_forgotten() {
        let cache = KeyCache::new(Counters::default());
        assert_eq!(count(&cache, "a", "1.1").await, Ok(1));

        cache.store.refuses_saves.store(true, Ordering::Relaxed);
        assert_eq!(count(&cache, "a", "1.1").await, Err(()));
        cache.store.refuses_saves.store(false, Ordering::Relaxed);
        assert_eq!(count(&cache, "a", "1.1").await, Ok(2));

        assert_eq!(count(&cache, "a", "1.1").now_or_never(), None);
        assert_eq!(count(&cache, "a", "1.1").await, Ok(3));
    }

    #[tokio::test]
    async fn full_cache_stays_bounded_and_loses_no_concurrent_change() {
        let cache = KeyCache::with_capacity(Counters::default(), 2);
        let keys = ["a", "b", "c", "d", "e"];

        join_all(keys.iter().cycle().take(50).map(|key| count(&cache, key, "1.1"))).await;

        assert_eq!(Vec::from_iter(cache.store.values.lock().values().copied()), [10; 5]);
        assert_eq!(cache.table.lock().slots.len(), 2);
    }
}
