//! Backups as shells, editors and terminals save them.

use std::io::Read as _;

use flate2::Compression;
use flate2::read::GzEncoder;

use super::application::with_types;
use super::single;

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut packed = Vec::new();
    GzEncoder::new(bytes, Compression::fast()).read_to_end(&mut packed).unwrap();
    packed
}

pub(super) fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
    format!("\u{feff}{text}").encode_utf16().flat_map(unit).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_is_read_in_its_saved_forms_without_a_temporary_directory() {
    let app = single(with_types).await;
    app.fill("first").await;
    let backup = app.export();
    let from_terminal = backup.replacen('\n', "\nexporting: 1 key\n", 2) + "exported 4 keys\n";

    for file in [
        format!("\u{feff}{backup}").into_bytes(),
        format!("\n{backup}\r\n \n ").into_bytes(),
        from_terminal.replace('\n', "\r\r\n").into_bytes(),
        utf16(&backup.replace('\n', "\r\n"), u16::to_le_bytes),
        gzip(backup.as_bytes()),
        gzip(&utf16(&backup, u16::to_be_bytes)),
    ] {
        app.pipe(&file, "kv import -", 0, &["4 unchanged"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_form_that_cannot_be_read_is_named() {
    let app = single(with_types).await;
    app.fill("first").await;
    let backup = app.export();
    let packed = gzip(backup.as_bytes());

    for (file, cause) in [
        (&packed[..packed.len() - 1], "gzip"),
        (&[0x28, 0xb5, 0x2f, 0xfd, 0], "zstd"),
        (&utf16(&backup, u16::to_le_bytes)[2..], "UTF-16 without a byte order mark"),
        (&utf16(&backup.replace('ü', "├╝"), u16::to_le_bytes), "encoding"),
        (format!("Defaulted container\n{backup}").as_bytes(), "line 1 has other output"),
        (format!("\u{1b}[0m{backup}").as_bytes(), "terminal"),
        (format!("{backup}Connection closed.").as_bytes(), "line 7 has other output"),
        (backup.replacen("codec", "coexporting: 1 key\ndec", 1).as_bytes(), "terminal"),
    ] {
        app.import(file, "", 1, &["nothing was imported", cause]);
    }
}
