//! Golden bytes of operations.

use super::numbers::*;
use super::{Pin, part};
use crate::base::item::ItemOpKind;
use crate::base::op::{
    Aspect, BitOp, BitUnit, Comparison, ExpireWhen, Expiry, ExpiryTime, OpKind, RenameStep, SetReply, When,
};
use crate::base::watch::WatchedVersion;

pub(super) fn acts() -> Vec<Pin> {
    vec![
        part("Act::Get", OpKind::Get, act_number, "00"),
        part("Act::Exists", OpKind::Exists, act_number, "01"),
        part("Act::Type", OpKind::Type, act_number, "02"),
        part("Act::Touch", OpKind::Touch, act_number, "03"),
        part("Act::Strlen", OpKind::Strlen, act_number, "04"),
        part("Act::GetRange", OpKind::GetRange { start: 0, end: -1 }, act_number, "05 00 01"),
        part("Act::Ttl", OpKind::Ttl { ms: true, absolute: false }, act_number, "06 01 00"),
        part(
            "Act::Set",
            OpKind::Set { expiry: Expiry::Clear, when: When::Always, answer: SetReply::Done, flags: 0 },
            act_number,
            "07 01 00 00 00",
        ),
        part("Act::GetDel", OpKind::GetDel, act_number, "08"),
        part("Act::GetEx", OpKind::GetEx { expiry: Expiry::Keep }, act_number, "09 00"),
        part("Act::Delete", OpKind::Delete, act_number, "0a"),
        part("Act::Append", OpKind::Append, act_number, "0b"),
        part("Act::SetRange", OpKind::SetRange { offset: 300 }, act_number, "0c ac 02"),
        part("Act::Incr", OpKind::Incr { by: -1 }, act_number, "0d 01"),
        part("Act::IncrFloat", OpKind::IncrFloat, act_number, "0e"),
        part(
            "Act::Expire",
            OpKind::Expire {
                at: ExpiryTime::In(60_000),
                when: ExpireWhen { no_deadline: true, ..ExpireWhen::default() },
            },
            act_number,
            "0f 00 c0 a9 07 01 00 00 00",
        ),
        part("Act::Persist", OpKind::Persist, act_number, "10"),
        part(
            "Act::SetIf",
            OpKind::SetIf {
                expiry: Expiry::Keep,
                comparison: Comparison::Differs,
                answer: SetReply::Old,
                operand_bytes: 300,
            },
            act_number,
            "11 00 01 02 ac 02",
        ),
        part("Act::DeleteIf", OpKind::DeleteIf { comparison: Comparison::Equal }, act_number, "12 00"),
        part("Act::Digest", OpKind::Digest, act_number, "13"),
        part("Act::GetBit", OpKind::GetBit { at: 300 }, act_number, "14 ac 02"),
        part("Act::SetBit", OpKind::SetBit { at: 300, on: true }, act_number, "15 ac 02 01"),
        part("Act::BitCount", OpKind::BitCount { start: 0, end: -1, unit: BitUnit::Bit }, act_number, "16 00 01 01"),
        part(
            "Act::BitPos",
            OpKind::BitPos { on: true, open: false, start: 0, end: -1, unit: BitUnit::Byte },
            act_number,
            "17 01 00 00 01 00",
        ),
        part("Act::BitField", OpKind::BitField, act_number, "18"),
        part("Act::BitFieldGet", OpKind::BitFieldGet, act_number, "19"),
        part("Act::Describe", OpKind::Describe { aspect: Aspect::Dump }, act_number, "1a 05"),
        part("Act::Look", OpKind::Look, act_number, "1b"),
        part(
            "Act::Unchanged",
            OpKind::Unchanged { since: WatchedVersion { time: 7 << 16, origin: 9, live: true } },
            act_number,
            "1c 80 80 1c 09 01",
        ),
        part("Act::Absent", OpKind::Absent { skip: 300 }, act_number, "1d ac 02"),
        part("Act::Whole", OpKind::Whole, act_number, "1e"),
        part("Act::Load", OpKind::Load { skip: 2 }, act_number, "1f 02"),
        part("Act::Fold", OpKind::Fold(BitOp::Xor), act_number, "20 02"),
        part("Act::Unload", OpKind::Unload { skip: 1 }, act_number, "21 01"),
        part("Act::Item", OpKind::Item(ItemOpKind::Fetch), act_number, "22 02"),
        part("Act::Renaming", OpKind::Renaming(RenameStep::Unload { skip: 1 }), act_number, "23 01 01"),
        part("Act::Command", OpKind::Command { writes: true }, act_number, "24 01"),
        part("Act::System", OpKind::System { writes: true }, act_number, "25 01"),
    ]
}

pub(super) fn renamings() -> Vec<Pin> {
    vec![
        part("Renaming::Load", RenameStep::Load { skip: 1 }, renaming_number, "00 01"),
        part("Renaming::Unload", RenameStep::Unload { skip: 1 }, renaming_number, "01 01"),
        part("Renaming::Delete", RenameStep::Delete, renaming_number, "02"),
        part("Renaming::Depart", RenameStep::Depart, renaming_number, "03"),
    ]
}

pub(super) fn bit_ops() -> Vec<Pin> {
    vec![
        part("BitOp::And", BitOp::And, bit_op_number, "00"),
        part("BitOp::Or", BitOp::Or, bit_op_number, "01"),
        part("BitOp::Xor", BitOp::Xor, bit_op_number, "02"),
        part("BitOp::Not", BitOp::Not, bit_op_number, "03"),
    ]
}

pub(super) fn item_acts() -> Vec<Pin> {
    vec![
        part("ItemAct::Read", ItemOpKind::Read, item_act_number, "00"),
        part("ItemAct::Peek", ItemOpKind::Peek, item_act_number, "01"),
        part("ItemAct::Fetch", ItemOpKind::Fetch, item_act_number, "02"),
        part("ItemAct::Put", ItemOpKind::Put, item_act_number, "03"),
        part("ItemAct::Store", ItemOpKind::Store, item_act_number, "04"),
        part("ItemAct::Remove", ItemOpKind::Remove, item_act_number, "05"),
        part("ItemAct::Count", ItemOpKind::Count, item_act_number, "06"),
        part("ItemAct::Touch", ItemOpKind::Touch, item_act_number, "07"),
    ]
}

pub(super) fn aspects() -> Vec<Pin> {
    vec![
        part("Aspect::Encoding", Aspect::Encoding, aspect_number, "00"),
        part("Aspect::Frequency", Aspect::Frequency, aspect_number, "01"),
        part("Aspect::IdleSeconds", Aspect::IdleSeconds, aspect_number, "02"),
        part("Aspect::References", Aspect::References, aspect_number, "03"),
        part("Aspect::MemoryBytes", Aspect::MemoryBytes, aspect_number, "04"),
        part("Aspect::Dump", Aspect::Dump, aspect_number, "05"),
    ]
}

pub(super) fn bit_units() -> Vec<Pin> {
    vec![
        part("BitUnit::Byte", BitUnit::Byte, bit_unit_number, "00"),
        part("BitUnit::Bit", BitUnit::Bit, bit_unit_number, "01"),
    ]
}

pub(super) fn comparisons() -> Vec<Pin> {
    vec![
        part("Comparison::Equal", Comparison::Equal, comparison_number, "00"),
        part("Comparison::Differs", Comparison::Differs, comparison_number, "01"),
        part("Comparison::DigestEqual", Comparison::DigestEqual, comparison_number, "02"),
        part("Comparison::DigestDiffers", Comparison::DigestDiffers, comparison_number, "03"),
    ]
}

pub(super) fn expiries() -> Vec<Pin> {
    vec![
        part("Expiry::Keep", Expiry::Keep, expiry_number, "00"),
        part("Expiry::Clear", Expiry::Clear, expiry_number, "01"),
        part("Expiry::Until", Expiry::Until(ExpiryTime::At(1000)), expiry_number, "02 01 d0 0f"),
    ]
}

pub(super) fn deadlines() -> Vec<Pin> {
    vec![
        part("Deadline::In", ExpiryTime::In(-1), deadline_number, "00 01"),
        part("Deadline::At", ExpiryTime::At(1000), deadline_number, "01 d0 0f"),
    ]
}

pub(super) fn conditions() -> Vec<Pin> {
    vec![
        part("When::Always", When::Always, when_number, "00"),
        part("When::Absent", When::Absent, when_number, "01"),
        part("When::Present", When::Present, when_number, "02"),
    ]
}

pub(super) fn set_answers() -> Vec<Pin> {
    vec![
        part("SetAnswer::Done", SetReply::Done, set_answer_number, "00"),
        part("SetAnswer::Flag", SetReply::Flag, set_answer_number, "01"),
        part("SetAnswer::Old", SetReply::Old, set_answer_number, "02"),
        part("SetAnswer::Restored", SetReply::Restored, set_answer_number, "03"),
        part("SetAnswer::Copied", SetReply::Copied, set_answer_number, "04"),
        part("SetAnswer::Moved", SetReply::Moved, set_answer_number, "05"),
    ]
}
