//! The drills in which a server is first dead, and later silent.
//!
//! The port of a dead server refuses connections, so a manager learns of it at once. A server that was stopped with
//! `SIGSTOP` keeps its connections open, and only a timeout reveals it. That may cost one pause. `checker/silence.rs`
//! compares the rate of calls while the server is silent with the rate while it was dead.

use std::time::Duration;

use harness::{Deployment, Etcd, Layout, eventually};

use super::probe::CLUSTER_KEYS;
use super::service::{Service, Writes};
use crate::history::Absence::{self, Dead, Silent};

/// The limit for a failover, and for a member to catch up.
const LIMIT: Duration = Duration::from_secs(60);

pub(super) async fn redlock(servers: &mut Deployment, service: &mut Service) {
    for absence in [Dead, Silent] {
        let removal = async { remove(servers, &[0], absence) };
        service.measure_without("a server", absence, Writes::Kept, removal).await;
        service.step("return", bring_back(servers, &[0], absence)).await;
    }
}

pub(super) async fn sentinel(servers: &mut Deployment, service: &mut Service) {
    // The last sentinel and the last replica. The probe needs the first sentinel.
    let minority = [servers.all().end - 1, servers.replicas().end - 1];
    for absence in [Dead, Silent] {
        let removal = async { remove(servers, &minority, absence) };
        service.measure_without("a sentinel and a replica", absence, Writes::Kept, removal).await;
        service.step("return", bring_back(servers, &minority, absence)).await;
    }
    for absence in [Dead, Silent] {
        let master = servers.leader().await;
        let fail_over = async {
            remove(servers, &[master], absence);
            servers.sentinel_group().wait_until_replaced(servers.addr(master).port()).await;
        };
        service.measure_without("the master", absence, Writes::MayBeLost, fail_over).await;
        service.step("return", bring_back(servers, &[master], absence)).await;
    }
}

pub(super) async fn cluster(servers: &mut Deployment, service: &mut Service) {
    for (absence, key) in [Dead, Silent].into_iter().zip(CLUSTER_KEYS) {
        let master = servers.cluster().owner(key).await;
        let fail_over = async {
            remove(servers, &[master], absence);
            let is_replaced = async || servers.cluster().owner(key).await != master;
            eventually("the replica has taken over", LIMIT, is_replaced).await;
        };
        service.measure_without("a master", absence, Writes::MayBeLost, fail_over).await;
        service.step("return", bring_back(servers, &[master], absence)).await;
    }
}

pub(super) async fn postgres(servers: &Deployment, service: &mut Service) {
    for (primary, absence) in [(0, Dead), (1, Silent)] {
        let fail_over = async {
            remove(servers, &[primary], absence);
            servers.postgres()[primary + 1].promote().await;
        };
        service.measure_without("the primary", absence, Writes::MayBeLost, fail_over).await;
    }
}

/// Runs the drill of etcd and ZooKeeper. Each manager chooses its member at random, so only a silence of each in turn
/// is sure to hit all managers. The leader comes last, so the roles stay as they are until then.
pub(super) async fn ensemble(servers: &mut Deployment, service: &mut Service) {
    let leader = servers.leader().await;
    let [first, second] = [1, 2].map(|offset| (leader + offset) % servers.all().len());
    for (name, member, absence) in [
        ("a follower", first, Dead),
        ("a follower", first, Silent),
        ("the other follower", second, Silent),
        ("the leader", leader, Silent),
    ] {
        let removal = async {
            remove(servers, &[member], absence);
            servers.leader().await; // waits for an election, if there is one
        };
        service.measure_without(name, absence, Writes::Kept, removal).await;
        service.step("return", bring_back(servers, &[member], absence)).await;
    }
}

fn remove(servers: &Deployment, targets: &[usize], absence: Absence) {
    for &target in targets {
        match absence {
            Dead => servers.kill(target),
            Silent => servers.pause(target),
        }
    }
}

async fn bring_back(servers: &mut Deployment, targets: &[usize], absence: Absence) {
    for &target in targets {
        match absence {
            Dead => servers.restart(target).await,
            Silent => servers.resume(target),
        }
        // A member of etcd confirms a write only after it has applied all earlier ones. Until it has caught up, the
        // next step would leave the cluster without a majority.
        if servers.layout() == Layout::Etcd {
            let has_caught_up = async || Etcd::accepts_a_write(servers.addr(target)).await;
            eventually("the member has caught up", LIMIT, has_caught_up).await;
        }
    }
    servers.wait_until_healthy().await;
}
