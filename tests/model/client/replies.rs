//! What a client does with replies and messages.

use std::time::{Duration, Instant};

use lock_runtime::Fence;
use lock_runtime::internals::lease::{Action, Event, LeaseState, Terms, validity};
use lock_runtime::internals::waiter::{self, Queued};

use super::{Client, Grant, Incoming, Outcome, Phase, Setup, What, at};
use crate::bugs::Bug;
use crate::reference::{Message, Renewed, Reply, Token};

impl Client {
    /// Gives up on the reply to a renewal that was sent at a tick.
    pub(crate) fn fail_renewal(&mut self, token: Token, sent: u64, tick: u64, setup: &Setup) {
        let event = if setup.has(Bug::UnknownCountsAsRenewed) {
            Event::Renewed { sent: at(sent) }
        } else {
            Event::RenewalFailed
        };
        self.finish_renewal(token, event, sent, tick);
    }

    fn finish_renewal(&mut self, token: Token, event: Event, sent: u64, tick: u64) {
        let is_current = self.token() == token;
        let (Phase::Holding(lease, grant), true) = (&mut self.phase, is_current) else { return };
        let action = match grant.routine.take_if(|routine| *routine == sent) {
            Some(_) => lease.end_routine(event, at(tick)),
            None => lease.step(event, at(tick)),
        };
        if let Action::Stop(_) = action {
            self.release(None);
        }
    }

    pub(crate) fn read(&mut self, incoming: &Incoming, tick: u64, setup: &Setup) {
        let Incoming { token, ref what, flushes } = *incoming;
        if !self.uses(token) {
            return;
        }
        match *what {
            What::Message(inbox, message) if inbox == self.inbox() => {
                self.notified(message, flushes, tick, setup);
            }
            What::Reply(Outcome::TakenFree(is_taken)) => {
                let Phase::TakingFree { sent, wait_until } = self.phase else { return };
                if is_taken {
                    let grant = Grant { fence: 0, contended: false, flushes, routine: None };
                    self.granted(at(sent), grant, tick, setup);
                } else {
                    self.wait(wait_until, tick, setup);
                }
            }
            What::Reply(Outcome::Acquired(reply)) => self.replied(reply, flushes, tick, setup),
            What::Reply(Outcome::Renewed { sent, renewed }) => {
                if let Phase::Holding(_, grant) = &mut self.phase {
                    grant.contended |= renewed == Renewed::Contended;
                }
                let is_held = renewed != Renewed::No;
                let event =
                    if is_held { Event::Renewed { sent: at(sent) } } else { Event::NotOurs };
                self.finish_renewal(token, event, sent, tick);
            }
            What::Message(..) | What::Reply(_) => {}
        }
    }

    fn replied(&mut self, reply: Reply, flushes: u8, tick: u64, setup: &Setup) {
        let Phase::Requesting { waiter, sent, message } = &mut self.phase else { return };
        let (sent, message) = (*sent, message.take());
        match reply {
            Reply::Granted { fence, contended, .. } => {
                self.granted(
                    at(sent),
                    Grant { fence, contended, flushes, routine: None },
                    tick,
                    setup,
                );
            }
            Reply::Queued { poll_in, free_in, place } => {
                let [poll_in, free_in] =
                    [Some(poll_in), free_in].map(|ms| ms.map(Duration::from_millis));
                let reply =
                    Queued { poll_in: poll_in.unwrap_or_default(), free_in, position: place };
                waiter.queued(at(sent), reply, at(tick));
                self.phase = Phase::Waiting(waiter.clone());
                if let Some((message, flushes)) = message {
                    self.notified(message, flushes, tick, setup);
                }
            }
            Reply::Busy { .. } | Reply::NotALock | Reply::NoFence => self.phase = Phase::Idle,
        }
    }

    fn notified(&mut self, message: Message, flushes: u8, tick: u64, setup: &Setup) {
        match &mut self.phase {
            Phase::Requesting { message: last, .. } => *last = Some((message, flushes)),
            Phase::Waiting(waiter) => {
                let message = match message {
                    Message::Held { place, fence } => {
                        waiter::Message::Held { position: place, fence: Fence::new(fence) }
                    }
                    Message::Free(ms) => waiter::Message::Free(Duration::from_millis(ms)),
                };
                if let Some((sent, fence)) = waiter.receive(message, at(tick)) {
                    let grant =
                        Grant { fence: fence.get(), contended: true, flushes, routine: None };
                    self.granted(sent, grant, tick, setup);
                }
            }
            _ => {}
        }
    }

    /// Gives the next `hot` call a lease of its own under the same token, unless a renewal has to come first.
    pub(crate) fn pass_on(&mut self, tick: u64, setup: &Setup) {
        let Phase::Holding(lease, grant) = &self.phase else { return };
        if let Some(sent) = lease.counts_from_if_fresh(at(tick)) {
            self.granted(sent, *grant, tick, setup);
        }
    }

    fn granted(&mut self, sent: Instant, grant: Grant, tick: u64, setup: &Setup) {
        let sent = if setup.has(Bug::LeaseFromReply) { at(tick) } else { sent };
        let Setup { ttl, renew, max_hold, .. } = *setup;
        if at(tick) - sent >= validity(ttl) {
            return self.abandon();
        }
        let terms = Terms { ttl, renew, max_hold, min_hold: Duration::ZERO };
        let lease = LeaseState::granted(terms, sent, at(tick), 1);
        self.phase = Phase::Holding(lease, grant);
    }
}
