//! Lets the store's housekeeping take an operator's order for a key. That needs the key's claim, and no process of it.

use std::sync::Arc;

use agent_store::KeyName;
use api_client::{peer::Member, shards::key_hash};

use super::{Storage, key::Key, role::Keys};
use crate::{
    driver::{Role as _, Supervisor},
    machine::{Phase, Reason},
};

pub(super) async fn keep_house(supervisor: Arc<Supervisor<Keys>>) {
    let Some(storage) = &supervisor.role.settings.storage else {
        return;
    };
    let member = supervisor.context.member.wait().await;

    let key_of = |name: KeyName| Key::named(key_hash(&name.key()), name);
    let owns = |name: &KeyName| supervisor.role.is_served(&key_of(name.clone()));
    let never = storage
        .folders
        .keep_house(owns, |name| take_orders(&supervisor, storage, member, key_of(name)));
    match never.await {}
}

/// If a new run of the key begins first, that one takes the orders. After a failure, the next look finds them again.
async fn take_orders(supervisor: &Supervisor<Keys>, storage: &Arc<Storage>, member: &Member, key: Key) {
    let runs = supervisor.statuses(&key..=&key);
    if runs.iter().any(|run| run.phase == Phase::Running) {
        supervisor.stop(&key..=&key, Reason::Awaited).await;
    }

    let keys = &supervisor.role;
    let take = async {
        let is_taken = keys.is_served(&key)
            && storage
                .take_orders(member, key.name(), keys.shown_name(&key), &keys.reporter)
                .await
                .is_ok();
        if is_taken {
            supervisor.forget_failures(&key);
        }
    };
    supervisor.without_process(&key, take).await;
}
