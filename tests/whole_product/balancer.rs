//! A load balancer. It sends requests only to ready nodes, and drains a node before that node stops.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use annulus::Node;
use tokio::sync::{OwnedRwLockReadGuard, RwLock};

/// The node of one request. The node does not stop until the route is dropped.
pub(crate) type Route = OwnedRwLockReadGuard<Node>;

#[derive(Clone, Default)]
pub(crate) struct Balancer {
    nodes: Rc<RefCell<BTreeMap<usize, Arc<RwLock<Node>>>>>,
}

impl Balancer {
    /// Adds a node, unless the balancer has one with this number.
    pub(crate) fn add(&self, number: usize, node: &Node) {
        self.nodes.borrow_mut().entry(number).or_insert_with(|| Arc::new(RwLock::new(node.clone())));
    }

    /// Removes a node, and waits until its requests have their responses.
    pub(crate) async fn drain(&self, number: usize) {
        let Some(node) = self.nodes.borrow_mut().remove(&number) else { return };
        drop(node.write().await);
    }

    /// Returns a route to each node that is ready.
    pub(crate) fn routes(&self) -> Vec<Route> {
        let nodes = self.nodes.borrow();
        let routes = nodes.values().filter_map(|node| node.clone().try_read_owned().ok());
        routes.filter(|node| node.ready().is_ok()).collect()
    }
}
