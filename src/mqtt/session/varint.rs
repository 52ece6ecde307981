//! Numbers of variable length, for the compact forms of message ids.

pub(super) fn put(bytes: &mut impl Extend<u8>, mut number: u64) {
    while 0x7f < number {
        bytes.extend([number as u8 | 0x80]);
        number >>= 7;
    }
    bytes.extend([number as u8]);
}

pub(super) fn take(bytes: &mut impl Iterator<Item = u8>) -> Option<u64> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = bytes.next()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(number);
        }
    }
    None
}

/// Zigzag encoding: maps small signed deltas to small unsigned numbers.
pub(super) fn zigzag(step: i64) -> u64 {
    (step << 1 ^ step >> (i64::BITS - 1)).cast_unsigned()
}

pub(super) fn unzigzag(number: u64) -> i64 {
    (number >> 1).cast_signed() ^ -(number & 1).cast_signed()
}
