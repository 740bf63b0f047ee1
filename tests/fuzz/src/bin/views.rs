#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| weft_fuzz::views::views(bytes));
weft_fuzz::structured!(protobuf);
