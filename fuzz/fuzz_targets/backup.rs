#![no_main]

use flockmq_fuzz::backup;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| backup::check(input));
