//! Requests of Redis clients with their expected replies, as text in the format of [`crate::resp::script`].

use std::fmt::Display;
use std::fs;
use std::path::Path;

pub const OK: &str = "+OK\r\n";

const CONNECT: &str = "connect 2\n";

/// The lines that begin the parts of a stored script.
const CONTENT: &str = "# content: holds at the first start, and again after the undo\n";
const CHANGE: &str = "# change: follows at the first start\n";
const UNDO: &str = "# undo: begins the second start\n";

pub fn integer(number: impl Display) -> String {
    format!(":{number}\r\n")
}

pub fn bulk(text: impl Display) -> String {
    let text = text.to_string();
    format!("${}\r\n{text}\r\n", text.len())
}

/// An array of encoded replies.
pub fn array(replies: impl IntoIterator<Item = String>) -> String {
    let replies: Vec<String> = replies.into_iter().collect();
    format!("*{}\r\n{}", replies.len(), replies.concat())
}

/// An array of strings.
pub fn strings(texts: impl IntoIterator<Item = impl Display>) -> String {
    array(texts.into_iter().map(bulk))
}

/// Requests and replies. The first connection is open before the first line.
#[derive(Clone, Default)]
pub struct Script(String);

impl Script {
    /// Adds a request that must get exactly `reply`.
    pub fn ask(&mut self, request: impl Display, reply: impl AsRef<str>) -> &mut Script {
        self.ask_marked(request, "<", reply)
    }

    /// Adds a request whose reply is compared as `mark` says.
    pub fn ask_marked(
        &mut self,
        request: impl Display,
        mark: &str,
        reply: impl AsRef<str>,
    ) -> &mut Script {
        let reply = reply.as_ref().as_bytes().escape_ascii();
        self.0 += &format!("> {request}\n{mark} {reply}\n");
        self
    }

    /// Sends the following requests over a new connection.
    pub fn connect(&mut self) -> &mut Script {
        self.0 += CONNECT;
        self
    }

    /// Makes every connection in the script so far begin with `AUTH password`.
    pub fn log_in(&mut self, password: &str) {
        let login = Script::default().ask(format!("AUTH {password}"), OK).0.clone();
        self.0 = login.clone() + &self.0.replace(CONNECT, &format!("{CONNECT}{login}"));
    }

    /// The script with a line that opens the first connection.
    pub fn text(&self) -> String {
        format!("{CONNECT}{}", self.0)
    }
}

/// The replies that a node must give on a stored directory. The undo script reverts the change
/// script, so that the expected content is stored only once.
#[derive(Clone, Default)]
pub struct Expected {
    /// Reads of all that was written.
    pub content: Script,
    /// Writes of the version that opens the directory.
    pub change: Script,
    /// Writes whose replies show that the change has survived a restart.
    pub undo: Script,
}

impl Expected {
    pub fn write(&self, file: &Path) {
        let Expected { content, change, undo } = self;
        let parts = [CONTENT, &content.text(), CHANGE, &change.text(), UNDO, &undo.text()];
        fs::write(file, parts.concat()).unwrap();
    }

    pub fn read(file: &Path) -> Expected {
        let text = fs::read_to_string(file).unwrap();
        let (content, rest) = text.strip_prefix(CONTENT).unwrap().split_once(CHANGE).unwrap();
        let (change, undo) = rest.split_once(UNDO).unwrap();
        let [content, change, undo] = [content, change, undo].map(|part| Script(part.to_owned()));
        Expected { content, change, undo }
    }
}
