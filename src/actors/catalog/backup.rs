//! Serves the requests that save and restore the catalog.

use std::cell::Cell;

use bytes::Bytes;
use serde_json::{Value as Json, json};

use super::record;
use crate::actors::connection::handles::Handles;
use crate::actors::runtime::catalog::NoChange;
use crate::base::error::{ErrorText, OwnedError};
use crate::commands::functions::Policy;
use crate::commands::libraries::{Edit, Library};
use crate::protocol::backup::{CatalogRequest, Page};
use crate::protocol::catalog::{Catalog, Change, Section};

/// The sections, with their names in replies.
const SECTIONS: [(Section, &str); 3] =
    [(Section::Users, "users"), (Section::Libraries, "libraries"), (Section::Indexes, "indexes")];

impl Handles {
    /// Returns an HTTP status and a JSON body. The caller must have checked that the user is an admin.
    pub(crate) async fn backup_catalog(&self, request: CatalogRequest) -> (u16, Json) {
        let result = match request {
            CatalogRequest::Read => read(self).await,
            CatalogRequest::Write { catalog, replace } => write(self, catalog, replace).await,
        };
        result.map(|body| (200, body)).unwrap_or_else(|error| {
            let status = if error.get().kind.is_transient() { 503 } else { 409 };
            (status, json!({ "error": { "message": error.to_string().trim_start_matches("ERR ") } }))
        })
    }
}

async fn read(handles: &Handles) -> Result<Json, OwnedError> {
    // An empty change brings this node up to date. A cluster without such entries can be saved without a majority.
    let no_change = if handles.catalog().load().has_user_entries() { NoChange::Fails } else { NoChange::Succeeds };
    handles.change_catalog(no_change, &|_| Ok(Vec::new())).await?;
    let catalog = handles.catalog().load();
    let records = catalog.has_user_entries().then(|| (record::key(), catalog.encoded().clone())).into_iter().collect();
    let mut body = Page { records, cursor: None }.to_json();
    for (section, name) in SECTIONS {
        body[name] = catalog.iter(section).count().into();
    }
    Ok(body)
}

async fn write(handles: &Handles, saved: Bytes, replace: bool) -> Result<Json, OwnedError> {
    let saved = Catalog::decode(saved).map_err(|error| ErrorText::from(format!("ERR {error}")))?;
    let body = Cell::new(Json::Null);

    let edit = |current: &Catalog| {
        let mut changes = Vec::new();
        let mut counts = json!({});
        let mut skipped = 0;
        for (section, section_name) in SECTIONS {
            let before = changes.len();
            for (name, value) in saved.iter(section) {
                if replace || current.get(section, name).is_none() {
                    changes.push(Change { section, name: name.to_owned(), value: Some(value.clone()) });
                } else {
                    skipped += 1;
                }
            }
            counts[section_name] = (changes.len() - before).into();
        }

        check_function_names(current, &changes)?;
        counts["skipped"] = skipped.into();
        let users = changes.iter().filter(|change| change.section == Section::Users);
        counts["user_names"] = users.map(|change| change.name.as_str()).collect();
        body.set(counts);
        Ok(changes)
    };

    handles.change_catalog(NoChange::Fails, &edit).await?;
    Ok(body.take())
}

/// Fails if a restored library defines a function of a library that stays.
fn check_function_names(current: &Catalog, changes: &[Change]) -> Result<(), ErrorText> {
    let restored = changes.iter().filter(|change| change.section == Section::Libraries);
    let libraries = restored.filter_map(|change| Library::decode(&change.name, change.value.as_ref()?)).collect();
    Edit::Restore(libraries, Policy::Replace).changes(current, &|_| false).map(drop)
}
