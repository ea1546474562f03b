//! Tests of the compression layer: compatibility with Go in both directions, corrupt data, and oversized output.

#![allow(clippy::unwrap_used)]

use proptest::collection::vec;
use proptest::prelude::*;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::*;

/// Pairs of a text and the complete message that Go produces for it.
const LZW: [(&str, &str); 4] = [
    ("", "0982a4416c676f00a3427566a3000302"),
    ("a", "0982a4416c676f00a3427566a400c30404"),
    ("hello world", "0982a4416c676f00a3427566af00d19461c3e60d883b6fe4b0211310"),
    (
        "abababababababababababababababababababababababababababababababababababababababababababababababababab",
        "0982a4416c676f00a3427566b800c388114870a0c182080f2a4cc870a1c386101f4a8c1810",
    ),
];

fn lzw(plain: &[u8]) -> Vec<u8> {
    lzw::encode_unconditionally(plain)
}

fn decode_to(message: &[u8], max: usize) -> Result<Bytes, WireError> {
    decode(&message[1..], max, &mut Budget::stream()).map(|(plain, _)| plain)
}

#[test]
fn lzw_matches_go_byte_for_byte() {
    for (text, hex) in LZW {
        assert_eq!(hex::encode(write(0, &lzw(text.as_bytes()))), hex, "{text}");
        let decoded = decode_to(&hex::decode(hex).unwrap(), MAX_PACKET);
        match text {
            "" => assert_eq!(decoded, Err(WireError::Empty)),
            _ => assert_eq!(decoded.unwrap(), text.as_bytes()),
        }
    }
}

#[test]
fn data_is_compressed_only_when_that_makes_it_shorter() {
    let long = LZW[3].0.as_bytes();
    assert_eq!(hex::encode(encode(long, Compression::Lzw).unwrap()), LZW[3].1);
    assert!(encode(long, Compression::Snappy).unwrap().len() < long.len());
    assert_eq!(encode(long, Compression::None), None);
    for compression in [Compression::Lzw, Compression::Snappy] {
        assert_eq!(encode(b"hello world", compression), None);
        assert_eq!(encode(b"", compression), None);
        // Compare the shortest text that compression shrinks with a text that is one byte shorter.
        let gains = |len| encode(&vec![7; len], compression).is_some();
        let first = (0..200).find(|len| gains(*len)).unwrap();
        assert!(encode(&vec![7; first], compression).unwrap().len() < first);
    }
}

#[test]
fn an_unknown_algorithm_is_refused() {
    for algorithm in [2, 9, 255] {
        assert_eq!(decode_to(&write(algorithm, b"xx"), 100), Err(WireError::UnknownCompression(algorithm as u8)));
    }
    assert_eq!(decode_to(&write(256, b"xx"), 100), Err(WireError::OutOfRange { field: "Algo" }));
    assert_eq!(decode_to(&[9, 0x80], 100), Err(WireError::NotDecompressed), "missing data is LZW without an end code");
}

#[test]
fn lzw_ends_with_its_end_code() {
    let packed = lzw(b"hello world");
    for len in 0..packed.len() {
        let cut = decode_to(&write(0, &packed[..len]), 100);
        assert_eq!(cut, Err(WireError::NotDecompressed), "{len} of {}", packed.len());
    }
    let more = [&packed[..], b"anything"].concat();
    assert_eq!(decode_to(&write(0, &more), 100).unwrap(), b"hello world"[..], "bytes after the end code are ignored");
    assert_eq!(decode_to(&write(0, &[0xff; 50]), 100), Err(WireError::NotDecompressed), "undefined codes");
}

#[test]
fn the_output_stops_at_the_limit_and_not_before() {
    for len in [1, 4_095, 4_096, 4_097, 8_192, 100_000] {
        let plain = vec![7; len];
        for (algorithm, packed) in [(0, lzw(&plain)), (1, snap::raw::Encoder::new().compress_vec(&plain).unwrap())] {
            let message = write(algorithm, &packed);
            assert!(decode_to(&message, len).unwrap() == plain, "{algorithm} {len}");
            assert!(decode_to(&message, len + 1).unwrap() == plain, "{algorithm} {len}");
            let refused = decode_to(&message, len - 1).unwrap_err();
            assert_eq!(refused, too_long(len as u64, len - 1), "{algorithm} {len}");
        }
    }
}

#[test]
fn a_bomb_is_refused_at_the_limit_and_charged() {
    // A decompression bomb: just over 40 MiB of zeros, which compress to fit in one datagram.
    let plain = vec![0; (40 << 20) + 1];
    let bomb = write(0, &lzw(&plain));
    assert!(bomb.len() < 64 << 10, "{}", bomb.len());
    assert_eq!(decode_to(&bomb, MAX_PACKET), Err(too_long((MAX_PACKET + 1) as u64, MAX_PACKET)));
    assert_eq!(decode_to(&bomb, MAX_STREAM), Err(too_long((MAX_STREAM + 1) as u64, MAX_STREAM)));
    let fits = write(0, &lzw(&plain[1..]));
    assert_eq!(decode_to(&fits, MAX_STREAM).unwrap().len(), MAX_STREAM);
    // Decompressing this payload twice exceeds the budget of one stream.
    let mut budget = Budget::stream();
    decode(&fits[1..], MAX_STREAM, &mut budget).unwrap();
    let left = budget.bytes_left();
    assert_eq!(decode(&fits[1..], MAX_STREAM, &mut budget).unwrap_err(), too_long(left as u64 + 1, left));
}

#[test]
fn snappy_with_an_impossible_declared_length_is_rejected_before_allocating() {
    // A five-byte Snappy header that declares 4 GiB of output.
    let claim = write(1, b"\xff\xff\xff\xff\x0f");
    let error = decode_to(&claim, MAX_STREAM).unwrap_err();
    assert_eq!(error, too_long(u32::MAX.into(), 5 * SNAPPY_RATIO + SNAPPY_SLACK));
    assert_eq!(decode_to(&write(1, b"\xff\xff\xff\xff\xff\x01"), MAX_STREAM), Err(WireError::NotDecompressed));
    assert_eq!(decode_to(&write(1, b"\x00"), MAX_STREAM), Err(WireError::Empty));
    assert_eq!(decode_to(&write(1, b""), MAX_STREAM), Err(WireError::NotDecompressed), "missing length header");
    // This Snappy block declares 11 bytes of output but holds only 2.
    assert_eq!(decode_to(&write(1, b"\x0b\x04hi"), MAX_STREAM), Err(WireError::NotDecompressed));
}

#[test]
fn lzw_matches_weezl_until_the_dictionary_is_full() {
    let mut rng = SmallRng::seed_from_u64(1);
    for letters in [1, 2, 5, 256] {
        for len in (0..300).chain([3_000, 3_800]) {
            let plain: Vec<u8> = (0..len).map(|_| rng.random_range(0..letters) as u8).collect();
            let ours = lzw(&plain);
            assert!(
                ours == weezl::encode::Encoder::new(BitOrder::Lsb, 8).encode(&plain).unwrap(),
                "{len} of {letters}"
            );
            assert_eq!(lzw::encode(&plain), Some(ours).filter(|ours| ours.len() <= plain.len()), "{len} of {letters}");
        }
    }
}

/// On long input, the LZW library's encoder differs from Go's, and Annulus must match Go. The expected values are
/// checksums of Go's output.
#[test]
fn long_data_is_compressed_as_by_go() {
    let bits = std::iter::successors(Some(1_u32), |x| {
        let x = x ^ (x << 13);
        let x = x ^ (x >> 17);
        Some(x ^ (x << 5))
    });
    let plain: Vec<u8> = bits.skip(1).take(400_000).map(|x| (x >> 24) as u8 & 1).collect();
    for (len, sum) in
        [(60_000, 3_502_661_434), (99_880, 2_172_034_267), (200_577, 2_451_242_629), (399_977, 160_849_049)]
    {
        let packed = lzw(&plain[..len]);
        // FNV-1a.
        let found =
            packed.iter().fold(0x811C_9DC5, |sum: u32, byte| (sum ^ u32::from(*byte)).wrapping_mul(0x0100_0193));
        assert_eq!(found, sum, "{len} bytes");
        assert!(decode_to(&write(0, &packed), MAX_PACKET).unwrap() == plain[..len], "{len} bytes");
    }
    // Compression of incompressible data is abandoned early.
    let noise: Vec<u8> = (0..100_000_u32).map(|number| (number.wrapping_mul(0x9E37_79B1) >> 24) as u8).collect();
    let after_text = [&plain[..60_000], &noise].concat();
    assert!(
        lzw::encode(&after_text).is_some_and(|packed| packed.len() < after_text.len()) && lzw::encode(&plain).is_some()
    );
}

/// If the last string fills the dictionary, Go writes a clear code and then the end code.
#[test]
fn a_dictionary_that_is_full_at_the_end_is_cleared_as_in_go() {
    // No byte pair repeats, so each byte gets its own code.
    let steps = (1..64_u8).step_by(2).flat_map(|step| [step; 256]);
    let plain: Vec<u8> = steps.scan(0_u8, |at, step| Some(std::mem::replace(at, at.wrapping_add(step)))).collect();
    for (len, size, end) in [(3837, 5407, "056fc0080101"), (3838, 5410, "08a900100101"), (3839, 5411, "a90010c60202")] {
        let packed = lzw(&plain[..len]);
        assert_eq!((packed.len(), hex::encode(&packed[packed.len() - 6..])), (size, end.to_owned()), "{len}");
        assert_eq!(decode_to(&write(0, &packed), MAX_PACKET).unwrap(), plain[..len]);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn compression_round_trips(plain in vec(0..4u8, 1..20_000), snappy: bool) {
        let compression = if snappy { Compression::Snappy } else { Compression::Lzw };
        if let Some(message) = encode(&plain, compression) {
            prop_assert!(message.len() < plain.len());
            prop_assert_eq!(decode_to(&message, MAX_PACKET).unwrap(), plain);
        }
    }

    #[test]
    fn corrupted_data_never_panics_or_exceeds_the_limit(
        plain in vec(0..4u8, 1..2_000),
        algorithm in 0..2u32,
        at in any::<proptest::sample::Index>(),
        value: u8,
    ) {
        let mut packed = if algorithm == 0 { lzw(&plain) } else { snap::raw::Encoder::new().compress_vec(&plain).unwrap() };
        let at = at.index(packed.len());
        packed[at] = value;
        if let Ok(decoded) = decode_to(&write(algorithm, &packed), 10_000) {
            prop_assert!(!decoded.is_empty() && decoded.len() <= 10_000);
        }
    }

    #[test]
    fn random_data_never_panics_or_exceeds_the_limit(packed in vec(any::<u8>(), 0..500), algorithm in 0..3u32) {
        if let Ok(decoded) = decode_to(&write(algorithm, &packed), 10_000) {
            prop_assert!(!decoded.is_empty() && decoded.len() <= 10_000);
        }
    }
}
