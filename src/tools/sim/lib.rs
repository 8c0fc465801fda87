//! The simulator: real servers and real clients on simulated networks, disks and clocks, from one seed.
//!
//! **Why.** A bug caused by loss, duplication, reordering or wrong clocks shows once in thousands of schedules. Here a
//! schedule takes milliseconds, and a failed one can be replayed step for step.
//! **How.** [`run`] plays one schedule in a [`world`], which is driven by a heap of events. Servers run the roles
//! `order` and `ingress`, and users call the public library. All pause, crash and restart, and exchange sealed
//! datagrams. The simulator checks the invariants below after every step of a server, and on all that a user is told.
//! At the end the faults stop; every request must then be answered, and all servers must agree. Only deaths count
//! against the fault budget. `docs/internals/verification.md` lists the allowances that the checks make.
//! **Map.** `net`, `clock` and `workload` simulate the environment, and `outbox` collects a replica's output. `check`
//! checks the invariants; `model` is its reference ledger. `runs` plays many schedules. The tests are in `mutations`
//! (removed rules), `scenarios` (scripts for the harness in `script`) and `timed` (scripts that depend on timing).
//! `services` and `standby` have schedules and invariants of their own. They run on `cluster`, as do disasters and the
//! scripts that need whole servers. `coroutine` runs blocking programs.
//! **Invariants**: all randomness comes from one seed; nothing on the host (time, hash order, floating point) affects a
//! run.
//! **Limits**: the cluster sizes in [`SERVERS`], and the faults in [`Faults`].
//! **Not here**: the instance file, the supervisor, the kernel and threads (`tests/system` runs real processes).
//!
//! # Invariants
//! | | checked after every step of a server |
//! |---|---|
//! | I1 | each epoch has one configuration, and only a snapshot skips epochs; two instances never both have live members |
//! | I2 | one writer: all copies of a frame are identical; timestamps rise within a stream, and from each of a server's streams to its next |
//! | I3 | a server that has installed a configuration holds, or has delivered, all its bases |
//! | I4 | a report covers every frame that its sender acknowledges in that epoch, before or after the report; a fence never falls within an epoch |
//! | I5 | a decided frame is at or below every later base of its stream, and never past a cut |
//! | I6 | all servers deliver prefixes of one sequence, which rises by (timestamp, server) |
//! | I7 | at the same order number, ledgers equal each other and a reference ledger; a request has at most one number |
//! | I8 | no frame after `last` has a timestamp at or below the promise |
//! | I9 | a server counts only messages whose incarnation and epoch match its own configuration |
//! | I10 | no replica gets a datagram twice, or one for another server, or one older than its process; no replay changes a server's address, or makes a server believe that it was restored |
//! | I11 | a member never discards its state, and no process goes on as one that has ended; nobody calls an instance lost that has a majority |
//! | I12 | no transaction gets two numbers if it is retried with its token, or through the same client |
//! | I13 | a restarted server recovers every acknowledgement, report and accepted value that has left it, and no power cut leaves a journal that is taken for damaged |
//! | I14 | every server has the same data for a number, and it is what the client sent; every change of a participant is one that a client asked for |
//! | I15 | limits, backlogs and `backlogged` are those of the reference ledger; every server can read all that a registered participant has not acknowledged; a subscriber gets nothing twice, and no gap but what is neither retained nor kept for it |
//! | I16 | no piece of long data is ordered before the entry that puts long data in force |
//! | I17 | no ledger grows, and no spare is built, on a host without the memory; no limit of data is in force that a member has not offered |
//! | I18 | the registrations that a call returns held at some moment during that call |
//! | I19 | every call that a client accepts ends once, and nothing is sent for it afterwards |
//! | I20 | a user is told its transaction's true place, which is after all that was answered before the call; a call that is said to have no place never gets one |
//! | I21 | a subscriber or reader is handed exactly its sequence, and is told of a gap only if there is one |
//! | I22 | nothing is acknowledged that the program has not; an acknowledgement or a registration that is confirmed has come into force |
//! | I23 | trusted cluster time never steps, and at the reference leaves its oscillator's rate only slowly |
//! | I30 | across restores and rollbacks, no user gets two transactions for one position unless it is told; none is told of a loss that it has not had; nothing is freed that its participant has not applied |
//! | I31 | every server keeps all after the slowest cursor of a participant, or of the whole order |
//! | I32 | a cursor is dropped exactly when its rule says so, at the same entry everywhere |
//! | I33 | an asker gets the outcome that a rightful responder gave for that very transaction; none for a transaction that the order lacks |
//! | I35 | the calls of a client that keeps its order get their places in that order, and none passes a failure unless the program has resumed |
//! | I37 | no majority has its turn for a checkpoint at once |
//! | I38 | a majority of the archives has synced what a cursor needs and no backlog holds, unless their disks have lost it |
//! | I39 | an archive holds only transactions of the order, also after a restore or a rollback, and fills its holes |
//! | I40 | no reader is told that a transaction is gone while an archive has it, even an unreadable one or that of a server that is down, unless it was out of reach and could not report it (`world::archives::blind_spots`) |
//! | I41 | when all servers say that one may be stopped, a majority of the archives has what I38 asks, however many hosts were replaced; a new host also counts for a number that it has got in its ledger, while that or its files still have it |
//! | I43 | the reason for which an archive deletes a file is true: the file is surplus, or it is the oldest, and its age, the archive's size or the disk asks for it within the limits of R-DELETE |
//! | I45 | a server reports no hole in all archives that is still retained, or of which an archive has kept a number since it was retained, unless I40 exempts that |
//!
//! | | checked in the schedules of `services` |
//! |---|---|
//! | I50 | in the end every replica holds what a serial execution gives, in which an id counts once, and a call takes effect at all its shards or at none; a good call fails only by the operator, for a shard that looks dead, or by a faulty replica that no peer has overruled in time |
//! | I51 | decisions follow each other without a gap, and agree with that execution; a replica commits only what is decided; a database that has a lost call applies, answers and votes on nothing of the new history, and its replica stops with `beyond_cut` |
//! | I52 | a caller hears only what a store has committed, what that execution gives, and what earlier callers have heard, unless a restore has lost the decision |
//! | I53 | a replica stops only for a fault that it had, and reports it; a second process under its name stops; one that has stayed behind a standby survives the failover |
//! | I54 | a replica keeps to the contract of `Store` |
//! | I55 | a fresh read sees a prefix of that execution, with every call that any server had delivered when it began |
//! | I56 | a call fails for a reason that one of its functions, a guard or a fault has given; a decline names a shard that declines |
//!
//! | | checked in the schedules of `standby` |
//! |---|---|
//! | I60 | once the directory has a backup, it can be restored at every moment, also after a power cut; the successor is a prefix of the first site's order, with all that the follower has acknowledged or logged as restorable, and all that a reader behind the standby was handed; no logged lag is too small |
//! | I61 | once the follower has added its cursor, a successor gets all that its cursors need; in the end it has the first site's cursors, with all that they need |
//! | I62 | the follower stops only for a fault that there was; if the first site has lost what the directory has, the directory keeps it, and the cursor does not pass it |
//! | I63 | a directory that has ended acknowledges nothing more, and reports the first site but not the successor; a drill changes nothing |
//! | I64 | a successor does not have the follower's cursor |
//! | I65 | a standby without a quota causes no refusal; once its cursor lies within a backlog with a quota, a failover loses no more than that |
//! | I66 | once a planned move has finished, the first site orders nothing, and a lossless restore of the directory has everything |
//!
//! # Scenarios
//! The rules (R-..) are those of `docs/internals/protocol.md`. Each scenario passes with all rules, and fails with its
//! rule removed (`protocol::replica::mutations`). A script shows this, or random schedules do within a stated number of
//! seeds.
//!
//! | | what happens | rule | where |
//! |---|---|---|---|
//! | S1, S1t | an entry arrives before one with a smaller or equal timestamp, whose stream has not promised past it | R-DELIVER | `scenarios` |
//! | S2 | an entry that only one server holds | R-DELIVER | `scenarios` |
//! | S3 | acknowledgements of another epoch | R-TAKE | `mutations`, `scenarios` |
//! | S4 | acknowledgements after a ballot was promised | R-ACK | `mutations` |
//! | S5 | a new stream that begins below what was accepted | R-CHOOSE, R-ACCEPT | `epoch_change`, `mutations` |
//! | S6 | a stream is cut at the proposer's length, although another server holds more of it | R-CHOOSE | `mutations` |
//! | S7 | a stream that stays open has no base, and the only other holder dies | R-CHOOSE | `mutations` |
//! | S8 | a configuration is installed without its bases | R-ENTER | `mutations` |
//! | S9 | a value is accepted whose bases only its proposer holds | R-PROPOSE, R-AGREE | `mutations` |
//! | S10 | Paxos: (a) an accepted value is forgotten, (b) a lower ballot is accepted, (c) too few reports, (d) ballots are added up, (e) two propose under one ballot | R-CHOOSE, R-AGREE, R-LEARN | `mutations`, `scenarios` |
//! | S11, S12 | a restarted server resumes as its predecessor, or its votes still count | R-ENTER, R-SNAP | `mutations` |
//! | S13 | a frame past its stream's cut is held, or comes late | R-ENTER, R-ACCEPT | `mutations`, `scenarios` |
//! | S14 | a clock set back below a promise | R-STAMP | `scenarios` |
//! | S15 | a frame arrives before its predecessor | R-ACCEPT | `scenarios` |
//! | S16 | a promise arrives before the frames that it covers | R-TAKE | `scenarios` |
//! | S17 | a learner votes | R-SNAP | `mutations` |
//! | S18 | a promoted learner continues its predecessor's stream | R-CHOOSE | `mutations` |
//! | S19 | a frame of a stream that is over everywhere else | R-FINISHED | by construction |
//! | S20 | a lagging server needs frames that all others have truncated | R-SNAP | `mutations` |
//! | S21 | a member that has promised a ballot installs a snapshot of its own epoch | R-SNAP | `timed` |
//! | S22 | a stream closed by an epoch before the last still lacks frames | R-ACCEPT | `scenarios` |
//! | S23 | the only source in a later epoch has delivered no more than the member that lags | R-JUMP | `timed` |
//! | S24 | a snapshot has timestamps above the receiver's clock | R-SNAP | `scenarios` |
//! | S25 | a member holds acknowledged frames beyond the position of a snapshot | R-SNAP | `mutations` |
//! | S26 | a snapshot without its sessions, or without how far its streams are delivered | R-SNAP | `mutations` |
//! | S27 | one request is stamped by two servers | the ledger | `scenarios` |
//! | S28 | a report built from cached values | R-FENCE | by construction |
//! | S29 | a promise made for an earlier stream of the same server | R-TAKE | `scenarios`, `mutations` |
//! | S30 | a member skips epochs, and lacks the bases of the one that it reaches | R-JUMP | `mutations`, `timed` |
//! | S31 | a wrong provisional answer: (a) a smaller entry arrives late, (b) the answering server dies, (d) that server is cut off | R-PROVISIONAL, R-CONFIRM | `scenarios`, `mutations` |
//! | S32 | all servers are killed and promoted again, one after the other | R-SNAP | `scenarios` |
//! | S33 | only one server learns that a configuration is decided, passes it to another, and dies | R-CHOOSE | `scenarios` |
//! | S34 | everybody suspects everybody for a second | R-FENCE | `timed` |
//! | S35 | a server that flaps for a minute | back-off in `epoch_change`; what `failure_detector` leaves out | `timed` |
//! | S36 | a clock a second ahead, a second behind | R-STAMP | `timed` |
//! | S37 | the first server dies while an instance forms; a majority forgets one | `membership::bootstrap` | `scenarios` |
//! | S38 | all servers lose their state at once | `membership::instance_loss` | `tests/system` |
//! | S39 | a learner lacks frames of a closed stream while the open ones go on | R-DELIVER | `scenarios` |
//! | S40 | a learner is promoted, and dies before it installs that configuration | R-SUSPECT | `timed` |
//! | S41 | the leader of an epoch change dies in the middle of it | R-FENCE | `timed` |
//! | S42 | a server dies just after another's clock stepped | R-SUSPECT | `timed` |
//! | S43 | two servers do not hear each other, the third hears both | relays | `timed` |
//! | S44 | a later epoch is heard of before the votes for it | R-LEARN | `timed` |
//! | S45 | a clock steps | `failure_detector` | `timed` |
//! | S46 | one peer far away, or all | `repair`, `failure_detector` | `timed`, [`Faults::Far`] |
//! | S47 | a snapshot while nothing of an open stream is undelivered | R-SNAP | `scenarios` |
//! | S48 | an epoch change needs a frame, and the ring is full of delivered ones | R-ROOM | `scenarios`, [`Faults::Long`] |
//! | S49 | it is full of undelivered ones: the server lags, or a peer has a larger ring | R-ROOM | `scenarios`, [`Faults::Long`] |
//! | S50 | a duplicate of a request arrives after its client has ended the session | the ledger | `mutations` |
//! | S51 | servers are reconfigured one by one, or reverted half-way | R-LIMITS | [`Faults::All`] |
//! | S52 | links silently drop every datagram above a length | `transport::path_mtu` | `timed`, [`Faults::All`] |
//! | S53 | recorded datagrams of any type, age and addressee are sent again | R-FRESH | `mutations`, `scenarios`, [`Faults::All`], `tests/system` |
//! | S54 | a virtual machine is restored from a snapshot | R-RESTORED | `transport::anti_replay`, `tests/system` |
//! | S55 | a server comes back at another address | `transport::peer_addresses` | [`Faults::All`] |
//! | S60 | a member is away until its frames are gone, and then another dies | R-SNAP | `mutations`, `timed`, `tests/system` |
//! | S61 | two members receive a snapshot from a source that dies | R-SNAP | `timed`, `tests/system` |
//! | S62 | a server is asked to stop while one peer is dead and the other silent | R-LEAVE | `mutations`, `timed`, `tests/system` |
//! | S63 | a server is asked to stop while a peer is deaf, behind, in a state transfer, or has just died | R-LEAVE | `timed`, `tests/system` |
//! | S64 | a crash while the others are in their back-off | `epoch_change` | `timed`, `tests/system` |
//! | S65 | a learner asks one member to promote it and dies; its successor is promoted, and pauses | `membership::promotion` | `timed` |
//! | S70 | a retry comes after others have pushed its record out, or its id | R-ONCE | `scenarios`, `mutations` |
//! | S71 | a first attempt comes last, from a server that was paused | R-ONCE | `scenarios` |
//! | S80 | one server is far away or stutters; it recovers; it relapses | R-ASIDE | `timed`, [`Faults::All`], `tests/system` |
//! | S81 | a quick server dies or stops while a slow one is set aside | R-ASIDE | `timed`, [`Faults::All`], `tests/system` |
//! | S89 | a value needs the room of streams whose delivery a restart has undone, and a promise for it is lost | R-AGREE, R-SYNC | `scenarios` |
//! | S90 | a server votes, and restarts before the sync: an acknowledgement, a REPORT, an ACCEPT, an ACCEPTED | R-SYNC | `scenarios` |
//! | S91 | a server restarts from a journal that lacks a frame which it has sent | R-HEIR | `scenarios` |
//! | S92 | an heir restarts before it is promoted, or before it has synced that | R-HEIR | `scenarios` |
//! | S93 | a journal is set back: it lacks an acknowledged frame, or a ballot that its server has led | R-ONE-MORE, R-HEIR | `scenarios` |
//! | S94 | a checkpoint is written after a vote, or while frames are undelivered | R-CHECKPOINT | `scenarios` |
//! | S95 | a power cut tears the checkpoint that follows a gap or a jump | R-READ | `scenarios` |
//! | S96 | a block is lost, a later one is not, and the hole is written anew | R-READ | `journal` |
//! | S97 | a disk fails, or freezes | R-DISK | `scenarios` |
//! | S98 | power cuts of all servers under load; one stays away, or has no journal; clocks return to zero | R-SYNC, R-HEIR | `scenarios` |
//! | S99 | all servers stop cleanly with the journal off, go on, and then crash | R-SAVE | `scenarios` |
//! | S100 | an entry with data is cut off its stream, and stamped again | R-DATA | `scenarios`, `mutations` |
//! | S102 | a server runs the previous release, or one that is too old | R-BASELINE, R-REQUIRE | `scenarios` |
//! | S103 | a duplicate of a remove arrives after the participant was added again | R-BACKLOG | `scenarios`, `mutations` |
//! | S104 | a registered participant stays away until its quota is used up | R-BACKLOG | `scenarios`, `mutations` |
//! | S105 | a backlog is acknowledged and overwritten while a snapshot of it is sent | R-BACKLOG | `scenarios` |
//! | S190 | one replica acknowledges what another has not read | R-CURSOR | `scenarios`, `mutations` |
//! | S191 | a replica dies, and its cursor fills the backlog | R-DROP | `scenarios`, `mutations` |
//! | S120 | a journal is set back, and a live server has seen more | R-WITNESS | `scenarios` |
//! | S122 | a journal is set back, and a later epoch was overheard | R-ONE-MORE | `scenarios` |
//! | S121 | disks are missing, unreadable or swapped, and come back under running servers | R-START, R-SAVE | random schedules |
//! | S130 | syncs take seconds, on any or all servers, while one crashes or all lose their power | R-WAIT | `scenarios`, [`Faults::All`] |
//! | S131 | a majority of the disks is steadily slow, or hangs | R-DISK | `scenarios` |
//! | S140 | data is first used while one host offers more memory than the others have | R-LIMITS | `scenarios`, `mutations` |
//! | S141 | data is first used after a restart of all, and one host stays dead | R-PROFILE | `scenarios` |
//! | S142 | a host offers less than is in use | R-LIMITS | `scenarios` |
//! | S143 | an entry needs memory that a host lacks, at delivery or in recovery | R-MEMORY | `scenarios`, `mutations` |
//! | S144 | a server that lags is asked whether a participant is registered | R-BARRIER | `scenarios`, `mutations` |
//! | S150 | a request is admitted, and retried after its right is revoked | R-RIGHTS | `mutations` |
//! | S151 | a server refuses one attempt or copy of a request, and admits another | R-CONNECTION | `mutations` |
//! | S152 | a program repeats an undecided call without a token | R-ONCE | `mutations` |
//! | S153 | a client's path drops long datagrams for good | `client::sans_io::path_mtu` | `mutations` |
//! | S154 | a server has replied to an acknowledgement that is not ordered yet | R-RELEASE | `mutations` |
//! | S200, S201 | a responder has the state of another history | R-RELAY, R-OUTCOME | `mutations` |
//! | S202, S203 | a reader poses as a responder; a question or its outcome is lost | R-RELAY, R-OUTCOME | `mutations` |
//! | S155 | a follower becomes the reference of cluster time | `clock` | `mutations` |
//! | S160 | a ring is full, and every promise in a header lies beyond it | R-TAKE | `scenarios` |
//! | S161 | a new member has heard only the predecessors of a majority | `membership::instance_loss` | `scenarios` |
//! | S162 | a snapshot's source restarts before its first reply | R-SNAP | `scenarios` |
//! | S163 | a learner that ran without its disk has ended when heirs take over | R-HEIR | `scenarios` |
//! | S164 | D falls, or the owner's disk stalls, while a takeover timer runs | R-WAIT | `scenarios` |
//! | S165 | a single server is promoted without a stream | R-HEIR | `scenarios` |
//! | S166 | a session is ended before the ledger's time has reached its creation | R-DEDUP | `scenarios` |
//! | S167 | two servers turn deaf, suspect all others, and die | R-LEAD | `scenarios` |
//! | S168 | an heir hears two members that do not hear each other | R-LEAD | `scenarios` |
//! | S169 | a server turns deaf during a change | R-LEAD | `scenarios` |
//! | S170 | all servers go on from survivors or a backup, as another number, or from a snapshot of their disks | R-LANDMARK | `world::disasters` |
//! | S171 | a restore is given old copies, unreadable files, a hole, or a backup that was cut off | R-CUT | `world::disasters` |
//! | S172 | a successor has ordered, and is installed again, or on the hosts of a lost site | R-INSTALL | `world::disasters` |
//! | S210 | a request is in the order behind one of its sender that the ledger has refused | R-TURN | `mutations` |
//! | S211 | a program goes on sending before it has seen a failure | R-RESUME | `mutations` |
//! | S220 | a promise, or an entry of another stream, lies within a run | R-RUN | `scenarios`, `mutations` |
//! | S221 | so does a cut, or the position of a snapshot or a checkpoint | R-RUN | `scenarios` |
//! | S230 | a member needs a snapshot, and its host lacks the memory, or is slow to provide it | R-SPARE | `scenarios` |
//! | S231 | a stateless process rejoins on a host without spare memory, and its first transfer fails | R-SPARE | `scenarios` |
//! | S232 | checkpoints are due at all servers at once | R-STAGGER | `scenarios`, `mutations` |
//! | S233 | a server dies during its checkpoint | R-STAGGER | `scenarios` |
//! | S234 | parts or data push records out while a checkpoint waits for the disk | R-CHECKPOINT | `scenarios` |
//! | S235 | a server abandons its checkpoint to send a snapshot, whose receiver must write one | R-STAGGER | `scenarios` |
//! | S240 | the leader of a change keeps restarting | R-HEIR | `scenarios` |
//! | S241 | an heir hears a majority of members, of which one is epochs behind | R-HEIR | `scenarios` |
//! | S242 | a change needs a frame from behind a black hole that loss hides | R-REPAIR | `scenarios` |
//! | S243 | the disk of a leading heir hangs, with the journal off | R-SAVE | `scenarios` |
//! | S244 | an heir lacks a frame that only a dead server may hold | R-REPAIR | `scenarios` |
//! | S245 | a member hears the others, but cannot follow them into their epoch | `requests::admission` | `scenarios` |
//! | S246 | a right is revoked, and a snapshot has emptied the table of requests in flight | R-RIGHTS | `scenarios` |
//! | S250 | the leader of a change is heard, but is deaf, and its disk hangs | R-LEAD | `scenarios` |
//! | S251 | a bare majority with heirs changes its leader while it waits for one more | R-ONE-MORE | `scenarios` |
//! | S252 | a member is in touch with a majority, of which too few acknowledge | `requests::admission` | `scenarios` |
//! | S253 | a majority's suspicion needs a server that the leader does not hear, and another has a longer D | R-SUSPECT | `scenarios` |
//! | S254 | a server crashes whenever it has been promoted | R-JOIN | `scenarios` |
//! | S255 | a member follows the order, but gets no stream | `requests::admission` | `scenarios` |
//! | S256 | the clock error is seconds for a moment, and then a server dies | R-SUSPECT | `scenarios` |
//! | S257 | a server has the votes for a value that it lacks, and the first voter dies | R-LEARN | `scenarios` |
//! | S258 | a learner's round trip is longer than the time for which a nonce is the newest | R-JOIN | `timed` |
//! | S259 | a server turns slow while a dead member's successor waits for its promotion | R-ASIDE | `timed` |
//! | S260 | all servers are down for longer than a cursor's timeout | R-DROP | `protocol::ledger` |
//! | S261 | one archive is ahead of the others | R-ARCHIVED | `mutations` |
//! | S262 | an archive is full, and a cursor needs its oldest file | R-ARCHIVED | `mutations` |
//! | S263 | a late retry reaches an archive that has a hole where its first attempt is | R-LATE | `mutations` |
//! | S264 | readers and late retries meet holes, busy disks, and archives that are full, silent or off | R-GONE, R-LATE | `scenarios` |
//! | S265 | a datagram of a fetch is lost, late or duplicated | `server::order::archive` | `mutations` |
//! | S266 | a rollback gives numbers again that the archives have | `archive::store` | `mutations` |
//! | S267 | one archive lacks what another has | R-GONE | `scenarios` |
//! | S268 | hosts are replaced one after another, while a cursor needs the archives | R-HELD | `mutations` |
//! | S269 | the disks of all archives stall, for seconds or for longer than senders wait | R-STALL, R-HOLE | `scenarios` |
//! | S270 | a server restarts from its journal while a slow one makes D long | R-SUSPECT | `scenarios` |
//! | S271 | the source of a snapshot is heard, but deaf | R-JUMP | `scenarios` |
//! | S272 | the coordinator forms an instance, and is cut off for seconds | R-BOOTSTRAP | `scenarios` |
//! | S273 | a far server turns deaf, or hears too few verdicts for a majority | R-SUSPECT, R-ASIDE | `timed` |
//! | S274 | a learner's disk writes less than the clients send, and stays that slow | R-JOIN | `scenarios` |
//! | S276 | a backlog stays full, and its sender retries as it is advised | R-DROP | `scenarios` |
//! | S277 | an id gets a second place between two copies of a repeat that has lost its token | R-LATE | `scenarios` |
//! | S278 | a reader's path drops long datagrams, and only one server answers | `client::query::reader` | `scenarios` |
//! | S280 | an archive's reads fail for a while, others fill its disk, or all clocks are wrong | R-DELETE, R-REREAD | `scenarios` |
//! | S290 | a replica dies, and its votes fill their backlog before its calls do | R-DROP-VOTER | `scenarios` |
//! | S340 | a stream is cut amid the pieces of long data, and the rest is stamped again | R-LONG | `scenarios`, `mutations` |
//! | S341 | pieces are stamped again into a ring that delivers nothing | R-LONG, R-ROOM | `scenarios` |
//! | S342 | one writer floods a server with long data | R-LONG | `scenarios` |
//! | S344 | the pieces of two servers interleave, or a server dies between two pieces | R-PIECES | `protocol::ledger`, `mutations` |
//! | S345 | epochs are installed between two pieces | R-PIECES | `scenarios`, `mutations` |
//! | S346 | a snapshot or a successor begins between two pieces | R-PIECES | `protocol::ledger`, `mutations` |
//! | S347 | long data meets a small quota, or a small `retain_data` | R-FIT | `protocol::ledger`, `mutations` |
//! | S348 | the longest data goes over a link of 100 Mbit/s, after a quiet time | R-BURST | `timed` |
//! | S349 | a member returns from a pause, and wants a stream while it lacks many frames | R-LEAD | `scenarios` |
//! | S350 | the same, but it is heard before it has installed the current epoch | R-LEAD | `scenarios` |
//! | S351 | a server has crashed so often that its back-off outlasts the faults by seconds | R-JOIN | `scenarios` |
//! | S352 | a very far server gets a stream, and D grows with it | R-ASIDE | `timed` |
//! | S353 | frames that are longer than a datagram arrive out of order | R-REPAIR | `scenarios` |
//! | S354 | a retry's record leaves the ledger while the retry is in flight | R-LATE | `scenarios` |
//! | S355 | calls with data follow each other on a path that is narrower than a piece | R-UPLOAD | `scenarios` |
//! | S356 | the archives share many holes, and a peer keeps getting files | R-ARCHIVED, R-GONE | `scenarios` |
//! | S357 | a server is deaf from the moment at which it joins, and stutters | R-GONE | `scenarios` |
//! | S358 | only the short pieces of long data arrive, and the cluster refuses it | R-UPLOAD | `scenarios` |
//! | S359 | a flood outruns the archives, while another principal sends little | R-STALL | `scenarios` |
//! | S360 | a program repeats old transactions one by one, for longer than a silence | R-LANDMARK | `scenarios` |
//! | S361 | a barrier is slow, and the client that waits for it takes long to come back | R-BARRIER | `scenarios` |
//! | S362 | the only archive that can settle a late retry is on a server that is set aside | R-ASIDE | `scenarios` |
//! | S363 | a sender that keeps its order has many expired retries, and its path drops long datagrams | R-RESUME | `scenarios` |
//! | S364 | the only server with an archive restarts, long after the others have joined | R-GONE | `scenarios` |
//! | S365 | a known fault: after one silence, a client that mixes old and new transactions waits a timeout for each old one | R-LANDMARK | `scenarios` |
//! | S366 | a program without a bookmark runs again and again, while datagrams are lost | R-FROM-CURSOR | `scenarios` |
//! | S367 | a subscription without a position begins at a server that has missed an acknowledgement | R-FROM-CURSOR | `scenarios` |
//! | S368 | subscribers acknowledge on, or begin at, cursors that do not exist | R-RELEASE | `scenarios` |
//! | S369 | two subscribers share a cursor, and keep in step at different servers | R-SOLE | `scenarios` |
//! | S370 | a subscriber has predecessors, and a rival that comes and goes | R-SOLE | `scenarios` |
//! | S371 | a participant is registered after its first transactions have left memory | R-FROM-CURSOR | `scenarios` |
//! | S372 | under overload, one server has a slower processor than the majority | R-KEEP-UP | `timed` |
//! | S373 | under overload, one server has a slower disk than the majority | R-KEEP-UP | `timed` |
//! | S374 | one server's disk stays far too slow for the load | R-KEEP-UP | `timed` |
//! | S375 | a server needs a state transfer under overload | R-KEEP-UP | `timed` |
//! | S376 | a deaf server has promised a ballot, and holds frames that the owner has not acknowledged | R-FENCE | `scenarios` |
//! | S377 | a server crashes whenever it has been promoted, and D is longer than a short life | R-JOIN | `scenarios` |
//! | S378 | the coordinator hears no member, while the others restart in turn without their files | R-BOOTSTRAP | `scenarios` |

use std::fmt;

mod check;
mod clock;
mod cluster;
mod coroutine;
mod model;
#[cfg(test)]
mod mutations;
mod net;
mod operator;
mod outbox;
mod runs;
#[cfg(test)]
mod script;
pub mod services;
pub mod standby;
mod workload;
pub mod world;

#[cfg(test)]
mod scenarios;
#[cfg(test)]
mod timed;

pub use check::Broken;
use ordain_protocol::mutations::Mutation;
pub use runs::{
    AfterViolation, Campaign, Findings, Group, Report, recovery_times, run_all, run_campaign, schedule_seed, servers_of,
};
pub use world::production::too_rare;

/// How many servers a cluster may have.
pub const SERVERS: [usize; 4] = [1, 3, 5, 7];

/// What goes wrong. With any of these, some schedules have data, registered participants and subscribers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Faults {
    /// Every datagram arrives, once and in order; clocks are off, but go forward.
    None,
    /// Datagrams are lost, duplicated, delayed and reordered; links fail one way or partition the cluster; servers
    /// pause; clocks step back.
    Loss,
    /// Datagrams are lost, duplicated, delayed and reordered; clocks step back; up to f servers are killed and stay
    /// down.
    Crash,
    /// All of the above, and killed servers restart without state; some flap, clocks step ahead, and D is often shorter
    /// than the delays. Some schedules add links that drop long datagrams, overload, ended sessions, or a rolling
    /// change of settings.
    /// In some, recorded datagrams are sent again, and servers come back at other addresses. Servers are asked to stop
    /// at any moment. In some, frame memory is small, and servers fall far behind: by long pauses, by links that flap
    /// or leak, or by many epochs. In some, servers and clients are far apart.
    /// In some, servers have slow links or stutter, and are set aside. In some, they have journals, and lose their
    /// power; disks are slow, freeze, fail, and are set back. In some, a minority stays broken. A few are long and
    /// busy. Some end with restores, resizes and rollbacks of all servers.
    All,
    /// All of the above for longer, under a load that keeps filling the frame memory, so that a returning server needs
    /// truncated frames; as many servers as can be spared are killed at once.
    Long,
    /// [`Faults::All`], always with distances: round trips of 0.02 to 200 ms, equal or unequal.
    Far,
    /// Always the production setting: encryption, journals, data, archives and cursors. Besides losses, crashes and
    /// power cuts, archives are short, full, unreadable or damaged, retries come late, and an operator replaces hosts.
    /// In some, a minority stays broken. Some end with restores, resizes and
    /// rollbacks.
    Production,
}

impl Faults {
    /// The word on the command line.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Loss => "loss",
            Self::Crash => "crash",
            Self::All => "all",
            Self::Long => "long",
            Self::Far => "far",
            Self::Production => "production",
        }
    }

    /// Whether servers that were killed come back.
    const fn come_back(self) -> bool {
        self.is_general() || matches!(self, Self::Production)
    }

    /// Whether schedules draw from all settings, builds and kinds of faults.
    const fn is_general(self) -> bool {
        matches!(self, Self::All | Self::Long | Self::Far)
    }
}

/// Which answers clients get while a server is silent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// None, until the order is certain.
    Quorum,
    /// Provisional answers at the deadline.
    Deadline,
}

impl Mode {
    /// The word on the command line.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Quorum => "quorum",
            Self::Deadline => "deadline",
        }
    }
}

/// The rule that is broken when a client is left with a provisional answer that was wrong.
pub const STANDS: &str = "a wrong answer stands";

/// One schedule: everything that happens in it follows from this.
#[derive(Clone, Copy, Debug)]
pub struct Schedule {
    /// The seed of all random choices.
    pub seed: u64,
    /// How many servers.
    pub servers: usize,
    /// What goes wrong.
    pub faults: Faults,
    /// Which answers clients get while a server is silent.
    pub mode: Mode,
    /// How many servers restart without state, at random times. Too many at once may lose the order. Requests may then
    /// go unanswered, but no answer may be wrong.
    pub restarts: u32,
    /// A rule removed from every server, in tests.
    pub mutation: Mutation,
}

impl Schedule {
    /// A schedule without restarts and provisional answers, with all rules.
    #[must_use]
    pub const fn new(seed: u64, servers: usize, faults: Faults) -> Self {
        Self { seed, servers, faults, mode: Mode::Quorum, restarts: 0, mutation: Mutation::NONE }
    }
}

/// What happened in schedules.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Schedules played.
    pub schedules: u64,
    /// Entries that got a number.
    pub entries: u64,
    /// Entries that were stamped behind the head of a run.
    pub entries_in_tails: u64,
    /// Times that delivery stopped within a run, to wait for a promise.
    pub runs_split_by_promises: u64,
    /// Runs past a cut, whose requests were stamped again or retried one by one.
    pub runs_split_by_cuts: u64,
    /// Snapshots whose position lay within a run.
    pub runs_split_by_snapshots: u64,
    /// Runs within which the credit ended.
    pub runs_split_by_credit: u64,
    /// Attempts at requests beyond the first.
    pub retries: u64,
    /// Datagrams lost.
    pub losses: u64,
    /// Datagrams dropped because they were too long for their link.
    pub too_long: u64,
    /// Datagrams that came twice.
    pub duplicated: u64,
    /// Datagrams that came after one sent later on the same link.
    pub reordered: u64,
    /// Recorded datagrams that were sent again.
    pub replays: u64,
    /// Servers that came back at another address.
    pub moves: u64,
    /// Links cut for a while.
    pub cuts: u64,
    /// Network partitions.
    pub partitions: u64,
    /// Always 0: a schedule that loses its majority is a violation.
    pub majorities_lost: u64,
    /// Servers stopped for a while.
    pub pauses: u64,
    /// Clocks set back.
    pub clock_jumps: u64,
    /// Processes restarted.
    pub restarts: u64,
    /// Processes killed.
    pub crashes: u64,
    /// Processes that shut down gracefully, so that an epoch change closed their streams.
    pub drains: u64,
    /// Schedules in which the servers have disks.
    pub with_disks: u64,
    /// Those in which syncs take up to seconds, also after the other faults.
    pub with_slow_disks: u64,
    /// The slow syncs in them.
    pub slow_syncs: u64,
    /// Power cuts, of one server or several at once.
    pub power_cuts: u64,
    /// Those that hit all servers.
    pub power_cuts_of_all: u64,
    /// Successors begun from journals or a backup.
    pub restores: u64,
    /// Those that were to lose nothing.
    pub lossless_restores: u64,
    /// Times that all disks went back to a snapshot.
    pub rollbacks: u64,
    /// Times that a client was told that places are lost.
    pub losses_told: u64,
    /// Times that all servers were stopped at once.
    pub stops_of_all: u64,
    /// Processes that recovered a state from their disk.
    pub recoveries: u64,
    /// Checkpoints written.
    pub checkpoints: u64,
    /// Disks that were made to fail.
    pub disk_failures: u64,
    /// Journals that were deleted, damaged or set back.
    pub journals_spoilt: u64,
    /// Times that servers started without their journal or state directory.
    pub disks_missing: u64,
    /// Times that their journals could not be read.
    pub disks_unreadable: u64,
    /// Times that a server got another's journal, or an old copy of its own.
    pub disks_swapped: u64,
    /// Disks that were mounted or repaired later.
    pub disks_back: u64,
    /// Journals that a lineage or a witness exposed.
    pub journals_outdated: u64,
    /// Times that a server stopped waiting for one more.
    pub journals_trusted: u64,
    /// Configurations that came after the first.
    pub epochs: u64,
    /// Snapshots received in full.
    pub snapshots: u64,
    /// Restarted processes that found no state on a disk, and received a snapshot.
    pub restored: u64,
    /// Restarted processes that were killed or stopped while they still waited for their first snapshot.
    pub ended_unrestored: u64,
    /// Times that a server that was far behind caught up by a snapshot.
    pub catch_ups: u64,
    /// Times that a server saw a slow one set aside.
    pub set_asides: u64,
    /// Times that a learner discarded its state and began again.
    pub given_up: u64,
    /// Simulated time from the end of the faults until all was answered, and every server a member again.
    pub recovery_ns: u64,
    /// Instances formed.
    pub instances: u64,
    /// Schedules in which clients asked for more than the servers could order.
    pub overloads: u64,
    /// Schedules with distances.
    pub distances: u64,
    /// Schedules that were long and busy.
    pub marathons: u64,
    /// Sessions that expired, and gave way to new ones.
    pub sessions_evicted: u64,
    /// Schedules in which a majority had to serve while the others stayed broken.
    pub with_lasting_faults: u64,
    /// Schedules whose order began just below 2^32 or 2^48.
    pub with_high_numbers: u64,
    /// Times that new limits of the ledger came into force.
    pub settings: u64,
    /// Schedules with data and subscribers.
    pub with_data: u64,
    /// Entries with data that got a number.
    pub entries_with_data: u64,
    /// Decisions that the ledger has appended after the messages of services.
    pub decisions: u64,
    /// Schedules whose senders have long data.
    pub with_long_data: u64,
    /// Entries with long data that got a number.
    pub entries_with_long_data: u64,
    /// Long requests of which a stream's cut has left only the first pieces.
    pub long_data_cut: u64,
    /// Snapshots and checkpoints that were loaded with pieces in a join buffer.
    pub snapshots_amid_pieces: u64,
    /// Times that new limits of data came into force.
    pub data_limits: u64,
    /// Participants added or removed, and quotas changed.
    pub registrations: u64,
    /// Acknowledgements that freed part of a backlog.
    pub acks: u64,
    /// Named cursors that were added.
    pub cursors: u64,
    /// Acknowledgements that moved one.
    pub cursor_acks: u64,
    /// Cursors that their rules dropped.
    pub cursors_dropped: u64,
    /// Schedules in which the servers have archives.
    pub with_archives: u64,
    /// Transactions that left a backlog because a majority had archived them.
    pub left_to_archives: u64,
    /// Retries that got their place from an archive.
    pub late_retries: u64,
    /// Archives that were wiped or damaged, or whose disks failed or froze.
    pub archive_faults: u64,
    /// Archives that were seen to lack a number between two that they had.
    pub archive_holes: u64,
    /// Times that the archives of all servers stalled together.
    pub archive_stalls: u64,
    /// Reports of a hole that all archives share.
    pub shared_holes: u64,
    /// Times that an archive was made unreadable.
    pub archives_unreadable: u64,
    /// Times that an archive's disk was filled.
    pub archives_full: u64,
    /// Archives whose size is a few dozen transactions.
    pub archives_short: u64,
    /// Answers that something is gone, of which a number was compared with all archives, none of them exempt.
    pub gone_checked: u64,
    /// Servers that an operator moved to a host with empty disks.
    pub hosts_replaced: u64,
    /// Those that were moved while a cursor needed what only archives had.
    pub hosts_replaced_in_need: u64,
    /// Entries that were told to retry, because a full backlog was about to get room.
    pub backlogs_waited: u64,
    /// Entries refused because a backlog was full.
    pub backlogged: u64,
    /// Transactions that subscribers read.
    pub read: u64,
    /// Those that only a backlog still had.
    pub read_past_retention: u64,
    /// Schedules whose hosts have different memory for data.
    pub different_memory: u64,
    /// Times that a host refused its server more memory.
    pub memory_refused: u64,
    /// Refusals given to clients.
    pub refusals: u64,
    /// Requests that users submitted to their clients, repeated ones included.
    pub calls: u64,
    /// Those that ended with a place.
    pub places: u64,
    /// Those that ended with an error which says that they have none.
    pub without_place: u64,
    /// Those that ended with an error which leaves that open.
    pub undecided: u64,
    /// The places of clients that keep their order.
    pub places_in_order: u64,
    /// Entries refused because their predecessor had no place.
    pub out_of_turn: u64,
    /// Times that such a client went on after a failure.
    pub resumes: u64,
    /// Times that a client found a server silent, or a subscriber moved to another.
    pub failovers: u64,
    /// Clients and subscribers that were stopped or killed, and went on from what they had saved.
    pub client_restarts: u64,
    /// Acknowledgements that registered subscribers were told are in force.
    pub acks_confirmed: u64,
    /// Times that a subscriber was told that transactions are past retention.
    pub gaps_reported: u64,
    /// Outcomes that askers got.
    pub outcomes: u64,
    /// Tickets of another history that askers were told are lost.
    pub lost_tickets: u64,
    /// Calls of registries and readers.
    pub operator_calls: u64,
    /// Times that a client lost the right to write.
    pub revocations: u64,
    /// Times that a server became the reference of cluster time.
    pub clock_references: u64,
    /// Provisional answers given.
    pub provisional: u64,
    /// Wrong provisional answers that reached their clients and were corrected.
    pub corrected: u64,
    /// Steps of servers. The invariants were checked after each.
    pub steps: u64,
}

impl Tally {
    /// Adds what happened in other schedules.
    pub fn add(&mut self, other: &Self) {
        macro_rules! add {
            ($($field:ident)*) => { $(self.$field += other.$field;)* };
        }
        add! {
            entries_in_tails runs_split_by_promises runs_split_by_cuts runs_split_by_snapshots runs_split_by_credit
            schedules entries retries losses too_long duplicated reordered replays moves cuts partitions pauses
            clock_jumps restarts crashes drains with_disks with_slow_disks slow_syncs power_cuts power_cuts_of_all
            restores lossless_restores rollbacks losses_told stops_of_all recoveries checkpoints disk_failures
            journals_spoilt disks_missing disks_unreadable disks_swapped disks_back journals_outdated journals_trusted
            epochs snapshots restored ended_unrestored given_up catch_ups set_asides recovery_ns instances overloads
            places_in_order out_of_turn resumes
            distances marathons sessions_evicted with_lasting_faults with_high_numbers settings
            cursors cursor_acks cursors_dropped with_archives left_to_archives late_retries archive_faults
            backlogs_waited archive_holes archives_unreadable archives_full archives_short gone_checked
            hosts_replaced hosts_replaced_in_need archive_stalls shared_holes
            with_data entries_with_data data_limits registrations acks backlogged read read_past_retention
            with_long_data entries_with_long_data long_data_cut snapshots_amid_pieces decisions
            different_memory memory_refused refusals calls places without_place undecided failovers client_restarts
            outcomes lost_tickets
            acks_confirmed gaps_reported operator_calls revocations clock_references provisional corrected steps
        }
    }
}

/// An invariant did not hold.
#[derive(Clone, Debug)]
pub struct Violation {
    /// The schedule that shows it.
    pub schedule: Schedule,
    /// Which invariant, with the values.
    pub broken: Broken,
    /// Simulated time of it; 0 for a panic.
    pub at_ns: u64,
}

impl Violation {
    /// The command that plays the schedule again.
    #[must_use]
    pub fn replay(&self) -> String {
        replay(&self.schedule)
    }
}

/// The command that plays a schedule again.
#[must_use]
pub fn replay(schedule: &Schedule) -> String {
    let Schedule { seed, servers, faults, mode, restarts, .. } = schedule;
    if *restarts > 0 {
        return format!("ordain::sim::run, with {schedule:?}");
    }
    let mode = if *mode == Mode::Deadline { " --mode deadline" } else { "" };
    format!("ordain sim --seed {seed} --schedules 1 --servers {servers} --faults {}{mode}", faults.name())
}

/// What the lines of a violation may take together.
const SCREEN_CHARS: usize = 2_400;

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { schedule, broken, at_ns } = self;
        let Schedule { seed, servers, .. } = schedule;
        let when = if broken.rule == runs::ASSERTION { String::new() } else { format!(" after {at_ns} ns") };
        writeln!(f, "{} violated{when} (seed {seed}, {servers} servers):", broken.rule)?;
        // The lines share one screen, and none takes more than a third of it.
        let chars_max = (SCREEN_CHARS / broken.what.lines().count().max(1)).min(SCREEN_CHARS / 3);
        let mut is_cut = false;
        for line in broken.what.lines() {
            let rest = if line.chars().count() > chars_max { " .." } else { "" };
            is_cut |= !rest.is_empty();
            writeln!(f, "  {line:.chars_max$}{rest}")?;
        }
        write!(f, "replay: {}{}", self.replay(), if is_cut { "   # with --json, no line is cut" } else { "" })
    }
}

impl std::error::Error for Violation {}

/// Plays one schedule to its end.
///
/// # Errors
/// The first invariant that does not hold.
///
/// # Panics
/// If a replica's own assertion fails: that is a violation too, and the replica says which.
pub fn run(schedule: &Schedule) -> Result<Tally, Box<Violation>> {
    let mut tally = play(schedule, world::World::new(schedule))?;
    if let Some(mut disasters) = world::disasters::Disasters::draw(schedule) {
        let outcome = disasters.play();
        let second_act = outcome.map_err(|broken| Violation { schedule: *schedule, broken, at_ns: disasters.now() })?;
        tally.add(&second_act);
    }
    Ok(tally)
}

fn play(schedule: &Schedule, mut world: world::World) -> Result<Tally, Box<Violation>> {
    match world.play() {
        Ok(tally) => Ok(tally),
        Err(broken) => Err(Box::new(Violation { schedule: *schedule, broken, at_ns: world.now() })),
    }
}
