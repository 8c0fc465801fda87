//! Takes clients' requests from the rings of the ingresses, and opens their sessions.
//!
//! **Invariants**: a request is taken only while its answer would fit the ring back. None gets a number or a session
//! before the instance is saved on disk.
//! **Limits**: [`TAKE_MAX`] requests of each ingress in a turn. **Not here**: transactions (`runs`).
use ordain_engine::ring::Consumer;
use ordain_protocol::replica::{Now, Replica};
use ordain_protocol::requests::in_flight::RequestKey;
use ordain_stats::cells::Run as HistogramBatch;
use ordain_types::{Instance, RequestNo, Span, WINDOW};
use ordain_wire::client::{OpenedSession, put_draining};
use ordain_wire::since;

use super::uploads::{self, Upload};
use super::{Out, Waiter, runs, wide};
use crate::limits::LONGEST_ANSWER;
use crate::messages::{Reply, RequestSlot, Want};

/// Maximum number of requests taken in one turn, so that peers' datagrams are read in between.
const TAKE_MAX: usize = 1_024;
/// Number of requests taken between two checks of the free space for answers.
const TOGETHER: usize = 8;

/// What decides whether a request of this turn reaches the replica.
#[derive(Clone, Copy)]
struct Rules {
    /// The instance is saved on disk, so numbers may be assigned.
    may_number: bool,
    payload_max: usize,
}

/// The rings through which requests arrive, one for each ingress.
pub(super) struct Intake {
    rings: Vec<Consumer<RequestSlot>>,
}

impl Intake {
    pub(super) const fn new(rings: Vec<Consumer<RequestSlot>>) -> Self {
        Self { rings }
    }

    #[inline]
    pub(super) fn has_requests(&self) -> bool {
        self.rings.iter().any(|ring| !ring.is_empty())
    }

    /// Passes waiting requests to the replica, and returns their number.
    #[inline]
    pub(super) fn take_requests(
        &mut self,
        replica: &mut Replica<Waiter>,
        now: Now,
        may_number: bool,
        out: &mut Out,
    ) -> usize {
        let rules = Rules { may_number, payload_max: out.payload_max };
        out.instance = replica.instance();
        out.lost = if replica.is_lost() { replica.instance() } else { Instance::NONE };
        let mut taken = 0;
        // Requests that arrived together share one record in the histogram.
        let mut arrivals = HistogramBatch::default();
        for (ingress, ring) in self.rings.iter_mut().enumerate() {
            record_depth(ingress, ring.len(), out);
            let ingress = u8::try_from(ingress).unwrap_or(u8::MAX);
            let mut left = ring.len().min(TAKE_MAX);
            while left > 0
                && let Some(answerable) = answerable_batch(ingress, out)
            {
                // The closure returns how many requests its slot holds: one, or a run of them.
                let popped = ring.pop_weighted(answerable.min(left), |slot| {
                    arrivals.add_n(slot.at, slot.count().into(), |arrived_at, count| {
                        record_wait(replica, now.local.since(arrived_at), count, out);
                    });
                    // The answer goes to the newest attempt. If a retry ended the timing, slow requests would be
                    // missing from the samples.
                    let is_timed = slot.want == Want::TimedPlace || (slot.is_retry && out.timings.is_active());
                    let waiter = Waiter { ingress, reply: slot.reply, is_timed };
                    take(replica, now, slot, waiter, rules, out);
                    slot.count().into()
                });
                if popped == 0 {
                    // There is no room for an answer, so the other requests wait for a later turn.
                    break;
                }
                // A run is taken whole, so it may exceed what was left.
                left = left.saturating_sub(popped);
                taken += popped;
            }
        }
        uploads::acknowledge(replica, out);
        arrivals.end(|arrived_at, count| record_wait(replica, now.local.since(arrived_at), count, out));
        out.metrics.under_way_high.raise(wide(replica.requests_in_flight()));
        taken
    }
}

/// How many requests of an ingress to take next, so that its reply ring could hold an immediate answer to each:
/// [`TOGETHER`], 1 or 0. `None` if it has no reply ring.
#[inline(always)]
fn answerable_batch(ingress: u8, out: &mut Out) -> Option<usize> {
    let replies = out.replies.get_mut(usize::from(ingress))?;
    let largest = [TOGETHER, 1].into_iter().find(|count| replies.has_room(count * LONGEST_ANSWER));
    Some(largest.unwrap_or(0))
}

/// Records how many requests wait in the ring of an ingress.
#[inline(always)]
fn record_depth(ingress: usize, depth: usize, out: &Out) {
    if let Some(latest) = out.metrics.asked_depth.get(ingress)
        && let Some(highest) = out.metrics.asked_high.get(ingress)
    {
        latest.set(wide(depth));
        highest.raise(wide(depth));
    }
}

/// Records how long `count` requests have waited in their ring.
fn record_wait(replica: &mut Replica<Waiter>, wait: Span, count: u32, out: &Out) {
    out.metrics.ring_wait_ns.record_n(wait.get(), count.into());
    replica.flow().record_waits(wait, count);
}

/// Handles one client request, or a run of them.
#[inline(always)]
fn take(
    replica: &mut Replica<Waiter>,
    now: Now,
    slot: &RequestSlot,
    waiter: Waiter,
    Rules { may_number, payload_max }: Rules,
    out: &mut Out,
) {
    match slot.want {
        Want::End if may_number => replica.end_session(now, slot.reply.principal, slot.reply.session),
        // These two have no refusal: a session expires anyway, and an asker repeats its question.
        Want::End => {}
        Want::Relay if !may_number => {}
        Want::Find => out.on_find(slot, waiter),
        Want::Piece | Want::TimedPiece => take_piece(replica, now, slot, waiter, may_number, out),
        _ if !may_number => refuse(replica, slot, waiter, out),
        Want::Open => open(replica, now, slot, waiter, payload_max, out),
        Want::Relay => out.on_relay(replica, now, slot.payload(), waiter),
        Want::Place | Want::TimedPlace => {
            let is_timed = slot.want == Want::TimedPlace;
            let in_flight_before = if is_timed { begin_timing(replica, slot, out) } else { 0 };
            runs::submit(replica, now, slot, waiter, out);
            if is_timed {
                note_timed_submission(replica, in_flight_before, out);
            }
        }
    }
}

/// Handles a piece of data, and submits its request if that is whole now.
#[inline(never)]
fn take_piece(
    replica: &mut Replica<Waiter>,
    now: Now,
    piece: &RequestSlot,
    waiter: Waiter,
    may_number: bool,
    out: &mut Out,
) {
    let Some(Upload { slot, data }) = uploads::take_piece(replica, now, piece, waiter, out) else { return };
    if !may_number {
        refuse(replica, &slot, waiter, out);
        return;
    }
    let is_timed = slot.want == Want::TimedPiece;
    let waiter = Waiter { is_timed: is_timed || waiter.is_timed, ..waiter };
    let in_flight_before = if is_timed { begin_timing(replica, &slot, out) } else { 0 };
    runs::submit_joined(replica, now, &slot, &data, waiter, out);
    if is_timed {
        note_timed_submission(replica, in_flight_before, out);
    }
}

#[cold]
fn note_timed_submission(replica: &Replica<Waiter>, in_flight_before: usize, out: &mut Out) {
    // Only a request that was stamped adds to those in flight.
    let is_stamped = replica.requests_in_flight() > in_flight_before;
    out.timings.on_submitted(is_stamped.then(|| replica.hlc()));
}

/// Begins to follow a timed request. Returns how many requests are in flight before it.
#[cold]
fn begin_timing(replica: &Replica<Waiter>, slot: &RequestSlot, out: &mut Out) -> usize {
    let Reply { principal, session, .. } = slot.reply;
    let (timed, arrived) = slot.timed();
    let begun = out.timings.begin(RequestKey { principal, session, request: slot.request() }, timed.echo, arrived);
    if begun.is_err() {
        out.metrics.timings_dropped.add(1);
    }
    replica.requests_in_flight()
}

/// Refuses requests because this server is not a member yet, or no longer.
fn refuse(replica: &mut Replica<Waiter>, slot: &RequestSlot, waiter: Waiter, out: &mut Out) {
    let Reply { principal, session, .. } = slot.reply;
    let request = if slot.want == Want::Open { RequestNo::default() } else { slot.request() };
    for steps in 0..slot.count() {
        let request = RequestNo::new(request.get() + u64::from(steps));
        replica.refuse_as_non_member(RequestKey { principal, session, request }, waiter, out);
    }
}

/// Opens a session, and tells the client.
fn open(
    replica: &mut Replica<Waiter>,
    now: Now,
    slot: &RequestSlot,
    mut waiter: Waiter,
    payload_max: usize,
    out: &mut Out,
) {
    let session = match replica.open_session(now) {
        Some(session) if !replica.is_lost() => session,
        _ => {
            refuse(replica, slot, waiter, out);
            return;
        }
    };
    let sender = replica.sender();
    let servers = replica.configuration().map_or(0, |held| u8::try_from(held.servers()).unwrap_or(0));
    let message = OpenedSession {
        nonce: slot.number,
        session,
        window: u16::try_from(WINDOW).unwrap_or(u16::MAX),
        payload_max: u16::try_from(payload_max).unwrap_or(u16::MAX),
        // Credits travel in the envelope. Version 1 clients do not read them there, and their excess is refused.
        credit: u32::MAX,
        server: sender.server.id(),
        servers,
    };
    replica.flow().record_name(now.local, slot.reply.principal, slot.payload());
    let grant = replica.flow().credit_of(slot.reply.principal);
    if slot.reply.extras.reads_since() {
        // The message names the session, so that field of the envelope is free to carry the latest order number.
        waiter.reply.session = since::as_session(replica.last_given());
    }
    let history = slot.landmark().map(|asked| replica.history_for(now, slot.instance, *asked));
    // A client takes any reply as a sign of health, unless it is told otherwise. It still gets its session, which
    // works at every server.
    let sends_elsewhere = replica.sends_clients_elsewhere(now);
    out.reply(waiter, sender.instance, grant, |body| {
        if let Some(history) = history {
            let fits = history.put(body, replica.ledger().ancestry());
            debug_assert!(fits.is_ok(), "a HISTORY fits every slot");
        }
        let fits = message.put(body);
        debug_assert!(fits.is_ok(), "an OPENED fits every slot");
        if sends_elsewhere {
            let fits = put_draining(body);
            debug_assert!(fits.is_ok(), "a DRAINING fits behind every OPENED");
        }
    });
}
