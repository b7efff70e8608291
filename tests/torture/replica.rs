//! A replica in another region.

use std::time::Duration;

use harness::{Mode, Proxy, Server};

use crate::millis;

const ROUND_TRIP: Duration = millis(40);

/// A replica that follows its master over a slow link.
#[derive(Debug)]
pub(crate) struct DistantReplica {
    _link: Proxy,
    _server: Server,
}

impl DistantReplica {
    pub(crate) async fn start(master: &Server) -> Self {
        let link = Proxy::start(master.addr());
        link.both_ways(Mode::Delay(ROUND_TRIP / 2));
        let follow = format!("replicaof {} {}", link.addr().ip(), link.addr().port());
        let server = Server::builder().config(&follow).start().await;
        master.wait_for_replicas(1).await;
        Self { _link: link, _server: server }
    }
}
