//! A value that is built from files and rebuilt when they change.

use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::env::BlockingReader;

/// The contents of the files, in the order of their paths.
pub(super) type Contents = Vec<Vec<u8>>;

/// Builds a `T` from the contents of the files.
type Build<T> = Box<dyn Fn(&[Vec<u8>]) -> Result<T, String> + Send + Sync>;

/// A `T` that is rebuilt when its files change.
pub(super) struct FromFiles<T> {
    /// A name for the component that uses the files, for log messages.
    whose: &'static str,
    paths: Vec<PathBuf>,
    /// Whether there is nothing to reload: there are no files, or one is a pipe, which can be read only once.
    read_once: bool,
    make: Build<T>,
    reading: BlockingReader,
    /// The last valid contents and the value built from them, so that unchanged files are not parsed again.
    last: Mutex<(Contents, Arc<T>)>,
}

impl<T> FromFiles<T> {
    /// Reads the files immediately, so that a configuration error is reported at startup.
    pub(super) fn new(
        whose: &'static str,
        paths: Vec<PathBuf>,
        make: impl Fn(&[Vec<u8>]) -> Result<T, String> + Send + Sync + 'static,
    ) -> Result<Self, String> {
        let contents = read(&paths)?;
        let made = Arc::new(make(&contents)?);
        let read_once = paths.is_empty() || paths.iter().any(|path| path.metadata().is_ok_and(|file| !file.is_file()));
        let last = Mutex::new((contents, made));
        Ok(Self { whose, paths, read_once, make: Box::new(make), reading: BlockingReader::default(), last })
    }

    /// Returns the last valid value without reading the files.
    pub(super) fn last(&self) -> Arc<T> {
        self.last.lock().1.clone()
    }

    /// Reloads the files and returns the current value. If they are unusable, logs a warning and returns the last valid
    /// value.
    pub(super) async fn current(&self) -> Arc<T> {
        if self.read_once {
            return self.last();
        }
        let paths = self.paths.clone();
        let contents = self.reading.run(move || read(&paths)).await.unwrap_or_else(Err);
        if let Err(reason) = self.take(contents) {
            tracing::warn!(
                reason,
                "cannot reload the certificates for {}; still using the last valid ones",
                self.whose
            );
        }
        self.last()
    }

    /// Reloads the files and returns whether they changed. May block.
    ///
    /// # Errors
    /// Returns the reason if the files are unusable. The last valid value stays in use.
    pub(super) fn renew(&self) -> Result<bool, String> {
        if self.read_once {
            return Ok(false);
        }
        self.take(read(&self.paths))
    }

    /// Replaces the current value with one derived from it, without reading the files.
    #[cfg(feature = "tls")]
    pub(super) fn replace(&self, with: impl FnOnce(&T) -> T) {
        let last = &mut *self.last.lock();
        last.1 = Arc::new(with(&last.1));
    }

    fn take(&self, contents: Result<Contents, String>) -> Result<bool, String> {
        let contents = contents?;
        if self.last.lock().0 == contents {
            return Ok(false);
        }
        // Build outside the lock, so that other tasks can keep using the previous value.
        let made = Arc::new((self.make)(&contents)?);
        let mut last = self.last.lock();
        if last.0 == contents {
            return Ok(false);
        }
        *last = (contents, made);
        tracing::info!("reloaded the certificates for {}", self.whose);
        Ok(true)
    }
}

fn read(paths: &[PathBuf]) -> Result<Contents, String> {
    paths.iter().map(|path| crate::text_file::read_pem(path)).collect()
}
