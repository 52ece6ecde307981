//! The compression of snapshots. The first byte names the method, so each node may have its own setting.

use std::io::{self, Read};

use crate::settings::Compression;

/// Largest snapshot, enough for 30 million clients.
pub(super) const SNAPSHOT_BYTES_MAX: usize = 1 << 30;

pub(super) fn compress(method: Compression, bytes: &[u8]) -> io::Result<Vec<u8>> {
    let (tag, body) = match method {
        Compression::None => (0, bytes.to_vec()),
        Compression::Zstd => (1, zstd::encode_all(bytes, 1)?),
        Compression::Lz4 => (2, lz4_flex::block::compress_prepend_size(bytes)),
        #[cfg(feature = "raft")]
        Compression::Zlib => {
            let mut encoder = flate2::write::ZlibEncoder::new(Vec::new(), flate2::Compression::fast());
            io::Write::write_all(&mut encoder, bytes)?;
            (3, encoder.finish()?)
        }
        #[cfg(feature = "raft")]
        Compression::Snappy => (4, snap::raw::Encoder::new().compress_vec(bytes)?),
        #[cfg(not(feature = "raft"))]
        _ => return Err(io::ErrorKind::Unsupported.into()),
    };
    Ok([&[tag], &body[..]].concat())
}

/// Returns `None` for malformed bytes, and for contents above [`SNAPSHOT_BYTES_MAX`].
pub(super) fn decompress(bytes: &[u8]) -> Option<Vec<u8>> {
    let (tag, body) = bytes.split_first()?;
    let fits = |len: &usize| *len <= SNAPSHOT_BYTES_MAX;
    match tag {
        0 => Some(body.to_vec()),
        1 => read_all(zstd::Decoder::new(body).ok()?),
        2 => {
            let (len, block) = lz4_flex::block::uncompressed_size(body).ok().filter(|(len, _)| fits(len))?;
            lz4_flex::block::decompress(block, len).ok()
        }
        #[cfg(feature = "raft")]
        3 => read_all(flate2::read::ZlibDecoder::new(body)),
        #[cfg(feature = "raft")]
        4 => {
            snap::raw::decompress_len(body).ok().filter(fits)?;
            snap::raw::Decoder::new().decompress_vec(body).ok()
        }
        _ => None,
    }
}

fn read_all(reader: impl Read) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    let len = reader.take(SNAPSHOT_BYTES_MAX as u64 + 1).read_to_end(&mut bytes).ok()?;
    (len <= SNAPSHOT_BYTES_MAX).then_some(bytes)
}
