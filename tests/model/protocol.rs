//! The protocol in all histories of a few clients.

mod mistakes;

use std::time::Duration;

use lock_runtime::internals::lease::validity;
use stateright::{Checker, Expectation, Model};

use crate::world::{Fault, World};

const MS: Duration = Duration::from_millis(1);
/// The steps of a search that runs for every change.
const QUICK: usize = 100_000;

/// Checks the first states. `.ci/nightly` sets `STEPS` so high that this checks every state that can be reached.
fn check(world: World) {
    check_first(world, QUICK);
}

/// Checks states until the search has taken `limit` steps, or as many as `STEPS` says.
fn check_first(world: World, limit: usize) {
    let limit = std::env::var("STEPS").map_or(limit, |steps| steps.parse().unwrap());
    let search = world.checker().target_state_count(limit);
    if limit == QUICK {
        // So short a search has to go deep first, or it would end before any waiter gets the lock.
        assert_rules(&search.spawn_dfs().join(), limit);
    } else {
        assert_rules(&search.threads(2).spawn_bfs().join(), limit);
    }
}

fn assert_rules(checker: &impl Checker<World>, limit: usize) {
    let (states, depth) = (checker.unique_state_count(), checker.max_depth());
    let extent = if checker.state_count() < limit { "all" } else { "the first" };
    println!("{extent} {states} states, up to {depth} steps deep: {:?}", checker.model());
    for property in checker.model().properties() {
        if property.expectation == Expectation::Always {
            checker.assert_no_discovery(property.name);
        } else {
            checker.assert_any_discovery(property.name);
        }
    }
}

fn prompt(world: World) -> World {
    World { prompt: true, ..world }
}

fn fenced(mut world: World) -> World {
    world.setup.fenced = [true; 4];
    world
}

fn one_fenced(mut world: World) -> World {
    world.setup.fenced[0] = true;
    world
}

fn renewed(mut world: World) -> World {
    world.setup.ttl = MS * 250;
    world.setup.renew = true;
    world
}

fn with_min_hold(mut world: World) -> World {
    world.setup.keep = Some(100);
    world
}

/// With a client that does not queue, and whose release no message announces.
fn with_foreign_client(world: World) -> World {
    World { foreign: 1, max_unused: world.max_unused + 2, ..world }
}

fn without_messages(mut world: World) -> World {
    world.setup.has_inbox = false;
    World { max_unused: world.max_unused + 1, ..world }
}

/// As with `replicas` or in a cluster.
fn without_trust(mut world: World) -> World {
    world.setup.trusts_messages = false;
    world
}

/// One client tries once, the next one does not wait for long.
fn impatient(mut world: World) -> World {
    world.setup.wait = [Some(Duration::ZERO), Some(MS * 100), None, None];
    world
}

/// At the end of a long time of hand-overs, when clients that do not queue have a turn.
fn with_turn(mut world: World) -> World {
    world.setup.ttl = MS * 3_000;
    World { turn_is_due: true, ..world }
}

#[test]
fn keeps_rules_with_two_clients() {
    check(World::new(&[2, 1], 5, 0));
}

#[test]
fn keeps_rules_with_two_clients_and_a_fault() {
    check(World::new(&[1, 1], 6, 1));
}

#[test]
fn keeps_rules_with_three_clients() {
    check(World::new(&[1, 1, 1], 3, 0));
    check(prompt(World::new(&[1, 1, 1], 8, 0)));
}

#[test]
fn keeps_rules_with_three_clients_and_a_fault() {
    check(World::new(&[1, 1, 1], 1, 1));
}

#[test]
fn keeps_rules_after_a_crash() {
    check(prompt(World { kinds: &[Fault::Crash], ..World::new(&[1, 1, 1], 7, 1) }));
}

#[test]
fn keeps_rules_with_fences() {
    check(fenced(World::new(&[1, 1], 3, 1)));
    check(one_fenced(World::new(&[1, 1], 3, 1)));
}

#[test]
fn keeps_rules_with_renewed_leases() {
    check(renewed(World::new(&[1, 1], 7, 0)));
    check(renewed(prompt(World::new(&[1, 1], 9, 1))));
}

#[test]
fn keeps_rules_with_routine_renewals() {
    let routine = |mut world: World, max_hold| {
        (world.setup.has_routine, world.setup.max_hold) = (true, max_hold);
        world
    };
    check(routine(renewed(prompt(World::new(&[1, 1], 6, 1))), None));
    check(routine(renewed(with_min_hold(World::new(&[1, 1], 4, 0))), None));
    check(routine(renewed(prompt(World::new(&[1, 1], 6, 0))), Some(MS * 100)));
    check(routine(World::new(&[1, 1], 4, 0), None)); // without renewal
}

#[test]
fn keeps_rules_with_routine_renewals_of_a_hot_lock() {
    let mut world = renewed(prompt(World::new(&[1, 1], 6, 1)));
    (world.setup.has_routine, world.setup.is_hot) = (true, true);
    check(world);
}

#[test]
fn keeps_rules_with_short_waits() {
    check(impatient(World::new(&[1, 1], 4, 1)));
}

#[test]
fn keeps_rules_with_min_hold() {
    check(with_min_hold(World::new(&[1, 1], 4, 1)));
    check(with_min_hold(prompt(World::new(&[1, 1, 1], 8, 0))));
}

#[test]
fn keeps_rules_with_a_foreign_client() {
    check(with_foreign_client(World::new(&[1, 1], 4, 0)));
    check(with_foreign_client(World::new(&[1, 1], 1, 1)));
}

#[test]
fn keeps_rules_in_the_turn_of_a_foreign_client() {
    check(with_foreign_client(with_turn(World::new(&[1, 1, 1], 1, 0))));
}

#[test]
fn keeps_rules_without_messages() {
    check(without_messages(World::new(&[1, 1], 4, 1)));
}

#[test]
fn keeps_rules_without_trust_in_messages() {
    check(without_trust(World::new(&[1, 1], 4, 1)));
}

#[test]
fn keeps_rules_over_a_failover() {
    check(World { kinds: &[Fault::FailOver], ..World::new(&[1, 1, 1], 1, 1) });
}

#[test]
fn lease_ends_before_its_key_if_the_clocks_drift() {
    for ttl in (100..=100_000).map(|ms| MS * ms) {
        let by_fast_server = ttl * 100 / 101;
        assert!(validity(ttl) < by_fast_server, "{ttl:?}");
    }
}

/// Larger searches, which take minutes each.
mod nightly {
    use super::*;

    fn check(world: World) {
        check_first(world, 30_000_000);
    }

    #[test]
    #[ignore = "takes long"]
    fn keeps_rules_with_two_clients_and_two_faults() {
        check(World::new(&[1, 1], 6, 2));
        check(World::new(&[1, 1, 1], 0, 2));
    }

    #[test]
    #[ignore = "takes long"]
    fn three_attempts_and_a_fault() {
        check(World::new(&[2, 1], 5, 1));
    }

    #[test]
    #[ignore = "takes long"]
    fn keeps_rules_with_three_clients_and_a_fault() {
        check(World::new(&[1, 1, 1], 2, 1));
        check(prompt(World::new(&[1, 1, 1], 10, 1)));
    }

    #[test]
    #[ignore = "takes long"]
    fn three_clients_for_longer() {
        check(World::new(&[1, 1, 1], 6, 0));
    }

    #[test]
    #[ignore = "takes long"]
    fn four_clients() {
        check(prompt(World::new(&[1, 1, 1, 1], 8, 0)));
        check(World::new(&[1, 1, 1, 1], 0, 0));
    }

    #[test]
    #[ignore = "takes long"]
    fn failover_and_another_fault() {
        let kinds = &[Fault::FailOver, Fault::LoseCounter, Fault::Disconnect, Fault::LoseReply];
        check(fenced(World { kinds, ..World::new(&[1, 1], 6, 2) }));
        check(one_fenced(World { kinds: &kinds[..1], ..World::new(&[1, 1, 1], 3, 1) }));
    }

    #[test]
    #[ignore = "takes long"]
    fn renewals_and_a_fault() {
        check(renewed(World::new(&[1, 1], 8, 1)));
        check(renewed(prompt(World::new(&[1, 1, 1], 10, 1))));
    }

    #[test]
    #[ignore = "takes long"]
    fn min_hold_and_a_fault() {
        check(with_min_hold(World::new(&[1, 1], 7, 1)));
        check(with_min_hold(prompt(World::new(&[1, 1, 1], 8, 1))));
    }

    #[test]
    #[ignore = "takes long"]
    fn client_that_does_not_queue_and_a_fault() {
        check(with_foreign_client(World::new(&[1, 1], 4, 1)));
        check(with_foreign_client(World::new(&[1, 1, 1], 3, 0)));
    }

    #[test]
    #[ignore = "takes long"]
    fn three_clients_without_messages() {
        check(without_messages(World::new(&[1, 1, 1], 2, 1)));
        check(without_trust(World::new(&[1, 1, 1], 2, 1)));
    }
}
