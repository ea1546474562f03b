//! Stores a shard's counters, so that the shard's next owner can load them.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use annulus::sharding::OwnedShard;
use anyhow::{Context as _, Result};
use tokio::fs;

use crate::embed_counter::database::Database;

/// The counters of one shard, by name.
pub(crate) type Values = BTreeMap<String, i64>;

pub(crate) enum Storage {
    /// One file per shard, written when the shard stops. A real service would use an object store or a shared volume.
    Directory(PathBuf),
    /// One row per counter, written on every change.
    Postgres(Box<Database>),
}

impl Storage {
    pub(crate) async fn directory(path: PathBuf) -> Result<Self> {
        fs::create_dir_all(&path).await.with_context(|| format!("cannot create {}", path.display()))?;
        Ok(Self::Directory(path))
    }

    /// Reads a shard's counters when it starts.
    pub(crate) async fn load(&self, shard: &OwnedShard) -> Result<Values> {
        let path = match self {
            Self::Postgres(database) => return database.take_over(shard).await,
            Self::Directory(directory) => file(directory, shard),
        };
        match fs::read(&path).await {
            Ok(bytes) => serde_json::from_slice(&bytes).with_context(|| format!("{} is damaged", path.display())),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Values::new()),
            Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
        }
    }

    /// Records a change before it is acknowledged.
    pub(crate) async fn record(&self, shard: &OwnedShard, name: &str, value: i64) -> Result<()> {
        match self {
            Self::Directory(_) => Ok(()),
            Self::Postgres(database) => database.write(shard, name, value).await,
        }
    }

    /// Saves a shard's counters when it stops.
    pub(crate) async fn save(&self, shard: &OwnedShard, values: &Values) -> Result<()> {
        let Self::Directory(directory) = self else { return Ok(()) };
        let path = file(directory, shard);
        let partial = path.with_extension("partial");
        let written = fs::write(&partial, serde_json::to_vec(values)?).await;
        written.with_context(|| format!("cannot write {}", partial.display()))?;
        fs::rename(&partial, &path).await.with_context(|| format!("cannot replace {}", path.display()))
    }
}

fn file(directory: &Path, shard: &OwnedShard) -> PathBuf {
    directory.join(format!("shard-{}.json", shard.id()))
}
