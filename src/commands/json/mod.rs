//! The `JSON.*` commands. A legacy path gets one result, and a JSONPath an array with one for each value it selects.

mod read;
pub(crate) mod set;
mod update;

use super::module::{READ, UPDATE, WRITE};
use super::properties::Span;
use super::store::{Access, Transaction};
use super::{Command, ErrorText, container};
use crate::base::limits::VALUE_BYTES_MAX;
use crate::base::memory::{ARGUMENT_COPIES, check_copies};
use crate::base::notify::Classes;
use crate::types::collection::{CollectionType, Editor};
use crate::types::json::document::Document;
use crate::types::json::parse::Parsed;
use crate::types::json::select::Selector;
use crate::types::json::{DEPTH_MAX, TOO_DEEP};

const NO_KEY: &str = "ERR could not perform this operation on a key that doesn't exist";
const NO_PATH: &str = "ERR Path does not exist";
const NOT_AN_ARRAY: &str = "ERR Path does not exist or not an array";
const NOT_A_STRING: &str = "WRONGTYPE wrong type of path value - expected string";
const TOO_LARGE: &str = "ERR a document may take at most 512 MiB, nothing was done";
/// Smaller growth is covered by the check of the command's own size.
const CHECKED_GROWTH_BYTES_MIN: usize = 4_096;
/// The work of storing a byte at each location after the first.
const COPY_WORK: usize = 4;

pub(super) const COMMANDS: &[Command] = &[
    WRITE.json("json.set", -4, set::set, "Set the values at a path").like_fast(),
    WRITE
        .json(set::MSET, -4, set::mset, "Set values in several documents")
        .keys(1, -1, 3, "RW update")
        .span(Span::SetDocuments),
    WRITE.json("json.merge", -4, set::merge, "Merge a patch into the values at a path"),
    UPDATE.json("json.del", -2, set::delete, "Delete the values at a path"),
    UPDATE.json("json.forget", -2, set::delete, "Delete the values at a path"),
    UPDATE.json("json.clear", -2, update::clear, "Empty containers, and set numbers to 0"),
    UPDATE.json("json.numincrby", 4, update::calculate, "Add to numbers"),
    UPDATE.json("json.nummultby", 4, update::calculate, "Multiply numbers"),
    UPDATE.json("json.numpowby", 4, update::calculate, "Raise numbers to a power"),
    UPDATE.json("json.toggle", 3, update::toggle, "Negate booleans"),
    WRITE.json("json.strappend", -3, update::append_string, "Append to strings"),
    WRITE.json("json.arrappend", -3, update::insert, "Append to arrays"),
    WRITE.json("json.arrinsert", -5, update::insert, "Insert into arrays"),
    UPDATE.json("json.arrpop", -2, update::pop, "Remove and return an element of arrays"),
    UPDATE.json("json.arrtrim", 5, update::trim, "Keep only a range of arrays"),
    READ.json("json.get", -2, read::get, "Get the values at paths, as JSON"),
    READ.json("json.mget", -3, read::mget, "Get the values at a path in several documents")
        .span(Span::GetDocuments)
        .keys(1, -2, 1, "RO access"),
    READ.json("json.resp", -2, read::resp, "Get the values at a path, as RESP"),
    READ.json("json.type", -2, read::type_name, "Get the types of values"),
    READ.json("json.strlen", -2, read::string_len, "Get the lengths of strings"),
    READ.json("json.arrlen", -2, read::array_len, "Get the lengths of arrays"),
    READ.json("json.arrindex", -4, read::array_index, "Find a value in arrays"),
    READ.json("json.objlen", -2, read::object_len, "Count the members of objects"),
    READ.json("json.objkeys", -2, read::object_keys, "Get the names in objects"),
    Command::new("json.debug", -2, container)
        .about("module", "8.0.0", "Depends on subcommand.", "A container for JSON debugging commands")
        .flags("readonly module", "@read @json")
        .subcommands(&[
            READ.json("json.debug|memory", -3, read::memory, "Get the sizes of values").keys(2, 2, 1, "RO"),
            Command::new("json.debug|help", 2, read::help)
                .about("module", "8.0.0", "O(1)", "List the subcommands")
                .flags("readonly module", "@read @json"),
        ]),
];

/// Returns `None` if the key is absent.
fn document(tx: &mut dyn Transaction, access: Access) -> Result<Option<Document<'_>>, ErrorText> {
    Ok(Some(tx.read(CollectionType::Json, access)?).filter(|collection| !collection.is_empty()).map(Document))
}

/// Changes a copy of a document, given a selector of the original. Returns false if there is nothing to do.
type Change<'a> = &'a mut dyn FnMut(&mut Selector<'_>, &mut Editor<'_>) -> Result<bool, ErrorText>;

/// Applies a change to the document, unless it fails at any point. Returns its result.
fn apply(tx: &mut dyn Transaction, event: &'static str, change: Change<'_>) -> Result<bool, ErrorText> {
    let spare_bytes = tx.spare_bytes();
    let original = document(tx, Access::Update)?.ok_or(NO_KEY)?;
    let mut copy = original.0.to_collection();
    let mut log = Vec::new();
    let mut selector = Selector::new(original);
    selector.spare_bytes = spare_bytes;
    if !change(&mut selector, &mut copy.edit(Some(&mut log)))? {
        return Ok(false);
    }
    drop(selector);
    let old_bytes = original.0.memory();
    check_growth(tx, old_bytes, copy.memory())?;
    // The document can now change in place.
    drop(copy);
    tx.update(CollectionType::Json, |editor| {
        editor.apply_encoded(&log).expect("the edits were made on a copy");
        editor.touch();
        editor.notify(Classes::MODULE, event);
        Ok(true)
    })
}

fn check_growth(tx: &mut dyn Transaction, old_bytes: usize, new_bytes: usize) -> Result<(), ErrorText> {
    match new_bytes.saturating_sub(old_bytes) {
        1.. if new_bytes > VALUE_BYTES_MAX => Err(TOO_LARGE.into()),
        growth @ CHECKED_GROWTH_BYTES_MIN.. => tx.check_growth(growth),
        _ => Ok(()),
    }
}

/// Fails if the values cannot be put at each location, or this many levels below it.
fn check_room(
    selector: &mut Selector<'_>,
    locations: &[Vec<usize>],
    levels: usize,
    values: &[Parsed],
) -> Result<(), ErrorText> {
    let mut depth = 0;
    let mut bytes = 0;
    for value in values {
        depth = depth.max(levels + value.depth);
        bytes += value.text.len();
    }
    if locations.iter().any(|location| location.len() + depth > DEPTH_MAX) {
        return Err(TOO_DEEP.into());
    }
    let repeated_bytes = bytes * locations.len().saturating_sub(1);
    selector.charge(COPY_WORK * repeated_bytes)?;
    Ok(check_copies(ARGUMENT_COPIES, repeated_bytes, selector.spare_bytes)?)
}
