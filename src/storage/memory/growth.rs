//! Tells the writes that add data from those that must work when memory or the disk is full.

use crate::base::item::ItemOpKind;
use crate::base::op::{Op, OpKind};
use crate::commands::eval::is_script;
use crate::commands::{dispatch, generic};

/// Returns true for a write that Redis refuses at its memory limit. Scripts and system operations are judged by their
/// effect instead.
pub(crate) fn adds_data(op: &Op) -> bool {
    use OpKind::*;
    match op.act {
        _ if !op.act.writes() => false,
        Command { .. } => {
            let needs_memory = |(command, _): (&crate::commands::Command, _)| command.needs_memory;
            !is_script(op) && dispatch::resolve(op, &mut generic::ArgRefs::new()).is_ok_and(needs_memory)
        }
        Set { .. }
        | SetIf { .. }
        | SetRange { .. }
        | SetBit { .. }
        | Append
        | Incr { .. }
        | IncrFloat
        | BitField
        | Unload { .. }
        | Item(ItemOpKind::Put | ItemOpKind::Store | ItemOpKind::Count) => true,
        _ => false,
    }
}
