//! A headless Chromium, driven by WebDriver. `chromedriver` must be on the `PATH`, and finds the browser.

use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::kit::{Process, eventually, free_addresses, http, port_of};

/// Chromium's flags. Most of them keep it from contacting its vendor's hosts.
const FLAGS: [&str; 8] = [
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--hide-scrollbars",
];

/// A browser with one tab. Ended when dropped.
pub struct Browser {
    address: String,
    session: String,
    _driver: Process,
}

impl Browser {
    /// Starts the browser, with the new folder `profile` for its data.
    pub fn start(profile: &Path) -> Browser {
        let [address] = free_addresses();
        let port = format!("--port={}", port_of(&address));
        let mut command = Command::new("chromedriver");
        let found = command.stdin(Stdio::null()).arg("--version").output();
        found.expect("install chromium and chromedriver (Debian: chromium-driver)");
        let mut driver = Process::start(Command::new("chromedriver").arg(port));
        driver.await_line(|line| line.contains("started successfully").then_some(()));

        let mut flags = FLAGS.map(str::to_owned).to_vec();
        flags.push(format!("--user-data-dir={}", profile.display()));
        if rustix::process::geteuid().is_root() {
            flags.push("--no-sandbox".to_owned());
        }
        let wanted = json!({ "capabilities": { "alwaysMatch": {
            "goog:chromeOptions": { "args": flags, "prefs": {
                // The default start page, a new tab, would contact a search engine.
                "session": { "restore_on_startup": 4, "startup_urls": ["about:blank"] },
            }},
            "goog:loggingPrefs": { "browser": "ALL", "performance": "ALL" },
        }}});
        let opened = ask(&address, "POST /session", &wanted).unwrap();
        let session = opened["sessionId"].as_str().unwrap_or_else(|| panic!("{opened}")).to_owned();
        Browser { address, session, _driver: driver }
    }

    /// Sends a command of WebDriver.
    pub fn command(&self, name: &str, body: &Value) -> Value {
        let request = format!("POST /session/{}/{name}", self.session);
        let value = ask(&self.address, &request, body).unwrap();
        assert!(value.get("error").is_none(), "{name} {body}: {}", value["message"]);
        value
    }

    /// Sends a command of Chromium's own protocol.
    pub fn devtools(&self, name: &str, parameters: &Value) -> Value {
        self.command("goog/cdp/execute", &json!({ "cmd": name, "params": parameters }))
    }

    pub fn open(&self, url: &str) {
        self.command("url", &json!({ "url": url }));
    }

    /// The value of a JavaScript expression, or of its promise. `$` finds an element.
    pub fn evaluate(&self, expression: &str) -> Value {
        let script = format!("const $ = (it) => document.querySelector(it); return {expression};");
        self.command("execute/sync", &json!({ "script": script, "args": [] }))
    }

    /// Polls until a JavaScript expression is true.
    pub fn await_true(&self, expression: &str) {
        eventually(expression, || {
            if self.evaluate(expression) == true {
                Ok(())
            } else {
                Err(self.evaluate("document.body.innerText"))
            }
        });
    }

    /// Polls until the visible text of an element contains `words`.
    pub fn await_text(&self, selector: &str, words: &str) {
        let (element, words) = (format!("$({})", json!(selector)), json!(words));
        self.await_true(&format!(
            "{element}?.checkVisibility() && {element}.innerText.includes({words})"
        ));
    }

    /// Presses and releases the key of each character.
    pub fn press(&self, keys: &str) {
        let strokes = keys
            .chars()
            .flat_map(|key| ["keyDown", "keyUp"].map(|kind| json!({ "type": kind, "value": key })));
        let strokes: Vec<Value> = strokes.collect();
        let keyboard = json!({ "type": "key", "id": "keyboard", "actions": strokes });
        self.command("actions", &json!({ "actions": [keyboard] }));
    }

    pub fn resize(&self, width: u32, height: u32) {
        let screen = json!({
            "width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 600,
        });
        self.devtools("Emulation.setDeviceMetricsOverride", &screen);
    }

    /// Errors and warnings of the page since the last call, also those about its content security policy.
    pub fn errors(&self) -> Vec<Value> {
        let is_error = |entry: &Value| entry["level"] == "SEVERE" || entry["level"] == "WARNING";
        self.log("browser").into_iter().filter(is_error).collect()
    }

    /// The addresses that the page has requested since the last call.
    pub fn requests(&self) -> Vec<String> {
        let url = |entry: Value| {
            let event: Value = serde_json::from_str(entry["message"].as_str()?).ok()?;
            Some(event["message"]["params"]["request"]["url"].as_str()?.to_owned())
        };
        self.log("performance").into_iter().filter_map(url).collect()
    }

    /// Saves `{name}.png` if `SCREENSHOTS` names a folder.
    pub fn save_screenshot(&self, name: &str) {
        let Some(folder) = std::env::var_os("SCREENSHOTS") else { return };
        let shot = self.devtools("Page.captureScreenshot", &json!({}));
        let image = STANDARD.decode(shot["data"].as_str().unwrap()).unwrap();
        std::fs::create_dir_all(&folder).unwrap();
        std::fs::write(Path::new(&folder).join(format!("{name}.png")), image).unwrap();
    }

    fn log(&self, kind: &str) -> Vec<Value> {
        serde_json::from_value(self.command("se/log", &json!({ "type": kind }))).unwrap()
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let request = format!("POST /session/{}/se/log", self.session);
            eprintln!("{:?}", ask(&self.address, &request, &json!({ "type": "browser" })));
        }
        // The browser would outlive a driver that is only killed.
        let _ = ask(&self.address, &format!("DELETE /session/{}", self.session), &json!({}));
    }
}

fn ask(address: &str, request: &str, body: &Value) -> io::Result<Value> {
    let response = http::request(address, request, &[], &body.to_string())?;
    Ok(serde_json::from_slice::<Value>(&response.body)?["value"].take())
}
