//! Reads a container's runtime file from the ConfigMap that is mounted there. Secrets are never read.

use std::collections::BTreeMap;
use std::path::Path;

use annulus_dskit::convert::running::merge_runtime_files;
use annulus_dskit::inspect::RuntimeFile;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::Deserialize;

use super::port::PodPort;
use super::volume::candidates;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ConfigMap {
    data: BTreeMap<String, String>,
    binary_data: BTreeMap<String, String>,
}

/// The results of one scrape. Many pods share a ConfigMap, which is requested and parsed only once.
#[derive(Default)]
pub(crate) struct ConfigMaps {
    by_name: BTreeMap<String, Result<ConfigMap, String>>,
    by_content: BTreeMap<Vec<Vec<u8>>, Result<RuntimeFile, String>>,
}

impl ConfigMaps {
    /// Reads and merges the files at these paths in a process's container.
    pub(crate) async fn runtime_file(&mut self, port: &PodPort, paths: &[String]) -> Result<RuntimeFile, String> {
        let mut contents = Vec::new();
        for path in paths {
            contents.push(self.read(port, path).await?);
        }
        let parsed = self.by_content.entry(contents).or_insert_with_key(|contents| {
            merge_runtime_files(&Vec::from_iter(paths.iter().map(Path::new).zip(contents.iter().map(Vec::as_slice))))
        });
        parsed.clone()
    }

    async fn read(&mut self, port: &PodPort, path: &str) -> Result<Vec<u8>, String> {
        for (name, key) in candidates(&port.listener.mounts, &port.pod.spec.volumes, path)? {
            if !self.by_name.contains_key(name) {
                let resource = format!("configmaps/{}", crate::client::encode(name));
                self.by_name.insert(name.to_owned(), port.api.get(&port.pod.metadata.namespace, &resource).await);
            }
            let ConfigMap { data, binary_data } = self.by_name[name].as_ref().map_err(String::clone)?;
            let text = data.get(key).map(|text| text.clone().into_bytes());
            if let Some(content) = text.or_else(|| BASE64_STANDARD.decode(binary_data.get(key)?).ok()) {
                return Ok(content);
            }
        }
        Err(format!("{path:.200} is not mounted from a ConfigMap"))
    }
}
