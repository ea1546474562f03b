//! Raw snappy blocks, the format in which dskit stores values.

mod packer;

pub(crate) use self::packer::Packer;

/// Decompresses an untrusted block. Before allocating, rejects a block whose declared size exceeds `most` bytes, or is
/// larger than a block of this length could decompress to.
pub(crate) fn unpack(block: &[u8], most: usize) -> Result<Vec<u8>, String> {
    let declared = snap::raw::decompress_len(block).map_err(|error| format!("not a snappy block: {error}"))?;
    // Snappy expands 3 bytes to at most 64, so a larger declared size is invalid.
    let most = most.min(block.len().saturating_mul(22).saturating_add(16));
    if declared > most {
        return Err(format!(
            "a snappy block of {} bytes declares a size of {declared}, more than the limit of {most}",
            block.len()
        ));
    }
    snap::raw::Decoder::new().decompress_vec(block).map_err(|error| format!("damaged snappy block: {error}"))
}
