#![allow(clippy::unwrap_used)]

use crate::test_support::seeds::{assert_total, seeds};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

fn random_text(rng: &mut StdRng) -> String {
    let character = |rng: &mut StdRng| match rng.random_range(0..4) {
        0 => ['\n', '\r', '\t', ' '][rng.random_range(0..4)],
        1 => rng.random::<char>(),
        _ => rng.random_range('!'..='~'),
    };
    (0..rng.random_range(0..60)).map(|_| character(rng)).filter(|c| !['\0', BOM].contains(c)).collect()
}

fn utf16(text: &str, order: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(order).collect()
}

#[test]
fn every_supported_encoding_gives_the_same_text_up_to_the_limit() {
    for seed in seeds(0..2000) {
        let text = random_text(&mut StdRng::seed_from_u64(seed));
        let marked = format!("{BOM}{text}");
        let little = utf16(&marked, u16::to_le_bytes);
        let big = utf16(&marked, u16::to_be_bytes);
        for bytes in [text.as_bytes(), marked.as_bytes(), &little, &big] {
            let size = bytes.len() as u64;
            assert_eq!(read(bytes, size).unwrap(), text, "seed {seed}");
            assert_eq!(decode_pem(bytes).unwrap(), text, "seed {seed}");
            assert!(size == 0 || matches!(read(bytes, size - 1), Err(TextError::TooLarge(_))), "seed {seed}");
        }
    }
}

#[test]
fn arbitrary_bytes_are_refused_or_decoded_without_loss() {
    let marks: [&[u8]; 4] = [b"", b"\xef\xbb\xbf", b"\xff\xfe", b"\xfe\xff"];
    let mut accepted = 0;
    for seed in seeds(0..20_000) {
        let mut rng = StdRng::seed_from_u64(seed);
        let mark = rng.random_range(0..marks.len());
        let byte = |rng: &mut StdRng| b"\0\na{\xc3\xa9\xd8\xdc"[rng.random_range(0..8)];
        let body: Vec<u8> = (0..rng.random_range(0..8)).map(|_| byte(&mut rng)).collect();
        let bytes = [marks[mark], &body].concat();
        let Ok(text) = decode(&bytes) else { continue };
        let encoded = match mark {
            2 => utf16(&text, u16::to_le_bytes),
            3 => utf16(&text, u16::to_be_bytes),
            _ => text.as_bytes().to_vec(),
        };
        assert_eq!((encoded, text.contains('\0')), (body, false), "seed {seed}");
        accepted += 1;
    }
    assert_total!((2000..18_000).contains(&accepted), "{accepted}");
}

#[test]
fn a_refusal_names_the_cause() {
    let cases: [(&[u8], &str); 6] = [
        (b"a\nb\xe9\n", "line 2 is not UTF-8"),
        (b"a\n\nb\0\0", "line 3: contains a NUL"),
        (b"a\0b\0", "UTF-16 without a byte order mark"),
        (b"\0a\0b", "UTF-16 without a byte order mark"),
        (b"\xff\xfea\0b", "damaged UTF-16"),
        (b"\xff\xfe\0\0a\0\0\0", "UTF-32"),
    ];
    for (bytes, cause) in cases {
        let error = decode(bytes).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn pem_in_an_unsupported_encoding_is_refused_with_the_cause() {
    let error = decode_pem(&utf16("-----BEGIN\n", u16::to_le_bytes)).unwrap_err().to_string();
    assert!(error.contains("UTF-16 without a byte order mark"), "{error}");
    let error = decode_pem(b"\x30\x82\x01\x00").unwrap_err().to_string();
    assert!(error.contains("DER"), "{error}");
}

#[test]
fn an_endless_source_is_refused_at_the_limit() {
    let error = read(io::repeat(b'a'), 64 << 10).unwrap_err();
    assert_eq!(error.to_string(), "it is larger than the limit of 64 KiB");
}

#[test]
fn pem_may_have_foreign_comments_and_the_marks_of_concatenated_files() {
    let text = decode_pem(b"\xef\xbb\xbfcaf\xe9\n-----END\n\xef\xbb\xbf-----BEGIN\n").unwrap();
    assert_eq!(text, "caf\u{fffd}\n-----END\n-----BEGIN\n");
}
