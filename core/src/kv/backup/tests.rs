#![allow(clippy::unwrap_used)]

use proptest::prelude::*;

use super::*;

fn encode(records: &[Record]) -> String {
    let mut encoder = Encoder::default();
    let lines: String = records.iter().map(|record| encoder.record(record.clone())).collect();
    lines + &encoder.finish()
}

fn decode(bytes: &[u8], chunk_size: usize) -> Result<Vec<Record>, BackupError> {
    let mut decoder = Decoder::default();
    let mut records = Vec::new();
    for chunk in bytes.chunks(chunk_size) {
        records.extend(decoder.push(chunk)?);
    }
    decoder.finish().map(|_| records)
}

proptest! {
    #[test]
    fn records_survive_any_chunking_and_line_ending(fields: Vec<(String, Vec<u8>)>, chunk_size in 1..500_usize) {
        let record = |(key, value)| Record { key, codec: "a\n\"b".to_owned(), value };
        let records: Vec<Record> = fields.into_iter().take(chunk_size % 5).map(record).collect();
        let text = encode(&records);
        for text in [&text, text.trim_end(), &text.replace('\n', "\r\n")] {
            assert_eq!(decode(text.as_bytes(), chunk_size).unwrap(), records);
        }
    }
}

#[test]
fn every_truncation_and_flipped_bit_is_rejected() {
    let records = ["a", "b"].map(|key| Record { key: key.to_owned(), codec: "c".to_owned(), value: vec![1, 2] });
    let bytes = encode(&records).into_bytes();
    for at in 0..bytes.len() - 1 {
        assert!(matches!(decode(&bytes[..at], 64), Err(BackupError::Truncated(_) | BackupError::Foreign)), "{at}");
        for bit in 0..8 {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1 << bit;
            assert!(decode(&flipped, 64).is_err(), "byte {at}, bit {bit}");
        }
    }
}

#[test]
fn an_endless_line_is_rejected_at_the_limit() {
    let mut decoder = Decoder::default();
    assert_eq!(decoder.push(&vec![b' '; MAX_LINE]), Ok(Vec::new()));
    assert_eq!(decoder.push(b" "), Err(BackupError::Foreign));
}
