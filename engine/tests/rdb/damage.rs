//! Files and payloads that are cut short, have changed bytes, or announce absurd sizes.

use super::contents::value;
use super::{fixture, length, payload, restore};
use crate::kit::Served;
use flotilla_redis::rdb::{Error, FileReader, Record};
use std::fs;

/// Ziplists, listpacks, and the additions of each dialect.
const FILES: [&str; 4] = ["redis-6.2", "redis-7.2", "redis-8.8-extras", "valkey-9.1-extras"];

/// The values of a file, each behind its type number.
fn values(file: &[u8]) -> Result<Vec<Vec<u8>>, Error> {
    let (mut reader, mut values) = (FileReader::open(file, 1 << 20)?, Vec::new());
    loop {
        match reader.record()? {
            Record::Key(key) => {
                let start = reader.position() as usize;
                reader.value::<Error>(&mut |_| Ok(()))?;
                let number = file[start.saturating_sub(key.name.len() + 2)];
                values.push([&[number], &file[start..reader.position() as usize]].concat());
            }
            Record::End { .. } => return Ok(values),
            _ => {}
        }
    }
}

/// Damages `bytes` in a way that depends only on `seed`.
fn damaged(bytes: &[u8], seed: u64) -> Vec<u8> {
    let random = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 24;
    let (mut bytes, at) = (bytes.to_vec(), (random >> 8) as usize % bytes.len());
    match seed % 5 {
        0 => bytes.truncate(at),
        1 => drop(bytes.splice(at..=at, length(1 << 60))),
        2 => bytes[at] ^= random as u8 | 1,
        _ => bytes[at] ^= 1 << (random % 8),
    }
    bytes
}

#[test]
fn all_damage_to_a_file_is_found() {
    for name in FILES {
        let sound = fs::read(fixture(name)).unwrap();
        values(&sound).unwrap();
        for seed in 0..300 {
            assert!(values(&damaged(&sound, seed)).is_err(), "{name}, seed {seed}");
        }
    }
}

#[test]
fn a_damaged_payload_with_a_right_checksum_is_refused_or_gives_a_readable_value() {
    let served = Served::in_memory(&[]);
    let (mut client, mut counts) = (served.client(), [0, 0]);
    let all = FILES.into_iter().flat_map(|name| values(&fs::read(fixture(name)).unwrap()).unwrap());
    let small: Vec<_> = all.filter(|value| (12..500).contains(&value.len())).collect();
    for seed in 0..600 {
        let reply = restore(
            &mut client,
            b"k",
            &payload(&damaged(&small[seed / 5 % small.len()], seed as u64)),
        );
        match reply.as_str() {
            "+OK" => drop(value(&mut client, b"k", &[])),
            "-ERR Bad data format" => {}
            _ => assert!(reply.contains("Flotilla cannot store"), "seed {seed}: {reply}"),
        }
        counts[usize::from(reply == "+OK")] += 1;
    }
    assert!(counts.iter().all(|count| *count > 50), "refused and accepted: {counts:?}");
    served.stop();
}

#[test]
fn absurd_payloads_are_refused_and_replace_nothing() {
    let served = Served::in_memory(&[]);
    let mut client = served.client();
    client.check("SET k old", "+OK\r\n");
    let (absurd, id) = (length(1 << 60), 1_u128.to_be_bytes());
    let mut all: Vec<_> = (0..=30).map(|number| [&[number][..], &absurd].concat()).collect();
    let group = b"\x0f\0\0\0\0\x01\x01g\0\0";
    let consumer = [&b"\x01c"[..], &[0; 8]].concat();
    all.extend([
        [&b"\0\xc3\x02"[..], &absurd, b"\0x"].concat(),
        [&b"\x05\x01\x01a"[..], &f64::NAN.to_le_bytes()].concat(),
        // An empty list, and repeated members, fields, groups and consumers.
        b"\x01\0".to_vec(),
        b"\x02\x02\x011\xc0\x01".to_vec(),
        b"\x03\x02\x01a\x011\x01a\x012".to_vec(),
        b"\x04\x02\x01a\0\x01a\0".to_vec(),
        b"\x0f\0\0\0\0\x02\x01g\0\0\0\0\x01g\0\0\0\0".to_vec(),
        [&group[..], b"\0\x02", &consumer, b"\0", &consumer, b"\0"].concat(),
        // A pending entry without a consumer, and one that only its consumer has.
        [&group[..], b"\x01", &id, &[0; 10]].concat(),
        [&group[..], b"\0\x01", &consumer, b"\x01", &id].concat(),
    ]);
    for value in all {
        assert_eq!(
            restore(&mut client, b"k", &payload(&value)),
            "-ERR Bad data format",
            "{}",
            value.escape_ascii()
        );
    }
    client.check("GET k", "$3\r\nold\r\n");
    served.stop();
}
