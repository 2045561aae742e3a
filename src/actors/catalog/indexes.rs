//! Changes the definitions of search indexes.

use crate::actors::connection::handles::Handles;
use crate::actors::runtime::catalog::NoChange;
use crate::base::error::ErrorText;
use crate::base::feature::Feature;
use crate::protocol::catalog::Catalog;
use crate::search::{Definition, Edit};

impl Handles {
    /// `authorize` must accept every index that the edit concerns.
    pub(crate) async fn edit_indexes(
        &self,
        edit: &Edit,
        authorize: &dyn Fn(&Definition) -> Result<(), ErrorText>,
    ) -> Result<(), ErrorText> {
        if let Edit::Create(_) = edit {
            self.view
                .load()
                .require(Feature::Search)
                .map_err(|error| format!("ERR search is not available: {error}"))?;
        }
        let changes = |catalog: &Catalog| edit.changes(&self.catalog().indexes().load().updated(catalog), authorize);
        Ok(self.change_catalog(NoChange::Fails, &changes).await?)
    }

    /// Call this after a flush. If the catalog cannot be changed, the indexes stay, without their documents.
    pub(crate) async fn drop_indexes(&self) {
        if self.catalog().indexes().load().iter().next().is_some()
            && let Err(error) = self.edit_indexes(&Edit::DropAll, &|_| Ok(())).await
        {
            tracing::warn!(error = %String::from_utf8_lossy(&error.0), "a flush could not drop the search indexes");
        }
    }
}
