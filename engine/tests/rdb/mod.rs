//! Moving in from Redis: RDB files, `DUMP` and `RESTORE`.
//!
//! Real servers have saved the files in `files/`, by `save.sh`. The options and errors of `RESTORE` are in
//! `resp/scripts/dump.txt`.
#![cfg(feature = "server")]

mod contents;
mod damage;
mod import;
mod payloads;
mod resp_redis;
mod round_trips;

use crate::kit::{Client, Ended, Served, path_text, run_with};
use flotilla_redis::rdb::crc64;
use std::path::{Path, PathBuf};

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/rdb/files/{name}.rdb"))
}

/// Runs the commands from which the fixtures were saved.
fn fill(client: &mut Client) {
    for command in include_str!("files/commands.txt").lines().chain(["SELECT 0"]) {
        client.send_inline(command);
        let reply = client.text();
        assert!(!reply.starts_with('-'), "{command}: {reply}");
    }
}

fn run_import(served: &Served, file: &Path, flags: &[&str]) -> Ended {
    let address = served.address().to_string();
    run_with(&[&["import", path_text(file), "--addr", &address], flags].concat())
}

/// The parts, followed by their checksum.
fn with_checksum(parts: &[&[u8]]) -> Vec<u8> {
    let bytes = parts.concat();
    [&bytes[..], &crc64(0, &bytes).to_le_bytes()].concat()
}

/// The payload of a type number and a value.
fn payload(value: &[u8]) -> Vec<u8> {
    with_checksum(&[value, b"\x0c\0"])
}

/// A length in its widest encoding.
fn length(number: u64) -> Vec<u8> {
    [&[0x81][..], &number.to_be_bytes()].concat()
}

/// A compressed string of a little more than `bytes` bytes.
fn compressed(bytes: u64) -> Vec<u8> {
    let references = bytes / 264 + 1;
    let lengths = [length(2 + 3 * references), length(1 + 264 * references)].concat();
    [&[0xc3][..], &lengths, b"\0x", &b"\xe0\xff\0".repeat(references as usize)].concat()
}

fn dump(client: &mut Client, key: &[u8]) -> Vec<u8> {
    contents::ask(client, &[b"DUMP", key]).bytes().to_vec()
}

fn restore(client: &mut Client, key: &[u8], payload: &[u8]) -> String {
    client.send_words(&[&b"RESTORE"[..], key, b"0", payload, b"REPLACE"]);
    client.line()
}
