//! The members and routers of both systems.

mod etcd;
mod etcd_session;
mod mesh;

use futures::future::BoxFuture;

pub(super) use self::{
    etcd::{EtcdClients, members_prefix, owned_key, shards_prefix},
    etcd_session::{Mirror, Servers, Session},
    mesh::MeshClients,
};
use super::terms::Tally;
use crate::Result;

/// Creates the members and routers of one service.
pub(super) trait Clients {
    type Member;
    type Router;

    /// Returns a member that is registered, renews its lease and watches its shards.
    async fn join(&self, number: usize) -> Result<Self::Member>;

    fn tally(member: &Self::Member) -> Tally;

    /// Stops a member in an orderly way, and returns its last counters.
    async fn stop(member: Self::Member) -> Result<Tally>;

    /// Returns a router that has the whole map and follows it.
    async fn follow(&self, number: usize) -> Result<Self::Router>;

    /// Returns a future that resolves once the router knows a new owner for each shard of `victim`.
    /// Returns `None` if the router's map gives `victim` no shard.
    fn expect_successors(router: &Self::Router, victim: &str) -> Option<BoxFuture<'static, ()>>;
}
