#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| weft_fuzz::config::definition(bytes));
weft_fuzz::structured!(json);
