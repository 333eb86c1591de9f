//! Creates the key of the backups in a Secret. The pod of the backups mounts only its public half.

use api_https::kubernetes::Api;

use super::objects::{Data, DataObject, Kind};
use crate::certs::backup_key;
use crate::commands::printing::println;

const PUBLIC: &str = "backup.pub";
const PRIVATE: &str = "backup.key";

/// Never replaces a key, because older backups need it. An operator may remove the private half, or provide only that.
pub async fn maintain(api: &Api, name: &str) -> Result<(), String> {
    let mut secret = DataObject::load(api, Kind::Secret, api.namespace(), name).await?;
    if !secret.value(PUBLIC).is_empty() {
        return Ok(());
    }

    if secret.data.is_empty() {
        let key = backup_key::create().map_err(|error| error.to_string())?;
        secret.data = Data::from([(PUBLIC.to_owned(), key.public), (PRIVATE.to_owned(), key.private)]);
        secret.store(api).await?;
        println!("created the key of the backups in the Secret {name}. Keep a copy outside this cluster");
        return Ok(());
    }

    let public = backup_key::public_key_of(secret.value(PRIVATE));
    let public = public.ok_or_else(|| format!("cannot use the Secret {name}: its {PRIVATE} is no key of age"))?;
    secret.data.insert(PUBLIC.to_owned(), public);
    secret.store(api).await
}
