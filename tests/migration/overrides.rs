//! Flips by the runtime file that the gates rightly hold, for the tests of what happens after such a flip.

use std::collections::BTreeSet;

use annulus::Node;
use annulus::kv::StoreName;
use annulus_testkit::cluster::fleet::until;

/// Overrides each gate that holds the node's requested flip, until it reads `store`. Returns those gates.
pub(crate) async fn force_flip(node: &Node, store: StoreName) -> BTreeSet<String> {
    let mut closed = BTreeSet::<String>::new();
    until(&format!("{} reads {store}", node.id()), async || {
        let reasons = closed.iter().map(|gate| (gate.clone(), "a test".to_owned())).collect();
        // The node refuses until it has read its file, and once the flip has passed its gates.
        closed.extend(node.override_gates(reasons).await.unwrap_or_default());
        node.primary_store() == store
    })
    .await;
    closed
}
