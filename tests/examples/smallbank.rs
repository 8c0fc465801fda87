//! SmallBank (Alomari, Cahill, Fekete, Röhm: The Cost of Serializability on Platforms That Use Snapshot Isolation,
//! 2008) on eight participants and four Tx hosts, committed in Ordain's order.
//!
//! ```text
//! cargo run --release --example smallbank
//! ```
//!
//! ```text
//! Tx host  --- the transaction's contents -------------------------->  its participants (one or two)
//!          --- request --> servers --- place of each participant --->  Tx host
//!          --- that place, forwarded with a delay of about 1 ms ---->  participant: its gate, then the accounts
//! ```
//!
//! Every participant holds an eighth of the customers and applies its transactions in its own sequence's order, as its
//! gate releases them; of a transaction at two participants, the first tells the second what it read. No locks, no
//! votes: all participants agree on the order, so all of them come to the same result. At the end the balances must
//! equal those of a serial execution in Ordain's order, and money must be conserved.
//!
//! Run with histories of depth 0, 1, 4 and 16, it shows what histories are for: how many transactions had to wait,
//! after their own place had been forwarded, for the place of a predecessor that another Tx host had not forwarded yet.

#![expect(clippy::disallowed_methods, reason = "a user's program, with threads and times of its own")]

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, HashMap, HashSet, VecDeque};
use std::io::{self, Write as _};
use std::process::ExitCode;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use ordain::{
    Ask, Client, Cluster, Forward, ForwardKey, Identity, LocalCluster, NodeId, Options, OrderNo, Participant,
    Principal, Response, SendError, Span, SubmitError, TxId,
};

const PARTICIPANTS: u32 = 8;
const TX_HOSTS: u64 = 4;
const CUSTOMERS: usize = 1_000;
/// Exponent of the zipf distribution by which customers are drawn.
const SKEW: f64 = 0.5;
const OPENING: i64 = 1_000;
/// Mean of the exponential delay between Tx host and participant.
const JITTER: Duration = Duration::from_millis(1);
/// Transactions a second, of each Tx host.
const RATE: f64 = 1_200.0;
const DEPTHS: [u8; 4] = [0, 1, 4, 16];
const WINDOW: usize = 4_096;

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// A customer's two accounts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Accounts {
    savings: i64,
    checking: i64,
}

/// The six transaction types.
#[derive(Clone, Copy, Debug)]
enum Kind {
    Balance,
    DepositChecking(i64),
    TransactSavings(i64),
    WriteCheck(i64),
    /// All of the first customer's money goes to the second one's checking account.
    Amalgamate,
    SendPayment(i64),
}

#[derive(Clone, Copy, Debug)]
struct Transaction {
    id: TxId,
    kind: Kind,
    first: usize,
    /// Set only for the last two kinds.
    second: Option<usize>,
}

/// The effect of the first customer's part.
#[derive(Clone, Copy, Debug)]
struct Effect {
    first: Accounts,
    /// What the second customer's checking account gets.
    to_second: i64,
    /// Money that came from outside, or went there.
    from_outside: i64,
}

impl Transaction {
    fn customers(&self) -> impl Iterator<Item = usize> {
        std::iter::once(self.first).chain(self.second)
    }

    /// Participants, each once.
    fn participants(&self) -> Vec<u32> {
        let mut homes: Vec<u32> = self.customers().map(home).collect();
        homes.dedup();
        homes
    }

    fn effect(&self, Accounts { savings, checking }: Accounts) -> Effect {
        let keep = |savings, checking, from_outside| Effect {
            first: Accounts { savings, checking },
            to_second: 0,
            from_outside,
        };
        let total = savings + checking;
        match self.kind {
            Kind::Balance => keep(savings, checking, 0),
            Kind::DepositChecking(amount) => keep(savings, checking + amount, amount),
            Kind::TransactSavings(amount) if savings + amount < 0 => keep(savings, checking, 0),
            Kind::TransactSavings(amount) => keep(savings + amount, checking, amount),
            // An overdraft costs one more.
            Kind::WriteCheck(amount) if total < amount => keep(savings, checking - amount - 1, -amount - 1),
            Kind::WriteCheck(amount) => keep(savings, checking - amount, -amount),
            Kind::Amalgamate => Effect { to_second: total, ..keep(0, 0, 0) },
            Kind::SendPayment(amount) if checking < amount => keep(savings, checking, 0),
            Kind::SendPayment(amount) => Effect { to_second: amount, ..keep(savings, checking - amount, 0) },
        }
    }
}

/// The participant that holds a customer.
fn home(customer: usize) -> u32 {
    u32::try_from(customer).unwrap_or(0) % PARTICIPANTS
}

/// A message to a participant.
enum Message {
    Contents(Transaction),
    /// Its part of a response, in its compact form.
    Forwarded(Vec<u8>),
    /// From the first customer's participant: what the second customer gets.
    Told(TxId, i64),
    /// A Tx host has forwarded all its places.
    HostDone,
}

/// A participant's final result.
struct FinalState {
    accounts: BTreeMap<usize, Accounts>,
    from_outside: i64,
    /// How long each transaction waited for a predecessor's forward, if it did.
    waited: HashMap<TxId, Duration>,
    applied: u64,
}

/// What became of a participant's next transaction.
enum Step {
    Applied,
    /// The first customer's participant has not yet told what the second customer gets.
    WaitsForPeer,
}

/// One participant: a gate, and an eighth of the accounts.
struct Bank {
    me: u32,
    id: NodeId,
    /// The key for each Tx host's forwards.
    keys: HashMap<Principal, ForwardKey>,
    peers: Vec<Sender<Message>>,
    gate: Participant,
    accounts: BTreeMap<usize, Accounts>,
    contents: HashMap<TxId, Transaction>,
    told: HashMap<TxId, i64>,
    /// Released and not applied: the next may need what another participant reads.
    ready: VecDeque<TxId>,
    /// Arrival times of transactions that were forwarded but are not released yet.
    held: HashMap<TxId, Instant>,
    outcome: FinalState,
}

impl Bank {
    fn new(me: u32, id: NodeId, hosts: &[Identity], peers: Vec<Sender<Message>>) -> Self {
        let mine = (0..CUSTOMERS).filter(|customer| home(*customer) == me);
        let opening = Accounts { savings: OPENING, checking: OPENING };
        Self {
            me,
            id,
            keys: hosts.iter().map(|host| (host.principal(), *host.forwarding(id).key())).collect(),
            peers,
            gate: Participant::new(id, WINDOW),
            accounts: mine.map(|customer| (customer, opening)).collect(),
            contents: HashMap::new(),
            told: HashMap::new(),
            ready: VecDeque::new(),
            held: HashMap::new(),
            outcome: FinalState { accounts: BTreeMap::new(), from_outside: 0, waited: HashMap::new(), applied: 0 },
        }
    }

    fn run(mut self, inbox: &Receiver<Message>) -> Result<FinalState, Failure> {
        let mut hosts = TX_HOSTS;
        while hosts > 0 || !self.ready.is_empty() {
            match inbox.recv()? {
                Message::Contents(transaction) => {
                    self.contents.insert(transaction.id, transaction);
                }
                Message::Forwarded(bytes) => self.forwarded(&bytes)?,
                Message::Told(tx, amount) => {
                    self.told.insert(tx, amount);
                }
                Message::HostDone => hosts -= 1,
            }
            while let Some(tx) = self.ready.front().copied() {
                match self.apply(tx)? {
                    Step::Applied => self.ready.pop_front(),
                    Step::WaitsForPeer => break,
                };
            }
        }
        if let Some(missing) = self.gate.missing().next() {
            return Err(format!("participant {}: all was forwarded, and {missing:?} is missing", self.me).into());
        }
        Ok(FinalState { accounts: self.accounts, ..self.outcome })
    }

    fn forwarded(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        let forward = Forward::open(bytes, self.id, |principal| self.keys.get(&principal).copied())?;
        for response in forward.responses() {
            let response = Response::forwarded(&forward.head(), response);
            let seq = response.place.seq;
            let tx = response.place.tx;
            let is_late = self.gate.released() >= seq;
            self.gate.offer(&response)?;
            let now = Instant::now();
            while let Some(released) = self.gate.next() {
                let tx = released.place.tx;
                if let Some(since) = self.held.remove(&tx) {
                    self.outcome.waited.insert(tx, now - since);
                }
                self.ready.push_back(tx);
            }
            if !is_late && self.gate.released() < seq {
                self.held.insert(tx, now);
            }
        }
        Ok(())
    }

    fn credit(&mut self, customer: usize, amount: i64) {
        if let Some(accounts) = self.accounts.get_mut(&customer) {
            accounts.checking += amount;
        }
    }

    /// Applies the next transaction.
    fn apply(&mut self, tx: TxId) -> Result<Step, Failure> {
        let Some(transaction) = self.contents.get(&tx).copied() else {
            return Err(format!("{tx} was ordered before its contents came").into());
        };
        let mut to_second = None;
        if let Some(first) = self.accounts.get_mut(&transaction.first) {
            let effect = transaction.effect(*first);
            *first = effect.first;
            self.outcome.from_outside += effect.from_outside;
            to_second = Some(effect.to_second);
        }
        if let Some(second) = transaction.second {
            let there = home(second);
            match to_second {
                Some(amount) if there != self.me => {
                    self.peers[usize::try_from(there)?].send(Message::Told(tx, amount))?;
                }
                Some(amount) => self.credit(second, amount),
                None => {
                    let Some(amount) = self.told.remove(&tx) else { return Ok(Step::WaitsForPeer) };
                    self.credit(second, amount);
                }
            }
        }
        self.contents.remove(&tx);
        self.outcome.applied += 1;
        Ok(Step::Applied)
    }
}

/// Draws customers, the k-th with weight 1 / k^s.
struct Zipf(Vec<f64>);

impl Zipf {
    fn new() -> Self {
        let mut sum = 0.0;
        let mut sums = Vec::new();
        for rank in (1_u32..).take(CUSTOMERS) {
            sum += f64::from(rank).powf(-SKEW);
            sums.push(sum);
        }
        Self(sums)
    }

    fn draw(&self, rng: &mut fastrand::Rng) -> usize {
        let at = rng.f64() * self.0.last().copied().unwrap_or(1.0);
        self.0.partition_point(|sum| *sum < at).min(CUSTOMERS - 1)
    }
}

fn transaction(id: TxId, zipf: &Zipf, rng: &mut fastrand::Rng) -> Transaction {
    let first = zipf.draw(rng);
    let amount = rng.i64(1..100);
    let kind = match rng.u8(0..6) {
        0 => Kind::Balance,
        1 => Kind::DepositChecking(amount),
        2 => Kind::TransactSavings(if rng.bool() { amount } else { -amount }),
        3 => Kind::WriteCheck(amount),
        4 => Kind::Amalgamate,
        _ => Kind::SendPayment(amount),
    };
    let second = matches!(kind, Kind::Amalgamate | Kind::SendPayment(_)).then(|| {
        let other = zipf.draw(rng);
        if other == first { (first + 1) % CUSTOMERS } else { other }
    });
    Transaction { id, kind, first, second }
}

fn exponential(rng: &mut fastrand::Rng, mean: Duration) -> Duration {
    mean.mul_f64(-(1.0 - rng.f64()).ln())
}

/// A forward on its way to a participant. They sort by the time of their arrival.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct InTransit {
    arrives: Instant,
    participant: usize,
    bytes: Vec<u8>,
}

/// One Tx host: offers its transactions at their times, and forwards their places, each with a delay of its own.
struct TxHost {
    number: u64,
    me: Identity,
    client: Client,
    participants: Vec<Sender<Message>>,
    /// The first participant's id in this run.
    base: u32,
    depth: u8,
    count: u64,
}

impl TxHost {
    fn run(mut self) -> Result<Vec<(OrderNo, Transaction)>, Failure> {
        let mut rng = fastrand::Rng::with_seed(self.number);
        let zipf = Zipf::new();
        let mut asked: HashMap<TxId, Transaction> = HashMap::new();
        let mut ordered = Vec::new();
        let mut in_transit = BinaryHeap::new();
        let between = Duration::from_secs_f64(1.0 / RATE);
        let mut due = Instant::now();
        let mut submitted = 0;
        while u64::try_from(ordered.len())? < self.count || !in_transit.is_empty() {
            let now = Instant::now();
            while submitted < self.count && due <= now {
                let id =
                    (u128::from(self.number) << 64 | u128::from(self.base) << 32 | u128::from(submitted)).to_be_bytes();
                let transaction = transaction(TxId::new(id), &zipf, &mut rng);
                match self.submit(&transaction) {
                    Ok(()) => {}
                    Err(SendError::Submit(SubmitError::Full)) => break,
                    Err(error) => return Err(error.into()),
                }
                // Its contents go ahead of its place, so that it can be executed meanwhile.
                for home in transaction.participants() {
                    self.participants[usize::try_from(home)?].send(Message::Contents(transaction))?;
                }
                asked.insert(transaction.id, transaction);
                submitted += 1;
                due += exponential(&mut rng, between);
            }
            self.deliver(&mut in_transit, now)?;
            let next_arrival = in_transit.peek().map(|Reverse(forward)| forward.arrives);
            let next_submission = (submitted < self.count).then_some(due);
            let next = next_arrival.into_iter().chain(next_submission).min();
            let wait = next.map_or(Duration::from_millis(10), |next| next.saturating_duration_since(Instant::now()));
            self.client.poll(Span::new(u64::try_from(wait.as_nanos())?))?;
            while let Some(done) = self.client.next_sent() {
                let place = done.result?;
                let transaction = asked.remove(&done.tx).ok_or("a place for nobody's transaction")?;
                place.forward(&self.me, |participant, bytes| {
                    let arrives = Instant::now() + exponential(&mut rng, JITTER);
                    let participant = (participant.get() - self.base) as usize;
                    in_transit.push(Reverse(InTransit { arrives, participant, bytes: bytes.to_vec() }));
                    Ok(())
                })?;
                ordered.push((place.order, transaction));
            }
        }
        for participant in &self.participants {
            participant.send(Message::HostDone)?;
        }
        Ok(ordered)
    }

    fn submit(&mut self, transaction: &Transaction) -> Result<(), SendError> {
        let ids: Vec<NodeId> = transaction.participants().iter().map(|home| NodeId::new(self.base + home)).collect();
        self.client.try_send(&Ask { tx: transaction.id, participants: &ids, depth: self.depth, user: 0 }, b"")?;
        Ok(())
    }

    /// Hands the participants the forwards whose delay is over.
    fn deliver(&self, in_transit: &mut BinaryHeap<Reverse<InTransit>>, now: Instant) -> Result<(), Failure> {
        while in_transit.peek().is_some_and(|Reverse(first)| first.arrives <= now) {
            let Some(Reverse(forward)) = in_transit.pop() else { break };
            self.participants[forward.participant].send(Message::Forwarded(forward.bytes))?;
        }
        Ok(())
    }
}

/// What one run showed.
struct Shown {
    transactions: usize,
    waited: usize,
    /// Waits, rising.
    waits: Vec<Duration>,
}

impl Shown {
    #[expect(clippy::cast_precision_loss, reason = "thousands")]
    fn share(&self) -> f64 {
        self.waited as f64 / self.transactions as f64
    }

    fn percentile_ms(&self, percent: usize) -> f64 {
        let at = (self.waits.len() * percent / 100).min(self.waits.len().saturating_sub(1));
        self.waits.get(at).map_or(0.0, |wait| wait.as_secs_f64() * 1e3)
    }
}

/// One run with histories of `depth`: every Tx host orders `count` transactions; then balances are compared.
fn run(cluster: &LocalCluster, depth: u8, base: u32, count: u64) -> Result<Shown, Failure> {
    let identities: Vec<Identity> =
        (1..=TX_HOSTS).map(|number| cluster.identity(&format!("tx-host-{number}"))).collect::<Result<_, _>>()?;
    let (senders, inboxes): (Vec<_>, Vec<_>) = (0..PARTICIPANTS).map(|_| channel()).unzip();
    let mut banks = Vec::new();
    for (me, inbox) in (0..PARTICIPANTS).zip(inboxes) {
        let bank = Bank::new(me, NodeId::new(base + me), &identities, senders.clone());
        banks.push(thread::spawn(move || bank.run(&inbox)));
    }
    let mut hosts = Vec::new();
    for (number, me) in (1..).zip(identities) {
        let client = Client::connect(Cluster::new(cluster.addresses(), &me), Options::default())?;
        let host = TxHost { number, me, client, participants: senders.clone(), base, depth, count };
        hosts.push(thread::spawn(move || host.run()));
    }
    drop(senders);
    let mut ordered = Vec::new();
    for host in hosts {
        ordered.extend(host.join().map_err(|_| "a Tx host panicked")??);
    }
    let mut accounts = BTreeMap::new();
    let mut from_outside = 0;
    let mut applied = 0;
    let mut waited = HashSet::new();
    let mut waits = Vec::new();
    for bank in banks {
        let outcome = bank.join().map_err(|_| "a participant panicked")??;
        accounts.extend(outcome.accounts);
        from_outside += outcome.from_outside;
        applied += outcome.applied;
        waits.extend(outcome.waited.values());
        waited.extend(outcome.waited.into_keys());
    }
    let parts: usize = ordered.iter().map(|(_, transaction)| transaction.participants().len()).sum();
    if usize::try_from(applied)? != parts {
        return Err(format!("{applied} parts of transactions were applied, {parts} ordered").into());
    }
    check(&mut ordered, &accounts, from_outside)?;
    waits.sort_unstable();
    Ok(Shown { transactions: ordered.len(), waited: waited.len(), waits })
}

/// Checks the balances against a serial execution in Ordain's order, and that money is conserved.
fn check(
    ordered: &mut [(OrderNo, Transaction)],
    found: &BTreeMap<usize, Accounts>,
    from_outside: i64,
) -> Result<(), Failure> {
    ordered.sort_unstable_by_key(|(order, _)| *order);
    let opening = Accounts { savings: OPENING, checking: OPENING };
    let mut serial: BTreeMap<usize, Accounts> = (0..CUSTOMERS).map(|customer| (customer, opening)).collect();
    for (_, transaction) in ordered.iter() {
        let first = serial.get(&transaction.first).copied().ok_or("no such customer")?;
        let effect = transaction.effect(first);
        serial.insert(transaction.first, effect.first);
        if let Some(second) = transaction.second.and_then(|second| serial.get_mut(&second)) {
            second.checking += effect.to_second;
        }
    }
    if let Some((customer, accounts)) = serial.iter().find(|(customer, accounts)| found.get(customer) != Some(accounts))
    {
        let found = found.get(customer);
        return Err(format!("customer {customer} has {found:?}, serial execution gives {accounts:?}").into());
    }
    let total: i64 = found.values().map(|accounts| accounts.savings + accounts.checking).sum();
    let opened = 2 * OPENING * i64::try_from(CUSTOMERS)?;
    if total != opened + from_outside {
        return Err(format!("{total} in all accounts, {opened} opened with, {from_outside} from outside").into());
    }
    Ok(())
}

/// Runs with each of the [`DEPTHS`], and returns the shares of the transactions that waited.
pub(crate) fn shares(count: u64, out: &mut impl io::Write) -> Result<Vec<f64>, Failure> {
    let cluster = LocalCluster::start(3)?;
    writeln!(
        out,
        "{PARTICIPANTS} participants, {TX_HOSTS} Tx hosts, {CUSTOMERS} customers; forwarding takes 1 ms on average"
    )?;
    writeln!(out, "history  transactions  waited for a predecessor's forwarding   ms: p50    p99    max")?;
    let mut shares = Vec::new();
    for (depth, base) in DEPTHS.iter().zip((100..).step_by(100)) {
        let shown = run(&cluster, *depth, base, count)?;
        let transactions = shown.transactions;
        let waited = shown.waited;
        let share = shown.share();
        let [p50, p99, max] = [50, 99, 100].map(|percent| shown.percentile_ms(percent));
        let percent = share * 100.0;
        writeln!(
            out,
            "{depth:>7}  {transactions:>12}  {waited:>25} {percent:>9.2} %  {p50:>8.2} {p99:>6.2} {max:>6.2}"
        )?;
        shares.push(share);
    }
    writeln!(out, "money conserved")?;
    writeln!(out, "balances equal serial execution")?;
    Ok(shares)
}

/// Checks the paper's claim, for a forwarding delay of about four of a participant's transactions.
fn spares_waits(shares: &[f64]) -> bool {
    shares[0] >= 0.3 && shares[2] * 5.0 <= shares[0]
}

fn main() -> ExitCode {
    match shares(2_000, &mut io::stdout().lock()) {
        Ok(shares) => {
            if !spares_waits(&shares) {
                let what = "expected of a machine that keeps up: 30 % wait without histories, a fifth of that with 4";
                drop(writeln!(io::stderr(), "smallbank: {what}"));
            }
            ExitCode::SUCCESS
        }
        Err(failure) => {
            // Nobody is left to tell if stderr is closed.
            drop(writeln!(io::stderr(), "smallbank: {failure}"));
            ExitCode::FAILURE
        }
    }
}

/// Balances are right whatever the machine does meanwhile. The benchmark `bounds` judges that histories spare waits.
#[test]
fn balances_equal_serial_execution() {
    let mut out = Vec::new();
    shares(300, &mut out).expect("a run");
    let text = String::from_utf8(out).expect("text");
    assert!(text.ends_with("balances equal serial execution\n"), "{text}");
}
