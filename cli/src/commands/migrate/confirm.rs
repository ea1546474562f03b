//! Asks the operator to confirm a step that cannot be undone.

use std::io::{self, BufRead, IsTerminal as _};

use anyhow::Context as _;

use crate::output::log::print_stderr;

/// Returns whether an operator can answer. Scripts are never asked.
pub(crate) fn is_interactive() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Prints the warning about `step`, and fails unless the next line of `input` is `yes`.
pub(crate) fn confirm(step: &str, warning: &str, mut input: impl BufRead) -> anyhow::Result<()> {
    print_stderr(&format!("{warning} Type `yes` to continue:"));
    let mut response = String::new();
    input.read_line(&mut response).context("cannot read the confirmation")?;
    anyhow::ensure!(
        response.trim().eq_ignore_ascii_case("yes"),
        "nothing was changed: {step} was not confirmed. Use --yes to skip the question"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_yes_confirms() {
        for (response, confirms) in [("yes\n", true), (" YES\r\n", true), ("\n", false), ("no\n", false), ("", false)] {
            assert_eq!(confirm("the seal", "", response.as_bytes()).is_ok(), confirms, "{response:?}");
        }
    }
}
