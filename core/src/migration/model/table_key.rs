//! Recognises the keys of shard tables in a store's listing, including tables that this node does not run.

/// The key of one record of a shard table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TableKey<'a> {
    /// The key of the table's ring.
    pub ring: &'a str,
    /// The table's name.
    pub table: &'a str,
    /// The kind of record.
    pub part: TablePart,
}

/// The kinds of record of a shard table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TablePart {
    /// The participants' claims, which the participants mirror.
    Claims,
    /// The owners and epochs, or the seal that a move left in their place.
    Leases,
    /// A session, or the mark of a move.
    Auxiliary,
}

impl<'a> TableKey<'a> {
    /// Returns `None` unless a shard table writes keys of this form.
    #[must_use]
    pub fn parse(key: &'a str) -> Option<Self> {
        let within = |directory: &'a str, suffix: &str, part| {
            let (parent, table) = directory.rsplit_once('/').filter(|(_, table)| !table.is_empty())?;
            Some(Self { ring: parent.strip_suffix(suffix)?, table, part })
        };
        within(key, "-shards", TablePart::Claims).or_else(|| match key.rsplit_once('/')? {
            (directory, "table") => within(directory, "-leases", TablePart::Leases),
            (directory, "mark") => within(directory, "-leases", TablePart::Auxiliary),
            (directory, id) => {
                id.parse::<u64>().ok()?;
                within(directory.strip_suffix("/sessions")?, "-leases", TablePart::Auxiliary)
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_forms_of_a_tables_keys_are_recognised() {
        for (key, part) in [
            ("a/r-shards/table", Some(TablePart::Claims)),
            ("a/r-leases/table/table", Some(TablePart::Leases)),
            ("a/r-leases/table/mark", Some(TablePart::Auxiliary)),
            ("a/r-leases/table/sessions/7", Some(TablePart::Auxiliary)),
            ("a/r-leases/table/sessions/notes", None),
            ("a/r-leases/table", None),
            ("a/r-shards/table/copy", None),
            ("a/r-shards/", None),
        ] {
            assert_eq!(TableKey::parse(key), part.map(|part| TableKey { ring: "a/r", table: "table", part }), "{key}");
        }
    }
}
