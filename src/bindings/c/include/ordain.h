/* Ordain's client for C and C++. The guide is docs/develop/languages.md.
 *
 * - A function that can fail returns ORDAIN_OK or an ordain_code. On failure it fills `error`, unless that is NULL.
 * - The library copies what it needs of your arguments. What it returns by pointer belongs to the object, and is valid
 *   until the next call on that object. On failure such a pointer is set to NULL.
 * - One thread at a time may use an object. Different objects share nothing: the library has no global state, starts
 *   no thread (unless you ask for ORDAIN_FOLLOW_NAMES) and installs no signal handler.
 * - Any thread or signal handler may interrupt an object: see the end of this file.
 * - After fork, the child gets ORDAIN_FORKED from its parent's objects, unless they have ORDAIN_REOPEN_AFTER_FORK.
 *   It may close them, and open its own. */
#ifndef ORDAIN_H
#define ORDAIN_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

#define ORDAIN_PARTICIPANTS_MAX 64
#define ORDAIN_DATA_MAX 1024
#define ORDAIN_LONG_DATA_MAX 64000 /* with the flag ORDAIN_LONG_DATA */
#define ORDAIN_HISTORY_MAX 16
#define ORDAIN_ID_SIZE 128 /* an id from ordain_new_id, with its terminating zero */
#define ORDAIN_BOOKMARK_SIZE 128 /* holds any bookmark, with its final zero */

/* These numbers never change. Later releases may add some. */
enum ordain_code {
    ORDAIN_OK = 0,
    ORDAIN_INVALID_ARGUMENT = 1, /* An argument is invalid. */
    ORDAIN_KEY = 2, /* The key file cannot be read, or is not a client's key. */
    ORDAIN_CLOSED = 3, /* The object was closed. */
    ORDAIN_FORKED = 4, /* The object was made before a fork, in the parent. */
    ORDAIN_INTERNAL = 5, /* A defect in the library. The object cannot be used any more. */
    ORDAIN_IO = 6, /* A socket failed. */
    ORDAIN_INTERRUPTED = 7, /* The object was interrupted. */
    ORDAIN_FULL = 8, /* Backpressure, or no session is open yet: nothing was sent. Collect results, and try again. */
    ORDAIN_TIMEOUT = 9, /* No answer came in time. */
    ORDAIN_UNREACHABLE = 10, /* No server answered. */
    ORDAIN_UNAVAILABLE = 11, /* The servers cannot order at the moment, or a call has failed for a dead shard. */
    ORDAIN_OVERLOADED = 12, /* The servers are overloaded. */
    ORDAIN_SESSIONS_FULL = 13, /* The limit on sessions is reached. */
    ORDAIN_PARTICIPANTS_FULL = 14, /* The limit on participant ids is reached. */
    ORDAIN_BACKLOGGED = 15, /* A registered participant has no quota left. */
    ORDAIN_FORBIDDEN = 16, /* The key may not do this. */
    ORDAIN_DATA_TOO_LONG = 17, /* The data is too long for the cluster, or for the quota of a backlog. */
    ORDAIN_UNSUPPORTED = 18, /* A server, the library or this program is too old for this. */
    ORDAIN_TX_DIFFERS = 19, /* The id has a place, with other participants or data. */
    ORDAIN_WINDOW_EXCEEDED = 20, /* The servers can no longer tell whether the transaction has a place. */
    ORDAIN_INSTANCE_CHANGED = 21, /* The cluster runs another instance of the order. */
    ORDAIN_GONE = 22, /* What was asked for is past retention. */
    ORDAIN_PAST_THE_END = 23, /* The position is beyond the end of the sequence. */
    ORDAIN_REFUSED = 24, /* The servers refused for another reason, which the text gives. */
    ORDAIN_BEYOND_CUT = 25, /* The cluster was restored, and has lost what followed the cut that the text names. */
    ORDAIN_ROLLED_BACK = 26, /* The cluster lacks a transaction that this client saw: its disks were rolled back. */
    ORDAIN_OUT_OF_TURN = 27, /* The client keeps its order, and an earlier transaction has failed. */
    ORDAIN_FAILED = 28, /* The participant has failed to apply the transaction. */
    ORDAIN_STORE = 29, /* A replica has stopped for a fault of its own. No function of this header gives it. */
    ORDAIN_DECLINED = 30, /* The service has declined the call. The error's text is the service's own. */
};

typedef struct ordain_error {
    int code;             /* an ordain_code */
    uint32_t participant; /* whose backlog is full or too small; for ORDAIN_DECLINED, the shard, or 0 if unknown */
    bool may_have_place;  /* the transaction may be ordered despite the error: neither commit nor abort it */
    bool retry;           /* the same call may succeed later; retry a transaction with the same id */
    char text[502];       /* what happened, and what to do; UTF-8 */
} ordain_error;

/* Whether the error has the fact with this name, such as "cut". If so, it goes into `value`, unless that is NULL. */
bool ordain_error_fact(const ordain_error *error, const char *name, uint64_t *value);

/* The name of a code, such as "timeout"; "unknown" if it is none. */
const char *ordain_code_name(int code);

typedef struct ordain_config {
    const char *servers;    /* "host:port,host:port,...": the client addresses, server 1 first; default port 7101 */
    const char *key_file;   /* from `ordain keygen --client` */
    uint32_t timeout_ms;    /* how long a request or query is retried; 0: 5 s */
    uint32_t in_flight_max; /* requests in flight plus uncollected results, up to 65,536; 0: 1,024 */
} ordain_config;

/* Look the servers' names up again while one is silent, on short-lived threads. Without it they are resolved once, when
 * the object is made. Either way all addresses of a name are tried, and a majority of the names must resolve. */
#define ORDAIN_FOLLOW_NAMES 1u

/* Have a client's transactions ordered as it sends them. If one fails, so do all behind it, until ordain_resume. */
#define ORDAIN_IN_ORDER 2u

/* Let an ordain_outcome exceed 256 bytes. Without it, a longer one is ORDAIN_DATA_TOO_LONG. Calls need no flag. */
#define ORDAIN_LONG_OUTCOMES 4u

/* Let a forked child use the object. Its first call there opens it again in the same way, with its own socket and
 * sessions, so ask for the descriptor again. Requests in flight stay the parent's. A subscription ignores this flag. */
#define ORDAIN_REOPEN_AFTER_FORK 8u

/* Let the data that you send and receive exceed ORDAIN_DATA_MAX, up to ORDAIN_LONG_DATA_MAX and the servers'
 * write.data_max. Without it, sending more is ORDAIN_DATA_TOO_LONG, and a subscription or reader gives
 * ORDAIN_UNSUPPORTED when its next transaction has more. The same goes for a call's result: without the flag, a longer
 * one is ORDAIN_DATA_TOO_LONG with `may_have_place`, although the call has succeeded. */
#define ORDAIN_LONG_DATA 16u

/* Set all to zero, then `size`, then what you need. Later releases add fields at the end; an older library answers
 * ORDAIN_UNSUPPORTED if you set one of those. NULL for the options means the defaults. */
typedef struct ordain_options {
    size_t size; /* sizeof(ordain_options) */
    size_t flags; /* any of the five above, or 0 */
    /* Gets the warnings: that no server has answered for 10 s, and what closing gave up. It is called within the
     * object's calls, and may do nothing to the object but interrupt it. NULL: they go to standard error. */
    void (*on_warning)(void *context, const char *text);
    void *context;
    uint64_t instance; /* the instance that the cluster must run; 0: whichever a majority names */
    uint64_t silence_limit_ms; /* ordain_next_batch gives ORDAIN_UNREACHABLE after so long without a server; 0: never */
    /* The name of a standby, or NULL. A subscription then returns only what that standby has stored. If it withholds a
     * transaction for silence_limit_ms, ordain_next_batch gives ORDAIN_UNAVAILABLE. */
    const char *behind;
} ordain_options;

typedef struct ordain_tx_id {
    uint8_t bytes[16];
} ordain_tx_id;

/* Makes a random id, so that no other client can order it first. */
int ordain_random_tx_id(ordain_tx_id *tx, ordain_error *error);

/* For an event loop: call again when `fd` is readable, or after `timeout_ms` (-1: no limit). Ask anew each time. */
typedef struct ordain_wait {
    int fd;
    int timeout_ms;
} ordain_wait;

/* ---- Sending ---- */

typedef struct ordain_client ordain_client;

/* Set all that you do not need to zero. Without data, a request only orders the id. */
typedef struct ordain_request {
    ordain_tx_id tx;
    const uint32_t *participants; /* 1 to 64 distinct ids */
    size_t participant_count;
    const void *data;
    size_t data_len;
    uint32_t history; /* how many predecessors the place lists for each participant */
    const char *retry_token; /* set by ordain_set_id; with a `tx` of your own, from ordain_retry_token */
    uint64_t user; /* comes back in the result of ordain_submit */
} ordain_request;

typedef struct ordain_earlier {
    uint64_t order;
    ordain_tx_id tx;
} ordain_earlier;

typedef struct ordain_part {
    uint32_t id; /* the participant */
    uint64_t seq; /* the transaction's number in its sequence */
    const ordain_earlier *history; /* newest first; only in a place */
    size_t history_count;
} ordain_part;

typedef struct ordain_place {
    uint64_t instance;
    uint64_t order;
    uint64_t ts_ns;
    const ordain_part *parts; /* in the order of the request */
    size_t part_count;
} ordain_place;

/* Exactly one of `place` and `error` is not NULL. */
typedef struct ordain_result {
    uint64_t user;
    ordain_tx_id tx;
    const ordain_place *place;
    const ordain_error *error;
    const uint8_t *outcome; /* for a call without an error: the participant's result, followed by a zero; else NULL */
    size_t outcome_len;
} ordain_result;

/* Makes a client, and waits until it has a session. */
int ordain_connect(const ordain_config *config, ordain_client **client, ordain_error *error);
int ordain_connect_with(const ordain_config *config, const ordain_options *options, ordain_client **client,
                        ordain_error *error);

/* Makes a client without waiting. ordain_submit gives ORDAIN_FULL until ordain_poll has opened a session. */
int ordain_open(const ordain_config *config, ordain_client **client, ordain_error *error);
int ordain_open_with(const ordain_config *config, const ordain_options *options, ordain_client **client,
                     ordain_error *error);

/* Orders a transaction, and waits for its place. `place` may be NULL. */
int ordain_send(ordain_client *client, const ordain_request *request, const ordain_place **place, ordain_error *error);

/* Queues a transaction; ordain_poll sends it. ORDAIN_FULL is backpressure: poll, collect results, and try again.
 * Transactions that are in flight together are ordered in any order, unless the client has ORDAIN_IN_ORDER. */
int ordain_submit(ordain_client *client, const ordain_request *request, ordain_error *error);

/* Orders a transaction, and waits for the result that its first participant gives, all within the timeout. A repeat
 * with the same id is not applied again, and gets the same result; it needs no retry token. ORDAIN_UNAVAILABLE
 * without `retry` says that the call was abandoned because the error's `participant` was down: nothing was applied, and
 * a new attempt needs a new id. */
int ordain_call(ordain_client *client, const ordain_request *request, const ordain_result **result,
                ordain_error *error);

/* Queues a call, like ordain_submit. */
int ordain_submit_call(ordain_client *client, const ordain_request *request, ordain_error *error);

/* Sends, retries and receives. Waits at most `wait_ms` for a result or for the end of backpressure; 0 never blocks. */
int ordain_poll(ordain_client *client, uint32_t wait_ms, ordain_error *error);

/* Collects the oldest result of ordain_submit; NULL if there is none now. Each request has exactly one. */
int ordain_next_result(ordain_client *client, const ordain_result **result, ordain_error *error);

/* Lets a client with ORDAIN_IN_ORDER go on after a failure. Collect all results first. */
int ordain_resume(ordain_client *client, ordain_error *error);

/* What to wait for before the next ordain_poll, once all results are collected. */
int ordain_client_wait(ordain_client *client, ordain_wait *wait, ordain_error *error);

/* Creates the id for a new transaction, as text. Store it with the transaction, and use it for every attempt. That
 * makes a retry safe however late it comes, also through another client. */
int ordain_new_id(ordain_client *client, char id[ORDAIN_ID_SIZE], ordain_error *error);

/* Gives a request an id from ordain_new_id. It sets `tx` and `retry_token`, and `id` must outlive the request. */
int ordain_set_id(ordain_request *request, const char *id, ordain_error *error);

/* Gets a token for ids that you derive yourself, and have not attempted yet. Saved with those ids, it makes their
 * retries as safe. */
int ordain_retry_token(ordain_client *client, const char **token, ordain_error *error);

/* Waits for all requests in flight. After `wait_ms`, or at an interrupt, it ends the rest as ORDAIN_TIMEOUT. `failed`
 * is the number of errors among the results that ordain_next_result then has. */
int ordain_drain(ordain_client *client, uint32_t wait_ms, size_t *failed, ordain_error *error);

/* Frees the client, if it is not NULL. Before that it waits at most 5 s for the requests in flight, and warns of those
 * that got no place. To wait longer or not at all, or for the results, call ordain_drain first. */
void ordain_client_close(ordain_client *client);

/* ---- Receiving ---- */

typedef struct ordain_subscription ordain_subscription;

/* How far a participant has come, as two numbers. Zeros are the start. A bookmark is easier to store. */
typedef struct ordain_position {
    uint64_t instance;
    uint64_t seq;
} ordain_position;

typedef struct ordain_transaction {
    ordain_tx_id tx;
    uint64_t order;
    uint64_t ts_ns;
    uint64_t seq; /* in the sequence that is read; without a participant, the order number */
    uint64_t sender; /* the principal that sent it, if it has data; else 0 */
    const uint8_t *data;
    size_t data_len;
    const ordain_part *parts;
    size_t part_count;
} ordain_transaction;

typedef struct ordain_batch {
    const ordain_transaction *transactions;
    size_t count;
    ordain_position position; /* after the last of them */
    const char *bookmark; /* the same as opaque text: save it together with the transactions' effects */
} ordain_batch;

/* The bookmark after batch->transactions[index]. */
int ordain_transaction_bookmark(const ordain_batch *batch, size_t index, char bookmark[ORDAIN_BOOKMARK_SIZE],
                                ordain_error *error);

/* The `sender` of the transactions that the principal with this name sends. */
int ordain_principal(const char *name, uint64_t *sender, ordain_error *error);

/* Subscribes to a participant's transactions after `position`. With NULL, it goes on after what was last acknowledged
 * on the cursor, or from the start if the participant has no cursor. Does not wait for a server. */
int ordain_subscribe(const ordain_config *config, uint32_t participant, const ordain_position *position,
                     ordain_subscription **subscription, ordain_error *error);

/* The same after a bookmark ("": from the start; NULL: as above). A NULL `participant` means the whole order. */
int ordain_subscribe_with(const ordain_config *config, const ordain_options *options, const uint32_t *participant,
                          const char *bookmark, ordain_subscription **subscription, ordain_error *error);

/* The same, but acknowledgements move the cursor with this name. If there is none, a later call gives ORDAIN_GONE. */
int ordain_subscribe_at(const ordain_config *config, const ordain_options *options, const uint32_t *participant,
                        const char *name, const char *bookmark, ordain_subscription **subscription,
                        ordain_error *error);

/* Gets the next transactions, at most `most`, once there are any. The batch is empty if none came in `wait_ms`. */
int ordain_next_batch(ordain_subscription *subscription, size_t most, uint32_t wait_ms, const ordain_batch **batch,
                      ordain_error *error);

/* Tell the servers that a registered participant's transactions up to there are durable. Call one after every batch,
 * also an empty one. They do not block, and leave the last batch valid. ordain_next_batch, ordain_is_acked and closing
 * repeat the acknowledgement until it is confirmed. One beyond what was delivered is ORDAIN_PAST_THE_END, and one of
 * another instance is ORDAIN_INSTANCE_CHANGED. If the cursor does not exist, a later ordain_next_batch or
 * ordain_is_acked gives ORDAIN_GONE, so call the latter before you close. If another process acknowledges on the same
 * cursor, ordain_next_batch gives ORDAIN_REFUSED. */
int ordain_acknowledge(ordain_subscription *subscription, const char *bookmark, ordain_error *error);
int ordain_ack(ordain_subscription *subscription, ordain_position position, ordain_error *error);

/* Whether the last acknowledgement is confirmed. It waits at most `wait_ms`, and leaves the last batch valid. */
int ordain_is_acked(ordain_subscription *subscription, uint32_t wait_ms, bool *is_acked, ordain_error *error);

/* What to wait for before the next ordain_next_batch. */
int ordain_subscription_wait(ordain_subscription *subscription, ordain_wait *wait, ordain_error *error);

/* How long no server has served it. Seconds mean an outage, or wrong addresses or a wrong key. */
int ordain_subscription_silence(ordain_subscription *subscription, uint64_t *ms, ordain_error *error);

/* Frees the subscription, if it is not NULL. Before that it waits at most 2 s until the last acknowledgement is
 * confirmed, and warns if it is not. */
void ordain_subscription_close(ordain_subscription *subscription);

/* ---- Outcomes: what a participant has made of a transaction. The guide is docs/develop/outcomes.md. ---- */

#define ORDAIN_OUTCOME_MAX 1024
#define ORDAIN_TICKET_SIZE 768 /* holds any ticket, with its final zero */

typedef struct ordain_outcomes ordain_outcomes;

typedef struct ordain_outcome {
    uint32_t id; /* from ordain_ask_outcome */
    const ordain_error *error; /* NULL if the outcome has come */
    size_t data_len;
    uint8_t data[ORDAIN_OUTCOME_MAX];
} ordain_outcome;

/* Somebody waits for an outcome that is not in memory. Give it again if you have stored it; otherwise do nothing. */
typedef struct ordain_question {
    uint64_t order;
    uint8_t number;
} ordain_question;

/* A ticket names a transaction, as opaque text. Give outcomes with that of a transaction, and ask with either. */
int ordain_place_ticket(const ordain_tx_id *tx, const ordain_place *place, char ticket[ORDAIN_TICKET_SIZE],
                        ordain_error *error);
int ordain_transaction_ticket(const ordain_transaction *transaction, char ticket[ORDAIN_TICKET_SIZE],
                              ordain_error *error);

/* Unless `participant` is NULL, it also gives that one's outcomes, and must be polled. Does not wait for a server. */
int ordain_outcomes_open(const ordain_config *config, const ordain_options *options, const uint32_t *participant,
                         ordain_outcomes **outcomes, ordain_error *error);

/* Waits for a participant's outcome of this number. A `timeout_ms` of 0 is no limit. */
int ordain_await_outcome(ordain_outcomes *outcomes, const char *ticket, uint32_t participant, uint8_t number,
                         uint32_t timeout_ms, const ordain_outcome **outcome, ordain_error *error);

/* The same without waiting: ordain_outcomes_poll sends the question, and ordain_next_outcome has its one result. */
int ordain_ask_outcome(ordain_outcomes *outcomes, const char *ticket, uint32_t participant, uint8_t number,
                       uint32_t timeout_ms, uint32_t *id, ordain_error *error);

/* Gives an outcome. It does not block. Store the outcome with its ticket, to give it again for a later question. */
int ordain_give_outcome(ordain_outcomes *outcomes, const char *ticket, uint8_t number, const void *data,
                        size_t data_len, ordain_error *error);

/* Sends, receives and answers. Waits at most `wait_ms` until there is something to collect; 0 never blocks. */
int ordain_outcomes_poll(ordain_outcomes *outcomes, uint32_t wait_ms, ordain_error *error);

/* Collect an outcome, or a question for your storage; NULL if there is none now. */
int ordain_next_outcome(ordain_outcomes *outcomes, const ordain_outcome **outcome, ordain_error *error);
int ordain_next_question(ordain_outcomes *outcomes, const ordain_question **question, ordain_error *error);

/* What to wait for before the next ordain_outcomes_poll, once all is collected. */
int ordain_outcomes_wait(ordain_outcomes *outcomes, ordain_wait *wait, ordain_error *error);

/* Frees the object, if it is not NULL. */
void ordain_outcomes_close(ordain_outcomes *outcomes);

/* ---- Queries. They block. A batch may be shorter than `limit`: ask again after its last, until one is empty. ---- */

/* The bookmarks of a query's batch fit only a subscription to the whole order, even if it is one participant's. */

typedef struct ordain_reader ordain_reader;

int ordain_reader_open(const ordain_config *config, ordain_reader **reader, ordain_error *error);
int ordain_reader_open_with(const ordain_config *config, const ordain_options *options, ordain_reader **reader,
                            ordain_error *error);

/* The batch is empty if the transaction is unknown or past retention. */
int ordain_query_tx(ordain_reader *reader, const ordain_tx_id *tx, const ordain_batch **batch, ordain_error *error);

/* A participant's sequence from the number `first` on; 0: from the oldest that the servers have. */
int ordain_query_participant(ordain_reader *reader, uint32_t participant, uint64_t first, uint32_t limit,
                             const ordain_batch **batch, ordain_error *error);

/* The same for the whole order. */
int ordain_query_order(ordain_reader *reader, uint64_t first, uint32_t limit, const ordain_batch **batch,
                       ordain_error *error);

/* The bookmark before a participant's first transaction at this time or later, in nanoseconds since 1970. Subscribe
 * with it to start there. If `participant` is NULL, it is of the whole order. ORDAIN_GONE: it is past retention. */
int ordain_bookmark_before(ordain_reader *reader, const uint32_t *participant, uint64_t time_ns,
                           char bookmark[ORDAIN_BOOKMARK_SIZE], ordain_error *error);

/* Frees the reader, if it is not NULL. */
void ordain_reader_close(ordain_reader *reader);

/* ---- Registered participants ----
 * A call blocks until it is in force, and is safe to repeat. `backlog` may be NULL. */

typedef struct ordain_registry ordain_registry;

typedef struct ordain_backlog {
    uint32_t participant;
    uint64_t acked; /* the servers keep all transactions after this number */
    uint64_t last; /* the last number of its sequence */
    uint64_t bytes; /* of its quota that are in use */
    uint64_t quota;
    uint64_t oldest_ts_ns; /* of the oldest transaction that is kept; 0 if there is none */
} ordain_backlog;

int ordain_registry_open(const ordain_config *config, const ordain_options *options, ordain_registry **registry,
                         ordain_error *error);

/* Registers a participant, or changes its quota, in bytes. 0: the default, or the quota that it has. */
int ordain_registry_add(ordain_registry *registry, uint32_t participant, uint64_t quota, ordain_backlog *backlog,
                        ordain_error *error);

/* Acknowledges up to `seq` for a participant that has no subscription. */
int ordain_registry_ack(ordain_registry *registry, uint32_t participant, uint64_t seq, ordain_backlog *backlog,
                        ordain_error *error);

/* Ends a registration, and drops its backlog. */
int ordain_registry_remove(ordain_registry *registry, uint32_t participant, ordain_error *error);

/* The registered participants that this key may read, by ascending id. */
int ordain_registry_list(ordain_registry *registry, const ordain_backlog **backlogs, size_t *count,
                         ordain_error *error);

/* A position of its own for each replica. The backlog is kept for the slowest. A `participant` of NULL stands for the
 * whole order, and the name "" for the cursor that ordain_registry_add makes. `cursor` may be NULL. */
typedef struct ordain_cursor {
    ordain_backlog backlog; /* what is kept for it; a participant's cursors share the quota */
    uint64_t drop_after_ms; /* 0: never */
    bool is_order;
    char name[33]; /* ASCII letters, digits, '.', '_' and '-' */
} ordain_cursor;

/* Adds a cursor, or changes its quota or rule; NULL, and a `quota` of 0, leave things as they are. A new cursor starts
 * after the number `after`, or else at the slowest. If it stops others with a full backlog, and has stood still for
 * `drop_after_ms`, it is dropped. It needs no ordain_registry_add. */
int ordain_registry_add_cursor(ordain_registry *registry, const uint32_t *participant, const char *name,
                               const uint64_t *after, uint64_t quota, const uint64_t *drop_after_ms,
                               ordain_cursor *cursor, ordain_error *error);
int ordain_registry_ack_cursor(ordain_registry *registry, const uint32_t *participant, const char *name, uint64_t seq,
                               ordain_cursor *cursor, ordain_error *error);
int ordain_registry_remove_cursor(ordain_registry *registry, const uint32_t *participant, const char *name,
                                  ordain_error *error);

/* All cursors that this key may read, by participant and name. */
int ordain_registry_cursors(ordain_registry *registry, const ordain_cursor **cursors, size_t *count,
                            ordain_error *error);

/* Frees the registry, if it is not NULL. */
void ordain_registry_close(ordain_registry *registry);

/* ---- Ending a wait ----
 *
 * The call that waits on the object, or else the next that may wait, gives ORDAIN_INTERRUPTED once. The object can
 * still be used. An interrupted ordain_send may have a place; other calls lose nothing. Any thread or signal handler
 * may call these, with NULL or with an object that is not being closed. */
void ordain_client_interrupt(ordain_client *client);
void ordain_subscription_interrupt(ordain_subscription *subscription);
void ordain_outcomes_interrupt(ordain_outcomes *outcomes);
void ordain_reader_interrupt(ordain_reader *reader);
void ordain_registry_interrupt(ordain_registry *registry);

#ifdef __cplusplus
}
#endif

#endif
