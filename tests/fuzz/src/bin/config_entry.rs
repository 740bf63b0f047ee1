#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| weft_fuzz::catalog::config_entry(bytes));
weft_fuzz::structured!(json);
