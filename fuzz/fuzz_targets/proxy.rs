#![no_main]

use flockmq_fuzz::transports;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| transports::proxy(input));
