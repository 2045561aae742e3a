//! Recognizes the writes that release 0.3.0 cannot execute. A coordinator ignores the errors of the commands that it
//! repeats for a transaction, so it would lose such a write.

use super::dispatch::{UPDATE, find};
use super::generic::{self, ArgRefs};
use super::is;
use crate::base::op::Op;

/// Returns true if a transaction may write this only when every member has `Feature::ExtendedCommands`.
#[cold]
pub(crate) fn needs_extended_commands(op: &Op) -> bool {
    let all: ArgRefs<'_> = generic::args(op).into_iter().flatten().collect();
    let args = match &all[..] {
        [name, _, inner @ ..] if is(name, UPDATE.name) => inner,
        args => args,
    };
    !args.is_empty()
        && find(args).is_ok_and(|(command, _)| {
            command.writes() && command.is_extended.is_some_and(|is_extended| is_extended(args))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_of_a_stream_needs_the_feature_only_with_producers() {
        use crate::base::op::{Expiry, SetReply, When};
        use crate::protocol::dump;
        use crate::types::collection::{Collection, CollectionType};
        use crate::types::stream::id::Id;
        use crate::types::stream::{Header, producers};

        let mut stream = Collection::new(CollectionType::Stream);
        let is_needed = |stream: &Collection| {
            let options = (Expiry::Keep, When::Always, SetReply::Moved);
            let payload = dump::pack_collection(stream.view());
            needs_extended_commands(&crate::commands::restore::op("k".into(), options, &payload.unwrap()))
        };
        Header::default().save(&mut stream.edit(None));
        assert!(!is_needed(&stream));
        producers::remember(&mut stream.edit(None), b"p", b"m", Id::new(1, 0), 1);
        assert!(is_needed(&stream));
    }

    #[test]
    fn only_new_commands_and_options_need_the_feature() {
        for (command, expected) in [
            ("INCREX k", true),
            ("ARSET k 0 v", true),
            ("JSON.SET k $ 1", true),
            ("BF.ADD k v", true),
            ("trellis.restore options U\x05\0\0\0", true),
            ("trellis.restore options U\x04\0\0\0", false),
            ("XADD k IDMPAUTO p * f v", true),
            ("XADD k * idmp v", false),
            ("XREADGROUP GROUP g c CLAIM 1 STREAMS k >", true),
            ("XREADGROUP GROUP g claim STREAMS k >", false),
            ("trellis.update sources trellis.bitop k ONE a", true),
            ("trellis.update sources ZUNIONSTORE k 1 k AGGREGATE COUNT", true),
            ("ZUNIONSTORE k 1 count", false),
        ] {
            let args: Vec<_> = command.split(' ').map(str::as_bytes).collect();
            assert_eq!(needs_extended_commands(&generic::build(0, true, &[b"k"], &args)), expected, "{command}");
        }
    }
}
