#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| properties::config_struct(data));
