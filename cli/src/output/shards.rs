//! Shards and their history.

use proto::v1::{
    FencingToken, HashRange, Shard, ShardChange, list_shard_history_response::Entry, serving::State, shard,
};

use super::{
    DisplayOptions, Show, enum_label,
    record::MutableRecord,
    serving, style,
    table::Text,
    time::{relative, rfc3339},
};

/// `orders/12`
pub fn id(shard: &Shard) -> String {
    format!("{}/{}", shard.namespace, shard.shard)
}

/// The status as tables show it.
pub fn status(status: shard::Status) -> Text {
    let text = Text::from(enum_label(status.as_str_name()));
    match status {
        shard::Status::Active => text.styled(style::GREEN),
        shard::Status::Moving => text.styled(style::CYAN),
        shard::Status::Paused => text.styled(style::YELLOW),
        shard::Status::Disabled => text.styled(style::RED),
        shard::Status::Unspecified => text,
    }
}

/// Returns the status for a table. A shard that is not known to be served is never `active`.
fn served_status(shard: &Shard) -> Text {
    match (&shard.serving, shard.status()) {
        (Some(fact), shard::Status::Active) if fact.state() != State::Served => serving::state(fact),
        (_, recorded) => status(recorded),
    }
}

/// `1.4`: the mesh's epoch, then the shard's.
pub fn token(token: Option<&FencingToken>) -> String {
    token.map_or_else(String::new, |token| {
        format!("{}.{}", token.mesh_epoch, token.shard_epoch)
    })
}

/// `1000000000000000-1fffffffffffffff`
pub fn range(range: &HashRange) -> String {
    format!("{}-{}", range.first, range.last)
}

/// Describes a move's target and step: `to p2, preparing`.
fn describe_move(shard: &Shard) -> String {
    shard.moving.as_ref().map_or_else(String::new, |moving| {
        format!("to {}, {}", moving.to, enum_label(moving.step().as_str_name()))
    })
}

/// Describes one change to a shard, on one line.
pub fn describe_change(before: &Shard, after: &Shard) -> String {
    let mut parts = Vec::new();
    let or_none = |peer: &str| {
        if peer.is_empty() {
            "none".to_owned()
        } else {
            peer.to_owned()
        }
    };
    if before.status != after.status {
        let word = |shard: &Shard| enum_label(shard.status().as_str_name());
        parts.push(format!("{} -> {}", word(before), word(after)));
    }
    if before.owner != after.owner {
        parts.push(format!("owner {} -> {}", or_none(&before.owner), or_none(&after.owner)));
    }
    if before.moving != after.moving && after.moving.is_some() {
        parts.push(describe_move(after));
    }
    for (name, old, new) in [
        ("replicas", &before.replicas, &after.replicas),
        ("readers", &before.readers, &after.readers),
    ] {
        if old != new {
            parts.push(format!(
                "{name} {} -> {}",
                or_none(&old.join(",")),
                or_none(&new.join(","))
            ));
        }
    }
    if before.token != after.token {
        let token = |shard: &Shard| token(shard.token.as_ref());
        parts.push(format!("token {} -> {}", token(before), token(after)));
    }
    parts.join(", ")
}

/// Describes a shard that was added, or that existed when a watch began.
pub fn describe_state(shard: &Shard) -> String {
    let word = enum_label(shard.status().as_str_name());
    let owner = match shard.owner.as_str() {
        "" => "no owner".to_owned(),
        owner => format!("owner {owner}"),
    };
    let mut parts = vec![word, owner];
    parts.extend(shard.moving.is_some().then(|| describe_move(shard)));
    parts.extend((!shard.readers.is_empty()).then(|| format!("readers {}", shard.readers.join(","))));
    parts.extend(shard.range.as_ref().map(|found| format!("range {}", range(found))));
    parts.join(", ")
}

impl MutableRecord for Shard {
    fn standing(&self) -> String {
        enum_label(self.status().as_str_name())
    }
    fn version(&self) -> u64 {
        self.version
    }
    fn changed_revision(&self) -> u64 {
        self.changed_revision
    }
}

impl Show for Shard {
    fn name(&self) -> String {
        format!("shard/{}", id(self))
    }

    fn header(wide: bool) -> Vec<&'static str> {
        let mut header = vec!["shard", "owner", "status", "token", "replicas", "moving", "changed"];
        if wide {
            header.extend(["cause", "hand-off", "operation", "ticket", "version", "revision"]);
        }
        header
    }

    fn row(&self, display: DisplayOptions) -> Vec<Text> {
        let changed = self.changed_at.as_ref();
        let mut row = vec![
            Text::from(id(self)),
            owner(&self.owner),
            served_status(self),
            Text::from(token(self.token.as_ref())),
            Text::new(&self.replicas.join(",")),
            Text::new(&describe_move(self)),
            if display.wide {
                rfc3339(changed).into()
            } else {
                relative(changed, display.now).into()
            },
        ];
        if display.wide {
            let moving = self.moving.as_ref();
            let of_move = |text: &dyn Fn(&shard::Move) -> String| moving.map_or_else(String::new, text);
            row.extend([
                Text::new(&of_move(&|moving| enum_label(moving.cause().as_str_name()))),
                Text::new(&of_move(&|moving| enum_label(moving.hand_off().as_str_name()))),
                Text::new(&of_move(&|moving| moving.operation.clone())),
                Text::new(&self.ticket),
                self.version.into(),
                self.changed_revision.into(),
            ]);
        }
        row
    }

    fn optional_cells(&self) -> Vec<(&'static str, Text)> {
        self.range.as_ref().map_or_else(Vec::new, |found| {
            vec![
                ("range", range(found).into()),
                ("readers", self.readers.join(",").into()),
            ]
        })
    }

    fn details(&self, display: DisplayOptions) -> Vec<(&'static str, Text)> {
        let time = |time: &Option<prost_types::Timestamp>| match display.wide {
            true => rfc3339(time.as_ref()),
            false => relative(time.as_ref(), display.now),
        };
        let moving_of =
            |text: &dyn Fn(&shard::Move) -> String| Text::new(&self.moving.as_ref().map_or_else(String::new, text));
        let mut lines = vec![("shard", Text::from(id(self)))];
        lines.extend(self.optional_cells());
        lines.extend([
            ("status", served_status(self)),
            (
                "serving",
                self.serving
                    .as_ref()
                    .map_or_else(|| Text::new(""), |fact| serving::describe(fact, display)),
            ),
            ("owner", owner(&self.owner)),
            ("endpoints", super::join_quoted(&self.owner_endpoints, ", ").into()),
            ("replicas", Text::new(&self.replicas.join(", "))),
            ("token", Text::from(token(self.token.as_ref()))),
            ("moving", Text::new(&describe_move(self))),
            ("move began", moving_of(&|moving| format!("revision {}", moving.begun))),
            ("cause", moving_of(&|moving| enum_label(moving.cause().as_str_name()))),
            ("asked by", moving_of(&|moving| moving.actor.clone())),
            ("operation", moving_of(&|moving| moving.operation.clone())),
            (
                "hand-off",
                moving_of(&|moving| enum_label(moving.hand_off().as_str_name())),
            ),
            ("ticket", Text::new(&self.ticket)),
            ("version", self.version.into()),
            ("etag", Text::new(&self.etag)),
            (
                "created",
                format!("{} (revision {})", time(&self.created_at), self.created_revision).into(),
            ),
            (
                "changed",
                format!("{} (revision {})", time(&self.changed_at), self.changed_revision).into(),
            ),
        ]);
        lines
    }
}

/// Formats an owner. A missing owner is red, because operators look for it.
fn owner(peer: &str) -> Text {
    match peer {
        "" => Text::from("none").styled(style::RED),
        peer => Text::new(peer),
    }
}

impl Show for Entry {
    fn name(&self) -> String {
        match &self.shard {
            Some(shard) => format!("shard/{}@{}", id(shard), self.revision),
            None => format!("revision/{}", self.revision),
        }
    }

    fn header(wide: bool) -> Vec<&'static str> {
        let mut header = vec![
            "revision", "time", "action", "actor", "owner", "status", "token", "moving", "ticket", "reason",
        ];
        if wide {
            header.extend(["replicas", "operation"]);
        }
        header
    }

    fn row(&self, display: DisplayOptions) -> Vec<Text> {
        let at = self.at.as_ref();
        let shard = self.shard.as_ref();
        let cell = |text: &dyn Fn(&Shard) -> Text| shard.map_or_else(|| Text::new(""), text);
        let mut row = vec![
            self.revision.into(),
            if display.wide {
                rfc3339(at).into()
            } else {
                relative(at, display.now).into()
            },
            Text::new(&self.action),
            match self.asked_by.as_str() {
                "" => Text::new(&self.actor),
                requester if requester == self.actor => Text::new(requester),
                requester => Text::new(&format!("{} for {requester}", self.actor)),
            },
            owner_change(&self.previous_owner, shard.map(|shard| shard.owner.as_str())),
            shard.map_or_else(
                || Text::from("removed").styled(style::RED),
                |shard| status(shard.status()),
            ),
            cell(&|shard| Text::from(token(shard.token.as_ref()))),
            cell(&|shard| Text::new(&describe_move(shard))),
            Text::new(&self.ticket),
            reason(self),
        ];
        if display.wide {
            row.push(cell(&|shard| Text::new(&shard.replicas.join(","))));
            row.push(Text::new(&self.operation));
        }
        row
    }

    fn optional_cells(&self) -> Vec<(&'static str, Text)> {
        self.shard.as_ref().map(Show::optional_cells).unwrap_or_default()
    }

    fn details(&self, display: DisplayOptions) -> Vec<(&'static str, Text)> {
        Self::header(true)
            .into_iter()
            .zip(self.row(DisplayOptions { wide: true, ..display }))
            .collect()
    }
}

/// Returns the actor's reason, the plan that moved the shard with its reason, and any outage at that time.
fn reason(entry: &Entry) -> Text {
    let plan = match entry.plan.as_str() {
        "" => String::new(),
        id => format!("plan {id}"),
    };
    let outage = match &entry.previous_serving {
        Some(fact) if fact.state() == State::Unserved => format!("was unserved: {}", fact.detail),
        Some(_) | None => String::new(),
    };
    let parts = [entry.reason.as_str(), &plan, &entry.why, &outage]
        .into_iter()
        .filter(|part| !part.is_empty());
    parts.collect::<Vec<_>>().join("; ").into()
}

/// Formats an owner change as `p1 -> p2`, or only the owner if it is unchanged.
fn owner_change(before: &str, after: Option<&str>) -> Text {
    match after {
        Some(after) if after == before => owner(after),
        Some(after) if before.is_empty() => owner(after),
        Some("") => Text::from(format!("{before} -> none")).styled(style::RED),
        Some(after) => Text::from(format!("{before} -> {after}")),
        None => Text::new(before),
    }
}

impl Show for ShardChange {
    fn name(&self) -> String {
        format!("shard/{}/{}", self.namespace, self.shard)
    }

    fn header(_: bool) -> Vec<&'static str> {
        vec!["shard", "from", "to", "epoch", "why"]
    }

    fn row(&self, _: DisplayOptions) -> Vec<Text> {
        let side = |owner: &str, exists: bool| match (owner, exists) {
            (_, false) => Text::new(""),
            ("", true) => Text::from("none").styled(style::RED),
            (owner, true) => Text::new(owner),
        };
        let (existed, exists_now) = (self.epoch_before > 0, self.epoch_after > 0);
        let epoch = match (self.epoch_before, self.epoch_after) {
            (before, after) if before == after => after.to_string(),
            (before, after) => format!("{before} -> {after}"),
        };
        let why = match (existed, exists_now) {
            (false, _) => "new",
            (_, false) => "removed",
            (true, true) if self.unavoidable => "unavoidable",
            (true, true) if self.owner_before == self.owner_after => "token",
            (true, true) => "",
        };
        vec![
            Text::from(format!("{}/{}", self.namespace, self.shard)),
            side(&self.owner_before, existed),
            side(&self.owner_after, exists_now),
            Text::from(epoch),
            Text::new(why),
        ]
    }

    fn details(&self, display: DisplayOptions) -> Vec<(&'static str, Text)> {
        Self::header(true).into_iter().zip(self.row(display)).collect()
    }
}
