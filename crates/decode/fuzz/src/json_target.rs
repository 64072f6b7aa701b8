//! Fuzzes the JSON parser.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| tidegate_decode_fuzz::check_json(data));
