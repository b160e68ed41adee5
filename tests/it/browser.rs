//! Drives headless Chromium over the WebDriver protocol. The tests of the models' Explorer use it too.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Child, Stdio};
use std::time::Duration;

use serde_json::{Value, json};

use crate::programs::{has, program};

/// How long anything is waited for; nothing takes so long.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// A process that ends with the test.
pub(crate) struct Guest(pub(crate) Child);

impl Drop for Guest {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// One request, and its status and body. The driver speaks no older HTTP than 1.1, and the Explorer sends
/// pieces to whoever speaks that.
pub(crate) fn request(
    port: u16,
    version: &str,
    method: &str,
    path: &str,
    body: &str,
) -> Option<(u16, String)> {
    let mut stream = TcpStream::connect(("localhost", port)).ok()?;
    // Whoever is asked may be patient too.
    stream.set_read_timeout(Some(2 * PATIENCE)).expect("it is no zero");
    let length = body.len();
    write!(
        stream,
        "{method} {path} HTTP/{version}\r\nConnection: close\r\nHost: 127.0.0.1:{port}\r\nContent-Type: application/json\r\nContent-Length: {length}\r\n\r\n{body}"
    )
    .ok()?;
    let mut answer = Vec::new();
    let mut chunk = [0; 4096];
    // A server may keep the connection open beyond what it announced.
    loop {
        if let Some((head, rest)) = split(&answer)
            && announced(&head).is_some_and(|length| rest.len() >= length)
        {
            break;
        }
        match stream.read(&mut chunk) {
            Ok(0) | Err(_) => break,
            Ok(count) => answer.extend_from_slice(&chunk[..count]),
        }
    }
    let (head, rest) = split(&answer)?;
    let status = head.split_whitespace().nth(1)?.parse().ok()?;
    Some((status, String::from_utf8_lossy(rest).into_owned()))
}

fn split(answer: &[u8]) -> Option<(String, &[u8])> {
    let end = answer.windows(4).position(|window| window == b"\r\n\r\n")?;
    Some((String::from_utf8_lossy(&answer[..end]).into_owned(), &answer[end + 4..]))
}

fn announced(head: &str) -> Option<usize> {
    let field = head.lines().find_map(|line| {
        let (name, value) = line.split_once(':')?;
        name.eq_ignore_ascii_case("content-length").then_some(value)
    });
    field?.trim().parse().ok()
}

/// A browser with one page. It ends with the test.
pub(crate) struct Browser {
    _driver: Guest,
    port: u16,
    session: String,
}

impl Browser {
    /// Starts the browser. Skips the test if it is not installed.
    pub(crate) fn start() -> Option<Browser> {
        if !has("chromedriver") {
            return None;
        }
        let driver = program("chromedriver").arg("--port=0").stdout(Stdio::piped()).spawn();
        let mut driver = Guest(driver.expect("the driver starts"));
        let output = BufReader::new(driver.0.stdout.take().expect("it is piped"));
        // "ChromeDriver was started successfully on port 40001."
        let port = output.lines().map_while(Result::ok).find_map(|line| {
            let (_, port) = line.split_once("successfully on port ")?;
            port.trim_end_matches('.').parse().ok()
        });
        let port = port.expect("the driver says where it listens");
        let arguments = [
            "--headless",
            // What moves is not where it was when it is clicked.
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
            "timeouts": { "script": PATIENCE.as_millis() },
        } } });
        let (status, body) =
            request(port, "1.1", "POST", "/session", &wanted.to_string()).expect("it answers");
        assert_eq!(status, 200, "{body}");
        let answer: Value = serde_json::from_str(&body).expect("JSON");
        let session = answer["value"]["sessionId"].as_str().expect("a session").to_owned();
        Some(Browser { _driver: driver, port, session })
    }

    fn ask(&self, method: &str, what: &str, body: &Value) -> Result<Value, String> {
        let path = format!("/session/{}/{what}", self.session);
        let body = if method == "GET" { String::new() } else { body.to_string() };
        let (status, answer) = request(self.port, "1.1", method, &path, &body).expect("the driver answers");
        if status != 200 {
            return Err(format!("{what}: {answer}"));
        }
        Ok(serde_json::from_str::<Value>(&answer).expect("JSON")["value"].take())
    }

    /// A command of the protocol, and what it returns.
    pub(crate) fn call(&self, method: &str, what: &str, body: &Value) -> Value {
        self.ask(method, what, body).unwrap_or_else(|error| panic!("{error}"))
    }

    pub(crate) fn open(&self, url: &str) {
        self.call("POST", "url", &json!({ "url": url }));
    }

    /// What a script of the page returns.
    pub(crate) fn run(&self, script: &str) -> Value {
        self.call("POST", "execute/sync", &json!({ "script": script, "args": [] }))
    }

    /// Waits until an expression is true, which is looked at whenever the page changes.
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

    pub(crate) fn await_text(&self, wanted: &str) {
        self.await_true(&format!("document.body?.innerText.includes({})", json!(wanted)));
    }

    /// Clicks on what an XPath finds first.
    pub(crate) fn click(&self, xpath: &str) {
        let found = self.call("POST", "element", &json!({ "using": "xpath", "value": xpath }));
        let element =
            found.as_object().and_then(|object| object.values().next()?.as_str()).expect("an element");
        self.call("POST", &format!("element/{element}/click"), &json!({}));
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // The driver's own end would leave the browser behind.
        let _ = request(self.port, "1.1", "DELETE", &format!("/session/{}", self.session), "");
    }
}
