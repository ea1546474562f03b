#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| annulus_core::test_support::fuzz::message_frame(data));
