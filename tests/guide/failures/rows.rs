//! The content of `docs/failure-modes.md`: what can go wrong, and what the lock does then.

/// The failures of one subject, which make one table of the page.
pub(crate) struct Section {
    pub(crate) title: &'static str,
    /// A paragraph above the table, or nothing.
    pub(crate) introduction: &'static str,
    pub(crate) rows: &'static [Row],
}

/// One failure.
pub(crate) struct Row {
    /// The number with which the names of its tests begin, as in `f01_…`. It never changes.
    pub(crate) id: u8,
    pub(crate) verdict: Verdict,
    pub(crate) failure: &'static str,
    pub(crate) reaction: &'static str,
    /// Further tests, whose names do not begin with the number.
    pub(crate) tests: &'static [&'static str],
}

/// How far the lock protects against a failure. The page explains each verdict at its top.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Safe,
    WaitsForTtl,
    NeedsFences,
    UpToYou,
    Impossible,
    Untested,
}

use Verdict::{Impossible, NeedsFences, Safe, Untested, UpToYou, WaitsForTtl};

const fn row(id: u8, verdict: Verdict, failure: &'static str, reaction: &'static str) -> Row {
    Row { id, verdict, failure, reaction, tests: &[] }
}

impl Row {
    const fn shown_by(self, tests: &'static [&'static str]) -> Self {
        Self { tests, ..self }
    }
}

#[rustfmt::skip]
pub(crate) const SECTIONS: &[Section] = &[
    Section {
        title: "Calls that are cancelled or crash",
        introduction: "",
        rows: &[
            row(1, Safe,
                "A call is dropped after its request was sent.",
                "A release follows the request on the same connection."),
            row(2, Safe,
                "A call is dropped before its request was sent.",
                "Nothing is left on the server."),
            row(10, Safe,
                "A body is dropped halfway.",
                "The lock is released at once. What the body has done so far stays done."),
            row(11, Safe,
                "The task that runs a body is aborted.",
                "The lock is released at once."),
            row(12, Safe,
                "A body panics.",
                "The lock is released at once, and the panic propagates."),
            row(13, WaitsForTtl,
                "The holder's process is killed.",
                "The lock expires, and goes to the first waiter."),
            row(14, Safe,
                "A release fails, or the thread ends, while a guard is being dropped.",
                "The manager's own thread does the release, so the drop cannot fail halfway."),
            row(15, Safe,
                "The Tokio runtime ends while locks are held.",
                "The manager's own thread releases them, and `shutdown` waits for that."),
            row(16, UpToYou,
                "A guard is leaked.",
                "Its lock is renewed for as long as the process lives. Set `max_hold` to limit that."),
            row(17, Safe,
                "Thousands of calls are cancelled at once.",
                "Each reply still reaches only its own request."),
        ],
    },
    Section {
        title: "Bodies that are slow or stuck",
        introduction: "",
        rows: &[
            row(104, Safe,
                "A body takes longer than the ttl.",
                "The lease is renewed. With `renew = false`, the call ends with `Lost`."),
            row(27, Safe,
                "A body blocks its thread.",
                "The lease is still renewed, because renewals run on a thread of their own."),
            row(28, UpToYou,
                "A body never ends.",
                "With `max_hold`, the body is stopped at an `await` and the lock is released. Without it, the lock \
                 is renewed for as long as the process lives."),
            row(33, Safe,
                "A renewal is in flight when the body ends.",
                "The release waits for it, and no loss is reported."),
            row(34, Safe,
                "The lease ends just after the body has returned.",
                "The caller gets the body's result, because the body finished in time."),
            row(35, UpToYou,
                "A body starts work that goes on after it has returned.",
                "The lock does not cover that work. Pass it the `Lease`, which reports whether the lock is still \
                 held."),
            row(36, UpToYou,
                "The lock is lost during work that cannot be cancelled, such as `spawn_blocking`.",
                "The call ends with `Lost`, but that work goes on unless it checks its `Lease`."),
            row(69, Safe,
                "A body asks for the lock that it already holds.",
                "The inner call fails at once, and does not wait for itself."),
            row(70, UpToYou,
                "Two bodies each wait for the other's lock.",
                "The deadlock lasts until a `wait` runs out. To avoid it, take both locks together with `keys`."),
        ],
    },
    Section {
        title: "Pauses and clocks",
        introduction: "",
        rows: &[
            row(19, NeedsFences,
                "The process is suspended for longer than the ttl, and resumes.",
                "It notices the loss before the body continues. Only a fence stops a write that was already under \
                 way."),
            row(20, Safe,
                "The process is suspended while the reply that grants the lock is on its way.",
                "The reply is not accepted if the lease has run out meanwhile."),
            row(21, NeedsFences,
                "The process is suspended between checking its lease and writing.",
                "The lock cannot stop the write. A database that compares fences refuses it."),
            row(22, Safe,
                "The whole machine is suspended.",
                "On Linux, leases are counted on a clock that keeps running during the suspension."),
            row(29, Safe,
                "A process resumes after a long pause.",
                "It sends at most one renewal for each lease, and not all that it has missed."),
            row(23, Safe,
                "The wall clock of a client jumps.",
                "Leases do not use the wall clock. Only the time of the request, which each token contains, is wrong."),
            row(24, NeedsFences,
                "The server's clock jumps ahead.",
                "Locks expire early, and a holder notices that only at its next renewal."),
            row(25, UpToYou,
                "The server's clock jumps back.",
                "Releases work as usual, but a dead holder's lock lasts longer by as much. Free it with `lockctl \
                 release`."),
        ],
    },
    Section {
        title: "The network",
        introduction: "",
        rows: &[
            row(3, Safe,
                "A request times out, but the server grants the lock afterwards.",
                "The manager repeats the release until the server replies or the ttl is over."),
            row(4, Safe,
                "The connection breaks before the reply to a request arrives.",
                "The next attempt first releases whatever the lost request may have taken."),
            row(5, Impossible,
                "The Redis client library repeats a request by itself.",
                "The manager's connections send each request once."),
            row(6, Safe,
                "A delayed request arrives after its release, which took another connection.",
                "The release is sent again on the request's own connection."),
            row(7, WaitsForTtl,
                "A copy of a request arrives after the lock was released.",
                "The lock is taken without a holder, and expires."),
            row(8, Safe,
                "The reply to a renewal is lost.",
                "The holder keeps its old deadline, and sends the renewal again."),
            row(9, Safe,
                "The reply to a release is lost.",
                "The release is sent again, and the call does not report a loss."),
            row(18, Impossible,
                "A blocking connection is used again after a timeout.",
                "The crate has no blocking interface."),
            row(26, Safe,
                "The server hangs for longer than the ttl.",
                "The body is stopped at its deadline, and a late reply does not change that."),
            row(30, Safe,
                "The connection is slow.",
                "A lease counts from when its request was sent, and renewals start earlier."),
            row(31, Safe,
                "A round trip takes longer than the ttl.",
                "The call fails within a bounded time, and leaves nothing behind."),
            row(53, Safe,
                "The server or a proxy closes idle connections.",
                "They are replaced, and callers see no error."),
            row(54, Safe,
                "A connection silently drops all packets.",
                "It is replaced after two missing replies, before a lease ends."),
            row(55, Safe,
                "A certificate is wrong, or a port does not speak TLS.",
                "The call fails at once. The manager never falls back to a connection without TLS."),
            row(72, Safe,
                "A connection is replaced.",
                "The new one selects the database of the URL again."),
        ],
    },
    Section {
        title: "A server that loses data",
        introduction: "",
        rows: &[
            row(37, NeedsFences,
                "The server restarts without its data.",
                "The lock is free, and its holder is stopped as soon as the server is back. With an append-only \
                 file, the lock survives."),
            row(38, Untested,
                "The server's machine loses power.",
                "With `appendfsync always`, every lock is on the disk. A test would need a real power cut."),
            row(39, NeedsFences,
                "A master restarts without its data, and its replicas copy it.",
                "The locks are lost on the replicas too, as in F37."),
            row(40, NeedsFences,
                "Another client flushes the server.",
                "The holder notices at its next renewal. Waiters carry on, and fences keep growing."),
            row(41, UpToYou,
                "The server evicts a lock because its memory is full.",
                "The holder notices at its next renewal. `connect` warns about such a server; set `maxmemory-policy \
                 noeviction`."),
        ],
    },
    Section {
        title: "A server that refuses requests",
        introduction: "",
        rows: &[
            row(42, Safe,
                "The server's memory is full.",
                "New locks are refused, while renewals and releases work."),
            row(43, Safe,
                "The server refuses writes because it cannot save to disk.",
                "Renewals and releases are retried until the ttl is over."),
            row(44, Safe,
                "The server refuses writes because replicas are missing.",
                "Renewals and releases are retried until the ttl is over."),
            row(45, Safe,
                "The server has become a replica.",
                "The manager looks up the address again and reconnects. `connect` refuses a replica."),
            row(46, Safe,
                "The server is still loading its data.",
                "The request waits for it."),
            row(47, Safe,
                "The server hangs in another client's script.",
                "The request waits for it, and does not kill the script."),
            row(48, Safe,
                "The server forgets its scripts.",
                "The manager sends them again."),
            row(49, Safe,
                "The user may not run `SCRIPT LOAD`.",
                "Locks work without that permission."),
            row(50, Safe,
                "The user may not run a command that a script needs.",
                "The call fails at once, and the error names the permission."),
            row(51, Safe,
                "The user is disabled or deleted.",
                "Calls fail as soon as the server refuses them. Locks that are held last until their deadline."),
            row(52, Safe,
                "The server accepts no further connections.",
                "The call fails within a bounded time."),
            row(56, Safe,
                "The server does not run scripts.",
                "`connect` fails."),
            row(57, Safe,
                "The server lacks a newer command, such as `DELIFEQ`, or refuses it.",
                "The manager uses a script that does the same.")
                .shown_by(&["releases_by_a_script_without_the_native_command"]),
            row(58, Safe,
                "A script fails halfway.",
                "No lock is left behind, because a script checks first and writes the lock last."),
            row(59, Safe,
                "A fence counter holds something that is not a usable number.",
                "The call fails, and the lock stays free."),
        ],
    },
    Section {
        title: "Keys and other programs",
        introduction: "",
        rows: &[
            row(32, Safe,
                "A duration is out of range.",
                "The program does not compile, or the call fails if the value is computed."),
            row(60, Safe,
                "The key holds data that is not a lock.",
                "The call fails at once, and the data is left alone."),
            row(61, Safe,
                "The key holds a lock without an expiry.",
                "The error says so, and the key is left alone."),
            row(62, UpToYou,
                "Another program uses the same key by accident.",
                "The two share the lock, because keys get no prefix by default. Set `Builder::key_prefix` to keep \
                 them apart."),
            row(63, Safe,
                "A value in a key contains a separator, such as `:`.",
                "It is escaped, so different values never give the same key."),
            row(64, UpToYou,
                "One value is written in two ways, such as in upper and lower case.",
                "The two spellings are different locks. Normalise the value first."),
            row(65, Safe,
                "A value in a key contains braces.",
                "They are escaped, and all keys of the lock stay in one cluster slot."),
            row(66, Safe,
                "A value in a key is empty or huge.",
                "The call fails."),
            row(67, Safe,
                "A process is copied together with the state of its random numbers.",
                "Tokens still differ, because each comes from the operating system."),
            row(68, UpToYou,
                "A client releases the lock with another holder's token.",
                "The release succeeds, and the holder notices only at its next renewal. Tokens are not secret, and \
                 `lockctl release` works in this way. Give write access to the store only to clients that you trust.")
                .shown_by(&["reports_the_loss_of_a_lock"]),
            row(71, UpToYou,
                "Two services use different servers or databases by mistake.",
                "They do not exclude each other. Errors of the store name the server and the database, which helps \
                 to find this."),
        ],
    },
    Section {
        title: "Waiting and load",
        introduction: "",
        rows: &[
            row(100, Safe,
                "The notification to a waiter is lost.",
                "The waiter finds out at its next poll, which is about a second later at the front of the queue. \
                 Far back and with a short ttl, it can [miss its turn](time.md#a-waiter-that-misses-its-turn)."),
            row(101, Safe,
                "Thousands of callers wait for one lock.",
                "Each release wakes only one of them."),
            row(102, Safe,
                "Callers in several processes wait for one lock.",
                "They are served in order of arrival, except with Redlock."),
            row(103, Safe,
                "Thousands of leases are due for renewal together.",
                "They are renewed in batches, spread over time."),
        ],
    },
    Section {
        title: "Replicas, Sentinel and Cluster",
        introduction:
            "[Redis](redis.md#waiting-for-replicas) explains `Builder::replicas`, which several of these rows \
             mention.",
        rows: &[
            row(73, NeedsFences,
                "The master dies before a replica has the lock.",
                "The lock may be granted twice, unless `Builder::replicas` is set. Fences keep growing."),
            row(74, UpToYou,
                "One replica has the lock, but another one is promoted.",
                "The lock is lost. Set `Builder::replicas` to the number of all replicas, so that each has it."),
            row(75, Safe,
                "With `Builder::replicas`, the replicas do not acknowledge a lock in time.",
                "The lock is given back, and the body does not run."),
            row(76, Safe,
                "Waiting for the replicas blocks a connection.",
                "It does so for at most half of `timeout`, and calls share that wait. Renewals have a connection of \
                 their own."),
            row(77, Safe,
                "In a cluster, the wait for replicas could go to the wrong node.",
                "It goes to the node that has the lock. `connect` reports a node with too few replicas."),
            row(78, Safe,
                "A waiter is handed a lock that the replicas do not have yet.",
                "With `Builder::replicas`, it writes the lock again, and waits for their acknowledgement."),
            row(79, NeedsFences,
                "An old master still accepts writes after a failover.",
                "Clients leave it as soon as they learn of the failover. A holder that is cut off with it keeps \
                 working, unless `Builder::replicas` is set."),
            row(80, Safe,
                "The sentinels name a new master.",
                "Clients follow it, and waiters keep their places if it has the queue."),
            row(81, UpToYou,
                "The new master's clock is ahead or behind.",
                "A lock expires early or late by as much, unless it is renewed or released first. Fences grow if the \
                 difference is below a minute. Keep the clocks in step."),
            row(82, NeedsFences,
                "A master of a cluster dies or is cut off.",
                "Clients follow its replica, and fences keep growing. The lock may be granted twice, unless \
                 `Builder::replicas` is set."),
            row(83, Safe,
                "A slot of a cluster is moving, or has no node.",
                "The manager follows redirections, and retries for as long as the call may wait."),
            row(84, Impossible,
                "A replica that lags behind reports the wrong holder.",
                "The manager never reads from replicas."),
        ],
    },
    Section {
        title: "Redlock",
        introduction: "",
        rows: &[
            row(85, Safe,
                "A server restarts without its data, or its name leads to another server.",
                "It takes no part until every lock that it may have granted has expired, unless its disk has all of \
                 them."),
            row(86, Safe,
                "Two names in the URL lead to the same server.",
                "`connect` fails. If it happens later, the server still counts once."),
            row(87, Safe,
                "Many clients compete, and none gets a majority.",
                "Each gives back what it got at once, and retries after a random delay."),
            row(88, Safe,
                "One server is slow.",
                "The call goes on as soon as a majority has replied."),
            row(89, Safe,
                "Only a minority of the servers renews a lease.",
                "The holder keeps its old deadline. It is stopped at once if no majority can have the lock any \
                 longer."),
        ],
    },
    Section {
        title: "`once`",
        introduction:
            "[`once`](once.md) stores a *record* when the work has succeeded, and skips later calls while that \
             record exists.",
        rows: &[
            row(110, Safe,
                "The same event is delivered to several instances at the same time.",
                "One call runs the body. The others are skipped, or get `Busy` if they have no `wait` and the first \
                 is still running.")
                .shown_by(&["runs_one_of_many_deliveries"]),
            row(111, Safe,
                "The body fails, or is cancelled before it has succeeded.",
                "Nothing is recorded, so the next delivery runs the body.")
                .shown_by(&["records_only_a_success", "records_a_dropped_call_only_after_a_success"]),
            row(112, UpToYou,
                "The process is killed after the work, but before the record is written.",
                "The next delivery runs the body again. If that is unacceptable, also use an idempotency key or a \
                 unique constraint.")
                .shown_by(&["runs_again_after_a_killed_delivery"]),
            row(113, UpToYou,
                "The store does not accept the record.",
                "The write is retried, and an error is logged if it never succeeds. Once the lease has ended, a \
                 duplicate can run the body again.")
                .shown_by(&["reports_a_success_that_is_not_recorded", "records_and_members_wait_for_the_replicas"]),
            row(114, UpToYou,
                "The record is deleted, or lost in a restart or a failover.",
                "The next delivery runs the body again. Persistence and `Builder::replicas` protect a record as they \
                 protect a lock.")
                .shown_by(&["shows_and_forgets_a_record", "keeps_members_and_records_over_a_failover"]),
            row(115, Safe,
                "The record cannot be read.",
                "The call fails, and the body does not run.")
                .shown_by(&["needs_the_permission_of_the_guide"]),
            row(116, Safe,
                "The lock is lost just as the body succeeds.",
                "The success is recorded all the same.")
                .shown_by(&["records_a_success_after_a_loss"]),
            row(117, Safe,
                "The reply \"no record\" is delayed until the lease has ended, and another call does the work \
                 meanwhile.",
                "The outdated reply is not trusted, and the call is skipped.")
                .shown_by(&["distrusts_a_record_read_under_a_lost_lease"]),
        ],
    },
    Section {
        title: "`permits` and `shared`",
        introduction:
            "With [`permits` and `shared`](holders.md), a lock has several holders, each with a lease of its own.",
        rows: &[
            row(120, WaitsForTtl,
                "A process that holds a permit, or is one of the readers, is killed.",
                "Its lease expires, and the next waiter is admitted. The other holders are not affected.")
                .shown_by(&["serves_a_group_after_a_kill"]),
            row(121, Safe,
                "A call is dropped while it waits for a permit or holds one.",
                "It leaves neither a permit nor a place in the queue behind.")
                .shown_by(&["leaves_nothing_of_a_dropped_member"]),
            row(122, Safe,
                "Two versions of a service declare different numbers of permits.",
                "No holder ever has more company than its own number allows.")
                .shown_by(&["obeys_the_smallest_limit", "gives_no_holder_more_company_than_allowed"]),
            row(123, Safe,
                "Readers keep arriving while a writer waits.",
                "They queue behind the writer, so it does not starve.")
                .shown_by(&["alternates_readers_and_writers"]),
            row(124, Safe,
                "A waiting writer gives up.",
                "The readers behind it join those that hold the lock.")
                .shown_by(&["admits_a_reader_when_the_writer_gives_up"]),
            row(125, WaitsForTtl,
                "Redis evicts the list of holders.",
                "The holders are stopped at their next renewal, and no new one is admitted until the lock has \
                 expired.")
                .shown_by(&["admits_no_claim_after_the_members_are_evicted"]),
            row(126, UpToYou,
                "One holder's lease runs out, for example while its process is suspended.",
                "Its permit goes to the next waiter. These holders have no fences, so nothing refuses a late write. \
                 Use a plain lock where that matters.")
                .shown_by(&["gives_each_member_a_lease_of_its_own"]),
        ],
    },
];
