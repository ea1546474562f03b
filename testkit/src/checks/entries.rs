//! Parses the entries of the manual's generated reference pages, as `src/manual.rs` writes them.

/// The entry of one setting, metric or problem.
#[derive(Debug)]
pub struct Entry<'a> {
    pub name: &'a str,
    text: &'a str,
}

impl<'a> Entry<'a> {
    /// Returns the value with this label, such as `Type`, without its full stop.
    pub fn fact(&self, label: &str) -> Option<&'a str> {
        let (_, rest) = self.text.split_once(&format!("**{label}:** "))?;
        rest.lines().next()?.split(" **").next()?.strip_suffix('.')
    }

    /// Returns the names that the value with this label lists as code.
    pub fn names(&self, label: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        self.fact(label).unwrap_or_default().split('`').skip(1).step_by(2)
    }
}

/// Returns the entries of a page or of a section.
pub fn entries(text: &str) -> impl Iterator<Item = Entry<'_>> {
    text.split("\n### `").skip(1).filter_map(|entry| entry.split_once("`\n")).map(|(name, text)| Entry { name, text })
}

/// Returns the text below a heading of the second level.
///
/// # Panics
/// If the page has no such heading.
pub fn section<'a>(page: &'a str, heading: &str) -> &'a str {
    let (_, rest) = page.split_once(&format!("\n## {heading}\n")).unwrap_or_else(|| panic!("no section {heading:?}"));
    rest.split_once("\n## ").map_or(rest, |(section, _)| section)
}
