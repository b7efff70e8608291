//! Groups on Redis: every history of a few clients, run by the scripts themselves, as they are and with mistakes.

mod server;
mod world;

use lock_runtime::store::Limit;

use self::server::Scripts;
use self::world::{ADMITS, COMPANY, Client, FREE_IN, Fault, LEASE, ORDER, PLACE, World};
use crate::search::{assert_breaks, check};

fn readers_and_writer() -> Vec<Client> {
    vec![(Limit::SHARED, 2), (Limit::SHARED, 1), (Limit::ONE, 1)]
}

fn permits() -> Vec<Client> {
    [(2, 2), (3, 1), (3, 1)].map(|(permits, ticks)| (Limit::of(permits).unwrap(), ticks)).into()
}

async fn world(clients: Vec<Client>, fault: Option<Fault>, mistakes: &[(&str, &str)]) -> World {
    World { scripts: Scripts::start(mistakes).await, clients, fault }
}

#[tokio::test]
async fn keeps_the_promises() {
    for clients in [readers_and_writer, permits] {
        check(world(clients(), None, &[]).await);
    }
}

#[tokio::test]
#[ignore = "nightly: takes a minute"]
async fn nightly_keeps_the_promises_with_faults() {
    for fault in [Fault::Evict("members"), Fault::Evict("limits"), Fault::Revoke, Fault::Kill(2)] {
        for clients in [readers_and_writer, permits] {
            check(world(clients(), Some(fault), &[]).await);
        }
    }
}

#[tokio::test]
#[ignore = "nightly: takes a minute"]
async fn nightly_keeps_the_promises_with_four_clients() {
    check(world([permits(), vec![(Limit::ONE, 1)]].concat(), None, &[]).await);
}

#[tokio::test]
async fn finds_a_value_without_grace() {
    let mistake =
        ("'%d', left), is_marked)", "'%d', is_marked and left - GRACE or left), is_marked)");
    assert_breaks(COMPANY, world(readers_and_writer(), None, &[mistake]).await);
}

#[tokio::test]
async fn finds_a_renewal_that_shortens_the_value() {
    let mistake = (
        "return {is_marked and 2",
        "write_value(lock, holder, ttl, is_marked) return {is_marked and 2",
    );
    for promise in [LEASE, COMPANY] {
        assert_breaks(promise, world(readers_and_writer(), None, &[mistake]).await);
    }
}

#[tokio::test]
async fn finds_the_token_of_a_member_as_the_value() {
    let mistake =
        ("group.token = GROUP", "redis.call('DEL', group.members) group.token = token --");
    assert_breaks(COMPANY, world(readers_and_writer(), None, &[mistake]).await);
}

#[tokio::test]
async fn finds_members_that_count_for_another_value() {
    let mistake = (
        "'ZRANK', members, 'group ' .. holder",
        "'ZRANK', members, 'group ' .. GROUP .. string.rep('f', 32)",
    );
    assert_breaks(COMPANY, world(readers_and_writer(), Some(Fault::Revoke), &[mistake]).await);
}

#[tokio::test]
async fn finds_an_evicted_set_that_counts_as_empty() {
    let mistake =
        ("return size and empty", "return holder and string.sub(holder, 1, 15) == GROUP and empty");
    assert_breaks(COMPANY, world(permits(), Some(Fault::Evict("members")), &[mistake]).await);
}

#[tokio::test]
async fn finds_a_claim_that_heeds_only_its_own_limit() {
    let mistake = ("group.size < math.min(group.smallest, limit)", "group.size < limit + 0");
    assert_breaks(COMPANY, world(permits(), None, &[mistake]).await);
}

#[tokio::test]
async fn finds_a_reader_that_keeps_a_plain_value() {
    let mistake = ("group = convert_to_group(KEYS, holder, free_in, now)", "");
    assert_breaks(ADMITS, world(readers_and_writer(), None, &[mistake]).await);
}

#[tokio::test]
async fn finds_a_member_that_leaves_without_heeding_the_mark() {
    let mistake = ("deadline = holder and not is_marked", "deadline = holder");
    assert_breaks(ADMITS, world(readers_and_writer(), None, &[mistake]).await);
}

#[tokio::test]
async fn finds_a_newcomer_that_passes_a_waiter() {
    let mistake = ("(not first or first.token == token) and has_room", "has_room");
    assert_breaks(ORDER, world(readers_and_writer(), None, &[mistake]).await);
}

#[tokio::test]
async fn finds_a_limit_in_the_entry_of_a_waiter() {
    let mistake = ("join(KEYS, ARGV, '0',", "join(KEYS, ARGV, limit,");
    assert_breaks(PLACE, world(readers_and_writer(), None, &[mistake]).await);
}

#[tokio::test]
async fn finds_a_waiter_that_polls_at_the_last_deadline() {
    let mistake = ("waits or first, group.earliest - now", "waits or first, free_in or 0");
    assert_breaks(FREE_IN, world(permits(), None, &[mistake]).await);
}
