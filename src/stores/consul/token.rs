//! The ACL token sent with every request, from the configuration or from a reloaded file.

use std::path::Path;

use hyper::header::HeaderValue;

use crate::stores::remote::secret_file::SecretFile;

/// The source of the token.
pub(super) enum Token {
    /// A constant token. `None` sends no token.
    Fixed(Option<HeaderValue>),
    /// A token read from a file.
    File(SecretFile),
}

impl Token {
    /// Creates a constant token. The empty string means no token.
    ///
    /// # Errors
    /// Returns a message if the token is not a valid header value.
    pub(super) fn fixed(token: &str) -> Result<Self, String> {
        if token.is_empty() { Ok(Self::Fixed(None)) } else { Ok(Self::Fixed(Some(header(token)?))) }
    }

    /// Reads the token from a file, which must already exist.
    ///
    /// # Errors
    /// Returns a message if the file is unreadable or holds no valid token.
    pub(super) fn file(path: &Path) -> Result<Self, String> {
        SecretFile::open("Consul's ACL token", path, |token| header(token).map(drop)).map(Self::File)
    }

    /// Returns the token for the next request.
    pub(super) async fn current(&self) -> Option<HeaderValue> {
        match self {
            Self::Fixed(token) => token.clone(),
            Self::File(file) => header(file.current().await.expose()).ok(),
        }
    }
}

fn header(token: &str) -> Result<HeaderValue, String> {
    let mut token = HeaderValue::from_str(token)
        .map_err(|_| "the ACL token has characters that cannot be sent in an HTTP header".to_owned())?;
    token.set_sensitive(true);
    Ok(token)
}
