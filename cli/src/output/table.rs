//! Text tables with aligned columns, sorting, filtering, and colour for rows that need attention.

use std::cmp::Ordering;
use std::time::Duration;

use annulus::internal::parse_duration;
use annulus_core::cold::ColdSort as _;
use anstyle::{AnsiColor, Style};

use crate::client::NodeArgs;
use crate::output::log::print_stderr;
use crate::output::{Format, clear_screen};

/// Default refresh interval of `--watch`.
const DEFAULT_WATCH_INTERVAL: &str = "2s";

/// Maximum cell length in characters. Some cells hold text from peers, and the widest cell pads every row.
const MAX_CELL_CHARS: usize = 4000;

/// A table whose columns are separated only by spaces, so that scripts can split it.
pub(crate) struct Table {
    head: Vec<String>,
    rows: Vec<(Vec<String>, Highlight)>,
}

/// The highlighting of a row on a terminal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Highlight {
    /// Normal: no colour.
    #[default]
    Normal,
    /// Warning: yellow.
    Warning,
    /// Error: bold red.
    Bad,
}

impl Highlight {
    /// Returns `Bad` if `wrong` is true, otherwise `Normal`.
    pub(crate) const fn bad_if(wrong: bool) -> Self {
        if wrong { Self::Bad } else { Self::Normal }
    }

    const fn style(self) -> Style {
        match self {
            Self::Normal => Style::new(),
            Self::Warning => AnsiColor::Yellow.on_default(),
            Self::Bad => AnsiColor::Red.on_default().bold(),
        }
    }
}

/// Options for filtering, sorting and refreshing a table.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct View {
    /// Show only rows whose column contains the text, ignoring case: `state=leaving`. Negate with `!`: `zone=!a`. If
    /// repeated, all filters must match. Does not affect JSON output.
    #[arg(long = "where", value_name = "COLUMN=TEXT", value_parser = condition)]
    only: Vec<Condition>,
    /// Sort by this column, numerically where possible. Prefix it with `-` for descending order. Does not affect JSON
    /// output.
    #[arg(long, value_name = "COLUMN", allow_hyphen_values = true)]
    sort: Option<String>,
    /// Refresh the output until interrupted: every 2 seconds, or at the given interval (`--watch=10s`).
    #[arg(long, value_name = "EVERY", num_args = 0..=1, default_missing_value = DEFAULT_WATCH_INTERVAL, require_equals = true,
        value_parser = parse_duration)]
    watch: Option<Duration>,
}

#[derive(Clone, Debug)]
struct Condition {
    column: String,
    text: String,
    negated: bool,
}

fn condition(text: &str) -> Result<Condition, String> {
    let (column, text) = text.split_once('=').ok_or("expected COLUMN=TEXT")?;
    let (negated, text) = text.strip_prefix('!').map_or((false, text), |text| (true, text));
    Ok(Condition { column: column.to_owned(), text: text.to_lowercase(), negated })
}

impl View {
    /// Runs a command once, or repeatedly with `--watch`.
    pub(crate) async fn show<T>(
        &self,
        target: &NodeArgs,
        output: Format,
        mut command: impl AsyncFnMut(&NodeArgs, Format, &Self) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let Some(every) = self.watch else { return command(target, output, self).await };
        // An error on the first run is fatal, because it is unlikely to be transient.
        let _ = command(target, output, self).await?;
        loop {
            tokio::time::sleep(every.max(Duration::from_millis(100))).await;
            clear_screen(output)?;
            match command(target, output, self).await {
                Ok(_) => {}
                Err(error) if crate::output::is_broken_pipe(&error) => return Err(error),
                Err(error) => print_stderr(&format!("annulus: {error:#}")),
            }
        }
    }
}

impl Table {
    /// Creates a table with the given header row.
    pub(crate) fn new(head: &[&str]) -> Self {
        Self { head: head.iter().map(ToString::to_string).collect(), rows: Vec::new() }
    }

    pub(crate) fn row(&mut self, cells: impl Into<Vec<String>>) {
        self.marked(Highlight::Normal, cells);
    }

    pub(crate) fn marked(&mut self, mark: Highlight, cells: impl Into<Vec<String>>) {
        let cells: Vec<String> = cells.into();
        self.rows.push((cells.into_iter().map(truncate_cell).collect(), mark));
    }

    /// Applies `--where` and `--sort`.
    ///
    /// # Errors
    /// Fails if either option names an unknown column.
    pub(crate) fn arranged(mut self, view: &View) -> anyhow::Result<Self> {
        for Condition { column, text, negated } in &view.only {
            let at = self.column(column)?;
            let has = |row: &[String]| row.get(at).is_some_and(|cell| cell.to_lowercase().contains(text));
            self.rows.retain(|(row, _)| has(row) != *negated);
        }
        if let Some(column) = &view.sort {
            let (name, is_reversed) = column.strip_prefix('-').map_or((&**column, false), |name| (name, true));
            let at = self.column(name)?;
            self.rows.cold_sort_by(|(one, _), (other, _)| {
                let order = compare_numeric(&one[at], &other[at]);
                if is_reversed { order.reverse() } else { order }
            });
        }
        Ok(self)
    }

    /// Returns the index of a column. Ignores case and treats `-` as a space, so `reached-by` matches REACHED BY.
    fn column(&self, name: &str) -> anyhow::Result<usize> {
        let same = |head: &&String| head.to_lowercase().replace(' ', "-") == name.to_lowercase().replace(' ', "-");
        let found = self.head.iter().position(|head| same(&head));
        found.ok_or_else(|| {
            let names: Vec<_> = self.head.iter().map(|head| head.to_lowercase().replace(' ', "-")).collect();
            anyhow::anyhow!("there is no column {name:?} here; columns are {}", names.join(", "))
        })
    }

    pub(crate) fn into_text(self) -> String {
        let mut table = comfy_table::Table::new();
        table.load_style(comfy_table::presets::NOTHING).add_row(self.head);
        let marks: Vec<Highlight> = self.rows.iter().map(|(_, mark)| *mark).collect();
        self.rows.into_iter().for_each(|(row, _)| _ = table.add_row(row));
        table.discover_columns();
        for column in table.column_iter_mut() {
            column.set_padding((0, 2));
        }
        let marks = std::iter::once(Highlight::Normal).chain(marks);
        // Each row is exactly one line, because cells are escaped and never wrapped.
        let lines = table.trim_fmt().lines().zip(marks).map(paint).collect::<Vec<_>>();
        lines.join("\n") + "\n"
    }
}

fn truncate_cell(cell: String) -> String {
    match cell.char_indices().nth(MAX_CELL_CHARS) {
        None => cell,
        Some((end, _)) => format!("{}…", &cell[..end]),
    }
}

/// Colours one line for a terminal.
pub(crate) fn paint((line, mark): (&str, Highlight)) -> String {
    let style = mark.style();
    if style.is_plain() { line.to_owned() } else { format!("{style}{line}{style:#}") }
}

/// Compares cells by their leading number and its unit of time: `9 s`, `10 s`, `2 min`. Numbers sort before text.
fn compare_numeric(one: &str, other: &str) -> Ordering {
    let number = |text: &str| {
        let end = text.find(|symbol: char| !symbol.is_ascii_digit() && symbol != '.').unwrap_or(text.len());
        text[..end].parse::<f64>().ok()
    };
    let unit = |text: &str| ["min", "h", "days"].iter().position(|unit| text.split(' ').nth(1) == Some(unit));
    match (number(one), number(other)) {
        (Some(a), Some(b)) => unit(one).cmp(&unit(other)).then(a.total_cmp(&b)).then_with(|| one.cmp(other)),
        (Some(_), None) => Ordering::Less,
        (None, Some(_)) => Ordering::Greater,
        (None, None) => one.cmp(other),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn ages_sort_by_their_length() {
        let ages = ["9 s ago", "10 s ago", "3 min ago", "2 h ago", "2 days ago", "-"];
        assert!(ages.is_sorted_by(|one, other| compare_numeric(one, other).is_lt()));
    }

    fn table() -> Table {
        let mut table = Table::new(&["NAME", "REACHED BY", "SINCE"]);
        for (name, by, since) in [("zürich", "tcp", "10"), ("bern", "udp", "9"), ("b2", "-", "-")] {
            table.marked(Highlight::bad_if(by == "tcp"), [name.to_owned(), by.to_owned(), since.to_owned()]);
        }
        table
    }

    fn shown(only: &[&str], sort: Option<&str>) -> String {
        let only = only.iter().map(|text| condition(text).unwrap()).collect();
        let view = View { only, sort: sort.map(str::to_owned), watch: None };
        anstream::adapter::strip_str(&table().arranged(&view).unwrap().into_text()).to_string()
    }

    #[test]
    fn columns_are_aligned() {
        assert_eq!(
            shown(&[], None),
            "NAME    REACHED BY  SINCE\nzürich  tcp         10\nbern    udp         9\nb2      -           -\n"
        );
    }

    #[test]
    fn column_width_is_capped() {
        let mut table = Table::new(&["NAME", "STATE"]);
        table.row(["ü".repeat(1_000_000), "alive".to_owned()]);
        (0..100).for_each(|_| table.row(["b".to_owned(), "alive".to_owned()]));
        assert!(table.into_text().chars().count() < 200 * MAX_CELL_CHARS);
    }

    #[test]
    fn rows_are_filtered_and_sorted_by_any_column() {
        assert_eq!(shown(&["reached-by=UDP"], None), "NAME  REACHED BY  SINCE\nbern  udp         9\n");
        assert_eq!(shown(&["reached by=!-", "name=z"], None), "NAME    REACHED BY  SINCE\nzürich  tcp         10\n");
        let order = |sort| {
            let text = shown(&[], Some(sort));
            text.lines().skip(1).filter_map(|line| Some(line.split(' ').next()?.to_owned())).collect::<Vec<_>>()
        };
        assert_eq!(order("since"), ["bern", "zürich", "b2"]);
        assert_eq!(order("-since"), ["b2", "zürich", "bern"]);
        let view = View { sort: Some("age".to_owned()), ..View::default() };
        assert!(table().arranged(&view).is_err_and(|error| error.to_string().contains("name, reached-by, since")));
    }
}
