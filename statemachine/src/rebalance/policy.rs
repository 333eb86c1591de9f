//! The rules for moving a namespace's shards: the stricter of the mesh's settings and the namespace's own policy.
//!
//! The stricter value is the one that moves fewer shards: the higher trigger, the wider band, the smaller plan.

use super::Window;
use crate::{
    MeshState, PeerId, Rejection,
    record::{Health, Namespace, RebalancePolicy, Settings, Shard, definition},
};

/// Maximum cooldown of a shard: 7 days.
const SHARD_REST_MAX_MS: u64 = 604_800_000;

/// The rules in force for one namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Policy {
    /// False if neither load nor newcomers move its shards.
    pub enabled: bool,
    /// The distance from its share, in percent, at which a peer becomes due.
    pub trigger_percent: u64,
    /// The distance from its share, in percent, within which a peer is balanced.
    pub band_percent: u64,
    /// Maximum number of its shards that one plan moves.
    pub plan_moves: u64,
    /// Cooldown of a shard after a move for load, in ms of mesh time.
    pub shard_rest_ms: u64,
    /// The healthy copies that a shard needs to move; at most the namespace's replicas.
    pub healthy_copies_min: u64,
    /// The times at which load may move its shards.
    pub window: Window,
}

impl Policy {
    /// Returns the rules in force for a namespace.
    #[must_use]
    pub fn of(mesh: &MeshState, namespace: &Namespace) -> Self {
        let (settings, own) = (mesh.settings(), &namespace.rebalance);
        let (trigger_percent, band_percent) = thresholds(settings, own);
        Self {
            enabled: own.enabled,
            trigger_percent,
            band_percent,
            plan_moves: settings
                .rebalance_plan_moves
                .min(own.plan_moves.map_or(u64::MAX, u64::from)),
            shard_rest_ms: own.shard_rest_ms,
            healthy_copies_min: own.healthy_copies_min.min(namespace.spec.replicas).into(),
            // The text was checked when it was stored.
            window: Window::parse(&own.window).unwrap_or_default(),
        }
    }

    /// Returns the rest of a shard's cooldown at a mesh time, in ms; 0 if load may move it.
    #[must_use]
    pub fn rest_left_ms(&self, shard: &Shard, now_ms: u64) -> u64 {
        let until_ms = shard
            .balanced_ms
            .map(|moved_ms| moved_ms.saturating_add(self.shard_rest_ms));
        until_ms.map_or(0, |until_ms| until_ms.saturating_sub(now_ms).min(self.shard_rest_ms))
    }
}

/// Counts the copies of a shard on peers that are neither suspect nor dead.
#[must_use]
pub fn healthy_copies(mesh: &MeshState, shard: &Shard) -> u64 {
    let is_healthy = |id: &&PeerId| {
        mesh.peer(id)
            .is_some_and(|peer| matches!(peer.health, Health::Alive | Health::Unknown))
    };
    shard.replicas.iter().filter(is_healthy).count() as u64
}

/// Returns the trigger and the band in force.
fn thresholds(settings: &Settings, own: &RebalancePolicy) -> (u64, u64) {
    (
        settings
            .rebalance_trigger_percent
            .max(own.trigger_percent.map_or(0, u64::from)),
        settings
            .rebalance_band_percent
            .max(own.band_percent.map_or(0, u64::from)),
    )
}

/// Checks a namespace's policy against its ranges and against the mesh's settings.
pub(crate) fn check_namespace(settings: &Settings, own: &RebalancePolicy, replicas: u32) -> Result<(), Rejection> {
    let invalid = |field: &str, why: String| Rejection::invalid(format!("rebalance.{field}"), why);
    let range = |name| definition(name).map_or((0, 0), |setting| (setting.min, setting.max));
    let ranges = [
        ("trigger", own.trigger_percent, range("rebalance.trigger")),
        ("band", own.band_percent, range("rebalance.band")),
        ("planMoves", own.plan_moves, range("rebalance.plan_moves")),
    ];
    for (field, value, (min, max)) in ranges {
        if let Some(value) = value.filter(|value| !(min..=max).contains(&u64::from(*value))) {
            return Err(invalid(field, format!("{value} is not within {min} to {max}")));
        }
    }
    if own.shard_rest_ms > SHARD_REST_MAX_MS {
        return Err(invalid(
            "shardRest",
            "the cooldown is over the limit of 7 days".to_owned(),
        ));
    }
    // The default of 1 is valid without replicas too.
    if own.healthy_copies_min > replicas.max(1) {
        let why = format!(
            "{} is more than the namespace's {replicas} replicas",
            own.healthy_copies_min
        );
        return Err(invalid("healthyCopiesMin", why));
    }
    Window::parse(&own.window).map_err(|why| invalid("window", why))?;
    let trigger = own
        .trigger_percent
        .map_or(settings.rebalance_trigger_percent, u64::from);
    let band = own.band_percent.map_or(settings.rebalance_band_percent, u64::from);
    if trigger <= band {
        let why = format!("the trigger ({trigger}%) must be above the band ({band}%): raise it, or narrow the band");
        return Err(invalid("trigger", why));
    }
    Ok(())
}

/// Checks that the `rebalance.*` settings contradict neither each other nor a namespace's policy.
pub(crate) fn check_settings(mesh: &MeshState, settings: &Settings) -> Result<(), Rejection> {
    let contradiction = |band: u64, whose: &str| {
        let trigger = settings.rebalance_trigger_percent;
        let why =
            format!("`rebalance.trigger` ({trigger}%) must be above {whose} ({band}%): raise it, or narrow the band");
        Err(Rejection::invalid("settings", why))
    };
    if settings.rebalance_trigger_percent <= settings.rebalance_band_percent {
        return contradiction(settings.rebalance_band_percent, "`rebalance.band`");
    }
    for namespace in mesh.namespaces_after(None) {
        let (trigger, band) = thresholds(settings, &namespace.rebalance);
        if trigger <= band {
            return contradiction(band, &format!("the band of namespace {}", namespace.id));
        }
    }
    Ok(())
}
