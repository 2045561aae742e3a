//! Commands on arrays, such as `ARSET` and `ARRING`. Those that examine the values of a range are in `search`.

mod search;

use super::elements::check_reply_size;
use super::spec::Run;
use super::steps::NO_SUCH_KEY;
use super::store::{Access, Transaction};
use super::{Command, ErrorText, SYNTAX, is, wrong_arity};
use crate::base::notify::Classes;
use crate::base::number;
use crate::protocol::resp::writer::ReplyWriter;
use crate::types::array::{self, Array, INDEX_MAX};
use crate::types::collection::{CollectionType, Editor};

/// Most positions in a reply of `ARGETRANGE`, which the size of the array does not bound.
const RANGE_LEN_MAX: u64 = 1_000_000;
const BAD_INDEX: &str = "ERR invalid array index";

/// The flags, ACL categories and key flags of a command.
struct Class(&'static str, &'static str, &'static str);

const FAST_READ: Class = Class("readonly fast", "@read @array @fast", "RO access");
const SLOW_READ: Class = Class("readonly", "@read @array @slow", "RO access");
const FAST_WRITE: Class = Class("write denyoom fast", "@write @array @fast", "RW update");
const SLOW_WRITE: Class = Class("write denyoom", "@write @array @slow", "RW update");
const FAST_DELETE: Class = Class("write fast", "@write @array @fast", "RW delete");
const SLOW_DELETE: Class = Class("write", "@write @array @slow", "RW delete");
const SEEK: Class = Class("write fast", "@write @array @fast", "RW update");

impl Class {
    const fn command(
        self,
        name: &'static str,
        arity: i32,
        run: Run,
        cost: &'static str,
        about: &'static str,
    ) -> Command {
        Command::generic(name, arity, run)
            .extended()
            .flags(self.0, self.1)
            .keys(1, 1, 1, self.2)
            .about("array", "8.8.0", cost, about)
    }
}

pub(super) const COMMANDS: &[Command] = &[
    FAST_WRITE.command("arset", -4, arset, "O(N)", "Set the elements from an index onwards"),
    FAST_WRITE.command("armset", -4, armset, "O(N)", "Set the elements at several indices"),
    FAST_WRITE.command("arinsert", -3, arinsert, "O(N)", "Set the elements from the cursor onwards"),
    SLOW_WRITE.command("arring", -4, arring, "O(N)", "Add elements to a ring buffer"),
    SEEK.command("arseek", 3, arseek, "O(1)", "Move the cursor"),
    FAST_DELETE.command("ardel", -3, ardel, "O(N)", "Remove the elements at several indices"),
    SLOW_DELETE.command("ardelrange", -4, ardelrange, "O(N)", "Remove the elements in ranges"),
    FAST_READ.command("arget", 3, arget, "O(1)", "Get the element at an index"),
    FAST_READ.command("armget", -3, armget, "O(N)", "Get the elements at several indices"),
    FAST_READ.command("arcount", 2, arcount, "O(1)", "Count the elements"),
    FAST_READ.command("arlen", 2, arlen, "O(1)", "Get the highest index plus one"),
    FAST_READ.command("arnext", 2, arnext, "O(1)", "Get the cursor"),
    SLOW_READ.command("argetrange", 4, argetrange, "O(N)", "Get every position in a range"),
    SLOW_READ.command("arlastitems", -3, arlastitems, "O(N)", "Get the positions before the cursor"),
    SLOW_READ.command("arinfo", -2, arinfo, "O(1)", "Describe an array"),
    SLOW_READ.command("arscan", -4, search::arscan, "O(N)", "List the elements in a range, with their indices"),
    SLOW_READ.command("argrep", -6, search::argrep, "O(N*M)", "Find the elements that match predicates"),
    SLOW_READ.command("arop", -5, search::arop, "O(N)", "Aggregate the elements in a range"),
];

fn index(arg: &[u8]) -> Result<u64, ErrorText> {
    Ok(array::parse_index(arg).ok_or(BAD_INDEX)?)
}

/// Parses every `step`th argument.
fn indices(args: &[&[u8]], step: usize) -> Result<Vec<u64>, ErrorText> {
    let mut indices = Vec::with_capacity(args.len() / step);
    for group in args.chunks(step) {
        indices.push(index(group[0])?);
    }
    Ok(indices)
}

fn read(tx: &mut dyn Transaction) -> Result<Array<'_>, ErrorText> {
    tx.read(CollectionType::Array, Access::Read).map(Array)
}

/// Edits the array and replies with the result. Emits `event` if the array has changed.
fn update(
    tx: &mut dyn Transaction,
    out: &mut ReplyWriter<'_>,
    event: &'static str,
    edit: &dyn Fn(&mut Editor<'_>) -> Result<u64, ErrorText>,
) -> Result<(), ErrorText> {
    tx.update(CollectionType::Array, |editor| {
        out.unsigned(edit(editor)?);
        if editor.changed {
            editor.notify(Classes::ARRAY, event);
        }
        Ok(())
    })
}

/// Sets consecutive elements, and returns the number of new ones.
fn set_from(editor: &mut Editor<'_>, start: u64, values: &[&[u8]]) -> u64 {
    let mut added = 0;
    for (offset, value) in values.iter().enumerate() {
        added += u64::from(array::set(editor, start + offset as u64, value));
    }
    editor.touch();
    added
}

/// `ARSET key index value...`
fn arset(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let start = index(args[2])?;
    let values = &args[3..];
    start.checked_add(values.len() as u64).ok_or("ERR array index overflow")?;
    update(tx, out, "arset", &|editor| Ok(set_from(editor, start, values)))
}

/// `ARMSET key index value [index value]...`
fn armset(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    if !args.len().is_multiple_of(2) {
        return Err(wrong_arity("armset"));
    }
    let indices = indices(&args[2..], 2)?;
    update(tx, out, "armset", &|editor| {
        Ok((0..indices.len()).map(|n| set_from(editor, indices[n], &[args[3 + 2 * n]])).sum())
    })
}

/// `ARINSERT key value...`
fn arinsert(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    update(tx, out, "arinsert", &|editor| {
        let start = Array(editor.view()).cursor();
        let values = &args[2..];
        let end = start.checked_add(values.len() as u64).ok_or("ERR insert index overflow")?;
        set_from(editor, start, values);
        array::set_cursor(editor, end);
        Ok(end - 1)
    })
}

/// `ARRING key size value...`
fn arring(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let size = number::integer(args[2]).ok_or("ERR invalid size")?;
    let size = u64::try_from(size).ok().filter(|size| *size > 0).ok_or("ERR size must be positive")?;
    update(tx, out, "arring", &|editor| {
        let mut cursor = resize_ring(editor, size);
        for value in &args[3..] {
            array::set(editor, cursor % size, value);
            cursor = cursor % size + 1;
        }
        array::set_cursor(editor, cursor);
        Ok(cursor - 1)
    })
}

/// If the ring shrinks, or grows after it has wrapped, keeps only the newest elements that have no gap between them,
/// and moves them to the start. Returns the cursor.
fn resize_ring(editor: &mut Editor<'_>, size: u64) -> u64 {
    let len = Array(editor.view()).len();
    let cursor = Array(editor.view()).cursor();
    if size == len || size > len && !(1..len).contains(&cursor) {
        return cursor;
    }
    let copy = editor.view().to_collection();
    let old = Array(copy.view());
    let mut kept = Vec::new();
    let mut index = if cursor == 0 { len - 1 } else { (cursor - 1) % len };
    while (kept.len() as u64) < size.min(len)
        && let Some(value) = old.get(index)
    {
        kept.push(value);
        index = index.checked_sub(1).unwrap_or(len - 1);
    }
    kept.reverse();
    array::remove(editor, 0, INDEX_MAX);
    set_from(editor, 0, &kept);
    kept.len() as u64
}

/// `ARSEEK key index`
fn arseek(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let cursor = array::parse_cursor(args[2]).ok_or(BAD_INDEX)?;
    update(tx, out, "arseek", &|editor| {
        let exists = !editor.view().is_empty();
        if exists {
            array::set_cursor(editor, cursor);
            editor.touch();
        }
        Ok(exists.into())
    })
}

/// `ARDEL key index...`
fn ardel(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let indices = indices(&args[2..], 1)?;
    update(tx, out, "ardel", &|editor| Ok(remove_ranges(editor, &indices, 1)))
}

/// `ARDELRANGE key start end [start end]...`
fn ardelrange(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    if !args.len().is_multiple_of(2) {
        return Err(wrong_arity("ardelrange"));
    }
    let bounds = indices(&args[2..], 1)?;
    update(tx, out, "ardelrange", &|editor| Ok(remove_ranges(editor, &bounds, 2)))
}

/// Each range has `width` bounds. Returns the number of elements removed.
fn remove_ranges(editor: &mut Editor<'_>, bounds: &[u64], width: usize) -> u64 {
    let mut removed = 0;
    for range in bounds.chunks(width) {
        removed += array::remove(editor, range[0], range[width - 1]) as u64;
    }
    removed
}

fn arget(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    out.bulk_or_null(read(tx)?.get(index(args[2])?));
    Ok(())
}

fn write_values(out: &mut ReplyWriter<'_>, values: &[Option<&[u8]>]) {
    out.array(values.len());
    for value in values {
        out.bulk_or_null(*value);
    }
}

/// `ARMGET key index...`
fn armget(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let array = read(tx)?;
    let mut values = Vec::with_capacity(args.len());
    for arg in &args[2..] {
        values.push(array.get(index(arg)?));
    }
    check_reply_size(values.iter().map(|value| value.map_or(0, <[u8]>::len)))?;
    write_values(out, &values);
    Ok(())
}

fn arcount(tx: &mut dyn Transaction, _: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    read(tx).map(|array| out.int(array.count()))
}

fn arlen(tx: &mut dyn Transaction, _: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    read(tx).map(|array| out.unsigned(array.len()))
}

fn arnext(tx: &mut dyn Transaction, _: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    read(tx).map(|array| if array.cursor() > INDEX_MAX { out.null() } else { out.unsigned(array.cursor()) })
}

/// `ARGETRANGE key start end`
fn argetrange(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let start = index(args[2])?;
    let end = index(args[3])?;
    let array = read(tx)?;
    if start.abs_diff(end) >= RANGE_LEN_MAX {
        return Err(format!("ERR range exceeds maximum of {RANGE_LEN_MAX} items").into());
    }
    let mut values = vec![None; start.abs_diff(end) as usize + 1];
    for (index, value) in array.scan(start, end) {
        values[index.abs_diff(start) as usize] = Some(value);
    }
    write_values(out, &values);
    Ok(())
}

/// `ARLASTITEMS key count [REV]`. Goes backwards from the cursor, wraps at index 0, and includes empty positions.
fn arlastitems(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let count = usize::try_from(number::integer(args[2]).ok_or("ERR invalid COUNT")?).unwrap_or(0);
    let mut values = Vec::new();
    if count > 0 {
        let is_newest_first = match args[3..] {
            [] => false,
            [option] if is(option, "rev") => true,
            [_] => return Err(SYNTAX.into()),
            _ => return Err(wrong_arity("arlastitems")),
        };
        let array = read(tx)?;
        let mut index = array.cursor();
        for _ in 0..count.min(array.count()) {
            index = if index == 0 { array.len() } else { index } - 1;
            values.push(array.get(index));
        }
        if !is_newest_first {
            values.reverse();
        }
    }
    write_values(out, &values);
    Ok(())
}

/// `ARINFO key [FULL]`. The fields that describe Redis's memory layout are 0.
fn arinfo(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    const LAYOUT: [&str; 6] =
        ["slices", "directory-size", "super-dir-entries", "slice-size", "dense-slices", "sparse-slices"];
    const AVERAGES: [&str; 3] = ["avg-dense-size", "avg-dense-fill", "avg-sparse-size"];

    let (layout, averages) = match args[2..] {
        [] => (&LAYOUT[..4], &AVERAGES[..0]),
        [option] if is(option, "full") => (&LAYOUT[..], &AVERAGES[..]),
        _ => return Err(SYNTAX.into()),
    };

    let array = read(tx)?;
    if array.count() == 0 {
        return Err(NO_SUCH_KEY.into());
    }

    out.map(3 + layout.len() + averages.len());
    let mut field = |name: &str, number| {
        out.bulk(name.as_bytes());
        out.unsigned(number);
    };
    field("count", array.count() as u64);
    field("len", array.len());
    field("next-insert-index", if array.cursor() > INDEX_MAX { 0 } else { array.cursor() });

    for name in layout {
        field(name, 0);
    }
    for name in averages {
        out.bulk(name.as_bytes());
        out.double(b"0");
    }
    Ok(())
}
