//! HyperLogLog commands. The values are strings that Redis can read, and give the same counts there.

use super::properties::{Class, Span};
use super::store::{Access, Metadata, NewValue, Transaction};
use super::{Command, ErrorText};
use crate::base::notify::Classes;
use crate::protocol::resp::writer::ReplyWriter;
use crate::types::hyperloglog::estimate::{REGISTERS, Registers, cardinality, register_of};
use crate::types::hyperloglog::sketch::Sketch;

pub(super) const COMMANDS: &[Command] = &[
    Command::generic("pfadd", -2, pfadd)
        .about("hyperloglog", "2.8.9", "O(1) per element", "Add elements to a HyperLogLog")
        .on_key(Class("write denyoom fast", "@write @hyperloglog @fast"), "RW insert"),
    Command::generic("pfcount", -2, pfcount)
        .about("hyperloglog", "2.8.9", "O(1) per key", "Estimate the number of distinct elements")
        .on_keys(Class("readonly", "@read @hyperloglog @slow"), -1, "RW access")
        .span(Span::Combine),
    Command::generic("pfmerge", -2, pfmerge)
        .about("hyperloglog", "2.8.9", "O(1) per key", "Merge HyperLogLogs into the first key")
        .on_keys(Class("write denyoom", "@write @hyperloglog @slow"), -1, "RW access insert")
        .span(Span::CombineStrings)
        .access("RW access insert", "RO access"),
];

fn load(tx: &mut dyn Transaction, access: Access) -> Result<(Sketch<'_>, Metadata), ErrorText> {
    Ok(match tx.string(access)? {
        Some(stored) => (Sketch::parse(stored.value)?, stored.metadata),
        None => (Sketch::empty(), Metadata::default()),
    })
}

fn save(tx: &mut dyn Transaction, value: &[u8], metadata: Metadata) -> Result<(), ErrorText> {
    if value.len() > tx.value_bytes_max() {
        return Err(
            format!("ERR the HyperLogLog would exceed the value limit of {} bytes", tx.value_bytes_max()).into()
        );
    }
    tx.put(NewValue::Copied(value), metadata)?;
    tx.notify(Classes::STRING, "pfadd");
    Ok(())
}

/// Merges the keys into `registers`. Returns true if any of them is dense.
fn merge(tx: &mut dyn Transaction, keys: &[&[u8]], registers: &mut Registers) -> Result<bool, ErrorText> {
    keys.iter().try_fold(false, |any_dense, key| {
        tx.on(key, |tx| {
            let (sketch, _) = load(tx, Access::Read)?;
            sketch.merge_into(registers)?;
            Ok(any_dense || sketch.is_dense())
        })
    })
}

/// `PFADD key [element ...]`
fn pfadd(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let (mut sketch, metadata) = load(tx, Access::Update)?;
    for (index, rank) in args[2..].iter().map(|element| register_of(element)) {
        sketch.raise(index, rank)?;
    }
    out.int(sketch.is_changed());
    if !sketch.is_changed() {
        // Most additions to a large set change nothing, but must still protect it from eviction.
        tx.get(Access::Read);
        return Ok(());
    }
    let value = sketch.into_bytes();
    save(tx, &value, metadata)
}

/// `PFCOUNT key [key ...]`. Unlike Redis, it does not store the count in the value, so any replica can answer.
fn pfcount(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let mut registers = [0; REGISTERS];
    if args.len() == 2 {
        let (sketch, _) = load(tx, Access::Read)?;
        if let Some(count) = sketch.cached_count() {
            out.int(count);
            return Ok(());
        }
        sketch.merge_into(&mut registers)?;
    } else {
        merge(tx, &args[1..], &mut registers)?;
    }
    out.int(cardinality(&registers));
    Ok(())
}

/// `PFMERGE destination [source ...]`
fn pfmerge(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let mut registers = [0; REGISTERS];
    let any_dense = merge(tx, &args[1..], &mut registers)?;
    let (mut sketch, metadata) = load(tx, Access::Update)?;
    if any_dense {
        sketch.set_dense(&registers);
    } else {
        for (index, rank) in registers.into_iter().enumerate().filter(|(_, rank)| *rank > 0) {
            sketch.raise(index, rank)?;
        }
    }
    out.ok();
    let value = sketch.into_bytes();
    save(tx, &value, metadata)
}
