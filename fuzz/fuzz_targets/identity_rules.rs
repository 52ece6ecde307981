#![no_main]

#[path = "../src/identity.rs"]
pub mod identity;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| identity::rules(input));
