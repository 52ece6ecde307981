#![no_main]

use flockmq_fuzz::mosquitto;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| mosquitto::check(input));
