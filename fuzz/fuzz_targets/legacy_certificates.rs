#![no_main]

#[path = "../src/certificates.rs"]
pub mod certificates;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| certificates::legacy(input));
