//! Backups, restores and exports whose connection, pipe or file ends early.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use flotilla::server::admin::get;

use super::transfer::{call, start};
use crate::kit::{Ended, Node, REQUEST_TIMEOUT, http, path_text, run_with};

/// The value of the second of three keys. Proxies cut a body behind it, which is the end of a row.
const MARK: &[u8] = b"the-middle";

fn three_keys(dir: &Path) -> Node {
    let node = start(&dir.join("source"), "1");
    assert_eq!(node.redis("MSET a first b the-middle c last"), "+OK\r\n");
    node
}

fn behind_mark(body: &[u8]) -> Option<usize> {
    body.windows(MARK.len()).position(|it| it == MARK).map(|at| at + MARK.len())
}

/// Starts a server that passes each connection to `serve`, and returns its address.
pub fn listen(serve: impl FnMut(TcpStream) + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || listener.incoming().flatten().for_each(serve));
    address
}

/// Reads an HTTP message: its head without the length and the empty line, and its body.
fn read_message(stream: &TcpStream) -> (String, Vec<u8>) {
    let (mut input, mut head, mut body) = (BufReader::new(stream), String::new(), Vec::new());
    for line in input.by_ref().lines().map(Result::unwrap).take_while(|it| !it.is_empty()) {
        match line.to_lowercase().strip_prefix("content-length: ") {
            Some(length) => body.resize(length.parse().unwrap(), 0),
            None => head += &format!("{line}\r\n"),
        }
    }
    input.read_exact(&mut body).unwrap();
    (head, body)
}

/// How a proxy tells where a body ends.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Framing {
    Length,
    /// The length of what is left of the body, as from a proxy that buffers.
    OwnLength,
    Chunks,
    Close,
}

/// A message with the first `kept` bytes of `body`.
fn framed(framing: Framing, head: &str, body: &[u8], kept: usize) -> Vec<u8> {
    let (length, end) = (body.len(), if kept == body.len() { "\r\n0\r\n\r\n" } else { "" });
    let (start, end) = match framing {
        Framing::Length => (format!("Content-Length: {length}\r\n\r\n"), ""),
        Framing::OwnLength => (format!("Content-Length: {kept}\r\n\r\n"), ""),
        Framing::Chunks => (format!("Transfer-Encoding: chunked\r\n\r\n{length:x}\r\n"), end),
        Framing::Close => ("\r\n".to_owned(), ""),
    };
    [head.as_bytes(), start.as_bytes(), &body[..kept], end.as_bytes()].concat()
}

/// Starts a proxy to the admin port. `alter` gets the bodies of both directions, and may return where to cut them.
fn proxy(
    node: &Node,
    framing: Framing,
    mut alter: impl FnMut(&mut Vec<u8>) -> Option<usize> + Send + 'static,
) -> String {
    let admin = node.admin.clone();
    listen(move |near| {
        let far = TcpStream::connect(&admin).unwrap();
        for (from, mut to, framing) in [(&near, &far, Framing::OwnLength), (&far, &near, framing)] {
            let (head, mut body) = read_message(from);
            let kept = alter(&mut body).unwrap_or(body.len());
            to.write_all(&framed(framing, &head, &body, kept)).unwrap();
        }
    })
}

fn back_up(admin: &str, file: &Path) -> Ended {
    let file = path_text(file);
    run_with(&["backup", "create", file, "--force", "--same-disk", "--admin-addr", admin])
}

#[test]
fn a_response_that_is_cut_anywhere_is_a_broken_connection() {
    let chunked = "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nTransfer-Encoding: Chunked\r\n\r\n\
                   2;a=b\r\nbo\r\n2\r\ndy\r\n0\r\n";
    for response in ["HTTP/1.0 200 OK\r\ncontent-LENGTH:4\r\n\r\nbody", chunked] {
        let mut lengths = (0..=response.len()).rev();
        let address = listen(move |mut stream| {
            read_message(&stream);
            stream.write_all(&response.as_bytes()[..lengths.next().unwrap()]).unwrap();
        });
        assert_eq!(get(&address, "/", REQUEST_TIMEOUT).unwrap().body, b"body");
        for _ in 0..response.len() {
            let error = get(&address, "/", REQUEST_TIMEOUT).unwrap_err();
            assert_eq!(error.kind(), std::io::ErrorKind::UnexpectedEof, "{error}");
        }
    }
}

#[test]
fn a_backup_has_all_keys_however_a_proxy_cuts_a_response() {
    use Framing::*;
    let dir = tempfile::tempdir().unwrap();
    let (node, file) = (three_keys(dir.path()), dir.path().join("backup"));
    let of_this_release = [Length, OwnLength, Chunks, Close].map(|it| (it, false));
    let of_earlier_release = [Length, Chunks, Close].map(|it| (it, true));
    for (framing, is_earlier) in of_this_release.into_iter().chain(of_earlier_release) {
        // First between two rows, then inside a row.
        let mut beyond = [0, 5].into_iter();
        let address = proxy(&node, framing, move |body| {
            if is_earlier && let Ok(text) = std::str::from_utf8(body) {
                *body = text.replace("states_digests", "unknown").into();
            }
            Some(behind_mark(body)? + beyond.next()?)
        });
        let ended = back_up(&address, &file);
        assert!(ended.stdout.contains(": 3 keys"), "{framing:?} {is_earlier}: {ended:?}");
    }

    let address = proxy(&node, OwnLength, |body| behind_mark(body));
    let ended = back_up(&address, Path::new("/dev/null"));
    assert_eq!(ended.code, Some(1), "{ended:?}");
    assert!(ended.stderr.contains("connection") && !ended.stderr.contains("damaged"), "{ended:?}");

    // Commands of earlier releases take all of the response for rows.
    let order = |json: &str| http::post_json(&node.admin, "/backup", json).unwrap();
    let backup = &order(r#"{"step":"begin"}"#).json()["backup"];
    let rows = order(&format!(r#"{{"step":"rows","backup":{backup},"shard":0,"since":0}}"#));
    assert!(rows.body.ends_with(b"last"));
}

#[test]
fn a_restore_repeats_an_upload_that_was_cut_or_altered() {
    let dir = tempfile::tempdir().unwrap();
    let (node, file) = (three_keys(dir.path()), dir.path().join("backup"));
    assert_eq!(back_up(&node.admin, &file).code, Some(0));
    let mut cuts = [false, true].into_iter();
    let address = proxy(&node, Framing::Length, move |body| {
        let (at, cuts) = (behind_mark(body)?, cuts.next()?);
        body[at - 1] ^= 1;
        cuts.then_some(at)
    });
    let file = path_text(&file);
    let ended = run_with(&["backup", "restore", file, "--prefix", "x", "--admin-addr", &address]);
    assert_eq!(ended.code, Some(0), "{ended:?}");
    let found = call(&node, &["scan", "--prefix", "x"]).stdout;
    assert_eq!(found, "xa\tfirst\nxb\tthe-middle\nxc\tlast\n");
}

#[test]
fn an_export_repeats_a_request_whose_reply_ends_inside_a_line() {
    let dir = tempfile::tempdir().unwrap();
    let node = three_keys(dir.path());
    let (resp, was_cut) = (node.resp.clone(), Arc::new(AtomicBool::new(false)));
    let has_cut = was_cut.clone();
    let address = listen(move |near| {
        let (far, has_cut) = (TcpStream::connect(&resp).unwrap(), has_cut.clone());
        let (mut from, mut to) = (near.try_clone().unwrap(), far.try_clone().unwrap());
        std::thread::spawn(move || std::io::copy(&mut from, &mut to));
        std::thread::spawn(move || {
            for line in BufReader::new(far).lines() {
                let line = line?;
                write!(&near, "{line}")?;
                if line == format!("${}", MARK.len()) && !has_cut.swap(true, SeqCst) {
                    break;
                }
                write!(&near, "\r\n")?;
            }
            near.shutdown(Shutdown::Both)
        });
    });
    let ended = run_with(&["export", "--db", "0", "--addr", &address]);
    assert_eq!((ended.code, ended.stdout.lines().count()), (Some(0), 3), "{ended:?}");
    assert!(was_cut.load(SeqCst));
}

fn import(node: &Node, lines: &str, more: &[&str]) -> Ended {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, lines).unwrap();
    call(node, &[&["import", path_text(file.path())], more].concat())
}

#[test]
fn the_output_of_a_failed_export_fails_the_import() {
    let dir = tempfile::tempdir().unwrap();
    let (node, file) = (three_keys(dir.path()), dir.path().join("backup"));
    assert_eq!(back_up(&node.admin, &file).code, Some(0));
    let bytes = std::fs::read(&file).unwrap();
    std::fs::write(&file, &bytes[..bytes.len() - 1]).unwrap();
    let exported = run_with(&["backup", "export", path_text(&file)]);
    assert_eq!(exported.code, Some(1), "{exported:?}");
    let ended = import(&node, &exported.stdout, &["--under", "x"]);
    assert!(ended.code == Some(1) && ended.stderr.contains("is cut off"), "{ended:?}");
    assert_eq!(node.redis("EXISTS xa xb xc"), ":3\r\n", "what could be read is stored");
}

#[test]
fn an_export_with_a_digest_is_accepted_only_whole() {
    let dir = tempfile::tempdir().unwrap();
    let (node, file) = (three_keys(dir.path()), dir.path().join("backup"));
    assert_eq!(back_up(&node.admin, &file).code, Some(0));
    let whole = call(&node, &["export", "--digest"]).stdout;
    assert_eq!(run_with(&["backup", "export", path_text(&file), "--digest"]).stdout, whole);
    assert_eq!(import(&node, &whole, &[]).stdout, "imported 3 keys\n");
    let none = call(&node, &["export", "--digest", "--prefix", "none"]).stdout;
    for good in [whole.replace('\n', "\r\n"), whole.repeat(2), none] {
        assert_eq!(import(&node, &good, &["--digest", "--prefix", "a"]).code, Some(0), "{good}");
    }
    let lines: Vec<&str> = whole.split_inclusive('\n').collect();
    let cut = (1..lines.len()).map(|kept| lines[..kept].concat());
    let without_one = lines.iter().map(|line| whole.replace(line, ""));
    let others = [whole.replace("last", "lost"), lines[..2].concat() + &whole];
    for bad in cut.chain(without_one).chain(others) {
        assert_eq!(import(&node, &bad, &[]).code, Some(1), "{bad}");
    }
    for plain in ["", lines[1]] {
        assert_eq!(import(&node, plain, &[]).code, Some(0));
        assert_eq!(import(&node, plain, &["--digest"]).code, Some(1));
    }
    let empty = import(&node, "", &["--digest"]);
    assert!(empty.stderr.contains("is empty, so it has no digest"), "{empty:?}");
}
