//! YAML merge keys. `<<: *common` copies another section's keys into this one, without overriding existing keys.
//!
//! The parser resolves the alias but treats `<<` as an ordinary key.

use super::yaml::MERGE;
use super::{TopLevel, Value, ValueKind};

/// Applies merge keys recursively.
pub(super) fn merged(table: TopLevel) -> Result<TopLevel, String> {
    let mut table = table
        .into_iter()
        .map(|(name, value)| Ok((name, merge_nested(value)?)))
        .collect::<Result<TopLevel, String>>()?;
    let brought = match table.remove(MERGE).map(|value| value.kind) {
        None => return Ok(table),
        Some(ValueKind::Table(one)) => vec![one],
        Some(ValueKind::Array(items)) => items.into_iter().map(section).collect::<Result<_, _>>()?,
        Some(_) => return Err(not_sections()),
    };
    // If several merged sections have the same key, the first wins.
    for (name, value) in brought.into_iter().flatten() {
        table.entry(name).or_insert(value);
    }
    Ok(table)
}

fn merge_nested(mut value: Value) -> Result<Value, String> {
    value.kind = match value.kind {
        ValueKind::Table(table) => ValueKind::Table(merged(table)?),
        ValueKind::Array(items) => ValueKind::Array(items.into_iter().map(merge_nested).collect::<Result<_, _>>()?),
        other => other,
    };
    Ok(value)
}

fn section(value: Value) -> Result<TopLevel, String> {
    if let ValueKind::Table(table) = value.kind { Ok(table) } else { Err(not_sections()) }
}

fn not_sections() -> String {
    "a merge key (`<<`) takes a section, or a list of sections: `<<: *name`".to_owned()
}
