/* Ordain's client for C and C++. The guide is docs/develop/languages.md.
 *
 * - A function that can fail returns ORDAIN_OK or an ordain_code. On failure it fills `error`, unless that is NULL.
 * - The library copies what it needs of your arguments. What it returns by pointer belongs to the object, and is valid
 *   until the next call on that object. On failure such a pointer is set to NULL.
 * - One thread at a time may use an object. Different objects share nothing: the library has no global state, starts
 *   no thread and installs no signal handler.
 * - After fork, the child gets ORDAIN_FORKED from its parent's objects. It may close them, and open its own. */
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
#define ORDAIN_HISTORY_MAX 16

/* These numbers never change. Later releases may add some. */
enum ordain_code {
    ORDAIN_OK = 0,
    ORDAIN_INVALID_ARGUMENT = 1, /* An argument is invalid. */
    ORDAIN_KEY = 2, /* The key file cannot be read, or is not a client's key. */
    ORDAIN_CLOSED = 3, /* The object was closed. */
    ORDAIN_FORKED = 4, /* The object was made before a fork, in the parent. */
    ORDAIN_INTERNAL = 5, /* A defect in the library. The object cannot be used any more. */
    ORDAIN_IO = 6, /* A socket failed. */
    ORDAIN_INTERRUPTED = 7, /* A signal ended the wait. */
    ORDAIN_FULL = 8, /* Backpressure, or no session is open yet: nothing was sent. Collect results, and try again. */
    ORDAIN_TIMEOUT = 9, /* No answer came in time. */
    ORDAIN_UNREACHABLE = 10, /* No server answered. */
    ORDAIN_UNAVAILABLE = 11, /* The servers cannot order at the moment. */
    ORDAIN_OVERLOADED = 12, /* The servers are overloaded. */
    ORDAIN_SESSIONS_FULL = 13, /* The limit on sessions is reached. */
    ORDAIN_PARTICIPANTS_FULL = 14, /* The limit on participant ids is reached. */
    ORDAIN_BACKLOGGED = 15, /* A registered participant has no quota left. */
    ORDAIN_FORBIDDEN = 16, /* The key may not do this. */
    ORDAIN_DATA_TOO_LONG = 17, /* The data is too long. */
    ORDAIN_UNSUPPORTED = 18, /* The servers run a release that cannot do this. */
    ORDAIN_TX_DIFFERS = 19, /* The id has a place, with other participants or data. */
    ORDAIN_WINDOW_EXCEEDED = 20, /* The servers can no longer tell whether the transaction has a place. */
    ORDAIN_INSTANCE_CHANGED = 21, /* The cluster runs another instance of the order. */
    ORDAIN_GONE = 22, /* What was asked for is past retention. */
    ORDAIN_PAST_THE_END = 23, /* The position is beyond the end of the sequence. */
    ORDAIN_REFUSED = 24, /* The servers refused for another reason, which the text gives. */
};

typedef struct ordain_error {
    int code;             /* an ordain_code */
    uint32_t participant; /* for ORDAIN_BACKLOGGED */
    bool may_have_place;  /* the transaction may be ordered despite the error: neither commit nor abort it */
    bool retry;           /* the same call may succeed later; retry a transaction with the same id */
    char text[502];       /* what happened, and what to do; UTF-8 */
} ordain_error;

/* The name of a code, such as "timeout"; "unknown" if it is none. */
const char *ordain_code_name(int code);

typedef struct ordain_config {
    const char *servers;    /* "host:port,host:port,...": the client addresses, server 1 first */
    const char *key_file;   /* from `ordain keygen --client` */
    uint32_t timeout_ms;    /* how long a request or query is retried; 0: 5 s */
    uint32_t in_flight_max; /* requests in flight plus uncollected results, up to 65,536; 0: 1,024 */
} ordain_config;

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
    uint32_t history;        /* how many predecessors the place lists for each participant */
    const char *retry_token; /* from ordain_retry_token, before the first attempt */
    uint64_t user;           /* comes back in the result of ordain_submit */
} ordain_request;

typedef struct ordain_earlier {
    uint64_t order;
    ordain_tx_id tx;
} ordain_earlier;

typedef struct ordain_part {
    uint32_t id;                   /* the participant */
    uint64_t seq;                  /* the transaction's number in its sequence */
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
} ordain_result;

/* Makes a client, and waits until it has a session. */
int ordain_connect(const ordain_config *config, ordain_client **client, ordain_error *error);

/* Makes a client without waiting. ordain_submit gives ORDAIN_FULL until ordain_poll has opened a session. */
int ordain_open(const ordain_config *config, ordain_client **client, ordain_error *error);

/* Orders a transaction, and waits for its place. `place` may be NULL. */
int ordain_send(ordain_client *client, const ordain_request *request, const ordain_place **place, ordain_error *error);

/* Queues a transaction; ordain_poll sends it. ORDAIN_FULL is backpressure: poll, collect results, and try again. */
int ordain_submit(ordain_client *client, const ordain_request *request, ordain_error *error);

/* Sends, retries and receives. Waits at most `wait_ms` for a result or for the end of backpressure; 0 never blocks. */
int ordain_poll(ordain_client *client, uint32_t wait_ms, ordain_error *error);

/* Collects the oldest result of ordain_submit; NULL if there is none now. Each request has exactly one. */
int ordain_next_result(ordain_client *client, const ordain_result **result, ordain_error *error);

/* What to wait for before the next ordain_poll, once all results are collected. */
int ordain_client_wait(ordain_client *client, ordain_wait *wait, ordain_error *error);

/* Gets a token for transactions that have not been attempted yet. Saved with their ids, it makes a retry safe however
 * late it comes, also through another client. */
int ordain_retry_token(ordain_client *client, const char **token, ordain_error *error);

/* Frees the client, if it is not NULL. Requests in flight may still be ordered. */
void ordain_client_close(ordain_client *client);

/* ---- Receiving ---- */

typedef struct ordain_subscription ordain_subscription;

/* How far a participant has come. Save it together with the transactions' effects. Zeros are the start. */
typedef struct ordain_position {
    uint64_t instance;
    uint64_t seq;
} ordain_position;

typedef struct ordain_transaction {
    ordain_tx_id tx;
    uint64_t order;
    uint64_t ts_ns;
    uint64_t seq;    /* in the sequence that is read; without a participant, the order number */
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
} ordain_batch;

/* Subscribes to a participant's transactions after `position` (NULL: from the start). Does not wait for a server. */
int ordain_subscribe(const ordain_config *config, uint32_t participant, const ordain_position *position,
                     ordain_subscription **subscription, ordain_error *error);

/* Gets the next transactions, at most `most`, as soon as there are any. The batch is empty if none came in `wait_ms`. */
int ordain_next_batch(ordain_subscription *subscription, size_t most, uint32_t wait_ms, const ordain_batch **batch,
                      ordain_error *error);

/* Tells the servers that a registered participant's transactions up to `position` are durable. It does not block, and
 * leaves the last batch valid. */
int ordain_ack(ordain_subscription *subscription, ordain_position position, ordain_error *error);

/* What to wait for before the next ordain_next_batch. */
int ordain_subscription_wait(ordain_subscription *subscription, ordain_wait *wait, ordain_error *error);

/* How long no server has served it. Seconds mean an outage, or wrong addresses or a wrong key. */
int ordain_subscription_silence(ordain_subscription *subscription, uint64_t *ms, ordain_error *error);

/* Frees the subscription, if it is not NULL. */
void ordain_subscription_close(ordain_subscription *subscription);

/* ---- Queries. They block. A batch may be shorter than `limit`: ask again after its last, until one is empty. ---- */

typedef struct ordain_reader ordain_reader;

int ordain_reader_open(const ordain_config *config, ordain_reader **reader, ordain_error *error);

/* The batch is empty if the transaction is unknown or past retention. */
int ordain_query_tx(ordain_reader *reader, const ordain_tx_id *tx, const ordain_batch **batch, ordain_error *error);

/* A participant's sequence from the number `first` on; 0: from the oldest that the servers have. */
int ordain_query_participant(ordain_reader *reader, uint32_t participant, uint64_t first, uint32_t limit,
                             const ordain_batch **batch, ordain_error *error);

/* The same for the whole order. */
int ordain_query_order(ordain_reader *reader, uint64_t first, uint32_t limit, const ordain_batch **batch,
                       ordain_error *error);

/* Frees the reader, if it is not NULL. */
void ordain_reader_close(ordain_reader *reader);

#ifdef __cplusplus
}
#endif

#endif
