#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| weft_fuzz::identity::key_set(bytes));
weft_fuzz::structured!(json);
