//! Binds a namespace and its store to each other.
//!
//! - The mesh remembers the store's id and its place. Otherwise an agent with a wrong URL would serve existing keys
//!   empty, or from an old copy.
//! - The store names its user. The owners of two namespaces know nothing of each other, so each would undo the other's
//!   writes. A mesh that is restored from a backup has another lineage, and so counts as another user.

use std::{mem::take, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::{sync::OnceCell, time::sleep};
use tokio_util::sync::CancellationToken;
use twox_hash::XxHash3_64;

use crate::{
    Error, ErrorKind, Result, Store,
    layout::{IDENTITY, RELEASES},
    legacy,
};

const STORE: &str = "store.";
const USER: &str = "user.";
/// Stands for the lineage of a user that does not know its own.
const ANY_LINEAGE: &str = "0";
/// Agents look for orders every 3 s, and so find the notice of a release.
const NOTICED_WITHIN: Duration = Duration::from_secs(5);

/// The namespace that an agent serves.
#[derive(Clone)]
pub struct User {
    /// Its name.
    pub namespace: String,
    /// The time of its creation, in ms since 1970.
    pub created_ms: u64,
}

/// The mesh's facts about a namespace's store.
#[derive(Default)]
pub struct Binding {
    /// The store's id. It is empty if the namespace has none.
    pub store: String,
    /// It stays the same through failovers, and differs in each mesh that is restored from a backup. Nodes of 0.5.0 have none.
    pub lineage: Option<String>,
}

/// Asks the mesh to bind the namespace to a store's id, unless it has one. An empty id binds nothing.
pub type Bind = Arc<dyn Fn(String) -> BoxFuture<'static, Result<Binding>> + Send + Sync>;

/// The objects under `identity/`.
struct Records {
    ids: Vec<String>,
    /// Each is `NAMESPACE.CREATED.LINEAGE`.
    users: Vec<String>,
}

impl Records {
    async fn read(store: &Store) -> Result<Self> {
        let objects = store.list(IDENTITY).await?;
        let with = |start: &str| {
            let names = objects
                .iter()
                .filter_map(|object| object.name.strip_prefix(IDENTITY)?.strip_prefix(start));
            Vec::from_iter(names.map(str::to_owned))
        };
        let is_word = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_hexdigit());

        let mut ids = with(STORE);
        ids.retain(|id| is_word(id) && id.len() == 32);
        let mut users = with(USER);
        users.retain(|user| {
            !user.contains(['/', ' ']) && user.rsplitn(3, '.').take(2).filter(|part| is_word(part)).count() == 2
        });
        Ok(Self { ids, users })
    }

    /// Returns true if the store has this user, and no other.
    fn names_only(&self, user: &str) -> bool {
        !self.users.is_empty() && self.users.iter().all(|other| is_same(other, user))
    }
}

pub(crate) struct Identity {
    store: Store,
    user: User,
    bind: Bind,
    /// The store's id and the user's record, once the store has accepted this agent.
    accepted: OnceCell<(String, String)>,
    release: Mutex<CancellationToken>,
}

impl Identity {
    pub fn new(store: Store, user: User, bind: Bind) -> Self {
        Self {
            store,
            user,
            bind,
            accepted: OnceCell::new(),
            release: Mutex::default(),
        }
    }

    /// Fails unless this is the namespace's store, and has no other user. After the first success, it takes one call.
    pub async fn check(&self) -> Result<()> {
        let accepted = self.accepted.get();
        // Callers wait for each other's registration, but not for each other's time-outs.
        let records = Records::read(&self.store).await?;
        let Some((id, user)) = accepted else {
            return self.accepted.get_or_try_init(|| self.register()).await.map(drop);
        };

        if records.ids.contains(id) {
            if records.names_only(user) {
                return Ok(());
            }

            // This agent may have lived through a restore of its mesh, whose new agents have taken the store over.
            let binding = (self.bind)(String::new()).await;
            if binding.is_ok_and(|binding| records.names_only(&self.record(&binding))) {
                return Ok(());
            }
            take(&mut *self.release.lock()).cancel();
        }
        Err(Error::new(
            ErrorKind::Store,
            format!("the store no longer names {} as its user", self.user.namespace),
            "check that the store is mounted and complete. If it was released or emptied on purpose, restart the agent",
        ))
    }

    /// Returns a token that is cancelled once a later check finds the store released. Another user may then have the keys.
    pub fn next_release(&self) -> CancellationToken {
        self.release.lock().clone()
    }

    /// Registers again, after a [check](Self::check). A mesh tells its lineage, and remembers a store, only after its upgrade.
    pub async fn renew(&self) -> Result<()> {
        self.register().await.map(drop)
    }

    fn record(&self, binding: &Binding) -> String {
        let lineage = binding.lineage.as_deref().unwrap_or(ANY_LINEAGE);
        format!("{}.{}.{lineage}", self.user.namespace, self.user.created_ms)
    }

    async fn register(&self) -> Result<(String, String)> {
        let binding = (self.bind)(String::new()).await?;
        let user = self.record(&binding);
        let mut records = Records::read(&self.store).await?;
        self.check_id(&binding, &records)?;
        if records.users.is_empty() {
            self.check_users(&user, old_users(&self.store).await?)?;
        }
        self.check_users(&user, records.users.iter().cloned())?;
        self.store.prepare().await?;

        if records.ids.is_empty() {
            let id = format!("{:032x}", rand::random::<u128>());
            self.store.write(&format!("{IDENTITY}{STORE}{id}"), "").await?;
            records.ids.push(id);
        }
        if !records.users.contains(&user) {
            // If two users try at once, at least one of them sees the other.
            let name = format!("{IDENTITY}{USER}{user}");
            self.store.write(&name, "").await?;
            if let Err(refusal) = self.check_users(&user, Records::read(&self.store).await?.users) {
                self.store.delete(vec![name]).await?;
                return Err(refusal);
            }
        }

        // Two first agents may each have given the store an id. It has both then, and the mesh takes one.
        let id = records.ids.swap_remove(0);
        let binding = (self.bind)(self.with_place(&id)).await?;
        if binding.store != self.with_place(&id) {
            self.check_id(&binding, &Records::read(&self.store).await?)?;
        }
        Ok((id, user))
    }

    /// Returns the id under which the mesh knows the store.
    fn with_place(&self, id: &str) -> String {
        format!("{id}{:016x}", XxHash3_64::oneshot(self.store.place().as_bytes()))
    }

    fn check_id(&self, binding: &Binding, records: &Records) -> Result<()> {
        if binding.store.is_empty() || records.ids.iter().any(|id| self.with_place(id) == binding.store) {
            return Ok(());
        }
        let namespace = &self.user.namespace;
        let what = if records.ids.is_empty() {
            "is empty"
        } else if records.ids.iter().any(|id| binding.store.starts_with(id)) {
            "is a copy of it, or has another path"
        } else {
            "is another one"
        };
        Err(Error::new(
            ErrorKind::Invalid,
            format!(
                "cannot use the store: the namespace {namespace} has a store already, and the one of --store {what}"
            ),
            format!(
                "correct the URL, and check that the store is mounted. To use this one instead, stop the agents, and \
                 run `mesh namespaces forget-store {namespace}`"
            ),
        ))
    }

    fn check_users(&self, own: &str, users: impl IntoIterator<Item = String>) -> Result<()> {
        let Some(other) = users.into_iter().find(|user| !is_same(user, own)) else {
            return Ok(());
        };

        let User { namespace, created_ms } = &self.user;
        let take_over = "To take the data over, stop the other agents, and run `mesh databases release`";
        let (whose, hint) = if other.starts_with(&format!("{namespace}.{created_ms}.")) {
            let whose = format!("{namespace} of another mesh, and one of the two was restored from a backup");
            (
                whose,
                "give a drill a copy of the store, release that copy, and run `mesh namespaces forget-store` in the drill",
            )
        } else if namespace_of(&other) == namespace {
            let whose = format!("{namespace} of another mesh, or to a deleted one");
            (whose, "give each namespace a prefix of its own")
        } else {
            (
                namespace_of(&other).to_owned(),
                "give each namespace a prefix of its own",
            )
        };
        let detail = format!("cannot use the store: it belongs to the namespace {whose}");
        Err(Error::new(ErrorKind::Invalid, detail, format!("{hint}. {take_over}")))
    }
}

/// Returns true if two records name one namespace, and their lineages are equal or one is unknown.
fn is_same(user: &str, other: &str) -> bool {
    let Some((namespace, lineage)) = user.rsplit_once('.') else {
        return false;
    };
    let Some((other_namespace, other_lineage)) = other.rsplit_once('.') else {
        return false;
    };

    let is_unknown = lineage == ANY_LINEAGE || other_lineage == ANY_LINEAGE;
    namespace == other_namespace && (lineage == other_lineage || is_unknown)
}

async fn old_users(store: &Store) -> Result<Vec<String>> {
    let users = legacy::users(store).await?.into_iter();
    Ok(users.map(|user| format!("{user}.{ANY_LINEAGE}")).collect())
}

fn namespace_of(user: &str) -> &str {
    user.rsplitn(3, '.').last().unwrap_or(user)
}

/// Returns the name of the namespace that uses the store.
///
/// # Errors
/// The store fails.
pub async fn user(store: &Store) -> Result<Option<String>> {
    let mut users = Records::read(store).await?.users;
    users.extend(old_users(store).await?);
    Ok(users.first().map(|user| namespace_of(user).to_owned()))
}

/// Lets the next agent that starts become the store's user. All data stays.
///
/// It returns once the former user's agents have had the time to stop their keys.
///
/// # Errors
/// The store fails.
pub async fn release(store: &Store) -> Result<()> {
    let mut names = Vec::from_iter(store.list(RELEASES).await?.into_iter().map(|notice| notice.name));
    let users = Records::read(store).await?.users;
    names.extend(users.iter().map(|user| format!("{IDENTITY}{USER}{user}")));
    legacy::release(store).await?;
    store.delete(names).await?;

    store.prepare().await?;
    store.write(&format!("{RELEASES}{}", store.now_ms()), "").await?;
    sleep(NOTICED_WITHIN).await;
    Ok(())
}
