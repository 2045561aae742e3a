//! Enforces load bounds by moving assignments between members, cheapest move first.
//!
//! Based on "Consistent Hashing with Bounded Loads" (Mirrokni, Thorup, Zadimoghaddam, 2017). Instead of forwarding late
//! arrivals, an overloaded member gives up the partitions for which another member is almost as near. That set is
//! stable across small membership changes, so corrections do not cascade. If no single move helps (few members, tight
//! zones), a breadth-first search finds a chain of moves, like an augmenting path.

use std::collections::VecDeque;

/// Minimum and maximum assignments of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Bounds {
    pub(super) least: u32,
    pub(super) most: u32,
}

/// A move of one assignment between members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pass {
    pub(super) partition: usize,
    pub(super) from: usize,
    pub(super) to: usize,
    /// The increase in token distance. Smaller is better.
    pub(super) regret: i128,
}

/// Assignments that can be rebalanced.
pub(super) trait Board {
    /// The number of assignments per member.
    fn loads(&self) -> &[u32];
    /// Visits every legal move from `from`.
    fn each_from(&self, from: usize, visit: impl FnMut(Pass));
    /// Visits every legal move to `to`.
    fn each_to(&self, to: usize, visit: impl FnMut(Pass));
    /// Applies a move.
    fn pass(&mut self, pass: Pass);
}

#[derive(Clone, Copy)]
enum Way {
    Away,
    Towards,
}

/// Brings loads within bounds where possible. Upper bounds take priority over lower bounds.
pub(super) fn settle(board: &mut impl Board, bounds: &[Bounds]) {
    for (member, bound) in bounds.iter().enumerate() {
        while board.loads()[member] > bound.most && shift(board, member, Way::Away, |to, load| load < bounds[to].most) {
        }
    }
    for (member, bound) in bounds.iter().enumerate() {
        while board.loads()[member] < bound.least
            && shift(board, member, Way::Towards, |from, load| load > bounds[from].least)
        {}
    }
}

/// Moves one assignment between `start` and a member that `fits`, leaving intermediate loads unchanged. Returns false
/// if no chain exists.
fn shift<B: Board>(board: &mut B, start: usize, way: Way, fits: impl Fn(usize, u32) -> bool) -> bool {
    let mut reached_by: Vec<Option<Pass>> = vec![None; board.loads().len()];
    let mut queue = VecDeque::from([start]);
    while let Some(at) = queue.pop_front() {
        let chain = chain_to(at, start, way, &reached_by);
        let mut next: Vec<Option<Pass>> = vec![None; reached_by.len()];
        let mut note = |pass: Pass| {
            let other = far_end(pass, way);
            // A partition may appear only once in a chain, because each move is validated in isolation.
            let new = other != start && reached_by[other].is_none();
            let best = next[other].is_none_or(|best| (pass.regret, pass.partition) < (best.regret, best.partition));
            if new && best && chain.iter().all(|step| step.partition != pass.partition) {
                next[other] = Some(pass);
            }
        };
        match way {
            Way::Away => board.each_from(at, &mut note),
            Way::Towards => board.each_to(at, &mut note),
        }
        let fitting =
            next.iter().flatten().filter(|pass| fits(far_end(**pass, way), board.loads()[far_end(**pass, way)]));
        if let Some(&last) = fitting.min_by_key(|pass| (pass.regret, pass.partition, far_end(**pass, way))) {
            board.pass(last);
            chain.into_iter().for_each(|pass| board.pass(pass));
            return true;
        }
        for pass in next.into_iter().flatten() {
            reached_by[far_end(pass, way)] = Some(pass);
            queue.push_back(far_end(pass, way));
        }
    }
    false
}

fn far_end(pass: Pass, way: Way) -> usize {
    match way {
        Way::Away => pass.to,
        Way::Towards => pass.from,
    }
}

/// The moves between `start` and `at`, in reverse order.
fn chain_to(at: usize, start: usize, way: Way, reached_by: &[Option<Pass>]) -> Vec<Pass> {
    let mut chain = Vec::new();
    let mut member = at;
    while member != start {
        let pass = reached_by[member].expect("only members that were reached are searched");
        chain.push(pass);
        member = match way {
            Way::Away => pass.from,
            Way::Towards => pass.to,
        };
    }
    chain
}
