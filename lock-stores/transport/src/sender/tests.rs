//! The sender on a made-up clock, with a server that echoes numbers.

use std::time::Duration;

use contract::internal::SendReport;
use contract::internal::patience::{self, Patience};
use contract::{Claim, Token};
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use tokio::time::sleep;

use super::*;
use crate::latency::{Limits, Purpose};

const TIMEOUT: Duration = Duration::from_secs(1);
const SLOW: Duration = Duration::from_millis(400);
const SILENT: Duration = Duration::from_secs(3600);
/// The request at which [`Echo`] panics.
const PANIC: usize = usize::MAX;

#[derive(Default)]
struct Echo<const IN_FLIGHT: usize = 1> {
    delay: Duration,
    batches: Mutex<Vec<Vec<usize>>>,
    finished: Mutex<Vec<usize>>,
    ends: Arc<Mutex<usize>>,
    is_closed: Mutex<bool>,
}

impl<const IN_FLIGHT: usize> Transport for Echo<IN_FLIGHT> {
    type Request = usize;
    type Reply = usize;

    const BATCH: usize = 3;
    const IN_FLIGHT: usize = IN_FLIGHT;

    async fn send(&self, batch: Vec<usize>, _: &Progress) -> Vec<usize> {
        assert!(!batch.contains(&PANIC), "a bug in the transport");
        lock(&self.batches).push(batch.clone());
        sleep(self.delay).await;
        lock(&self.finished).extend(&batch);
        batch
    }

    fn is_from_server(&self, _: &usize) -> bool {
        true
    }

    fn is_closed(&self) -> bool {
        *lock(&self.is_closed)
    }

    fn health_changed(&self, _: Health) {}

    fn ended(&self) {
        *lock(&self.ends) += 1;
    }
}

fn latency() -> Latency {
    Latency::new("echo", Limits::new(TIMEOUT, TIMEOUT))
}

fn sender(delay: Duration) -> Sender<Echo> {
    Sender::new(Echo { delay, ..Echo::default() }, latency())
}

fn call(wait_until: Option<Instant>) -> Patience {
    Patience::new(patience::Caller::Call { timeout: TIMEOUT, wait_until }, now())
}

fn batches<const N: usize>(sender: &Sender<Echo<N>>) -> Vec<Vec<usize>> {
    lock(&sender.inner.transport.batches).clone()
}

async fn burst(sender: &Sender<Echo>, size: usize) -> Vec<Outcome<Echo>> {
    join_all((0..size).map(|n| sender.send(Lane::Other, n))).await
}

#[tokio::test(start_paused = true)]
async fn sends_a_burst_in_order_beyond_the_timeout() {
    let (sender, began) = (sender(SLOW), now());
    let sent: Vec<_> = burst(&sender, 12).await.into_iter().map(Result::unwrap).collect();
    assert!(sent.iter().map(|sent| sent.reply).eq(0..12));
    assert_eq!(batches(&sender), [&[0][..], &[1, 2, 3], &[4, 5, 6], &[7, 8, 9], &[10, 11]]);
    assert_eq!(sent[11].at - began, SLOW * 3);
}

#[tokio::test(start_paused = true)]
async fn keeps_the_server_busy_while_half_of_the_callers_run() {
    let sender = Arc::new(Sender::new(Echo::<3> { delay: SLOW, ..Echo::default() }, latency()));
    // Not polled again, so that no other request goes directly.
    let mut direct = Box::pin(sender.send(Lane::Other, 99));
    assert!(direct.as_mut().now_or_never().is_none());
    // Batches of three, three and one.
    let callers = (0..7).map(|n| {
        let sender = Arc::clone(&sender);
        tokio::spawn(async move {
            sender.send(Lane::Other, n).await.unwrap();
            let last_sent = batches(&sender).pop().unwrap();
            sender.send(Lane::Other, 10 + n).await.unwrap();
            last_sent
        })
    });
    let seen: Vec<_> = join_all(callers).await.into_iter().map(Result::unwrap).collect();
    // The first three callers are woken at once, and the others only after the next requests of those have left.
    assert_eq!(seen[..3], [[6]; 3]);
    assert_eq!(seen[3..], [[10, 11, 12]; 4]);
}

#[tokio::test(start_paused = true)]
async fn lets_no_lane_be_passed_by_more_than_four_batches() {
    let report = SendReport::default();
    let lanes =
        [Lane::Release, Lane::WriteRecord, Lane::Acquire(&report), Lane::ReadRecord, Lane::Other];
    for own in 0..lanes.len() {
        let sender = sender(SLOW);
        let flooded = lanes.into_iter().enumerate().filter(|(other, _)| *other != own);
        let flood = flooded.flat_map(|(_, lane)| [lane; 30]).map(|lane| sender.send(lane, 0));
        let late = async {
            sleep(SLOW * 5 / 2).await;
            let before = batches(&sender).len();
            sender.send(lanes[own], 1).await.unwrap();
            batches(&sender)[before..].iter().take_while(|batch| !batch.contains(&1)).count()
        };
        let (_, passed_by) = tokio::join!(join_all(flood), late);
        assert!(passed_by <= 4, "{:?} is passed by {passed_by} batches", lanes[own]);
    }
}

#[test]
fn slows_reads_but_not_acquires_while_records_are_behind() {
    for write in [Lane::WriteRecord, Lane::LargeWrite] {
        let mut queue = Queue::default();
        for (lane, name) in [(write, "write"), (Lane::Poll, "acquire"), (Lane::ReadRecord, "read")]
        {
            (0..400).for_each(|_| _ = queue.push(lane, name, ()));
        }
        let mut sent = Vec::new();
        while queue.records() > 8 {
            let batches = Track::ALL.map(|track| queue.take(track, 8, |_, _| true));
            sent.extend(batches.into_iter().flatten().flat_map(|(batch, _)| batch));
        }
        let count = |name| sent.iter().filter(|sent| **sent == name).count();
        let (reads, acquires) = (count("read"), count("acquire"));
        assert!((90..=100).contains(&reads), "{reads} reads beside {write:?}");
        assert!(acquires > 2 * reads, "{acquires} acquires beside {write:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn signals_backpressure_only_while_records_wait() {
    let (sender, claim) = (sender(SLOW), SendReport::default());
    sender.send(Lane::Acquire(&claim), 0).await.unwrap();
    let backpressure = claim.backpressure().unwrap();
    for (lane, expected) in [(Lane::Release, false), (Lane::WriteRecord, true)] {
        let mut flood = Box::pin(join_all((0..20).map(|n| sender.send(lane, n))));
        assert!(flood.as_mut().now_or_never().is_none());
        assert_eq!(backpressure.is_on(), expected, "{lane:?}");
        // The callers are not polled any more, and must not keep others from beginning.
        sleep(SLOW * 10).await;
        assert!(!backpressure.is_on());
    }
}

#[tokio::test(start_paused = true)]
async fn sends_few_large_requests_and_others_beside_them() {
    let (sender, began) = (sender(SLOW), now());
    let large = join_all((0..100).map(|n| sender.send(Lane::LargeRead, n)));
    let small = async {
        sleep(SLOW / 2).await;
        let in_flight = batches(&sender).concat().len();
        (in_flight, sender.send(Lane::Other, 100).await.unwrap().at - began)
    };
    // One goes directly, and ten batches of three fit into the window.
    assert_eq!(tokio::join!(large, small).1, (31, SLOW / 2));
}

#[test]
fn serves_large_writes_and_listings_beside_large_reads() {
    let mut queue = Queue::default();
    for (number, lane) in
        [[Lane::LargeRead; 3], [Lane::Listing; 3], [Lane::LargeWrite; 3]].iter().enumerate()
    {
        for lane in lane {
            queue.push(*lane, number, ());
        }
    }
    let taken = [(); 6].map(|()| queue.take(Track::Bulk, 3, |_, _| false).unwrap().0[0]);
    assert_eq!(taken, [2, 0, 1, 2, 0, 1]);
}

#[tokio::test(start_paused = true)]
async fn sends_renewals_at_once_and_releases_next() {
    let (sender, began) = (sender(SLOW), now());
    let later = async {
        sleep(SLOW / 2).await;
        tokio::join!(sender.send(Lane::Release, 100), sender.send(Lane::Renewal, 200)).1
    };
    let (_, renewed) = tokio::join!(burst(&sender, 7), later);
    assert_eq!(renewed.unwrap().at - began, SLOW / 2);
    assert_eq!(batches(&sender), [&[0][..], &[1, 2, 3], &[200], &[100, 4, 5], &[6]]);
}

#[tokio::test(start_paused = true)]
async fn finishes_a_dropped_request_only_if_it_was_sent() {
    let (sender, sent, queued) = (sender(SLOW), SendReport::default(), SendReport::default());
    assert!(sender.send(Lane::Acquire(&sent), 1).now_or_never().is_none());
    assert!(sender.send(Lane::Acquire(&queued), 2).now_or_never().is_none());
    sender.send(Lane::Other, 3).await.unwrap();
    assert_eq!(*lock(&sender.inner.transport.finished), [1, 3]);
    assert!(!sent.is_all_withdrawn() && queued.is_all_withdrawn());
}

#[tokio::test(start_paused = true)]
async fn sends_no_queued_request_on_a_broken_connection() {
    let (sender, reports) = (sender(SLOW), [(); 10].map(|()| SendReport::default()));
    let calls = join_all(reports.iter().map(|report| sender.send(Lane::Acquire(report), 0)));
    let cut = async {
        sleep(SLOW / 2).await;
        *lock(&sender.inner.transport.is_closed) = true;
    };
    let (outcomes, ()) = tokio::join!(calls, cut);
    // One request has gone directly, and three in the first batch.
    assert_eq!(batches(&sender).concat().len(), 4);
    assert!(outcomes[4..].iter().all(|outcome| matches!(outcome, Err(SendError::Broken))));
    assert!(reports.iter().map(SendReport::is_all_withdrawn).eq((0..10).map(|number| number >= 4)));
}

#[tokio::test(start_paused = true)]
async fn passes_callers_that_are_not_polled() {
    let sender = sender(SLOW);
    let mut parked = Box::pin(burst(&sender, 8));
    assert!(parked.as_mut().now_or_never().is_none());
    assert_eq!(sender.send(Lane::Other, 8).await.unwrap().reply, 8);
}

#[tokio::test(start_paused = true)]
async fn fails_all_requests_after_one_timeout_of_silence() {
    let (sender, began) = (sender(SILENT), now());
    let errors: Vec<_> = burst(&sender, 20).await.into_iter().map(Result::unwrap_err).collect();
    assert_eq!((errors[0], errors[19]), (SendError::NoReply, SendError::NotSent));
    assert_eq!(now() - began, TIMEOUT);
    assert_eq!(sender.health(), Health::Suspect);
}

#[tokio::test(start_paused = true)]
async fn reports_silence_after_an_idle_time_as_stale() {
    let sender = sender(SILENT);
    sleep(TIMEOUT).await;
    assert!(burst(&sender, 20).await.iter().all(|sent| matches!(sent, Err(SendError::Stale))));
}

#[tokio::test(start_paused = true)]
async fn limits_the_time_in_the_queue() {
    let (sender, began) = (sender(SLOW), now());
    let last = burst(&sender, 300).await.pop().unwrap();
    assert_eq!(last.unwrap_err(), SendError::QueuedTooLong(TIMEOUT * 30));
    assert_eq!(now() - began, TIMEOUT * 30);
    assert_eq!(sender.health(), Health::Healthy);
}

#[tokio::test(start_paused = true)]
async fn refuses_only_the_lane_that_is_full() {
    let sender = sender(SLOW);
    let admit = |lane| sender.inner.admit(lane, 0, true);
    let _waiting: Vec<_> = (0..=MAX_QUEUED).map(|_| admit(Lane::Other).ok().unwrap()).collect();
    assert_eq!(admit(Lane::Other).err(), Some(SendError::QueueFull(MAX_QUEUED)));
    assert!(admit(Lane::ReadRecord).is_ok());
    for lane in [Lane::Release, Lane::WriteRecord, Lane::Renewal] {
        let waiting: Vec<_> = (0..=MAX_QUEUED).map(|_| admit(lane)).collect();
        assert!(waiting.iter().all(Result::is_ok));
    }
}

#[tokio::test(start_paused = true)]
async fn counts_no_silence_before_a_batch_is_sent() {
    let (progress, began) = (Progress::new(latency(), drop), now());
    let queued =
        progress.await_reply((began, began), Waiting::QueuedCaller, std::future::pending::<()>());
    let send_late = async {
        sleep(SLOW * 4).await;
        progress.note(Event::Sent(None));
    };
    assert_eq!(tokio::join!(queued, send_late).0, Err(SendError::NoReply));
    assert_eq!(now() - began, SLOW * 4 + TIMEOUT);
}

#[tokio::test(start_paused = true)]
async fn sends_a_dropped_release_behind_its_acquire() {
    let sender = sender(SLOW);
    assert!(sender.send(Lane::Other, 1).now_or_never().is_none());
    assert!(sender.send(Lane::Release, 2).now_or_never().is_none());
    sender.send(Lane::Other, 3).await.unwrap();
    assert_eq!(batches(&sender).concat(), [1, 2, 3]);
}

#[tokio::test(start_paused = true)]
async fn drops_releases_on_an_overloaded_store() {
    let sender = sender(SLOW);
    let sent = join_all((0..1_000).map(|n| sender.send(Lane::Release, n))).await;
    assert!(matches!(sent[999], Err(SendError::Overloaded(_))));
    assert!(lock(&sender.inner.state).queue.is_empty());
}

#[tokio::test(start_paused = true)]
async fn outlives_the_runtime_of_a_caller() {
    let sender = sender(SLOW);
    let end_during_a_request = || {
        let runtime = runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(async { assert!(sender.send(Lane::Other, 1).now_or_never().is_none()) });
    };
    std::thread::scope(|scope| scope.spawn(end_during_a_request).join()).unwrap();
    assert_eq!(sender.send(Lane::Other, 2).await.unwrap().reply, 2);
}

#[tokio::test(start_paused = true)]
async fn gives_the_connection_up_when_its_task_ends() {
    let sender = sender(SLOW);
    let (direct, queued) =
        tokio::join!(sender.send(Lane::Other, 1), sender.send(Lane::Other, PANIC));
    assert_eq!((direct.unwrap().reply, queued.unwrap_err()), (1, SendError::Closed));
    assert_eq!(sender.health(), Health::GivenUp);
    assert_eq!(*lock(&sender.inner.transport.ends), 1);
}

#[tokio::test(start_paused = true)]
async fn reports_no_stall_when_it_is_dropped() {
    let sender = sender(SLOW);
    burst(&sender, 2).await;
    let ends = Arc::clone(&sender.inner.transport.ends);
    drop(sender);
    sleep(SLOW).await;
    assert_eq!((Arc::strong_count(&ends), *lock(&ends)), (1, 0));
}

#[test]
fn keeps_the_order_around_withdrawn_requests() {
    let mut queue = Queue::default();
    let entries: Vec<_> = (0..10).map(|n| queue.push(Lane::Other, n, ())).collect();
    for n in [4, 0, 1, 9, 5, 6, 7] {
        assert_eq!(queue.remove(entries[n]), Some((n, ())));
        assert_eq!(queue.remove(entries[n]), None);
    }
    assert_eq!(queue.take(Track::Common, 10, |_, _| true).unwrap().0, [2, 3, 8]);
    assert!(queue.is_empty() && !queue.has(Track::Common));
}

/// A server that replies to each request after the time that the request names.
struct Unordered;

impl Transport for Unordered {
    type Request = Duration;
    type Reply = ();

    const BATCH: usize = 1;
    const REPLIES_IN_ORDER: bool = false;
    const IN_FLIGHT: usize = 2;

    async fn send(&self, batch: Vec<Duration>, _: &Progress) -> Vec<()> {
        sleep(batch[0]).await;
        vec![()]
    }

    fn is_from_server(&self, (): &()) -> bool {
        true
    }

    fn health_changed(&self, _: Health) {}
}

#[tokio::test(start_paused = true)]
async fn fails_a_dropped_request_while_others_get_replies() {
    let (sender, began) = (Sender::new(Unordered, latency()), now());
    let dropped = async { (sender.send(Lane::Other, SILENT).await.unwrap_err(), now() - began) };
    let others = join_all((0..20).map(|_| sender.send(Lane::Other, SLOW)));
    let (dropped, others) = tokio::join!(dropped, others);
    assert_eq!(dropped, (SendError::Dropped, TIMEOUT));
    assert!(others.iter().all(Result::is_ok), "the time in the queue does not count");
    assert_eq!(sender.health(), Health::Suspect, "only its own reply clears a dropped request");
}

#[tokio::test(start_paused = true)]
async fn measures_a_late_reply_after_its_caller_has_gone() {
    let sender = sender(TIMEOUT * 3);
    let patient = patience::unlimited(sender.send(Lane::Other, 2));
    let (hasty, patient) = tokio::join!(sender.send(Lane::Other, 1), patient);
    assert_eq!((hasty.unwrap_err(), patient.unwrap().reply), (SendError::NoReply, 2));
    assert_eq!(
        (sender.health(), sender.progress().latency.limit(Purpose::Reply)),
        (Health::Healthy, TIMEOUT * 6)
    );
    assert_eq!(sender.send(Lane::Other, 3).await.unwrap().reply, 3);
}

#[tokio::test(start_paused = true)]
async fn lets_each_caller_wait_for_its_own_limit() {
    let (sender, began) = (sender(SILENT), now());
    let callers = [
        call(Some(began)),
        call(Some(began + TIMEOUT * 2)),
        call(None),
        Patience::new(patience::Caller::Background, began),
    ];
    let waited = callers.map(async |patience| {
        patience::scope(patience, sender.send(Lane::Other, 1)).await.unwrap_err();
        now() - began
    });
    assert_eq!(join_all(waited).await, [1, 2, 5, 10].map(|count| TIMEOUT * count));
    assert_eq!(
        (sender.health(), sender.progress().latency.limit(Purpose::Reply)),
        (Health::GivenUp, TIMEOUT)
    );
}

#[tokio::test(start_paused = true)]
async fn keeps_the_limits_of_waiting_callers_when_another_connection_is_quick() {
    let sender = sender(SILENT);
    let latency = &sender.progress().latency;
    latency.record(TIMEOUT * 3);
    sleep(TIMEOUT * 9).await;
    let began = now();
    let connect = Patience::new(patience::Caller::Connect { limit: TIMEOUT * 2 }, began);
    let waited = [call(Some(began)), connect].map(async |patience| {
        patience::scope(patience, sender.send(Lane::Other, 1)).await.unwrap_err();
        now() - began
    });
    let quick_reply = async {
        sleep(TIMEOUT * 3).await;
        latency.record(Duration::ZERO);
    };
    assert_eq!(tokio::join!(join_all(waited), quick_reply).0, [TIMEOUT * 6, TIMEOUT * 8]);
}

/// Sends a waiter's poll, and then records a failure. Returns the time from the send to the start of the outage.
/// `is_served` says whether the poll itself succeeds, so that the failure is that of a later request.
async fn start_of_outage(sender: &Sender<Echo>, is_served: bool) -> Duration {
    let claim = Claim::new("k".into(), Token::random().unwrap(), SILENT, None);
    let began = now();
    let poll = async {
        claim.note_reply();
        let _ = sender.send(Lane::Poll, 1).await;
        if is_served {
            claim.note_reply();
        }
        patience::note(patience::Event::FailingBy(now())).outage_end(now())
            - (began + patience::max_outage(TIMEOUT))
    };
    patience::scope(call(None), poll).await
}

#[tokio::test(start_paused = true)]
async fn starts_an_outage_at_the_failure_or_after_the_grace() {
    // The poll fails before it is overdue, during the grace of two timeouts, and after that time.
    for (fails_after, start) in [(SLOW, SLOW), (SLOW * 4, SLOW * 4), (TIMEOUT * 6, TIMEOUT * 2)] {
        assert_eq!(start_of_outage(&sender(fails_after), false).await, start);
    }
}

#[tokio::test(start_paused = true)]
async fn counts_the_silence_before_a_connection_is_given_up() {
    let sender = sender(SILENT);
    let give_up = async {
        sleep(TIMEOUT * 6).await;
        sender.progress().note(Event::ReplacementPossible);
    };
    // The first poll goes directly, and the second waits in the send queue.
    let poll = || start_of_outage(&sender, false);
    assert_eq!(tokio::join!(poll(), poll(), give_up), (TIMEOUT * 2, TIMEOUT * 2, ()));
}

#[tokio::test(start_paused = true)]
async fn counts_no_silence_before_a_poll_that_was_served() {
    assert_eq!(start_of_outage(&sender(TIMEOUT * 6), true).await, TIMEOUT * 6);
}

#[tokio::test(start_paused = true)]
async fn waits_only_one_timeout_on_a_replaced_connection() {
    let (sender, began) = (sender(SILENT), now());
    sender.progress().latency.record(TIMEOUT * 3);
    sender.progress().note(Event::Replaced);
    let error = sender.send(Lane::Other, 1).await.unwrap_err();
    assert_eq!((error, now() - began), (SendError::GivenUp, TIMEOUT));
}

#[tokio::test(start_paused = true)]
async fn takes_no_unpolled_caller_for_a_slow_server() {
    let sender = sender(SLOW);
    let mut parked = Box::pin(sender.send(Lane::Other, 1));
    assert!(parked.as_mut().now_or_never().is_none());
    sleep(TIMEOUT * 5).await;
    parked.await.unwrap();
    assert_eq!(sender.progress().latency.limit(Purpose::Reply), TIMEOUT);
}

/// Sends one request, and blocks the runtime for `length`, beginning `after` the request.
async fn send_with_stall(sender: &Sender<Echo>, after: Duration, length: Duration) {
    let stall = async {
        sleep(after).await;
        tokio::time::advance(length).await;
        sleep(TIMEOUT * 3).await;
    };
    let _ = tokio::join!(sender.send(Lane::Other, 0), stall);
}

#[tokio::test(start_paused = true)]
async fn notices_a_slow_server_wherever_the_runtime_stalls() {
    for after in (1..50).map(|step| TIMEOUT / 20 * step) {
        let sender = sender(TIMEOUT * 5 / 2);
        send_with_stall(&sender, after, TIMEOUT).await;
        assert!(
            sender.progress().latency.limit(Purpose::Reply) > TIMEOUT * 5 / 2,
            "stall after {after:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn leaves_the_limit_alone_if_a_stall_hides_the_delay() {
    for earlier_delay in [Duration::ZERO, TIMEOUT * 2] {
        let sender = sender(TIMEOUT * 2);
        let latency = &sender.progress().latency;
        latency.record(earlier_delay);
        let before = latency.limit(Purpose::Reply);
        send_with_stall(&sender, TIMEOUT / 2, TIMEOUT * 3).await;
        assert_eq!(latency.limit(Purpose::Reply), before);
    }
}
