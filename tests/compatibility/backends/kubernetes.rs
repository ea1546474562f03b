//! Checks the Lease objects of format 4 in a real API server. They hold the lease records of the release's `shards`.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use annulus::stores::backend::Backend as _;
use annulus::stores::backend::Consistency::Linearizable;
use annulus_kubernetes::KubernetesBackend;
use annulus_testkit::checks::releases::{recording, released};
use annulus_testkit::servers::kubernetes::Kubernetes;
use serde_json::json;
use tempfile::TempDir;

use super::{STORES, dump, dumped, record_shards, write_json};

async fn record(kubernetes: &Kubernetes, backend: &KubernetesBackend, fixture: &Path) {
    let records = tokio::task::spawn_blocking(|| {
        let folder = TempDir::new().unwrap();
        record_shards(folder.path());
        dumped(folder.path(), STORES[0])
    });
    for (key, value) in records.await.unwrap().into_iter().filter(|(key, _)| key.contains("-leases/")) {
        let created = backend.write(&key, Vec::new(), None).await.unwrap();
        backend.write(&key, value, created).await.unwrap().unwrap();
    }
    dump(backend, fixture, "values").await;

    let mut objects = kubernetes.objects("default", "leases");
    for object in &mut objects {
        let assigned_by_server = ["creationTimestamp", "resourceVersion", "uid"];
        object["metadata"].as_object_mut().unwrap().retain(|field, _| !assigned_by_server.contains(&field.as_str()));
    }
    write_json(fixture, "objects", &json!({ "apiVersion": "v1", "kind": "List", "items": objects }));
}

#[tokio::test]
async fn released_lease_objects_are_listed_read_and_renewed() {
    let Some(kubernetes) = Kubernetes::start().await else { return };
    let backend = KubernetesBackend::from_kubeconfig(kubernetes.lease_account().await.kubeconfig).await.unwrap();
    if let Some(fixture) = recording("kubernetes") {
        record(&kubernetes, &backend, &fixture).await;
    }
    for fixture in released("kubernetes") {
        kubernetes.kubectl(&["delete", "leases", "--all", "-n", "default"]);
        kubernetes.apply("default", &fs::read_to_string(fixture.join("objects.json")).unwrap());

        let mut found = BTreeMap::new();
        for (key, _) in backend.list("", Linearizable).await.unwrap() {
            let stored = backend.get(&key, Linearizable).await.unwrap().unwrap();
            let renewed = backend.write(&key, b"renewed".to_vec(), Some(stored.version)).await.unwrap();
            assert!(renewed > Some(stored.version), "{key}");
            found.insert(key, stored.value);
        }
        assert!(found.len() > 1, "a table and its sessions are expected");
        assert_eq!(found, dumped(&fixture, "values"));
    }
}
