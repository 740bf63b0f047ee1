#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| weft_fuzz::raft_frames::frames(bytes));
weft_fuzz::structured!(protobuf);
