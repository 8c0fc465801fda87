//! A replica of a service: applies a participant's transactions with the user's function, and gives their results.
//! The crate `service` has its logic, and this module connects that to the servers. `docs/internals/services.md` has
//! the rules.
//!
//! | file | job |
//! |---|---|
//! | `mod`, `error`, `settings` | what the user sees, and has chosen |
//! | `driver` | the loop |
//! | `start`, `upgrade` | checks the store and adds the cursors; follows the votes of earlier releases |
//! | `voter`, `sender`, `cursors` | reads the vote sequence; sends to it; lists the other replicas |
//! | `answers`, `presence` | gives results; listens during a long call |
//! | `veto`, `standstill`, `decisions` | the operator's no; what a stalled service waits for; how both read decisions |
//! | `fresh` | lets another process wait until a replica's store is up to date |

mod answers;
mod cursors;
mod decisions;
mod driver;
mod error;
mod fresh;
mod presence;
mod sender;
mod settings;
mod standstill;
mod start;
mod upgrade;
mod veto;
mod voter;

use ordain_os::clock;
use ordain_service::{Call, Failure, Options, Program, Step, Store, StoreError};
use ordain_types::{NodeId, OrderNo, Span};
use ordain_wire::data::cursor::CursorId;
use ordain_wire::data::votes;

pub use self::decisions::FailCallError;
use self::driver::Driver;
pub use self::error::ServeError;
pub use self::fresh::{FreshError, FreshReader, FreshStep, FreshWait};
use self::presence::Presence;
use self::settings::Settings;
use crate::connector::Connector;
use crate::query::registry::RegistryError;
use crate::query::votes::NoVotes;

/// How often [`Service::poll_while`] asks whether it goes on, while a batch is open.
const ASK_EVERY: Span = Span::millis(50);

/// The default of [`Service::keep_results`]: as long as the archive keeps a transaction's place by default.
pub const KEEP_RESULTS: Span = Span::secs(7 * 24 * 3_600);

/// One replica of a service. It works only during its calls. `docs/develop/services.md` is the guide.
///
/// While a call takes long, a thread tells the servers that the replica is there, unless the connector is
/// [without threads](Connector::without_threads).
#[derive(Debug)]
pub struct Service<S> {
    store: S,
    driver: Box<Driver>,
    presence: Presence,
}

impl Connector {
    /// Opens a replica of the participant that `cursor` names, from the bookmark in `store`. It does not wait for a
    /// server. The cursor is added if it does not exist; give each replica its own.
    ///
    /// # Errors
    /// If the cursor has no participant or no name, the participant's id is above 44,967,295, the store fails, or no
    /// socket can be created.
    pub fn service<S: Store>(&self, cursor: CursorId, store: S) -> Result<Service<S>, ServeError> {
        let warnings = self.warnings.clone();
        self.service_with_watcher(cursor, store, move |text| warnings.say(text))
    }

    /// Like `service`, with a handler of its own for the warnings of the thread that watches long calls.
    #[doc(hidden)]
    pub fn service_with_watcher<S: Store>(
        &self,
        cursor: CursorId,
        mut store: S,
        on_watchers_warning: impl Fn(&str) + Send + Sync + 'static,
    ) -> Result<Service<S>, ServeError> {
        let Some(service) = cursor.participant().filter(|_| cursor.is_named()) else {
            return Err(ServeError::Cursor(RegistryError::Unnamed));
        };
        if votes::sequence_of(service).is_none() {
            return Err(ServeError::Unfit(NoVotes::IdTooLarge.to_string()));
        }
        let options = Options {
            service,
            name: cursor.name().to_owned(),
            keep_results: KEEP_RESULTS,
            together: Vec::new(),
            trust_through: OrderNo::default(),
            speculate: true,
            vote_timeout: None,
        };
        let driver = Box::new(Driver::open(Settings { connector: self.clone(), cursor, options }, store.bookmark()?)?);
        let mut watchers_settings = driver.settings.clone();
        watchers_settings.connector = watchers_settings.connector.on_warning(on_watchers_warning);
        let presence = Presence::start(watchers_settings, driver.answers.last_given.clone())?;
        Ok(Service { store, driver, presence })
    }
}

impl<S: Store> Service<S> {
    /// Sets how long results are stored, by the timestamps of later transactions. Give all replicas the same. Ids are
    /// kept for good. Default: seven days.
    #[must_use]
    pub fn keep_results(mut self, span: Span) -> Self {
        self.driver.settings.options.keep_results = span;
        self
    }

    /// Declines every call that names a service outside this list. Calls are atomic with or without it.
    ///
    /// # Errors
    /// If `shards` is not empty, and lacks this service.
    pub fn together(mut self, shards: &[NodeId]) -> Result<Self, ServeError> {
        let options = &mut self.driver.settings.options;
        let own = options.service;
        if !shards.is_empty() && !shards.contains(&own) {
            let text = format!("`together` is missing this replica's own participant, {own}; add {own} to the list");
            return Err(ServeError::Together(text));
        }
        options.together = shards.to_vec();
        Ok(self)
    }

    /// Sets whether the replica runs further calls while one to several shards is undecided. The function may then see
    /// the effects of a call that another shard will decline. Such a run is rolled back, but it must end. Default: on.
    #[must_use]
    pub fn speculate(mut self, is_on: bool) -> Self {
        self.driver.settings.options.speculate = is_on;
        self
    }

    /// Fails the calls that name a shard at which no replica has listened for this long, so that later calls go on.
    /// Their callers get [`OutcomeError::Unavailable`](crate::OutcomeError::Unavailable). Default: such calls wait.
    #[must_use]
    pub fn vote_timeout(mut self, span: Span) -> Self {
        self.driver.settings.options.vote_timeout = Some(span);
        self
    }

    /// Lets a replica that [differs](ServeError::Differs) go on, by not comparing its results up to this order number.
    /// Use it only if this replica is the right one, and rebuild all others from it. What other shards have committed
    /// stays, so the replica warns of the calls that differ.
    #[must_use]
    pub fn trust_through(mut self, order: OrderNo) -> Self {
        self.driver.settings.options.trust_through = order;
        self
    }

    /// The store. Between two calls it has the state of the last commit.
    pub const fn store(&mut self) -> &mut S {
        &mut self.store
    }

    /// Applies transactions until something stops the replica. `function` must depend on nothing but the store and the
    /// call, so that all replicas agree. To say no, it returns [`Failure::Declined`]. If it declines, fails or panics,
    /// its effects are undone. Its caller then gets an error, unless another replica applies the call, in which case
    /// this one stops. With `panic = "abort"`, a panic ends the process instead.
    ///
    /// # Errors
    /// Why the replica has stopped. An [`Interrupter`](ordain_os::poll::Interrupter) stops it from outside.
    pub fn serve(
        &mut self,
        mut function: impl FnMut(&mut S, &mut Call<'_>) -> Result<Vec<u8>, Failure>,
    ) -> Result<std::convert::Infallible, ServeError> {
        loop {
            self.poll(Span::secs(3_600), &mut function)?;
        }
    }

    /// Like [`Service::serve`], but returns after one commit, or after `wait`, with the number of transactions applied.
    /// A batch that waits for other shards delays that by up to a second, or by ten times as long as it took to run.
    ///
    /// # Errors
    /// Why the replica has stopped. After a failure of the store, or a difference, only a new one can go on.
    pub fn poll(
        &mut self,
        wait: Span,
        function: impl FnMut(&mut S, &mut Call<'_>) -> Result<Vec<u8>, Failure>,
    ) -> Result<usize, ServeError> {
        self.poll_while(wait, function, |_| Ok(true))
    }

    /// Like [`Service::poll`]. While a batch is open past `wait`, it asks `goes_on` now and then, and on false rolls back.
    #[doc(hidden)]
    pub fn poll_while(
        &mut self,
        wait: Span,
        function: impl FnMut(&mut S, &mut Call<'_>) -> Result<Vec<u8>, Failure>,
        mut goes_on: impl FnMut(&mut S) -> Result<bool, StoreError>,
    ) -> Result<usize, ServeError> {
        let mut until = clock::monotonic().plus(wait);
        let mut program = UsersProgram { store: &mut self.store, function, presence: &self.presence };
        loop {
            self.presence.set_turn(Some(clock::monotonic()));
            let turned = self.driver.turn(&mut program);
            self.presence.set_turn(None);
            let step = turned?;
            if let Step::Committed(count) = step {
                return Ok(count);
            }
            let now = clock::monotonic();
            if now >= until {
                let asked = if self.driver.is_batch_open() { goes_on(program.store) } else { return Ok(0) };
                if !matches!(asked, Ok(true)) {
                    self.driver.abort_batch(program.store)?;
                    return Ok(asked.map(|_| 0)?);
                }
                until = now.plus(ASK_EVERY);
            }
            if step == Step::Waiting
                && let Err(error) = self.driver.sleep(until)
            {
                self.driver.recover_from(error, program.store)?;
            }
        }
    }
}

struct UsersProgram<'a, S, F> {
    store: &'a mut S,
    function: F,
    presence: &'a Presence,
}

impl<S: Store, F: FnMut(&mut S, &mut Call<'_>) -> Result<Vec<u8>, Failure>> Program for UsersProgram<'_, S, F> {
    fn store(&mut self) -> &mut dyn Store {
        self.store
    }

    fn run(&mut self, call: &mut Call<'_>) -> Result<Vec<u8>, Failure> {
        self.presence.set_running(Some(call.seq));
        let returned = (self.function)(self.store, call);
        self.presence.set_running(None);
        returned
    }
}
