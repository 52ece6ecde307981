#![no_main]

use flockmq_fuzz::reload;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| reload::check(input));
