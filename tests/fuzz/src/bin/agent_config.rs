#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| weft_fuzz::config::agent_config(bytes));
weft_fuzz::structured!(json);
