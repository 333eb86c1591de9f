//! `config.set`

use crate::{
    Effects, Event, Handler, MeshState, Record, Rejection, Revision, RollbackConfig, Rule, SetConfig, View, check,
    protection,
    rebalance::policy,
    record::{
        Approvers, Config, DEFINITIONS, Definition, EXTRA_WEIGHT, EXTRA_WEIGHTS_MAX, Kind, Meta, Overrides, Settings,
        definition, weighted_scorer,
    },
};

impl Handler for SetConfig {
    fn action(&self) -> &'static str {
        "config.set"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Config, Config::ID.to_owned()))
    }

    fn also_counts_as(&self, mesh: &MeshState) -> Vec<&'static str> {
        protection::actions_of_settings(mesh, &self.unchecked_after(mesh))
    }

    fn approvers(&self, mesh: &MeshState) -> Approvers {
        approvers_of_change(self, mesh, &self.unchecked_after(mesh))
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[check::SETTINGS_KNOWN]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        put_config(view, self.merged(view.mesh), view.mesh.witness(), None)
    }
}

impl SetConfig {
    /// Returns the overrides that this change asks for, whether it is valid or not.
    fn unchecked_after(&self, mesh: &MeshState) -> Overrides {
        let mut after = current_overrides(mesh).clone();
        after.retain(|name, _| !self.reset.contains(name));
        after.extend(self.set.iter().map(|(name, value)| (name.clone(), *value)));
        after
    }

    /// Returns the overrides after this change.
    pub(in crate::handlers) fn merged(&self, mesh: &MeshState) -> Result<Overrides, Rejection> {
        let mut overrides = current_overrides(mesh).clone();
        for name in &self.reset {
            // Settings of another release can be reset, even if this one does not know them.
            if mesh.feature_level() < KEEPS_UNKNOWN_SINCE || !current_overrides(mesh).contains_key(name) {
                require_setting(name, mesh)?;
            }
            if self.set.contains_key(name) {
                let why = format!("`{name}` is to be set and reset at once");
                return Err(Rejection::invalid("settings", why));
            }
            overrides.remove(name);
        }
        for (name, value) in &self.set {
            overrides.insert(name.clone(), *value);
        }
        Ok(overrides)
    }
}

impl Handler for RollbackConfig {
    fn action(&self) -> &'static str {
        "config.rollback"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Config, Config::ID.to_owned()))
    }

    fn also_counts_as(&self, mesh: &MeshState) -> Vec<&'static str> {
        protection::actions_of_settings(mesh, &self.overrides)
    }

    fn approvers(&self, mesh: &MeshState) -> Approvers {
        approvers_of_change(self, mesh, &self.overrides)
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[check::SETTINGS_KNOWN]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        put_config(view, Ok(self.overrides.clone()), view.mesh.witness(), Some(self.to))
    }
}

/// From this feature level on, stored settings that this release does not know are kept. Below it, they cause every
/// change to be rejected, to match the first release.
const KEEPS_UNKNOWN_SINCE: u32 = 3;
const AUTO_FAILOVER_MIN_MS: u64 = 10_000;

/// Returns the approvers of a change that results in the overrides `after`.
fn approvers_of_change(change: &dyn Handler, mesh: &MeshState, after: &Overrides) -> Approvers {
    let own = protection::strictest_approvers(mesh, change.action(), &change.also_counts_as(mesh));
    own.max(protection::approvers_of_relaxed_rules(mesh, after))
}

/// Returns the current overrides.
fn current_overrides(mesh: &MeshState) -> &Overrides {
    static NOTHING: Overrides = Overrides::new();
    mesh.config().map_or(&NOTHING, |config| &config.overrides)
}

/// Returns the definition of a setting, which may be the weight of a third-party scorer.
fn definition_of(name: &str) -> Option<&'static Definition> {
    definition(name).or_else(|| weighted_scorer(name).map(|_| &EXTRA_WEIGHT))
}

/// Checks the `rebalance.*` settings together. Below feature level 3 they have their defaults, which pass.
fn check_rebalance(mesh: &MeshState, settings: &Settings) -> Result<(), Rejection> {
    let weights = settings.extra_weights.values().filter(|weight| **weight > 0).count();
    if weights > EXTRA_WEIGHTS_MAX {
        let why = format!("{weights} weights of third-party scorers are over the limit of {EXTRA_WEIGHTS_MAX}");
        return Err(Rejection::invalid("settings", why));
    }
    policy::check_settings(mesh, settings)
}

/// Returns a setting's definition, or a rejection if it is unknown. Settings of later feature levels count as unknown.
fn require_setting(name: &str, mesh: &MeshState) -> Result<&'static Definition, Rejection> {
    let found = definition_of(name).filter(|definition| definition.level <= mesh.feature_level());
    found.ok_or_else(|| {
        let shown: String = name.chars().take(80).flat_map(char::escape_default).collect();
        Rejection::invalid("settings", format!("there is no setting `{shown}`"))
    })
}

/// Validates every setting, drops default values, and stores the record if anything changed.
pub(in crate::handlers) fn put_config(
    view: &View<'_>,
    overrides: Result<Overrides, Rejection>,
    witness: Option<&str>,
    rollback_of: Option<Revision>,
) -> Result<Effects, Rejection> {
    let mesh = view.mesh;
    let before = current_overrides(mesh);
    let checked = overrides.and_then(|overrides| {
        // Stored settings stay, even if another release set them and this one does not know them.
        let stays = |name: &str, value| mesh.feature_level() >= KEEPS_UNKNOWN_SINCE && before.get(name) == Some(value);
        for (name, value) in overrides.iter().filter(|(name, value)| !stays(name, value)) {
            require_setting(name, mesh)?.check_named(name, *value)?;
        }
        let settings = Settings::from_overrides(&overrides);
        if (1..AUTO_FAILOVER_MIN_MS).contains(&settings.auto_failover_ms) {
            let why = "`replication.auto_failover` takes 0 or at least 10s: a shorter silence may be an election";
            return Err(Rejection::invalid("settings", why));
        }
        check_rebalance(mesh, &settings)?;
        Ok(overrides)
    });
    view.check_result(
        check::SETTINGS_KNOWN,
        checked.as_ref().map(|_| ()).map_err(Clone::clone),
    )?;
    let mut overrides = checked?;
    overrides.retain(|name, value| definition_of(name).is_none_or(|definition| definition.default != *value));
    if overrides == *before && witness == mesh.witness() {
        return Ok(Effects::unchanged());
    }
    let differs = |name: &str| before.get(name) != overrides.get(name);
    let known = DEFINITIONS.iter().map(|definition| definition.name);
    let mut names: Vec<String> = known.filter(|name| differs(name)).map(str::to_owned).collect();
    let added = overrides.keys().filter(|name| !before.contains_key(*name));
    let unknown = before.keys().chain(added).filter(|name| definition(name).is_none());
    names.extend(unknown.filter(|name| differs(name)).cloned());
    names.extend((witness != mesh.witness()).then(|| Config::WITNESS.to_owned()));
    let after = Config {
        witness: witness.map(str::to_owned),
        tickets: mesh.config().map(|config| config.tickets.clone()).unwrap_or_default(),
        overrides,
        rollback_of,
        meta: Meta::default(),
    };
    Ok(Effects::default()
        .put(Record::Config(after.into()))
        .event(Event::ConfigChanged { names }))
}
