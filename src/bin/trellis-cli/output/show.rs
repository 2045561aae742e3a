//! Builds tables, and formats JSON values for their cells.

use comfy_table::presets::NOTHING;
use comfy_table::{CellAlignment, Table};
use serde_json::Value as Json;

pub(crate) fn group_member(member: &Json) -> String {
    let role = if member["voter"] == true { "" } else { "learner, " };
    let state = member["error"].as_str().map_or_else(|| format!("lag {}", text(&member["lag"])), str::to_owned);
    format!("{} ({role}{state})", text(&member["node"]))
}

/// Creates a table that right-aligns the columns from index `numbers` on.
pub(crate) fn table(header: &[&str], numbers: usize) -> Table {
    let mut table = Table::new();
    table.load_style(NOTHING).set_header(header.to_vec());
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    for column in table.column_iter_mut().skip(numbers) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    table
}

pub(crate) fn lines(table: &Table) -> String {
    table.to_string().lines().map(str::trim_end).collect::<Vec<_>>().join("\n")
}

pub(crate) fn list(value: &Json) -> &[Json] {
    value.as_array().map_or(&[], Vec::as_slice)
}

pub(crate) fn text(value: &Json) -> String {
    match value {
        Json::Null => "-".into(),
        Json::String(text) => text.clone(),
        other => other.to_string(),
    }
}
