//! Entry point for libFuzzer; the target is `flotilla_fuzz::table_file`.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| flotilla_fuzz::table_file::run(input));
