//! Types and clicks in a real browser, through Playwright in `interop/browser/look.cjs`.
//!
//! Each call blocks, so the test needs a runtime with worker threads. A call waits up to 30 s for its element. A failed
//! call fails the test, and so does an error in a page's console.

use std::cell::RefCell;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{ChildStdout, Stdio};

use annulus::http::Server;
use annulus_testkit::child_process::ChildGuard;
use annulus_testkit::cluster::fleet::Fleet;
use annulus_testkit::servers::browser::Browser;
use serde_json::{Value, json};

/// Serves each node with the built-in server and its own settings, while it runs. Returns the URLs.
pub(crate) async fn serve_all(fleet: &Fleet) -> Vec<String> {
    let mut urls = Vec::new();
    for node in &fleet.nodes {
        let mut config = node.config().http.clone();
        config.listen = "127.0.0.1:0".to_owned();
        let server = Server::from_config(&config).await.unwrap().unwrap();
        let scheme = if config.tls_cert_path.is_empty() { "http" } else { "https" };
        urls.push(format!("{scheme}://{}", server.local_addr()));
        let closed = node.clone();
        tokio::spawn(server.run(node.clone(), async move { drop(closed.closed().await) }));
    }
    urls
}

/// A browser window, whose tabs share their cookies and clock.
pub(crate) struct Window {
    script: ChildGuard,
    output: RefCell<BufReader<ChildStdout>>,
}

impl Window {
    /// Starts a browser. Reports a skip and returns `None` if there is none.
    pub(crate) fn start() -> Option<Self> {
        Self::with(json!({}))
    }

    /// Like [`Window::start`], with the options of Playwright's `newContext`.
    pub(crate) fn with(options: Value) -> Option<Self> {
        let mut command = Browser::find()?.script("look.cjs", json!({ "drive": options }));
        let mut script = ChildGuard::from(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
        let output = RefCell::new(BufReader::new(script.stdout.take().unwrap()));
        Some(Self { script, output })
    }

    /// Opens a tab in which every request must succeed.
    #[track_caller]
    pub(crate) fn open(&self, url: &str) -> Tab<'_> {
        Tab { window: self, number: self.send(json!({ "method": "open", "args": [url, false] })) }
    }

    /// Opens a tab that may get error statuses.
    #[track_caller]
    pub(crate) fn open_with_errors(&self, url: &str) -> Tab<'_> {
        Tab { window: self, number: self.send(json!({ "method": "open", "args": [url, true] })) }
    }

    pub(crate) fn cookies(&self) -> Vec<Value> {
        serde_json::from_value(self.send(json!({ "method": "cookies", "args": [] }))).unwrap()
    }

    #[track_caller]
    fn send(&self, call: Value) -> Value {
        writeln!(self.script.stdin.as_ref().unwrap(), "{call}").unwrap();
        let mut line = String::new();
        self.output.borrow_mut().read_line(&mut line).unwrap();
        let Ok(result) = serde_json::from_str(&line) else { panic!("{call}: {line}") };
        result
    }
}

impl Drop for Window {
    fn drop(&mut self) {
        // This closes the script's input, and the script then closes the browser.
        drop(self.script.wait());
    }
}

/// A tab. Its methods take Playwright's selectors, and use the first element that matches.
pub(crate) struct Tab<'a> {
    window: &'a Window,
    number: Value,
}

impl Tab<'_> {
    /// Calls a method of Playwright's `Page`, such as `keyboard.press`.
    #[track_caller]
    pub(crate) fn call(&self, method: &str, args: Value) -> Value {
        self.call_on("", method, args)
    }

    /// Calls a method of Playwright's `Locator`.
    #[track_caller]
    pub(crate) fn call_on(&self, selector: &str, method: &str, args: Value) -> Value {
        self.window.send(json!({ "tab": self.number, "selector": selector, "method": method, "args": args }))
    }

    #[track_caller]
    pub(crate) fn evaluate(&self, expression: &str) -> Value {
        self.call("evaluate", json!([expression]))
    }

    #[track_caller]
    pub(crate) fn go_to(&self, url: &str) {
        self.call("goto", json!([url]));
    }

    #[track_caller]
    pub(crate) fn click(&self, selector: &str) {
        self.call_on(selector, "click", json!([]));
    }

    /// Clicks the button with this label.
    #[track_caller]
    pub(crate) fn press(&self, label: &str) {
        self.click(&format!("button:text-is({label:?})"));
    }

    /// Replaces the content of the field with this name.
    #[track_caller]
    pub(crate) fn fill(&self, field: &str, text: &str) {
        self.call_on(&format!("[name={field}]"), "fill", json!([text]));
    }

    /// Returns the content of the field with this name.
    #[track_caller]
    pub(crate) fn input(&self, field: &str) -> Value {
        self.call_on(&format!("[name={field}]"), "inputValue", json!([]))
    }

    #[track_caller]
    pub(crate) fn text(&self, selector: &str) -> String {
        self.call_on(selector, "textContent", json!([])).as_str().unwrap().to_owned()
    }

    /// Returns the number of elements that match a CSS selector now.
    #[track_caller]
    pub(crate) fn count(&self, selector: &str) -> Value {
        self.evaluate(&format!("document.querySelectorAll({selector:?}).length"))
    }

    /// Waits until an element is visible and contains the text.
    #[track_caller]
    pub(crate) fn see(&self, selector: &str, text: &str) {
        self.call_on(&format!("{selector}:has-text({text:?})"), "waitFor", json!([]));
    }

    /// Waits until the page has applied an update, and checks that it is live.
    #[track_caller]
    pub(crate) fn wait_for_update(&self) {
        let before = self.text("footer time");
        self.see(&format!("footer time:not(:text-is({before:?}))"), "UTC");
        assert_eq!(self.text("#live"), "· live");
        assert_eq!(self.count("#stale[hidden]"), 1);
    }

    /// Checks that the page is accessible and fits a phone. The window needs the option `bypassCSP`.
    #[track_caller]
    pub(crate) fn inspect(&self) {
        self.window.send(json!({ "method": "inspect", "args": [self.number] }));
    }
}
