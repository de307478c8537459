//! How the network between the nodes falls apart: which directions are cut together.
//!
//! Each shape has found bugs in some quorum: a leader that is heard and hears nobody, a node that both
//! halves can reach, majorities that all differ.

use ottla_sim_world::prng::Prng;

/// Directions between nodes.
pub type Cuts = Vec<(usize, usize)>;

pub fn draw(prng: &mut Prng, nodes: usize) -> Cuts {
    let one = prng.index(nodes);
    let size = 1 + prng.index(nodes - 1);
    let half = subset(prng, nodes, size);
    match prng.index(5) {
        0 => isolate(nodes, one),
        1 => halves(nodes, &half),
        2 => bridge(nodes, one, &half),
        3 => ring(nodes),
        _ => one_way(nodes, &half),
    }
}

/// So many of the nodes, in their order.
pub fn subset(prng: &mut Prng, nodes: usize, size: usize) -> Vec<usize> {
    let mut chosen: Vec<usize> = (0..nodes).collect();
    while chosen.len() > size {
        chosen.remove(prng.index(chosen.len()));
    }
    chosen
}

/// Nobody reaches one node, and it reaches nobody.
fn isolate(nodes: usize, one: usize) -> Cuts {
    cuts(nodes, |from, to| from == one || to == one)
}

fn halves(nodes: usize, half: &[usize]) -> Cuts {
    cuts(nodes, |from, to| half.contains(&from) != half.contains(&to))
}

/// The halves meet in one node alone.
fn bridge(nodes: usize, one: usize, half: &[usize]) -> Cuts {
    let is_apart = |from, to| half.contains(&from) != half.contains(&to);
    cuts(nodes, |from, to| from != one && to != one && is_apart(from, to))
}

/// Every node reaches a majority, and no two of them the same one. Needs four nodes.
fn ring(nodes: usize) -> Cuts {
    let reach = (nodes / 2).div_ceil(2);
    let distance = |a: usize, b: usize| a.abs_diff(b).min(nodes - a.abs_diff(b));
    cuts(nodes, |from, to| distance(from, to) > reach)
}

/// One half hears the other, and is not heard.
fn one_way(nodes: usize, half: &[usize]) -> Cuts {
    cuts(nodes, |from, to| half.contains(&from) && !half.contains(&to))
}

fn cuts(nodes: usize, is_cut: impl Fn(usize, usize) -> bool) -> Cuts {
    let all = (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to)));
    all.filter(|(from, to)| from != to && is_cut(*from, *to)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_shape_cuts_what_it_says() {
        assert_eq!(isolate(3, 1), [(0, 1), (1, 0), (1, 2), (2, 1)]);
        assert_eq!(halves(3, &[0]), [(0, 1), (0, 2), (1, 0), (2, 0)]);
        assert_eq!(bridge(3, 1, &[0]), [(0, 2), (2, 0)]);
        assert_eq!(one_way(3, &[0]), [(0, 1), (0, 2)]);
    }

    #[test]
    fn in_a_ring_every_node_reaches_a_majority() {
        assert!(ring(3).is_empty());
        for nodes in 4..8 {
            let cuts = ring(nodes);
            assert!(!cuts.is_empty());
            for node in 0..nodes {
                let reached = nodes - cuts.iter().filter(|(from, _)| *from == node).count();
                assert!(reached > nodes / 2, "{reached} of {nodes}");
            }
        }
    }
}
