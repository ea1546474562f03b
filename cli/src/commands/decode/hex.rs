//! Parses hex: plain digits, or a dump with offsets as Wireshark, `tcpdump -x`, `xxd`, `od` and `hexdump -C` print it.

use anyhow::{Context, Result, bail, ensure};

/// Returns the bytes that the text describes.
pub(super) fn parse(text: &str) -> Result<Vec<u8>> {
    let lines = || text.lines().map(str::trim).filter(|line| !line.is_empty());
    let rows: Option<Vec<Row<'_>>> =
        lines().next().filter(|line| starts_dump(line)).and_then(|_| lines().map(Row::of).collect());
    match rows {
        Some(rows) if is_dump(&rows) => {
            parse_dump(&rows).context("cannot read the dump with offsets; pass only the bytes")
        }
        _ => plain(text),
    }
}

/// Parses pairs of hex digits, ignoring separators and `0x` prefixes.
fn plain(text: &str) -> Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(text.len() / 2);
    for word in text.split(|symbol: char| symbol.is_whitespace() || matches!(symbol, ',' | ':' | ';')) {
        let digits = word.strip_prefix("0x").or_else(|| word.strip_prefix("0X")).unwrap_or(word);
        let value = |symbol: char| symbol.to_digit(16).with_context(|| format!("{symbol:?} is not a hex digit"));
        let mut symbols = digits.chars();
        while let Some(high) = symbols.next() {
            let high = value(high)?;
            let low = symbols.next().with_context(|| format!("\"{digits:.20}\" has an odd number of digits"))?;
            bytes.push((high << 4 | value(low)?) as u8);
        }
    }
    Ok(bytes)
}

/// A line of a dump.
struct Row<'a> {
    /// The first word, which is `*` for omitted repetitions of the previous line.
    offset: &'a str,
    has_colon: bool,
    /// The hex columns, and the text column if there is one.
    rest: &'a str,
}

impl<'a> Row<'a> {
    fn of(line: &'a str) -> Option<Self> {
        let (word, rest) = line.split_once([' ', '\t']).unwrap_or((line, ""));
        let offset = word.trim_start_matches("0x").trim_end_matches(':');
        (offset == "*" || offset.len() >= 4 && is_hex(offset)).then(|| Self {
            offset,
            has_colon: word.ends_with(':'),
            rest: rest.trim_start(),
        })
    }

    fn first_word(&self) -> &'a str {
        self.rest.split_whitespace().next().unwrap_or_default()
    }

    /// Returns the bytes in the hex columns. The text column begins with `|` or `>`, or after a wider gap.
    fn bytes(&self) -> Result<Vec<u8>> {
        let mut columns = self.rest.split(['|', '>']).next().unwrap_or_default().split("  ");
        let mut bytes = plain(columns.next().unwrap_or_default())?;
        // `hexdump -C` and Wireshark leave a gap after eight single bytes.
        if bytes.len() == 8 && self.first_word().len() == 2 {
            let second =
                columns.next().filter(|half| half.trim_end().split(' ').all(|word| word.len() == 2 && is_hex(word)));
            bytes.extend(plain(second.unwrap_or_default())?);
        }
        Ok(bytes)
    }
}

fn is_hex(word: &str) -> bool {
    word.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn starts_dump(line: &str) -> bool {
    Row::of(line).is_some_and(|row| !row.rest.is_empty())
}

/// Returns whether the rows are a hex dump with offsets, rather than plain groups of digits. The first word of a line
/// is an offset if it ends with a colon, or if the line has several words and the first is wider than the second.
fn is_dump(rows: &[Row<'_>]) -> bool {
    let Some(first) = rows.first() else { return false };
    let is_wider = first.offset.len() > first.first_word().len();
    let is_aligned = first.offset.ends_with('0') && (rows.len() > 1 || first.offset.bytes().all(|digit| digit == b'0'));
    first.has_colon || is_wider && is_aligned
}

/// Joins the rows. Each offset must match the number of bytes before it, in hex or in octal as `od` prints it.
fn parse_dump(rows: &[Row<'_>]) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut start = None;
    for (line, row) in (1..).zip(rows) {
        ensure!(row.offset != "*", "line {line} omits repeated bytes; run od or hexdump with -v");
        if !row.has_colon && row.first_word().len() > 2 {
            bail!("line {line} has words whose byte order is unknown; use `od -Ax -tx1 -v` or `hexdump -Cv`");
        }
        let offsets = [16, 8, 10].map(|radix| usize::from_str_radix(row.offset, radix).ok());
        let start = *start.get_or_insert(offsets);
        let mut distances = offsets.iter().zip(start).filter_map(|(offset, start)| (*offset)?.checked_sub(start?));
        ensure!(
            distances.any(|distance| distance == bytes.len()),
            "line {line} has the offset {}, but {} bytes precede it",
            row.offset,
            bytes.len()
        );
        bytes.extend(row.bytes().with_context(|| format!("line {line}"))?);
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn plain_hex_may_have_separators_and_prefixes() {
        for text in [
            "08686921",
            "08 68 69 21\n",
            "0x08686921",
            "0x08, 0x68, 0x69, 0x21",
            "08:68:69:21",
            "0868\n6921\r\n",
            "0868 69 21",
        ] {
            assert_eq!(parse(text).unwrap(), b"\x08hi!", "{text}");
        }
        assert_eq!(parse("0000 0868\n0010 6921").unwrap(), b"\0\0\x08h\0\x10i!");
        assert_eq!(parse(" \n").unwrap(), b"");
        assert_eq!(parse("08 6g").unwrap_err().to_string(), "'g' is not a hex digit");
        assert_eq!(parse("08 686").unwrap_err().to_string(), "\"686\" has an odd number of digits");
        assert!(parse("ä").is_err());
    }

    #[test]
    fn offsets_and_text_columns_are_not_read_as_bytes() {
        let low = "30 31 32 33 34 35 36 37";
        let high = "38 39 61 62 63 64 65 66";
        let pairs = "3031 3233 3435 3637 3839 6162 6364 6566";
        for text in [
            format!("0000   {low} {high}   0123456789abcdef\n0010   61 62         ab\n"),
            format!("00000000  {low}  {high}   01234567 89abcdef\r\n00000010  61 62         ab\r\n"),
            format!("00000000  {low}  {high}  |0123456789abcdef|\n00000010  61 62      |ab|\n00000012\n"),
            format!("0000000 {low} {high}\n0000020 61 62\n0000022\n"),
            format!("00000000: {pairs}  0123456789abcdef\n00000010: 6162        ab\n"),
            format!("\t0x0020:  {pairs}\n\t0x0030:  6162\n"),
        ] {
            assert_eq!(parse(&text).unwrap(), b"0123456789abcdefab", "{text}");
        }
    }

    #[test]
    fn an_incomplete_or_ambiguous_dump_is_refused() {
        for (text, cause) in [
            ("0000 61 62\n0010 63\n", "2 bytes precede it"),
            ("000000 61 61\n*\n000006\n", "-v"),
            ("0000000 6261 6463\n0000004\n", "byte order"),
        ] {
            assert!(format!("{:#}", parse(text).unwrap_err()).contains(cause), "{text}");
        }
    }
}
