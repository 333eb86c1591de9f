//! The rules by which a relay reads requests: those that its namespace declares, and otherwise its own.

use std::{str::FromStr, sync::Arc};

use http::{HeaderMap, Method};
use parking_lot::RwLock;
use proto::v1;
use statemachine_rules::requests::{List, Rules, describe};

use super::settings::NoKey;
use crate::{
    key::{self, KeySource, Message, Secrecy},
    rule::RequestRule,
};

/// The part that a relay has in its namespace.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// It serves keys, so it must never read another key from a request than it did before.
    Peer,
    /// It only chooses a peer, which reads the key again.
    Proxy,
}

/// One version of the rules. A request keeps the version with which it began.
pub(crate) struct RequestRules {
    texts: Rules,
    pub keys: Vec<KeySource>,
    /// The key of all requests if there is no key rule, which only a namespace of one shard allows. It is that namespace's name.
    sole_key: Option<String>,
    reads: Vec<RequestRule>,
    streams: Vec<RequestRule>,
}

impl RequestRules {
    fn parse(texts: Rules, namespace: &str) -> Result<Self, String> {
        Ok(Self {
            sole_key: texts.keys.is_empty().then(|| namespace.to_owned()),
            keys: parse_all(&texts.keys)?,
            reads: parse_all(&texts.reads)?,
            streams: parse_all(&texts.streams)?,
            texts,
        })
    }

    pub fn key_of(&self, message: Message<'_>) -> Result<Option<Vec<u8>>, String> {
        match &self.sole_key {
            Some(key) => Ok(Some(key.as_bytes().to_vec())),
            None => key::find(&self.keys, message),
        }
    }

    pub fn secrecy(&self, no_key: NoKey) -> Secrecy<'_> {
        Secrecy {
            sources: &self.keys,
            mints: no_key == NoKey::Mint,
        }
    }

    pub fn key_texts(&self) -> Vec<String> {
        self.texts.keys.clone()
    }

    pub fn describe_missing_key(&self) -> String {
        let places = Vec::from_iter(self.keys.iter().map(ToString::to_string));
        format!("the request has no key in {}", places.join(" or "))
    }

    pub fn names_read(&self, method: &Method, path: &str, headers: &HeaderMap) -> bool {
        self.reads.iter().any(|rule| rule.names_read(method, path, headers))
    }

    pub fn names_stream(&self, method: &Method, path: &str, headers: &HeaderMap) -> bool {
        self.streams.iter().any(|rule| rule.matches(method, path, headers))
    }
}

/// A mesh of a later release may declare a rule that this one cannot read.
fn parse_all<T: FromStr<Err = &'static str>>(texts: &[String]) -> Result<Vec<T>, String> {
    let parse = |text: &String| {
        let unknown = |why| format!("this release cannot read the rule `{text}` ({why})");
        text.parse().map_err(unknown)
    };
    texts.iter().map(parse).collect()
}

pub(crate) struct CurrentRules {
    namespace: String,
    own: Rules,
    role: Role,
    current: RwLock<Arc<RequestRules>>,
}

impl CurrentRules {
    /// Fails if the `own` rules contradict the `declared` ones, or if a key rule is missing.
    pub(super) fn new(
        namespace: &str,
        has_one_shard: bool,
        own: Rules,
        declared: &Rules,
        role: Role,
    ) -> Result<Self, String> {
        let current = RequestRules::parse(declared.complete(&own, has_one_shard)?, namespace)?;
        Ok(Self {
            namespace: namespace.to_owned(),
            own,
            role,
            current: RwLock::new(Arc::new(current)),
        })
    }

    pub fn get(&self) -> Arc<RequestRules> {
        Arc::clone(&self.current.read())
    }

    /// Returns the rules that the mesh compares with the namespace's and with those of the other peers.
    pub fn for_join(&self) -> v1::RequestRules {
        v1::RequestRules {
            keys: self.get().key_texts(),
            reads: self.own.reads.clone(),
            streams: self.own.streams.clone(),
        }
    }

    /// Takes the rules that the namespace declares now.
    pub(super) fn follow(&self, declared: &Rules) {
        let present = self.get();
        let next = self.after(&present.texts, declared);
        if next == present.texts {
            return;
        }

        match RequestRules::parse(next, &self.namespace) {
            Ok(next) => {
                let flags = List::ALL.map(|list| describe(list.flag(), next.texts.list(list)));
                tracing::info!(
                    rules = flags.join(" ").trim(),
                    "the namespace's request rules have changed"
                );
                *self.current.write() = Arc::new(next);
            }
            Err(why) => tracing::error!(why, "cannot follow the namespace's request rules"),
        }
    }

    fn after(&self, present: &Rules, declared: &Rules) -> Rules {
        // The mesh allows any other change of the keys only if this peer can no longer serve.
        let takes_keys = match self.role {
            Role::Peer => List::Keys.is_part(&present.keys, &declared.keys),
            Role::Proxy => !declared.keys.is_empty(),
        };
        let declared_or_own = |list| {
            let is_declared = !declared.list(list).is_empty();
            if is_declared { declared } else { &self.own }.list(list).to_vec()
        };

        Rules {
            keys: if takes_keys { declared } else { present }.keys.clone(),
            reads: declared_or_own(List::Reads),
            streams: declared_or_own(List::Streams),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(keys: &str, reads: &str) -> Rules {
        let words = |text: &str| Vec::from_iter(text.split_whitespace().map(str::to_owned));
        Rules::new(&words(keys), &words(reads), &[]).unwrap()
    }

    #[test]
    fn peer_takes_only_appended_keys_and_a_proxy_takes_any() {
        for (role, declared, expected) in [
            (Role::Peer, "path:2 query:id", "path:2 query:id"),
            (Role::Peer, "query:id path:2", "path:2"),
            (Role::Peer, "", "path:2"),
            (Role::Proxy, "query:id", "query:id"),
            (Role::Proxy, "", "path:2"),
        ] {
            let current = CurrentRules::new("shop", false, Rules::default(), &rules("path:2", ""), role).unwrap();
            current.follow(&rules(declared, ""));
            assert_eq!(current.get().texts, rules(expected, ""), "{declared}");
        }
    }

    #[test]
    fn own_reads_apply_again_once_the_namespace_declares_none() {
        let current = CurrentRules::new(
            "shop",
            false,
            rules("path:2", "GET"),
            &rules("", "GET HEAD"),
            Role::Peer,
        )
        .unwrap();
        assert_eq!(current.get().texts, rules("path:2", "GET HEAD"));
        current.follow(&Rules::default());
        assert_eq!(current.get().texts, rules("path:2", "GET"));
    }
}
