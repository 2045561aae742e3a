//! Recognizes the writes that release 0.3.0 cannot execute. A coordinator ignores the errors of the commands that it
//! repeats for a transaction, so it would lose such a write.

use super::dispatch::{UPDATE, find};
use super::generic::{self, ArgRefs};
use super::restore::{IMPORT, RESTORE};
use super::stream::{ReadArgs, has_producer};
use super::{bitop, is};
use crate::base::op::Op;
use crate::protocol::dump;
use crate::types::collection::CollectionType;
use crate::types::stream::producers;

/// Returns true if a transaction may write this only when every member has `Feature::ExtendedCommands`.
#[cold]
pub(crate) fn needs_extended_commands(op: &Op) -> bool {
    let all: ArgRefs<'_> = generic::args(op).into_iter().flatten().collect();
    let args = match &all[..] {
        [name, _, inner @ ..] if is(name, UPDATE.name) => inner,
        args => args,
    };
    let Some((command, _)) = args.first().and_then(|_| find(args).ok()) else { return false };
    match command.name {
        "increx" | "xnack" | "xcfgset" => true,
        _ if matches!(command.group, "array" | "module") => command.writes(),
        name if name == RESTORE.name || name == IMPORT.name => {
            dump::collection_type(args[2]).is_some_and(CollectionType::needs_format_6)
                || dump::unpack_collection(args[2]).is_some_and(producers::are_used)
        }
        "xadd" => has_producer(args),
        "xreadgroup" => ReadArgs::parse(args).is_ok_and(|read| read.claim_ms.is_some()),
        "zunionstore" | "zinterstore" => args.windows(2).any(|pair| is(pair[0], "aggregate") && is(pair[1], "count")),
        name => name == bitop::COMMAND.name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_of_a_stream_needs_the_feature_only_with_producers() {
        use crate::base::op::{Expiry, SetReply, When};
        use crate::types::collection::Collection;
        use crate::types::stream::Header;
        use crate::types::stream::id::Id;

        let mut stream = Collection::new(CollectionType::Stream);
        let is_needed = |stream: &Collection| {
            let (options, payload) =
                ((Expiry::Keep, When::Always, SetReply::Moved), dump::pack_collection(stream.view()));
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
