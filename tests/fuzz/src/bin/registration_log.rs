#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let folder = tempfile::tempdir().expect("a temporary folder");
    weft_fuzz::registration_log::registration_log(bytes, folder.path());
});
weft_fuzz::structured!(json);
