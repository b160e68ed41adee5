//! Drives headless Chromium over the WebDriver protocol. The tests of the models' Explorer use it too.

use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;
use std::time::Duration;
use std::{env, fs};

use serde_json::{Value, json};

use super::guard::Guard;
use super::http::{JSON, try_http};
use super::programs::{has, program};

/// How long a page may take to reach a state.
pub(crate) const PAGE_TIMEOUT: Duration = Duration::from_secs(60);

/// A browser with one page. Dropping it ends the browser and its driver.
pub(crate) struct Browser {
    _driver: Guard,
    port: u16,
    session: String,
}

impl Browser {
    /// Starts the browser. Skips the test if it is not installed.
    pub(crate) fn start() -> Option<Browser> {
        if !has("chromedriver") {
            return None;
        }
        let mut driver = Guard::spawn(program("chromedriver").arg("--port=0").stdout(Stdio::piped()));
        let output = BufReader::new(driver.0.stdout.take().expect("the output is piped"));
        // "ChromeDriver was started successfully on port 40001."
        let port = output.lines().map_while(Result::ok).find_map(|line| {
            let (_, port) = line.split_once("successfully on port ")?;
            port.trim_end_matches('.').parse().ok()
        });
        let port = port.expect("the driver says where it listens");
        let arguments = [
            "--headless",
            // A click could miss an element that is moving.
            "--force-prefers-reduced-motion",
            "--no-sandbox",
            "--disable-gpu",
            "--disable-quic",
            "--no-first-run",
            "--disable-background-networking",
            "--disable-component-update",
            "--disable-sync",
            "--window-size=1400,1100",
        ];
        let wanted = json!({ "capabilities": { "alwaysMatch": {
            "goog:chromeOptions": { "args": arguments },
            "timeouts": { "script": PAGE_TIMEOUT.as_millis() },
        } } });
        let (status, body) =
            ask_driver(port, "POST /session", &wanted.to_string()).expect("the driver responds");
        assert_eq!(status, 200, "{body}");
        let answer: Value = serde_json::from_str(&body).expect("the text is JSON");
        let session =
            answer["value"]["sessionId"].as_str().expect("the response has a session id").to_owned();
        Some(Browser { _driver: driver, port, session })
    }

    fn ask(&self, method: &str, what: &str, body: &Value) -> Result<Value, String> {
        let path = format!("/session/{}/{what}", self.session);
        let body = if method == "GET" { String::new() } else { body.to_string() };
        let (status, answer) =
            ask_driver(self.port, &format!("{method} {path}"), &body).expect("the driver answers");
        if status != 200 {
            return Err(format!("{what}: {answer}"));
        }
        Ok(serde_json::from_str::<Value>(&answer).expect("the text is JSON")["value"].take())
    }

    /// Sends a WebDriver command that must succeed, and returns its value.
    pub(crate) fn call(&self, method: &str, what: &str, body: &Value) -> Value {
        self.ask(method, what, body).unwrap_or_else(|error| panic!("{error}"))
    }

    /// Loads a page, or returns why the browser could not.
    pub(crate) fn try_open(&self, url: &str) -> Result<(), String> {
        self.ask("POST", "url", &json!({ "url": url }))?;
        // For some failures the driver reports success, and the browser shows its own error page.
        if self.run("return location.protocol") == "chrome-error:" {
            return Err(self.run("return document.body.innerText").to_string());
        }
        Ok(())
    }

    #[track_caller]
    pub(crate) fn open(&self, url: &str) {
        if let Err(error) = self.try_open(url) {
            panic!("cannot open {url}: {error}");
        }
    }

    /// Runs a script in the page, and returns its value.
    pub(crate) fn run(&self, script: &str) -> Value {
        self.call("POST", "execute/sync", &json!({ "script": script, "args": [] }))
    }

    /// Waits until an expression is true. The page evaluates it after every change.
    pub(crate) fn await_true(&self, expression: &str) {
        let script = format!(
            "const done = arguments[0];
             const look = () => {{ if ({expression}) {{ observer.disconnect(); done(true); }} }};
             const observer = new MutationObserver(look);
             observer.observe(document, {{ subtree: true, childList: true, characterData: true, attributes: true }});
             look();"
        );
        let outcome = self.ask("POST", "execute/async", &json!({ "script": script, "args": [] }));
        if let Err(error) = outcome {
            let seen = self.run("return document.body.innerText");
            panic!("never `{expression}`, {error}; the page shows:\n{}", seen.as_str().unwrap_or_default());
        }
    }

    /// Waits until the page shows this text.
    pub(crate) fn await_text(&self, wanted: &str) {
        self.await_true(&format!("document.body?.innerText.includes({})", json!(wanted)));
    }

    /// Clicks the first element that an XPath selects.
    pub(crate) fn click(&self, xpath: &str) {
        let found = self.call("POST", "element", &json!({ "using": "xpath", "value": xpath }));
        let element = found
            .as_object()
            .and_then(|object| object.values().next()?.as_str())
            .expect("the response has an element");
        self.call("POST", &format!("element/{element}/click"), &json!({}));
    }

    /// Saves a screenshot, if this environment variable names a file for it.
    pub(crate) fn take_picture(&self, variable: &str) {
        let Some(path) = env::var_os(variable) else { return };
        self.run("document.documentElement.style.scrollbarWidth = 'none'");
        self.await_true("document.getAnimations().length === 0");
        let picture = self.call("GET", "screenshot", &Value::Null);
        let file = fs::File::create(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        let decoder = program("base64").arg("--decode").stdin(Stdio::piped()).stdout(file).spawn();
        let mut decoder = decoder.unwrap_or_else(|error| panic!("base64: {error}"));
        let mut input = decoder.stdin.take().expect("the input is piped");
        input
            .write_all(picture.as_str().expect("the value is a string").as_bytes())
            .expect("the program reads its input");
        drop(input);
        assert!(decoder.wait().is_ok_and(|status| status.success()));
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Killing only the driver would leave the browser running.
        let _ = ask_driver(self.port, &format!("DELETE /session/{}", self.session), "");
    }
}

/// Returns the status and the body of the driver's response. The driver needs HTTP/1.1.
fn ask_driver(port: u16, request: &str, body: &str) -> Option<(u16, String)> {
    let response = try_http(port, &format!("{request} HTTP/1.1"), JSON, body)?;
    Some((response.status, response.text()))
}
