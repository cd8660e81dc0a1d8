//! The topology of a step loop's exchange: a radix-k tree for each owner, as in recursive halving and doubling.
//!
//! Write a member's distance to an owner, counted cyclically, in base k. In hop `h`, a member whose lowest digit other
//! than zero is digit `h` sends its sum to its *parent*, the member whose distance has that digit cleared. A subtree
//! thus consists of neighboring members, whose shards are usually neighbors in the reduction tree. Results travel the
//! same edges in reverse.
//!
//! In one hop, a member has the same k - 1 neighbors in the trees of all owners. It sends one message to each, so a step
//! of n members takes at most 2 (k - 1) n log_k(n) messages. Members are identified by their positions in the lease.

/// With 16 members, this takes 4 hops and 192 messages. A radix of 2 takes 8 hops and 128 messages, and sending directly
/// takes 2 hops and 480 messages.
const RADIX: usize = 4;

/// The edges of one member.
#[derive(Debug, Clone, Copy)]
pub(super) struct ExchangeRoutes {
    member: usize,
    member_count: usize,
    radix: usize,
}

impl ExchangeRoutes {
    /// Returns the routes that merge pieces on their way.
    pub fn along_trees(member: usize, member_count: usize) -> Self {
        Self { member, member_count, radix: RADIX }
    }

    /// Returns the routes that connect every member with every owner in one hop.
    pub fn direct(member: usize, member_count: usize) -> Self {
        Self { member, member_count, radix: member_count.max(2) }
    }

    /// Returns the number of hops to the farthest owner. It is at least 1.
    pub fn count_hops(&self) -> u32 {
        (self.member_count - 1).max(1).ilog(self.radix) + 1
    }

    /// Returns the member to which this one sends its sum for an owner in a hop.
    pub fn find_parent(&self, hop: u32, owner: usize) -> Option<usize> {
        let stride = self.radix.pow(hop);
        let offset = self.measure_distance(owner) % (stride * self.radix);
        (offset != 0 && offset.is_multiple_of(stride)).then(|| (self.member + offset) % self.member_count)
    }

    /// Returns whether another member sends its sum for an owner to this one in a hop.
    pub fn is_child(&self, hop: u32, owner: usize, member: usize) -> bool {
        Self { member, ..*self }.find_parent(hop, owner) == Some(self.member)
    }

    /// Returns the neighbors toward any of the owners in a hop.
    pub fn list_parents(self, hop: u32, owners: &[usize]) -> impl Iterator<Item = usize> {
        let neighbors = self.list_offsets(hop).map(move |offset| (self.member + offset) % self.member_count);
        neighbors.filter(move |member| owners.iter().any(|owner| self.find_parent(hop, *owner) == Some(*member)))
    }

    /// Returns the neighbors away from any of the owners in a hop.
    pub fn list_children(self, hop: u32, owners: &[usize]) -> impl Iterator<Item = usize> {
        let neighbors = self.list_offsets(hop).map(move |offset| (self.member + self.member_count - offset) % self.member_count);
        neighbors.filter(move |member| owners.iter().any(|owner| self.is_child(hop, *owner, *member)))
    }

    fn list_offsets(self, hop: u32) -> impl Iterator<Item = usize> {
        (1..self.radix).map(move |digit| digit * self.radix.pow(hop)).take_while(move |offset| *offset < self.member_count)
    }

    fn measure_distance(&self, owner: usize) -> usize {
        (owner + self.member_count - self.member) % self.member_count
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// Sums a piece of every member for every owner, and returns the number of messages. The results take as many.
    fn simulate_reduction(routes: &[ExchangeRoutes], owners: &[usize]) -> usize {
        let own_pieces = |member: usize| owners.iter().map(|owner| (*owner, vec![member])).collect();
        let mut sums: Vec<BTreeMap<usize, Vec<usize>>> = (0..routes.len()).map(own_pieces).collect();
        let mut messages = 0;
        for hop in 0..routes[0].count_hops() {
            // All members send before any of them receives.
            let mut inboxes = vec![BTreeMap::new(); routes.len()];
            for (member, route) in routes.iter().enumerate() {
                for parent in route.list_parents(hop, owners) {
                    let leaving = owners.iter().filter(|owner| route.find_parent(hop, **owner) == Some(parent));
                    let pieces: BTreeMap<_, _> = leaving.filter_map(|owner| sums[member].remove_entry(owner)).collect();
                    inboxes[parent].insert(member, pieces);
                    messages += 1;
                }
            }
            for (member, inbox) in inboxes.into_iter().enumerate() {
                let mut children: Vec<usize> = routes[member].list_children(hop, owners).collect();
                children.sort_unstable();
                assert!(inbox.keys().eq(&children), "member {member} in hop {hop}");
                for (owner, pieces) in inbox.into_values().flatten() {
                    sums[member].entry(owner).or_default().extend(pieces);
                }
            }
        }

        for (member, mut sum) in sums.into_iter().enumerate() {
            sum.values_mut().for_each(|pieces| pieces.sort_unstable());
            let expected = owners.contains(&member).then(|| (member, (0..routes.len()).collect::<Vec<_>>()));
            assert_eq!(sum, BTreeMap::from_iter(expected));
        }
        messages
    }

    fn count_step_messages(member_count: usize, owners: impl Iterator<Item = usize>) -> usize {
        let routes: Vec<_> = (0..member_count).map(|member| ExchangeRoutes::along_trees(member, member_count)).collect();
        2 * simulate_reduction(&routes, &owners.collect::<Vec<_>>())
    }

    #[test]
    fn every_owner_receives_the_piece_of_every_member_once() {
        for count in 1..=70 {
            for step in [1, 3, count] {
                count_step_messages(count, (0..count).rev().step_by(step));
            }
            let direct: Vec<_> = (0..count).map(|member| ExchangeRoutes::direct(member, count)).collect();
            assert_eq!(direct[0].count_hops(), 1);
            assert_eq!(simulate_reduction(&direct, &Vec::from_iter(0..count)), count * (count - 1));
        }
    }

    #[test]
    fn messages_grow_as_n_log_n() {
        assert_eq!(count_step_messages(16, 0..16), 192);
        for count in [32, 64, 100, 256] {
            let messages = count_step_messages(count, 0..count);
            assert!(messages as f64 <= 3.1 * count as f64 * (count as f64).log2(), "{messages} messages for {count} members");
            assert_eq!(count_step_messages(count, 5..6), 2 * (count - 1), "a single owner needs only one tree");
        }
    }
}
