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
    pub(super) min: u32,
    pub(super) max: u32,
}

/// A move of one assignment between members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Transfer {
    pub(super) partition: usize,
    pub(super) from: usize,
    pub(super) to: usize,
    /// The increase in token distance. Smaller is better.
    pub(super) cost: i128,
}

/// Assignments that can be rebalanced.
pub(super) trait Assignments {
    /// The number of assignments per member.
    fn loads(&self) -> &[u32];
    /// Visits every legal move from `from`.
    fn each_from(&self, from: usize, visit: impl FnMut(Transfer));
    /// Visits every legal move to `to`.
    fn each_to(&self, to: usize, visit: impl FnMut(Transfer));
    /// Applies a move.
    fn pass(&mut self, pass: Transfer);
}

#[derive(Clone, Copy)]
enum Direction {
    Away,
    Towards,
}

/// Brings loads within bounds where possible. Upper bounds take priority over lower bounds.
pub(super) fn rebalance(board: &mut impl Assignments, bounds: &[Bounds]) {
    for (member, bound) in bounds.iter().enumerate() {
        while board.loads()[member] > bound.max
            && shift(board, member, Direction::Away, |to, load| load < bounds[to].max)
        {}
    }
    for (member, bound) in bounds.iter().enumerate() {
        while board.loads()[member] < bound.min
            && shift(board, member, Direction::Towards, |from, load| load > bounds[from].min)
        {}
    }
}

/// Moves one assignment between `start` and a member that `fits`, leaving intermediate loads unchanged. Returns false
/// if no chain exists.
fn shift<B: Assignments>(board: &mut B, start: usize, direction: Direction, fits: impl Fn(usize, u32) -> bool) -> bool {
    let mut reached_by: Vec<Option<Transfer>> = vec![None; board.loads().len()];
    let mut queue = VecDeque::from([start]);
    while let Some(at) = queue.pop_front() {
        let chain = chain_to(at, start, direction, &reached_by);
        let mut next: Vec<Option<Transfer>> = vec![None; reached_by.len()];
        let mut note = |pass: Transfer| {
            let other = far_end(pass, direction);
            // A partition may appear only once in a chain, because each move is validated in isolation.
            let new = other != start && reached_by[other].is_none();
            let best = next[other].is_none_or(|best| (pass.cost, pass.partition) < (best.cost, best.partition));
            if new && best && chain.iter().all(|step| step.partition != pass.partition) {
                next[other] = Some(pass);
            }
        };
        match direction {
            Direction::Away => board.each_from(at, &mut note),
            Direction::Towards => board.each_to(at, &mut note),
        }

        let fitting = next
            .iter()
            .flatten()
            .filter(|pass| fits(far_end(**pass, direction), board.loads()[far_end(**pass, direction)]));
        if let Some(&last) = fitting.min_by_key(|pass| (pass.cost, pass.partition, far_end(**pass, direction))) {
            board.pass(last);
            for pass in chain {
                board.pass(pass);
            }
            return true;
        }

        for pass in next.into_iter().flatten() {
            reached_by[far_end(pass, direction)] = Some(pass);
            queue.push_back(far_end(pass, direction));
        }
    }
    false
}

fn far_end(pass: Transfer, direction: Direction) -> usize {
    match direction {
        Direction::Away => pass.to,
        Direction::Towards => pass.from,
    }
}

/// The moves between `start` and `at`, in reverse order.
fn chain_to(at: usize, start: usize, direction: Direction, reached_by: &[Option<Transfer>]) -> Vec<Transfer> {
    let mut chain = Vec::new();
    let mut member = at;
    while member != start {
        let pass = reached_by[member].expect("only members that were reached are searched");
        chain.push(pass);
        member = match direction {
            Direction::Away => pass.from,
            Direction::Towards => pass.to,
        };
    }
    chain
}
