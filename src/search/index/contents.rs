//! Describes an index without its internal numbers, so that tests can compare two indexes.

use std::collections::BTreeMap;

use super::{Dictionary, DocumentId, FieldIndex, Index, Position, Totals};
use crate::base::hlc::UnixMs;

impl Index {
    /// What the index has for each key that is live at `now`. Panics if its structures disagree.
    pub(crate) fn contents(&self, now: UnixMs) -> BTreeMap<Vec<u8>, Vec<String>> {
        let mut descriptions: BTreeMap<DocumentId, Vec<String>> =
            self.ids().map(|id| (id, self.describe(id))).collect();
        let mut add = |id, line| descriptions.get_mut(&id).expect("a posting has a document").push(line);
        list_postings(&self.text, &mut add);
        for field in &self.fields {
            match field {
                FieldIndex::Text | FieldIndex::Vectors(_) => {}
                FieldIndex::Tags(tags) => list_postings(tags, &mut add),
                FieldIndex::Numbers(list) => {
                    let entries = list.slices_from(Position::default()).flatten();
                    for [high, low, id] in entries {
                        add(*id, format!("number {high} {low}"));
                    }
                }
            }
        }

        let status = self.status(&|_| true);
        assert_eq!(Totals { documents: status.documents, length: status.length }, self.totals(None));
        assert_eq!(self.length, self.ids().map(|id| u64::from(self.record(id).length)).sum::<u64>());

        let records = descriptions.into_iter().map(|(id, lines)| (self.record(id), lines));
        let live = records.filter(|(record, _)| record.deadline > now);
        live.map(|(record, lines)| (record.key().to_vec(), lines)).collect()
    }

    fn describe(&self, id: DocumentId) -> Vec<String> {
        let record = self.record(id);
        assert!(self.contains(record.partition.into(), record.key()));
        let numbers =
            (record.partition, record.time, record.deadline, record.score, record.length, record.frequency_max);
        let mut lines = vec![format!("{numbers:?} {:?}", self.field_expiry_of.get(&id))];

        for run in record.runs() {
            let words =
                |dictionary: &Dictionary| Vec::from_iter(run.terms().map(|term| dictionary.term(term).text.clone()));
            lines.push(match &self.fields[run.field] {
                FieldIndex::Text => format!("{} {:?}", run.field, words(&self.text)),
                // The order of tags is that of their numbers.
                FieldIndex::Tags(tags) => format!("{} {}", run.field, words(tags).len()),
                FieldIndex::Vectors(vectors) => run.terms().map(|slot| vectors.describe(slot, id)).collect(),
                FieldIndex::Numbers(_) => format!("{} {:?}", run.field, Vec::from_iter(run.numbers())),
            });
        }
        lines
    }
}

fn list_postings(dictionary: &Dictionary, add: &mut dyn FnMut(DocumentId, String)) {
    for id in dictionary.with_prefix(b"") {
        let term = dictionary.term(id);
        let postings = Vec::from_iter(term.postings.slices_from(Position::default()).flatten());
        assert!(dictionary.find(&term.text) == Some(id) && postings.len() == term.documents as usize);
        assert!(postings.is_sorted_by(|a, b| a.document < b.document));

        for posting in postings {
            add(posting.document, format!("{} {} {}", term.text.escape_ascii(), posting.frequency, posting.fields));
        }
    }
}
