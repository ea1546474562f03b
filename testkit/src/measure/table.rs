//! The Markdown tables that benchmarks print, and that `scripts/performance` copies into `benches/README.md`.
//!
//! A table lies between the lines `<!-- table: NAME -->` and `<!-- /table -->`, both in a benchmark's output and in the
//! page. It carries its headline figures as lines `<!-- headline: NAME = TEXT -->`. The README and
//! `docs/performance.md` show such a figure as `<!-- figure: NAME -->TEXT<!-- /figure -->`, rounded to two significant
//! digits.

use std::process::Command;

/// A named table of results.
pub struct Table {
    name: String,
    heads: Vec<String>,
    label_columns: usize,
    rows: Vec<Vec<String>>,
    headlines: Vec<String>,
    /// The reason why the table must not replace the one in the page.
    incomplete: Option<String>,
}

impl Table {
    /// Creates a table. Its first column is aligned left, and the others right.
    pub fn new(name: &str, heads: impl IntoIterator<Item = impl ToString>) -> Self {
        Self {
            name: name.to_owned(),
            heads: heads.into_iter().map(|head| head.to_string()).collect(),
            label_columns: 1,
            rows: Vec::new(),
            headlines: Vec::new(),
            incomplete: cfg!(debug_assertions).then(|| "the build is not optimised".to_owned()),
        }
    }

    /// Like [`Table::new`], for counts and virtual times, which do not depend on how the benchmark was compiled.
    pub fn simulated(name: &str, heads: impl IntoIterator<Item = impl ToString>) -> Self {
        Self { incomplete: None, ..Self::new(name, heads) }
    }

    /// Aligns the first `count` columns left.
    #[must_use]
    pub const fn label_columns(mut self, count: usize) -> Self {
        self.label_columns = count;
        self
    }

    /// Adds a row, whose first cell is `label`.
    ///
    /// # Panics
    /// If the row and the table differ in their number of columns.
    pub fn row(&mut self, label: impl ToString, cells: impl IntoIterator<Item = String>) {
        let row: Vec<String> = std::iter::once(label.to_string()).chain(cells).collect();
        assert_eq!(row.len(), self.heads.len(), "the row {row:?} does not fit the table {}", self.name);
        self.rows.push(row);
    }

    /// Names a figure for the summaries. `cell` is the text of one of the table's cells; its range is left out.
    pub fn headline(&mut self, name: &str, cell: &str) {
        let median = cell.split_once(" (").map_or(cell, |(median, _)| median);
        self.headlines.push(format!("<!-- headline: {name} = {median} -->"));
    }

    /// Names the figure in the row `label` and the column `head`. Does nothing if the table has no such cell, as in a
    /// run with other sizes.
    pub fn headline_cell(&mut self, name: &str, label: &str, head: &str) {
        let row = self.rows.iter().find(|row| row[0] == label);
        let column = self.heads.iter().position(|other| other == head);
        if let Some(cell) = row.zip(column).map(|(row, column)| row[column].clone()) {
            self.headline(name, &cell);
        }
    }

    /// Keeps the table out of the page, for example because a peer is missing. It is still printed.
    pub fn incomplete(&mut self, reason: &str) {
        self.incomplete = Some(reason.to_owned());
    }

    /// Prints the table with a caption of `method`, the machine and the date. `method` is a phrase without a full
    /// stop, such as "Median (range) of 7 rounds".
    pub fn print(&self, method: &str) {
        let line = |cells: &[String]| println!("| {} |", cells.join(" | "));
        match &self.incomplete {
            None => println!("<!-- table: {} -->", self.name),
            Some(reason) => println!("<!-- incomplete table: {}: {reason} -->", self.name),
        }
        self.headlines.iter().for_each(|headline| println!("{headline}"));
        println!();
        line(&self.heads);
        let align = |column| if column < self.label_columns { "---|" } else { "--:|" };
        println!("|{}", (0..self.heads.len()).map(align).collect::<String>());
        self.rows.iter().for_each(|row| line(row));
        println!("\n*{method}. {}, {}.*\n<!-- /table -->\n", machine(), today());
    }
}

/// Returns the number of cores and the model of the processor.
fn machine() -> String {
    let info = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = info.lines().find_map(|line| line.strip_prefix("model name")?.split_once(':'));
    let model = model.map_or(std::env::consts::ARCH, |(_, model)| model).replace("(R)", "").replace("(TM)", "");
    let words: Vec<&str> = model.split_whitespace().filter(|word| !["CPU", "Processor", "@"].contains(word)).collect();
    format!("{} cores of {}", std::thread::available_parallelism().map_or(1, usize::from), words.join(" "))
}

fn today() -> String {
    let date = Command::new("date").args(["-u", "+%Y-%m-%d"]).output();
    date.map_or_else(|_| "date unknown".to_owned(), |date| String::from_utf8_lossy(&date.stdout).trim().to_owned())
}
