//! Helpers for the problems that an in-process node reports.

use annulus::{Node, Problem};

use crate::cluster::fleet::until_with_state;

/// The problem with this code, if the node has it now.
pub fn problem(node: &Node, code: &str) -> Option<Problem> {
    node.problems().into_iter().find(|problem| problem.code == code)
}

/// Waits until a node reports this problem.
pub async fn wait_for_problem(node: &Node, code: &str) -> Problem {
    let mut found = None;
    let tells = async || {
        found = problem(node, code);
        found.is_some()
    };
    until_with_state(&format!("{} tells of {code}", node.id()), || node.problems(), tells).await;
    found.unwrap()
}

/// Waits until a node stops reporting this problem.
pub async fn wait_until_cleared(node: &Node, code: &str) {
    until_with_state(
        &format!("{code} is over on {}", node.id()),
        || node.problems(),
        async || problem(node, code).is_none(),
    )
    .await;
}
