//! Tables that compare Annulus with dskit.

use serde_json::Value;

/// A row's title, JSON field and formatter.
pub type Row = (&'static str, &'static str, fn(f64) -> String);

/// Runs `rounds` rounds and returns the minimum of each figure, for Annulus and for dskit. A shared machine can be
/// twice as slow for seconds at a time, so the minimum best represents an idle machine.
///
/// # Errors
/// If a round fails.
pub fn in_rounds(rounds: usize, round: impl Fn() -> anyhow::Result<[Value; 2]>) -> anyhow::Result<[Value; 2]> {
    let all = (0..rounds.max(1)).map(|_| round()).collect::<anyhow::Result<Vec<_>>>()?;
    Ok([0, 1].map(|side| {
        let Some(first) = all[0][side].as_object() else { return Value::Null };
        let least = |name: &String| all.iter().filter_map(|round| round[side][name].as_f64()).reduce(f64::min);
        first.keys().map(|name| (name.clone(), least(name))).collect()
    }))
}

/// Prints a comparison table. Pass `Null` for an implementation that was not measured.
pub fn print(rows: &[Row], ours: &Value, dskit: &Value) {
    println!("| | Annulus | dskit | dskit : Annulus |\n|---|---|---|---|");
    for (what, figure, show) in rows {
        let [ours, theirs] = [ours, dskit].map(|side| side[figure].as_f64());
        let shown = |value: Option<f64>| value.map_or_else(|| "–".to_owned(), show);
        println!("| {what} | {} | {} | {} |", shown(ours), shown(theirs), ratio(ours, theirs));
    }
}

/// Formats the ratio of dskit to Annulus.
#[must_use]
pub fn ratio(ours: Option<f64>, dskit: Option<f64>) -> String {
    match (ours, dskit) {
        (Some(ours), Some(dskit)) if ours > 0.0 => digits(dskit / ours),
        _ => "–".to_owned(),
    }
}

/// Formats nanoseconds with a suitable unit.
#[must_use]
pub fn time(nanos: f64) -> String {
    match nanos {
        _ if nanos < 1e3 => format!("{} ns", digits(nanos)),
        _ if nanos < 1e6 => format!("{} µs", digits(nanos / 1e3)),
        _ => format!("{} ms", digits(nanos / 1e6)),
    }
}

/// Formats a figure to about three significant digits.
#[must_use]
pub fn digits(value: f64) -> String {
    match value {
        0.0 => "0".to_owned(),
        _ if value >= 100.0 => format!("{value:.0}"),
        _ if value >= 10.0 => format!("{value:.1}"),
        _ if value >= 0.1 => format!("{value:.2}"),
        _ => format!("{value:.3}"),
    }
}
