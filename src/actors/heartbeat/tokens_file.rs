//! The file that preserves an instance's tokens across restarts, in dskit's format: `{"tokens":[1,2,3]}`.

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::config::state_file;

/// Maximum file size, far above that of 4,096 decimal tokens.
const MAX_SIZE: u64 = 1 << 20;

#[derive(Serialize, Deserialize)]
struct TokensFile {
    tokens: Vec<u32>,
}

/// Returns the sorted tokens, or no tokens if the file does not exist. Fails if the file is unreadable or was [moved
/// aside](state_file::set_aside). Unless the error [may pass](state_file::may_pass), the caller generates new tokens,
/// so an unreadable file is renamed to keep them from overwriting it.
pub(crate) fn load(path: &Path) -> io::Result<Vec<u32>> {
    match read(path) {
        Ok(tokens) => Ok(tokens),
        Err(error) if error.kind() == io::ErrorKind::NotFound && state_file::was_set_aside(path) => {
            Err(io::Error::other(format!(
                "the latest tokens could not be saved, so the outdated file was moved to {} or deleted",
                state_file::aside(path).display()
            )))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) if state_file::may_pass(&error) => Err(error),
        Err(error) => Err(match state_file::keep_unreadable(path) {
            Ok(Some(kept)) => io::Error::other(format!("{error}; it is kept as {}", kept.display())),
            Ok(None) | Err(_) => error,
        }),
    }
}

fn read(path: &Path) -> io::Result<Vec<u32>> {
    let mut file: TokensFile = serde_json::from_str(&state_file::read(path, MAX_SIZE)?)?;
    file.tokens.sort_unstable();
    file.tokens.dedup();
    Ok(file.tokens)
}

/// Replaces the file atomically. If that fails, the old file is kept only if this instance still holds all of its
/// tokens. Otherwise it is moved aside, because another instance may own those tokens by now.
pub(crate) fn save(path: &Path, tokens: &[u32]) -> io::Result<()> {
    let bytes = serde_json::to_vec(&TokensFile { tokens: tokens.to_vec() })?;
    if let Err(error) = read(path) {
        if state_file::may_pass(&error) {
            return Err(error);
        }
        state_file::keep_unreadable(path)?;
    }
    let Err(error) = state_file::replace_guarded(path, &bytes) else { return Ok(()) };
    let outdated = read(path).is_ok_and(|old| old.iter().any(|token| !tokens.contains(token)));
    if outdated && state_file::set_aside(path).is_err() {
        let text = format!("{error}; the existing file is outdated and could not be moved aside");
        return Err(io::Error::new(error.kind(), text));
    }
    Err(error)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn tokens_round_trip_and_a_corrupt_file_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("tokens");
        assert!(load(&path).unwrap().is_empty());
        save(&path, &[9, 5, 1]).unwrap();
        assert_eq!(load(&path).unwrap(), [1, 5, 9]);
        assert_eq!(std::fs::read_to_string(&path).unwrap(), r#"{"tokens":[9,5,1]}"#);
        std::fs::write(&path, "{\"tokens\":[1,").unwrap();
        assert!(load(&path).is_err());
    }

    #[test]
    fn a_byte_order_mark_is_skipped_and_no_unreadable_file_is_overwritten() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("tokens");
        let content = |name| std::fs::read(directory.path().join(name)).unwrap();
        std::fs::write(&path, "\u{feff}{\"tokens\":[7]}\r\n").unwrap();
        assert_eq!(load(&path).unwrap(), [7]);
        std::fs::write(&path, "first").unwrap();
        assert!(load(&path).unwrap_err().to_string().ends_with("tokens.unreadable"));
        std::fs::write(&path, "second").unwrap();
        save(&path, &[1]).unwrap();
        assert_eq!([content("tokens.unreadable"), content("tokens.unreadable.2")], [&b"first"[..], b"second"]);
        assert_eq!(load(&path).unwrap(), [1]);
    }

    #[test]
    fn unreplaceable_tokens_file_is_moved_aside_if_it_has_outdated_tokens() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("tokens");
        save(&path, &[1, 5]).unwrap();
        std::fs::create_dir(directory.path().join("tokens.tmp")).unwrap();
        assert!(save(&path, &[1, 5, 9]).is_err());
        assert_eq!(load(&path).unwrap(), [1, 5], "the saved tokens are still owned");
        assert!(save(&path, &[1, 9]).is_err());
        assert!(load(&path).unwrap_err().to_string().contains("outdated file was moved to"));
        std::fs::remove_dir(directory.path().join("tokens.tmp")).unwrap();
        save(&path, &[1, 9]).unwrap();
        assert_eq!(load(&path).unwrap(), [1, 9]);
    }
}
