//! Checks that the nodes delivered in one order.
//!
//! **Why a graph.** Comparing nodes in pairs misses a cycle through three of them. One order exists exactly if the
//! graph of "was delivered just before, at some node" has no cycle.

use std::collections::HashMap;

use super::tx::{NODES, Nodes, Tx};

#[derive(Default)]
struct Vertex {
    delivered_at: Nodes,
    /// Edges that end here and have not been removed.
    before: u8,
}

/// `logs` has each node's deliveries. The log of a `dead` node may end early, and need not have reached anybody.
/// Each of the `finished` transactions, and each that a survivor delivered, must be in the log of every surviving
/// participant, once.
pub(super) fn one_order(logs: &[&[Tx]], finished: impl Iterator<Item = Tx>, dead: Option<u8>) -> Result<(), String> {
    let living = dead.map_or(Nodes::ALL, |dead| Nodes::ALL.without(dead));
    let mut graph: HashMap<Tx, Vertex> = HashMap::new();
    for (node, log) in (0..NODES).zip(logs) {
        for (at, tx) in log.iter().enumerate() {
            let vertex = graph.entry(*tx).or_default();
            if vertex.delivered_at.has(node) || !tx.participants().has(node) {
                return Err(format!("node {node} delivered {tx:?} twice, or is no participant of it"));
            }
            vertex.delivered_at = vertex.delivered_at.with(node);
            vertex.before += u8::from(at > 0);
        }
    }
    let survived = |tx: &Tx| graph.get(tx).map_or(Nodes::default(), |vertex| vertex.delivered_at.and(living));
    let mut owed = graph.keys().copied().filter(|tx| !survived(tx).is_empty()).chain(finished);
    if let Some(tx) = owed.find(|tx| survived(tx) != tx.participants().and(living)) {
        return Err(format!("not all living participants delivered {tx:?}"));
    }
    // Remove transactions that have nothing before them, as long as there are any.
    let mut heads = vec![0; logs.len()];
    let mut first: Vec<Tx> = graph.iter().filter(|(_, vertex)| vertex.before == 0).map(|(tx, _)| *tx).collect();
    while let Some(vertex) = first.pop().and_then(|tx| graph.remove(&tx)) {
        for node in vertex.delivered_at.iter().map(usize::from) {
            heads[node] += 1;
            if let Some(next) = logs[node].get(heads[node])
                && let Some(vertex) = graph.get_mut(next)
            {
                vertex.before -= 1;
                first.extend((vertex.before == 0).then_some(*next));
            }
        }
    }
    let stuck: Vec<_> = logs.iter().zip(heads).filter_map(|(log, head)| log.get(head)).collect();
    if stuck.is_empty() { Ok(()) } else { Err(format!("no one order: a cycle begins among {stuck:?}")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn among(number: u32, nodes: &[u8]) -> Tx {
        Tx::new(number, nodes.iter().copied().fold(Nodes::default(), Nodes::with), nodes[0], 0)
    }

    fn fault(logs: &[&[Tx]], dead: Option<u8>) -> String {
        one_order(logs, std::iter::empty(), dead).err().unwrap_or_default()
    }

    #[test]
    fn two_nodes_that_disagree_are_caught() {
        let [a, b, c] = [1, 2, 3].map(|number| among(number, &[0, 1]));
        assert_eq!(fault(&[&[a, b, c], &[a, b, c]], None), "");
        assert!(fault(&[&[a, b, c], &[a, c, b]], None).contains("no one order"));
        assert!(fault(&[&[a, b, c], &[b, a]], Some(1)).contains("no one order"), "the dead node's order counts");
    }

    #[test]
    fn cycle_is_caught_although_all_pairs_of_nodes_agree() {
        let a = among(1, &[0, 1]);
        let b = among(2, &[1, 2]);
        let c = among(3, &[2, 0]);
        assert_eq!(fault(&[&[a, c], &[a, b], &[b, c]], None), "");
        assert!(fault(&[&[c, a], &[a, b], &[b, c]], None).contains("no one order"));
    }

    #[test]
    fn lost_repeated_and_stray_deliveries_are_caught() {
        let a = among(1, &[0, 1, 2]);
        assert!(fault(&[&[a], &[a], &[]], None).contains("not all living"));
        assert!(fault(&[&[], &[a], &[]], Some(0)).contains("not all living"));
        assert!(fault(&[&[a, a], &[a], &[a]], None).contains("twice"));
        assert!(fault(&[&[a], &[a], &[a], &[a]], None).contains("no participant"));
        assert!(one_order(&[&[], &[], &[]], [a].into_iter(), None).is_err(), "finished, and delivered nowhere");
        assert_eq!(fault(&[&[a], &[a], &[]], Some(2)), "");
        assert_eq!(fault(&[&[a], &[], &[]], Some(0)), "", "it died with its Tx host");
    }
}
