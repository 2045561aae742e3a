//! Undoes a generic command that runs out of memory after it has written some of its keys.

use bytes::Bytes;

use super::transaction::KeyTransaction;
use crate::commands::ErrorText;
use crate::storage::store::{Store, Target};
use crate::storage::write::Mutated;

impl Store {
    /// After an error, no key has changed.
    #[inline(never)]
    pub(super) fn run_all_or_nothing(
        &mut self,
        target: Target<'_>,
        mutated: Mutated<'_>,
        run: &mut dyn FnMut(&mut KeyTransaction<'_>) -> Result<(), ErrorText>,
    ) -> Result<(), ErrorText> {
        let savepoint = self.savepoint();
        let mut writes = Vec::new();
        let on_change: Mutated<'_> = &mut |key, entry| writes.push((Bytes::copy_from_slice(key), entry.to_entry()));
        let result = run(&mut KeyTransaction { store: self, target, mutated: on_change, is_generic: true });
        if result.is_err() {
            self.data.roll_back(savepoint);
        } else {
            self.data.release(savepoint);
            for (key, entry) in &writes {
                mutated(key, entry.as_ref());
            }
        }
        self.stay_within_budget(target.table, target.key);
        result
    }
}
