//! Which entries of a queue hold its lock. This is how `permits` and `shared` work in etcd and ZooKeeper.
//!
//! Each entry has a limit in its name: one for a plain lock, n for `permits = n`, and none for `shared`. An entry of
//! another library has the limit one. The n-th entry holds the lock if no limit among the first n entries is below n.
//! With the limits 3, 3, 1, 3, the first two entries hold the lock. The third wants it alone, and the fourth waits
//! behind the third.
//!
//! New entries only ever join at the end, so an entry that holds the lock keeps it, whatever the others do. That is why
//! each client can apply the rule by itself, and the group needs no stored state that clients would have to agree on.

use contract::internal::TokenExt as _;
use contract::{Fence, Holder, Limit, Token};

/// Counts the entries that hold the lock, given the limits of a queue, the oldest first.
pub(crate) fn count_holders(limits: impl Iterator<Item = Limit>) -> usize {
    let mut smallest = Limit::SHARED;
    let holds = |&(ahead, limit): &(usize, Limit)| {
        smallest = smallest.min(limit);
        limit.admits(ahead, smallest)
    };
    limits.enumerate().take_while(holds).count()
}

/// Returns the holder of a lock, given its oldest entry. For a group, that is a token which stands for all members.
/// Groups are not stored, so the token is derived from that of the oldest member.
pub fn holder_from_oldest(oldest: Holder) -> Holder {
    match Token::parse(&oldest.token).filter(|_| oldest.limit != Limit::ONE) {
        Some(token) => Holder::new(token.of_group().to_string(), oldest.expires_in),
        None => oldest,
    }
}

/// Returns the fence of an entry: the number of the server's transaction that `created` it. Entries get the lock in the
/// order of their creation, so fences grow. Members of a group write at the same time, so they have no fence.
pub fn fence(created: i64, limit: Limit) -> Option<Fence> {
    created.try_into().ok().filter(|_| limit == Limit::ONE).map(Fence::new)
}
