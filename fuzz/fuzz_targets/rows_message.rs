#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| annulus_core::test_support::fuzz::rows_message(data));
