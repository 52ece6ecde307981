//! The reader of backup files. The input is read as a file. Since few mutations keep a checksum right, it is also read as
//! the compressed contents of a block, and as the records in a whole file.

use flockmq::cli::read_backup;

const HEADER: &[u8] = b"FlockMQ backup\0\x01\0\0\0\0\0\0\0\0";
const MEMORY: u64 = 128 << 20;
/// So little that the records of a short input come near the limit.
const LITTLE_MEMORY: u64 = 10_000;

/// Reads the input in every role. It may be refused; if not, its records must survive being written again.
pub fn check(input: &[u8]) {
    read(input, MEMORY);
    read(&file_of([input.to_vec()]), MEMORY);
    let (front, back) = input.split_at(input.len() / 3);
    let records = read(&file_of([stored(input)]), MEMORY);
    assert_eq!(records, read(&file_of([stored(front), stored(back)]), MEMORY), "blocks may end anywhere");
    let cramped = read(&file_of([stored(input)]), LITTLE_MEMORY);
    assert!(cramped.is_none() || cramped == records, "a limit refuses a file, or changes nothing");
    if let Some(bytes) = &records {
        assert!(bytes.len() <= input.len(), "records do not grow");
        assert_eq!(read(&file_of([stored(bytes)]), MEMORY), records);
    }
}

/// Returns the records of a file, encoded again.
fn read(file: &[u8], memory: u64) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    for record in read_backup(file, memory).ok()? {
        record.encode(&mut bytes).expect("a record that was read can be written");
    }
    Some(bytes)
}

/// A file with these blocks, and with the right checksums.
fn file_of(blocks: impl IntoIterator<Item = Vec<u8>>) -> Vec<u8> {
    let (mut file, mut checksum) = (HEADER.to_vec(), crc32fast::Hasher::new());
    checksum.update(HEADER);
    for block in blocks.into_iter().chain([Vec::new()]) {
        let framed = [&(block.len() as u32).to_be_bytes()[..], &block].concat();
        checksum.update(&framed);
        file.extend(framed.into_iter().chain(checksum.clone().finalize().to_be_bytes()));
    }
    file
}

/// A Zstandard frame with one uncompressed block (RFC 8878, section 3.1.1).
fn stored(bytes: &[u8]) -> Vec<u8> {
    const MAGIC_AND_WINDOW_OF_128_KIB: [u8; 6] = [0x28, 0xB5, 0x2F, 0xFD, 0x00, 0x38];
    const LAST_BLOCK: u32 = 1;
    let header = ((bytes.len() as u32) << 3 | LAST_BLOCK).to_le_bytes();
    [&MAGIC_AND_WINDOW_OF_128_KIB[..], &header[..3], bytes].concat()
}
