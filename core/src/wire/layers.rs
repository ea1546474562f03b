//! The layers that wrap a message: process tag, label, encryption, checksum, compression and compound.

pub mod compound;
pub mod compress;
pub mod crc;
pub mod crypt;
pub mod label;
pub(super) mod lzw;
pub mod tag;
