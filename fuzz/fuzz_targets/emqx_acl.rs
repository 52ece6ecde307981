#![no_main]

#[path = "../src/emqx.rs"]
pub mod emqx;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| emqx::acl(input));
