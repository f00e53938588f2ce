//! Entry point for libFuzzer; the target is `flotilla_fuzz::rdb_values`.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| flotilla_fuzz::rdb_values::run(input));
