//! An order with calls and old votes, as the releases wrote them, and a store that follows it.
use std::collections::BTreeMap;
use std::ops::RangeBounds;

use ordain_session::shared::batch::Batch;
use ordain_session::shared::bookmark::{Bookmark, Position};
use ordain_types::{Instance, NodeId, OrderNo, ParticipantSeq, Principal, Timestamp, TxId};
use ordain_wire::data::votes::{FIRST_SEQUENCE, MAGIC};
use ordain_wire::data::voting::{self, List, Standing};
use ordain_wire::transaction::{TRANSACTION_MAX, write};

use super::DECLINED;
use crate::ids::id_of;
use crate::old_votes::message::hash;
use crate::old_votes::{Followed, Follower, Found, OldPosition, OldVeto, Search};
use crate::{BatchLost, Call, Commit, Failure, Kept, Program, Record, Stop, Store, StoreError, StoredId, VotePosition};

const WINDOW_READER: u64 = 0x7769_6e64 << 32;

fn sequence_of(service: u32) -> u32 {
    FIRST_SEQUENCE.get() + service
}

fn words(numbers: &[u64]) -> Vec<u8> {
    numbers.iter().flat_map(|number| number.to_le_bytes()).collect()
}

/// An entry of a window. Its last field has any verdict of the first shard that the function has assumed.
#[derive(Clone, Copy)]
pub(super) enum Entry {
    Yes(u64, Option<&'static str>, Option<&'static str>),
    UndoneYes(u64),
    Decline(u64),
}

/// Calls are named by their order numbers. A vote goes to the sequences of `shards`, and is in the name of the first.
#[derive(Default)]
pub(super) struct Order {
    sequences: BTreeMap<u32, Vec<(u64, Vec<u8>)>>,
    last: u64,
    /// The data of the calls.
    calls: BTreeMap<u64, String>,
    /// The `read`, `voted` and `mentioned` of the next messages, and whether their author cannot read windows.
    pub(super) checkpoint: [u64; 3],
    pub(super) predates_windows: bool,
    /// So many of the first messages of each vote sequence are past retention.
    pub(super) gone: u64,
}

impl Order {
    pub(super) fn send(&mut self, participants: &[u32], sender: u64, data: &[u8]) -> u64 {
        self.last += 1;
        let next = |id: &u32| ParticipantSeq::new(self.sequences.get(id).map_or(0, Vec::len) as u64 + 1);
        let parts: Vec<_> = participants.iter().map(|id| (NodeId::new(*id), next(id))).collect();
        let head = (OrderNo::new(self.last), Timestamp::new(self.last), TxId::new(u128::from(self.last).to_le_bytes()));
        let bytes = write(&mut [0; TRANSACTION_MAX], head, parts.into_iter(), Principal::new(sender), data).to_vec();
        for id in participants {
            self.sequences.entry(*id).or_default().push((self.last, bytes.clone()));
        }
        self.last
    }

    /// The data says what the function does: see [`Shard::run`].
    pub(super) fn call(&mut self, participants: &[u32], data: &str) -> u64 {
        let call = self.send(participants, 1, data.as_bytes());
        self.calls.insert(call, data.to_owned());
        call
    }

    /// The first sum of a healthy replica's digest of its calls among these.
    fn digest(&self, service: u32, calls: impl RangeBounds<u64>) -> u64 {
        let digest_of = |(call, data): (&u64, &String)| {
            let (length, outputs) = match &**data {
                "decline" => (!(DECLINED.len() as u64), DECLINED),
                "read" if service != 1 => (5, "firstfirst"),
                "give" => (2, "okgiven"),
                _ => (2, "okok"),
            };
            hash(&[&words(&[*call, length]), outputs.as_bytes()].concat())
        };
        let is_own = |(call, _): &(&u64, _)| self.sequences[&service].iter().any(|(order, _)| order == *call);
        self.calls.range(calls).filter(is_own).map(digest_of).fold(0, u64::wrapping_add)
    }

    fn seq(&self, service: u32, call: u64) -> u64 {
        self.sequences[&service].iter().position(|(order, _)| *order == call).unwrap() as u64 + 1
    }

    pub(super) fn message(&self, shards: &[u32], kind: u8, call: u64, rest: &[u8]) -> Vec<u8> {
        let name: &[u8] = if kind == b'V' { b"\x00" } else { b"\x01a" };
        let author = words(&[if self.predates_windows { 7 } else { WINDOW_READER }, 0]);
        let call = words(&[self.seq(shards[0], call), call]);
        [&MAGIC[..], &[1], name, &author, &words(&self.checkpoint), &words(&[0]), &[kind], &call, rest].concat()
    }

    pub(super) fn send_to(&mut self, shards: &[u32], data: &[u8]) {
        self.send(&shards.iter().copied().map(sequence_of).collect::<Vec<_>>(), 1, data);
    }

    fn vote(&mut self, shards: &[u32], kind: u8, call: u64, rest: &[u8]) {
        self.send_to(shards, &self.message(shards, kind, call, rest));
    }

    pub(super) fn yes(&mut self, shards: &[u32], first: u64, last: u64) {
        let digest = self.digest(shards[0], first..=last);
        self.vote(shards, b'Y', last, &[words(&[self.seq(shards[0], first), digest]), vec![0]].concat());
    }

    /// The second sum of its digest is that of the call's request, and of a verdict with the hash `read`, unless that is 0.
    pub(super) fn yes_after_reading(&mut self, shards: &[u32], call: u64, read: u64) {
        self.vote(shards, b'Y', call, &self.marked_yes(shards[0], call, read));
    }

    fn marked_yes(&self, service: u32, call: u64, read: u64) -> Vec<u8> {
        let seq = self.seq(service, call);
        let batch = self.read(service, ParticipantSeq::new(seq - 1), 1);
        let request = id_of(&batch.iter().next().unwrap()).request.cast_unsigned();
        [words(&[seq, !self.digest(service, call..=call)]), vec![2], words(&[request ^ read])].concat()
    }

    pub(super) fn yes_with_verdict(&mut self, shards: &[u32], call: u64, verdict: &str) {
        let head = [self.marked_yes(shards[0], call, 0), words(&[verdict.len() as u64])].concat();
        self.vote(shards, b'Y', call, &[&head, verdict.as_bytes()].concat());
    }

    pub(super) fn no(&mut self, shards: &[u32], call: u64, reason: &str) {
        let explanation = [&[0], reason.as_bytes()].concat();
        let (pieces, rest) = explanation.as_chunks::<800>();
        for piece in pieces {
            self.vote(shards, b'P', call, piece);
        }
        let hashes: Vec<_> = pieces.iter().map(|piece| hash(piece)).collect();
        self.vote(shards, b'N', call, &[&[u8::try_from(pieces.len()).unwrap()], &words(&hashes)[..], rest].concat());
    }

    pub(super) fn repeats(&mut self, shards: &[u32], call: u64, original: u64) {
        self.vote(shards, b'N', call, &[vec![0, 2], words(&[original])].concat());
    }

    pub(super) fn veto(&mut self, shards: &[u32], call: u64) {
        self.vote(shards, b'V', call, b"vetoed");
    }

    /// The first of `shards` stops waiting for the second.
    pub(super) fn give_up(&mut self, shards: &[u32], call: u64) {
        self.vote(shards, b'W', call, &[&words(&[shards[1].into()])[..], b"\x01silent"].concat());
    }

    pub(super) fn window(&mut self, shards: &[u32], entries: &[Entry]) {
        let call_of = |(Entry::Yes(call, ..) | Entry::UndoneYes(call) | Entry::Decline(call)): Entry| call;
        let short = |number: u64| u8::try_from(number).unwrap();
        let counted = |text: &str| [&[short(text.len() as u64)], text.as_bytes()].concat();
        let first = call_of(entries[0]);
        let mut previous = (self.seq(shards[0], first) - 1, first - 1);
        let mut bytes = vec![40, short(entries.len() as u64)];
        for entry in entries {
            let call = (self.seq(shards[0], call_of(*entry)), call_of(*entry));
            let (mut flags, mut fields) = (0, vec![short(call.1 - previous.1)]);
            if call.0 > previous.0 + 1 {
                flags |= 8;
                let digest = self.digest(shards[0], previous.1 + 1..call.1);
                fields.extend([vec![short(call.0 - previous.0 - 1)], words(&[digest])].concat());
            }
            if let Entry::Yes(_, _, Some(read)) = entry {
                flags |= 16;
                let read = [&words(&[read.len() as u64]), read.as_bytes()].concat();
                fields.extend([vec![1], words(&[hash(&read)])].concat());
            }
            let digest = words(&[self.digest(shards[0], call.1..=call.1)]);
            let (kind, answer) = match entry {
                Entry::Yes(_, None, _) => (0, digest),
                Entry::Yes(_, Some(verdict), _) => (4, [digest, counted(verdict)].concat()),
                Entry::UndoneYes(_) => (1, digest),
                Entry::Decline(_) => (2, counted("no")),
            };
            bytes.extend([vec![flags | kind], fields, answer].concat());
            previous = call;
        }
        self.vote(shards, b'R', first, &bytes);
    }

    fn send_new(&mut self, service: u32, sender: u64, message: voting::Message<'_>) {
        let mut data = Vec::new();
        message.write(&mut data);
        self.send(&[sequence_of(service)], sender, &data);
    }

    pub(super) fn hello(&mut self, service: u32) {
        self.send_new(service, 1, voting::Message::Hello { replica: "a", process: 1 });
    }

    pub(super) fn decide(&mut self, service: u32, decided: u64, skipped: u64) {
        let standing = Standing { decided, skipped, ..Standing::default() };
        let decision = voting::Decision { after: 0, standing, notes: List::parse(&[]).unwrap() };
        self.send_new(service, 0, voting::Message::Decision(decision));
    }

    /// At most `most` transactions of a sequence.
    fn read(&self, id: u32, after: ParticipantSeq, most: usize) -> Batch {
        let after = after.get().max(if id >= FIRST_SEQUENCE.get() { self.gone } else { 0 });
        let rest = self.sequences.get(&id).into_iter().flatten().skip(usize::try_from(after).unwrap());
        let taken: Vec<_> = rest.take(most).map(|(_, bytes)| &bytes[..]).collect();
        let end = Position::new(Instance::new(1), ParticipantSeq::new(after + taken.len() as u64));
        Batch::new(taken.concat(), taken.len(), Bookmark::new(Some(NodeId::new(id)), end))
    }

    fn search(&self, shard: &mut Shard) -> Result<Found, Stop> {
        let sequence = sequence_of(shard.service);
        let last = ParticipantSeq::new(self.sequences[&sequence].len() as u64 - 1);
        let stored = OldPosition::read(shard)?;
        let pass = |after| {
            let mut search = Search::new(NodeId::new(shard.service), stored, after, last);
            search.read(&self.read(sequence, after, usize::MAX))
        };
        match pass(stored.compared)? {
            Found::TooLate => pass(ParticipantSeq::default()),
            found => Ok(found),
        }
    }

    /// Gives a new follower two transactions at a time. It is killed after `commits` commits of one call each.
    pub(super) fn follow_for(&self, shard: &mut Shard, commits: Option<usize>) -> Result<Option<VotePosition>, Stop> {
        let start = match self.search(shard)? {
            Found::Start(start) => start,
            Found::Upgraded(position) => return Ok(Some(position)),
            found => panic!("the search has ended with {found:?}"),
        };
        let stored = OldPosition::read(shard)?;
        let mut follower = Follower::new(NodeId::new(shard.service), stored, start, OrderNo::new(shard.trust_through));
        follower.recall(&self.read(shard.service, follower.recalls_after(), usize::MAX));
        let (mut read, mut fetched) = (start.read, stored.bookmark.position().seq);
        let kill_at = commits.map(|commits| shard.commits + commits);
        for _ in 0..1_000 {
            if follower.wants_messages() {
                let batch = self.read(sequence_of(shard.service), read, 2);
                read = batch.position().seq;
                follower.add_messages(&batch);
            }
            if follower.wants_calls() {
                let batch = self.read(shard.service, fetched, 2);
                fetched = batch.position().seq;
                follower.add_calls(batch);
            }
            let followed = follower.step(shard, &|| commits.is_none());
            assert!(shard.open.is_empty() && !shard.is_open, "a step leaves no batch open");
            shard.vetoes.extend(follower.take_vetoes());
            match followed? {
                Followed::Ended(position) => return Ok(Some(position)),
                _ if kill_at.is_some_and(|count| shard.commits >= count) => return Ok(None),
                _ => {}
            }
        }
        panic!("the follower waits for ever")
    }

    pub(super) fn follow(&self, shard: &mut Shard) -> Result<VotePosition, Stop> {
        Ok(self.follow_for(shard, None)?.unwrap())
    }

    /// A store of an old release, which has applied all calls up to this one.
    pub(super) fn old_store(&self, service: u32, through: u64, votes: &str) -> Shard {
        let mut shard = Shard { votes: format!("{votes} {}", Bookmark::START), ..Shard::new(service) };
        let calls = self.read(service, ParticipantSeq::default(), usize::MAX);
        for call in calls.iter().take_while(|call| call.order.get() <= through) {
            shard.records.push(Record::new(call.ticket(), Ok(b"ok".to_vec()), NodeId::new(service)));
            shard.effects.push(call.order.get());
            shard.bookmark = Some(call.bookmark());
        }
        shard
    }
}

/// A store and its function. An effect is the order number of its call.
#[derive(Clone, Default)]
pub(super) struct Shard {
    service: u32,
    bookmark: Option<Bookmark>,
    pub(super) votes: String,
    pub(super) effects: Vec<u64>,
    pub(super) records: Vec<Record>,
    pub(super) ids: Vec<StoredId>,
    pub(super) commits: usize,
    pub(super) vetoes: Vec<OldVeto>,
    pub(super) trust_through: u64,
    /// So many further commits lose their batch.
    pub(super) losses: usize,
    pub(super) is_read_only: bool,
    /// The function gives a wrong result for this call, and another verdict or text if it has one.
    pub(super) errs_on: u64,
    open: Vec<u64>,
    is_open: bool,
    running: Option<u64>,
    must_commit: bool,
}

impl Shard {
    pub(super) fn new(service: u32) -> Self {
        Self { service, ..Self::default() }
    }

    /// The results and reasons of its calls.
    pub(super) fn outcomes(&self) -> Vec<&str> {
        self.records
            .iter()
            .map(|record| record.result().map_or_else(|it| it, |it| str::from_utf8(it).unwrap()))
            .collect()
    }

    pub(super) fn vetoed(&self) -> Vec<u64> {
        self.vetoes.iter().map(|veto| veto.order.get()).collect()
    }
}

impl Program for Shard {
    fn store(&mut self) -> &mut dyn Store {
        self
    }

    fn run(&mut self, call: &mut Call<'_>) -> Result<Vec<u8>, Failure> {
        self.running = Some(call.order.get());
        let errs = call.order.get() == self.errs_on;
        match call.data {
            b"decline" if errs => Err(Failure::Declined("never".to_owned())),
            b"give" => call.give_verdict(if errs { b"other" } else { b"given" }).map(|()| b"ok".to_vec()),
            _ if errs => Ok(b"wrong".to_vec()),
            b"raise" => Err("raised".into()),
            b"decline" => Err(Failure::Declined("no".to_owned())),
            b"read" if self.service != 1 => Ok(call.verdict_of(NodeId::new(1))?.to_vec()),
            data => {
                self.must_commit = data == b"last";
                Ok(b"ok".to_vec())
            }
        }
    }
}

impl Store for Shard {
    fn bookmark(&mut self) -> Result<Bookmark, StoreError> {
        Ok(self.bookmark.unwrap_or(Bookmark::START))
    }

    fn votes(&mut self) -> Result<String, StoreError> {
        Ok(self.votes.clone())
    }

    fn find(&mut self, order: OrderNo) -> Result<Option<Record>, StoreError> {
        assert!(!self.is_open, "a store reads only between batches");
        Ok(self.records.iter().find(|record| record.order() == order).cloned())
    }

    fn find_ids(&mut self, keys: &[i64]) -> Result<Vec<StoredId>, StoreError> {
        Ok(self.ids.iter().copied().filter(|id| keys.contains(&id.key)).collect())
    }

    fn savepoint(&mut self) -> Result<(), StoreError> {
        assert!(!self.must_commit, "a call follows the last one of its batch");
        self.is_open = true;
        Ok(())
    }

    fn check(&mut self) -> Result<(), Failure> {
        Ok(())
    }

    fn keep(&mut self) -> Result<Kept, Failure> {
        self.open.extend(self.running.take());
        Ok(if self.must_commit { Kept::Last } else { Kept::Shared })
    }

    fn undo(&mut self) -> Result<(), StoreError> {
        self.running = None;
        Ok(())
    }

    fn roll_back(&mut self, _: usize) -> Result<usize, StoreError> {
        self.open.clear();
        self.is_open = false;
        self.must_commit = false;
        Ok(0)
    }

    fn test_write(&mut self) -> Result<(), StoreError> {
        assert!(self.open.is_empty(), "only the first call of a batch may fail");
        if self.is_read_only {
            self.roll_back(0)?;
            return Err("read-only".into());
        }
        Ok(())
    }

    fn commit(&mut self, commit: &Commit<'_>) -> Result<(), StoreError> {
        let effects = self.open.clone();
        self.roll_back(0)?;
        if self.losses > 0 {
            self.losses -= 1;
            return Err(BatchLost.into());
        }
        self.effects.extend(effects);
        self.records.extend(commit.records.iter().map(|(_, record)| record.clone()));
        self.ids.extend(commit.ids);
        self.bookmark = Some(commit.bookmark);
        self.votes = commit.votes.to_owned();
        self.commits += 1;
        Ok(())
    }
}
