//! The section `clusters`. A cluster's role is no part of it, because a failover changes that.

use std::collections::BTreeMap;

use api_client::Client;
use proto::v1::{ApplyClusterRequest, Cluster, ListClustersRequest, cluster::Fencing};
use serde::{Deserialize, Serialize};

use super::{
    Fields, InputArgs, Request, Step,
    input::{Mistakes, Section},
};
use crate::{failure::Failure, listing};

const DEFAULT_PRIORITY: u32 = 100;

/// A cluster descriptor in a file.
#[derive(Default, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Descriptor {
    region: Option<String>,
    priority: Option<u32>,
    fencing: Option<String>,
    replication_endpoints: Option<Vec<String>>,
    owners: Option<Vec<String>>,
    annotations: Option<Fields>,
}

impl Descriptor {
    pub fn of(cluster: &Cluster) -> Self {
        Self {
            region: Some(cluster.region.clone()),
            priority: Some(cluster.priority),
            fencing: Some(cluster.fencing().as_str_name().to_ascii_lowercase()),
            replication_endpoints: Some(cluster.replication_endpoints.clone()),
            owners: Some(cluster.owners.clone()),
            annotations: Some(cluster.annotations.clone()),
        }
    }

    pub(super) fn fields(self) -> Fields {
        let plain = [
            ("region", self.region),
            ("priority", self.priority.map(|number| number.to_string())),
            ("fencing", self.fencing),
            (
                "replicationEndpoints",
                self.replication_endpoints.map(|list| list.join(", ")),
            ),
            ("owners", self.owners.map(|list| list.join(", "))),
        ];
        let plain = plain
            .into_iter()
            .filter_map(|(key, value)| Some((key.to_owned(), value.filter(|text| !text.is_empty())?)));
        let annotations = self.annotations.into_iter().flatten();
        plain
            .chain(annotations.map(|(key, value)| (format!("annotations.{key}"), value)))
            .collect()
    }

    /// Returns `base` with the values of this descriptor.
    fn laid_over(self, base: Cluster) -> Result<Cluster, String> {
        let fencing = self
            .fencing
            .as_deref()
            .map(crate::commands::clusters::apply::fencing)
            .transpose();
        let endpoints = self.replication_endpoints.unwrap_or(base.replication_endpoints);
        let endpoints = endpoints.iter().map(|endpoint| api_input::address::bracket(endpoint));
        Ok(Cluster {
            region: self.region.unwrap_or(base.region),
            priority: self.priority.unwrap_or(base.priority),
            fencing: fencing
                .map_err(|why| format!("`fencing`: {why}"))?
                .map_or(base.fencing, i32::from),
            replication_endpoints: endpoints.collect::<Result<_, _>>()?,
            owners: self.owners.unwrap_or(base.owners),
            annotations: self.annotations.unwrap_or(base.annotations),
            ..base
        })
    }
}

pub async fn read(client: &Client) -> Result<BTreeMap<String, Cluster>, Failure> {
    let list = |limit, cursor| {
        client.list_clusters(ListClustersRequest {
            limit,
            cursor,
            ..Default::default()
        })
    };
    let mut all = BTreeMap::new();
    listing::for_each_page(list, |page| {
        all.extend(page.items.into_iter().map(|one| (one.id.clone(), one)))
    })
    .await?;
    Ok(all)
}

pub(super) fn plan(
    current: &BTreeMap<String, Cluster>,
    wanted: &Section<Descriptor>,
    args: &InputArgs,
    mistakes: &mut Mistakes,
) -> Vec<Step> {
    let defaults = Cluster {
        priority: DEFAULT_PRIORITY,
        fencing: Fencing::Manual.into(),
        ..Cluster::default()
    };
    let steps = wanted.iter().filter_map(|(id, entry)| {
        let current = current.get(id);
        let base = current.filter(|_| args.keep_omitted).unwrap_or(&defaults);
        let cluster = entry.value.clone().laid_over(base.clone());
        let cluster = cluster
            .map_err(|why| mistakes.add(entry.place(), format!("cluster/{id}: {why}")))
            .ok()?;
        let before = current.map(Descriptor::of).unwrap_or_default().fields();
        let after = Descriptor::of(&cluster).fields();
        let request = ApplyClusterRequest {
            id: id.clone(),
            region: cluster.region,
            priority: Some(cluster.priority),
            fencing: cluster.fencing,
            replication_endpoints: cluster.replication_endpoints,
            owners: cluster.owners,
            annotations: cluster.annotations,
            ..Default::default()
        };
        let (etag, places) = (
            current.map_or("", |cluster| &cluster.etag),
            [(String::new(), entry.place())],
        );
        Step::new(Request::Cluster(request), etag, &before, &after, &places.into())
    });
    steps.collect()
}
