//! Checks the rendered manual in a real browser.

#[cfg(feature = "slow")]
mod slow {
    use std::process::Command;

    use annulus_testkit::peers::fetched;
    use annulus_testkit::root;
    use annulus_testkit::servers::browser::Browser;
    use serde_json::json;

    fn assert_succeeds(mut command: Command) {
        let output = command.output().unwrap();
        let stdout = String::from_utf8_lossy(&output.stdout);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{command:?}: {}\n{stdout}\n{stderr}", output.status);
    }

    #[test]
    fn no_table_of_the_book_overflows_at_1280_pixels() {
        let Some(browser) = Browser::find() else { return };
        if ["mdbook", "lychee"].iter().any(|name| fetched(name, name).is_none()) {
            return;
        }
        assert_succeeds(Command::new(root().join("scripts/book")));
        assert_succeeds(
            browser.script("tables.cjs", json!({ "book": root().join("target/book/html"), "width": 1280 })),
        );
    }
}
