//! Checks a stream that a client supplied.

use std::collections::BTreeSet;

use super::id::Id;
use super::{
    CONSUMER_NAMES, CONSUMER_PENDING, CONSUMERS, Consumer, ENTRIES, GROUP_PENDING, GROUPS, Group, HEADER, Header,
    PRODUCERS, entry_id, fields, pack, unpack,
};
use crate::types::collection::{CollectionRef, Pair};

/// Returns true if the collection follows the stream layout and its sections agree.
pub(crate) fn is_valid(stream: CollectionRef<'_>) -> bool {
    let pairs = |section| stream.section(section).iter();
    let is_entry = |entry: Pair<'_>| {
        let strings = fields(stream, entry.value).count();
        is_packed::<2>(entry.key) && entry_id(entry) > Id::ZERO && strings > 0 && strings.is_multiple_of(2)
    };
    pairs(HEADER).len() <= 2
        && pairs(HEADER).next().is_some_and(|header| is_packed::<6>(header.value))
        && (ENTRIES..=PRODUCERS).all(|section| pairs(section).is_sorted_by(|a, b| a.key < b.key))
        && pairs(ENTRIES).all(is_entry)
        && pairs(GROUP_PENDING).chain(pairs(CONSUMER_PENDING)).all(|pair| is_packed::<3>(pair.key))
        && groups_are_consistent(stream)
}

fn is_packed<const N: usize>(bytes: &[u8]) -> bool {
    *pack(unpack::<N>(bytes)) == *bytes
}

fn groups_are_consistent(stream: CollectionRef<'_>) -> bool {
    let last_number = Header::load(stream).last_number;
    let mut numbers = BTreeSet::new();
    let mut is_unique = |number| (1..=last_number).contains(&number) && numbers.insert(number);
    let mut consumers = 0;
    let mut pending = 0;
    let all_agree = stream.section(GROUPS).iter().map(Group::decode).all(|group| {
        is_unique(group.number)
            && group.consumers(stream).all(|Consumer { name, number, .. }| {
                let mut owned = group.pending(stream, Some(number), Id::ZERO);
                consumers += 1;
                pending += owned.len();
                is_unique(number)
                    && stream.section(CONSUMER_NAMES).search(&pack([number])).1 == Some(name)
                    && owned.all(|entry| entry.consumer == number)
            })
    });
    let lengths = [CONSUMERS, CONSUMER_NAMES, GROUP_PENDING, CONSUMER_PENDING].map(|at| stream.section(at).len());
    all_agree && last_number < u64::MAX / 2 && lengths == [consumers, consumers, pending, pending]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::collection::{Collection, CollectionType};
    use crate::types::stream::{Pending, append, assign_number, open_consumer};

    #[test]
    fn a_stream_is_invalid_without_any_section_but_its_entries() {
        let mut whole = Collection::new(CollectionType::Stream);
        let id = Id::new(1, 1);
        {
            let stream = &mut whole.edit(None);
            let group = Group { name: b"g", number: assign_number(stream), last_id: id, entries_read: None };
            group.save(stream);
            append(stream, id, &[b"f", b"v"]);
            let consumer = open_consumer(stream, group, b"c", 1).number;
            group.put_pending(stream, Pending { id, consumer, delivered_at: 1, deliveries: 1 });
        }
        assert!(is_valid(whole.view()));
        for section in HEADER..=CONSUMER_PENDING {
            let mut damaged = whole.clone();
            damaged.edit(None).remove(section, 0..usize::MAX);
            assert_eq!(is_valid(damaged.view()), section == ENTRIES, "section {section}");
        }
    }
}
