//! `keys.restart`, `keys.stop`

use crate::{
    Effects, Event, Handler, Rejection, RestartKey, Rule, StopKey, View, check, handlers::require_namespace,
    record::Kind,
};

impl Handler for RestartKey {
    fn action(&self) -> &'static str {
        "keys.restart"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Namespace, self.namespace.to_string()))
    }

    fn min_feature_level(&self) -> u32 {
        7
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[check::NAMESPACE_EXISTS]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        require_namespace(view, &self.namespace)?;
        Ok(Effects::default().event(Event::KeyRestartOrdered {
            key_hash: self.key_hash,
        }))
    }
}

impl Handler for StopKey {
    fn action(&self) -> &'static str {
        "keys.stop"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Namespace, self.namespace.to_string()))
    }

    fn min_feature_level(&self) -> u32 {
        7
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[check::NAMESPACE_EXISTS]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        require_namespace(view, &self.namespace)?;
        Ok(Effects::default().event(Event::KeyStopOrdered {
            key_hash: self.key_hash,
        }))
    }
}
