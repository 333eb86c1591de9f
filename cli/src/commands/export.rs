//! `mesh export`

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::Value;

use super::manifest::{
    Fields,
    clusters::{self, Descriptor},
    keys::{self, LIST_KEYS},
    namespaces, settings,
};
use crate::{
    app::App,
    failure::Failure,
    output::{Format, json},
};

#[derive(Serialize)]
struct Export {
    settings: Value,
    namespaces: BTreeMap<String, Value>,
    clusters: BTreeMap<String, Descriptor>,
}

pub async fn run(app: &mut App<'_>) -> Result<(), Failure> {
    let client = app.client()?;
    let namespaces = namespaces::read(&client).await?.into_iter();
    // The founding cluster's descriptor belongs to this mesh alone, until it is changed.
    let clusters = clusters::read(&client)
        .await?
        .into_iter()
        .filter(|(_, one)| one.changed_revision > 1);
    let export = Export {
        settings: with_types(&settings::fields(&settings::read(&client).await?)),
        namespaces: namespaces
            .map(|(id, one)| (id, with_types(&namespaces::fields(&one))))
            .collect(),
        clusters: clusters.map(|(id, one)| (id, Descriptor::of(&one))).collect(),
    };
    let text = match app.format() {
        Format::Json => json::document(&export)?,
        Format::Jsonl => json::document_line(&export)?,
        Format::Table | Format::Wide | Format::Yaml | Format::Name => json::document_yaml(&export)?,
    };
    Ok(app.print(&text)?)
}

fn with_types(fields: &Fields) -> Value {
    let typed = fields.iter().map(|(key, text)| (key, typed_value(key, text)));
    typed.collect()
}

/// Converts lists, and whole numbers so that they are printed without quotes.
fn typed_value(key: &str, text: &str) -> Value {
    if LIST_KEYS.contains(&key) {
        return keys::items(text).into();
    }
    match text.parse::<u64>() {
        Ok(number) if number.to_string() == text => Value::from(number),
        Ok(_) | Err(_) => text.into(),
    }
}
