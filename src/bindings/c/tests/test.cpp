// Tests libordain from C++ against the cluster of `ordain dev` that the environment names. It kills one server.
#include <ordain.h>
#include <poll.h>
#include <signal.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <set>
#include <string>
#include <thread>
#include <atomic>
#include <vector>

static ordain_error error;
static ordain_config config;

#define CHECK(condition)                                                                                               \
    if (!(condition)) {                                                                                                \
        std::fprintf(stderr, "line %d: %s (last error: %s)\n", __LINE__, #condition, error.text);                      \
        std::exit(1);                                                                                                  \
    }
#define OK(call) CHECK((call) == ORDAIN_OK)
#define FAILS(call, wanted, words) CHECK((call) == (wanted) && error.code == (wanted) && std::strstr(error.text, words))
#define INVALID(call, words) FAILS(call, ORDAIN_INVALID_ARGUMENT, words)

static ordain_request request_of(const uint32_t *participants, size_t count, const std::string &data) {
    ordain_request request{{}, participants, count, data.data(), data.size(), 0, nullptr, 0};
    OK(ordain_random_tx_id(&request.tx, &error));
    return request;
}

static std::string text_of(const ordain_transaction &tx) {
    return {reinterpret_cast<const char *>(tx.data), tx.data_len};
}

static void bad_configurations() {
    ordain_client *client = reinterpret_cast<ordain_client *>(&error);
    auto with = [](const char *servers, const char *key, uint32_t timeout = 0, uint32_t in_flight = 0) {
        static ordain_config changed;
        return &(changed = {servers, key, timeout, in_flight});
    };
    INVALID(ordain_connect(nullptr, &client, &error), "config is NULL");
    CHECK(client == nullptr && ordain_connect(nullptr, &client, nullptr) == ORDAIN_INVALID_ARGUMENT);
    INVALID(ordain_connect(&config, nullptr, &error), "client is NULL");
    INVALID(ordain_open(with(nullptr, config.key_file), &client, &error), "servers is NULL");
    INVALID(ordain_open(with(config.servers, nullptr), &client, &error), "key_file is NULL");
    INVALID(ordain_open(with("", config.key_file), &client, &error), "0 servers");
    INVALID(ordain_open(with("127.0.0.1:", config.key_file), &client, &error), "HOST:PORT");
    INVALID(ordain_open(with("\xff:1", config.key_file), &client, &error), "UTF-8");
    INVALID(ordain_open(with(config.servers, config.key_file, UINT32_MAX), &client, &error), "timeout");
    INVALID(ordain_open(with(config.servers, config.key_file, 0, UINT32_MAX), &client, &error), "in_flight_max");
    FAILS(ordain_open(with(config.servers, "/no/such.key"), &client, &error), ORDAIN_KEY, "/no/such.key");
    const std::string long_name(2000, 'k');
    CHECK(ordain_open(with(config.servers, long_name.c_str()), &client, &error) == ORDAIN_KEY);
    CHECK(std::strlen(error.text) == sizeof error.text - 1);
    INVALID(ordain_random_tx_id(nullptr, &error), "tx is NULL");
    CHECK(!std::strcmp(ordain_code_name(ORDAIN_TIMEOUT), "timeout") && !std::strcmp(ordain_code_name(-1), "unknown"));
    ordain_client_close(nullptr), ordain_subscription_close(nullptr), ordain_reader_close(nullptr);
}

static void bad_requests(ordain_client *client) {
    const uint32_t ids[] = {1, 1};
    const std::string data = "x";
    const ordain_request good = request_of(ids, 1, data);
    auto refuses = [&](auto change, int code, const char *words) {
        ordain_request bad = good;
        change(bad);
        FAILS(ordain_send(client, &bad, nullptr, &error), code, words);
        FAILS(ordain_submit(client, &bad, &error), code, words);
        CHECK(!error.may_have_place && !error.retry);
    };
    refuses([](auto &it) { it.participants = nullptr; }, ORDAIN_INVALID_ARGUMENT, "participants is NULL");
    refuses([](auto &it) { it.participant_count = 0; }, ORDAIN_INVALID_ARGUMENT, "0 participants");
    refuses([](auto &it) { it.participant_count = SIZE_MAX; }, ORDAIN_INVALID_ARGUMENT, "1 to 64");
    refuses([](auto &it) { it.participant_count = 2; }, ORDAIN_INVALID_ARGUMENT, "twice");
    refuses([](auto &it) { it.data = nullptr; }, ORDAIN_INVALID_ARGUMENT, "data is NULL");
    refuses([](auto &it) { it.data_len = SIZE_MAX; }, ORDAIN_DATA_TOO_LONG, "at most 1024");
    refuses([](auto &it) { it.history = 17; }, ORDAIN_INVALID_ARGUMENT, "0 to 16");
    refuses([](auto &it) { it.retry_token = "soon"; }, ORDAIN_INVALID_ARGUMENT, "retry token");
    INVALID(ordain_send(nullptr, &good, nullptr, &error), "client is NULL");
    INVALID(ordain_send(client, nullptr, nullptr, &error), "request is NULL");
    INVALID(ordain_poll(nullptr, 0, &error), "client is NULL");
    INVALID(ordain_next_result(client, nullptr, &error), "result is NULL");
    INVALID(ordain_client_wait(client, nullptr, &error), "wait is NULL");
    INVALID(ordain_retry_token(client, nullptr, &error), "token is NULL");
}

static void places_retries_and_queries(ordain_client *client) {
    const uint32_t ids[] = {5, UINT32_MAX};
    const std::string longest(ORDAIN_DATA_MAX, '\0'), none;
    const char *token;
    OK(ordain_retry_token(client, &token, &error));
    const std::string saved = token;
    ordain_request first = request_of(ids, 2, longest), second = request_of(ids, 2, none);
    first.retry_token = saved.c_str(), second.history = 4;
    const ordain_place *place;
    OK(ordain_send(client, &first, &place, &error));
    CHECK(place->order == 1 && place->part_count == 2 && place->parts[1].id == UINT32_MAX && place->parts[1].seq == 1);
    OK(ordain_send(client, &second, &place, &error));
    CHECK(place->order == 2 && place->parts[1].history_count == 1 && place->parts[1].history[0].order == 1);
    CHECK(!std::memcmp(&place->parts[1].history[0].tx, &first.tx, sizeof first.tx));
    const ordain_position other{place->instance + 1, 0};
    OK(ordain_send(client, &first, &place, &error));
    CHECK(place->order == 1);
    first.data_len = 3;
    FAILS(ordain_send(client, &first, &place, &error), ORDAIN_TX_DIFFERS, "payload");
    CHECK(place == nullptr);

    ordain_reader *reader;
    const ordain_batch *batch;
    OK(ordain_reader_open(&config, &reader, &error));
    do OK(ordain_query_participant(reader, 5, 0, 10, &batch, &error)) while (batch->count < 2);
    CHECK(text_of(batch->transactions[0]) == longest && batch->transactions[0].sender &&
          !batch->transactions[1].sender);
    OK(ordain_query_tx(reader, &second.tx, &batch, &error));
    CHECK(batch->count == 1 && batch->transactions[0].order == 2 && batch->transactions[0].parts[0].seq == 2);
    OK(ordain_query_order(reader, 3, 10, &batch, &error));
    CHECK(batch->count == 0);
    char oldest[ORDAIN_BOOKMARK_SIZE], newest[ORDAIN_BOOKMARK_SIZE];
    OK(ordain_bookmark_before(reader, nullptr, 0, oldest, &error));
    OK(ordain_bookmark_before(reader, nullptr, UINT64_MAX, newest, &error));
    CHECK(std::string(oldest) != newest);
    INVALID(ordain_query_order(reader, 1, 0, &batch, &error), "limit 0");
    INVALID(ordain_query_tx(reader, nullptr, &batch, &error), "tx is NULL");
    INVALID(ordain_query_order(nullptr, 1, 1, &batch, &error), "reader is NULL");
    ordain_reader_close(reader);

    ordain_subscription *feed;
    OK(ordain_subscribe(&config, 5, &other, &feed, &error));
    INVALID(ordain_next_batch(feed, 0, 0, &batch, &error), "most is 0");
    INVALID(ordain_next_batch(feed, 1, 0, nullptr, &error), "batch is NULL");
    INVALID(ordain_ack(nullptr, other, &error), "subscription is NULL");
    FAILS(ordain_next_batch(feed, 1, 60000, &batch, &error), ORDAIN_INSTANCE_CHANGED, "instance");
    ordain_subscription_close(feed);
}

static void outcomes_are_given_and_awaited(ordain_client *client) {
    const uint32_t id = 560;
    const std::string data = "x";
    const ordain_request request = request_of(&id, 1, data);
    const ordain_place *place;
    const ordain_batch *batch;
    ordain_subscription *feed;
    char asked[ORDAIN_TICKET_SIZE], own[ORDAIN_TICKET_SIZE];
    OK(ordain_send(client, &request, &place, &error));
    OK(ordain_place_ticket(&request.tx, place, asked, &error));
    OK(ordain_subscribe(&config, id, nullptr, &feed, &error));
    OK(ordain_next_batch(feed, 1, 60000, &batch, &error));
    OK(ordain_transaction_ticket(batch->transactions, own, &error));
    ordain_outcomes *outcomes;
    const ordain_outcome *outcome = nullptr;
    const ordain_question *question;
    uint32_t first;
    OK(ordain_outcomes_open(&config, nullptr, &id, &outcomes, &error));
    OK(ordain_ask_outcome(outcomes, asked, id, 3, 0, &first, &error));
    while (!outcome) {
        ordain_wait wait;
        OK(ordain_outcomes_wait(outcomes, &wait, &error));
        pollfd socket{wait.fd, POLLIN, 0};
        poll(&socket, 1, wait.timeout_ms);
        OK(ordain_outcomes_poll(outcomes, 0, &error));
        OK(ordain_next_question(outcomes, &question, &error));
        if (question) {
            CHECK(question->order == place->order && question->number == 3);
            OK(ordain_give_outcome(outcomes, own, 3, "paid", 4, &error));
        }
        OK(ordain_next_outcome(outcomes, &outcome, &error));
    }
    CHECK(outcome->id == first && !outcome->error && outcome->data_len == 4);
    OK(ordain_await_outcome(outcomes, asked, id, 3, 60000, &outcome, &error));
    CHECK(!std::memcmp(outcome->data, "paid", 4));
    FAILS(ordain_await_outcome(outcomes, asked, id, 4, 10, &outcome, &error), ORDAIN_TIMEOUT, "already ordered");
    FAILS(ordain_give_outcome(outcomes, own, 4, own, SIZE_MAX, &error), ORDAIN_DATA_TOO_LONG, "at most 1024");
    INVALID(ordain_give_outcome(outcomes, "", 4, nullptr, 0, &error), "ticket is invalid");
    const std::string longest(ORDAIN_OUTCOME_MAX, 'x');
    OK(ordain_give_outcome(outcomes, own, 0, longest.data(), longest.size(), &error));
    FAILS(ordain_await_outcome(outcomes, asked, id, 0, 0, &outcome, &error), ORDAIN_DATA_TOO_LONG,
          "ORDAIN_LONG_OUTCOMES");
    const ordain_result *result = nullptr;
    OK(ordain_submit_call(client, &request, &error));
    while (!result) {
        OK(ordain_poll(client, 1, &error));
        OK(ordain_outcomes_poll(outcomes, 1, &error));
        OK(ordain_next_result(client, &result, &error));
    }
    CHECK(result->place && std::string(result->outcome, result->outcome + result->outcome_len) == longest);
    {
        std::atomic<bool> is_done{false};
        std::thread responder([&] {
            while (!is_done) ordain_outcomes_poll(outcomes, 10, nullptr);
        });
        OK(ordain_call(client, &request, &result, &error));
        CHECK(reinterpret_cast<const char *>(result->outcome) == longest);
        is_done = true;
        responder.join();
    }
    uint64_t last = 0;
    const ordain_position beyond{batch->position.instance, 9};
    CHECK(ordain_ack(feed, beyond, &error) == ORDAIN_PAST_THE_END);
    CHECK(ordain_error_fact(&error, "last", &last) && last == 1 && !ordain_error_fact(&error, "cut", &last));
    ordain_outcomes_interrupt(outcomes);
    CHECK(ordain_await_outcome(outcomes, asked, id, 4, 0, &outcome, &error) == ORDAIN_INTERRUPTED && !outcome);
    ordain_outcomes_close(outcomes), ordain_subscription_close(feed);
}

static void child_of_a_fork_shares_no_session(ordain_client *client) {
    const uint32_t id = 6;
    const std::string none;
    const ordain_request request = request_of(&id, 1, none);
    const pid_t child = fork();
    if (child == 0) {
        FAILS(ordain_send(client, &request, nullptr, &error), ORDAIN_FORKED, "fork");
        ordain_client_close(client);
        OK(ordain_connect(&config, &client, &error));
        OK(ordain_send(client, &request, nullptr, &error));
        // Valgrind would count what the parent has allocated.
        execlp("true", "true", nullptr);
    }
    int status;
    const ordain_place *place;
    CHECK(waitpid(child, &status, 0) == child && status == 0);
    OK(ordain_send(client, &request, &place, &error));
    CHECK(place->parts[0].seq == 1);
}

template <typename Work> static void in_child(Work work) {
    const pid_t child = fork();
    if (child == 0) {
        work();
        // Valgrind would count what the parent has allocated.
        execlp("true", "true", nullptr);
    }
    int status;
    CHECK(waitpid(child, &status, 0) == child && status == 0);
}

static void children_reopen_and_requests_stay_the_parents() {
    const uint32_t id = 61;
    const std::string none;
    ordain_options options{};
    options.size = sizeof options;
    options.flags = ORDAIN_REOPEN_AFTER_FORK;
    ordain_client *client;
    ordain_reader *reader;
    ordain_subscription *feed;
    const ordain_result *result;
    const ordain_batch *batch;
    OK(ordain_connect_with(&config, &options, &client, &error));
    OK(ordain_reader_open_with(&config, &options, &reader, &error));
    OK(ordain_subscribe_with(&config, &options, &id, nullptr, &feed, &error));
    auto send_as = [&](uint64_t seq) {
        const ordain_request request = request_of(&id, 1, none);
        const ordain_place *place;
        OK(ordain_send(client, &request, &place, &error));
        CHECK(place->parts[0].seq == seq);
    };
    // It leaves only with the parent's next poll.
    const ordain_request pending = request_of(&id, 1, none);
    OK(ordain_submit(client, &pending, &error));
    in_child([&] { ordain_client_close(client); });
    in_child([&] {
        ordain_client_interrupt(client);
        CHECK(ordain_poll(client, 60000, &error) == ORDAIN_INTERRUPTED);
        send_as(1);
        in_child([&] { send_as(2); });
        send_as(3);
        OK(ordain_next_result(client, &result, &error));
        CHECK(!result);
        OK(ordain_query_tx(reader, &pending.tx, &batch, &error));
        CHECK(batch->count == 0);
        FAILS(ordain_next_batch(feed, 1, 0, &batch, &error), ORDAIN_FORKED, "subscription");
        ordain_client_close(client);
    });
    size_t failed;
    OK(ordain_drain(client, 60000, &failed, &error) || ordain_next_result(client, &result, &error));
    CHECK(failed == 0 && result->place->parts[0].seq == 4);
    ordain_subscription_close(feed);
    ordain_reader_close(reader);
    ordain_client_close(client);
}

static void options_of_older_and_newer_programs(ordain_client *connected) {
    struct {
        ordain_options known;
        uint64_t later;
    } options{};
    ordain_client *client;
    INVALID(ordain_open_with(&config, &options.known, &client, &error), "options.size is 0");
    options.known.size = sizeof options, options.later = 1;
    FAILS(ordain_open_with(&config, &options.known, &client, &error), ORDAIN_UNSUPPORTED, "upgrade");
    const uint32_t id = 9;
    const std::string none;
    const ordain_request request = request_of(&id, 1, none);
    const ordain_place *place;
    OK(ordain_send(connected, &request, &place, &error));
    options.later = 0, options.known.instance = place->instance + 1;
    FAILS(ordain_connect_with(&config, &options.known, &client, &error), ORDAIN_INSTANCE_CHANGED, "instance");
    options.known.size = offsetof(ordain_options, instance);
    std::string warning;
    options.known.context = &warning;
    options.known.on_warning = [](void *context, const char *text) { *static_cast<std::string *>(context) += text; };
    OK(ordain_connect_with(&config, &options.known, &client, &error));
    ordain_request differs = request;
    differs.data = "x", differs.data_len = 1;
    OK(ordain_submit(client, &differs, &error));
    ordain_client_close(client);
    CHECK(warning.find("abandoned 1 ") != std::string::npos);
}

static void registry_bookmarks_and_closing() {
    const uint32_t id = 10;
    const std::string data = "x";
    ordain_registry *registry;
    ordain_backlog backlog;
    OK(ordain_registry_open(&config, nullptr, &registry, &error));
    FAILS(ordain_registry_add(registry, id, 1, nullptr, &error), ORDAIN_REFUSED, "at least");
    OK(ordain_registry_add(registry, id, 65536, &backlog, &error));
    CHECK(backlog.participant == id && backlog.quota == 65536);
    ordain_client *client;
    OK(ordain_connect(&config, &client, &error));
    const ordain_request first = request_of(&id, 1, data), second = request_of(&id, 1, data);
    const ordain_result *result;
    size_t count;
    OK(ordain_submit(client, &first, &error) || ordain_drain(client, 60000, &count, &error));
    OK(ordain_next_result(client, &result, &error));
    CHECK(count == 0 && result && result->place);
    OK(ordain_submit(client, &second, &error));
    ordain_client_close(client);

    ordain_subscription *feed;
    const ordain_batch *batch;
    char bookmark[ORDAIN_BOOKMARK_SIZE];
    uint64_t sender;
    OK(ordain_subscribe_with(&config, nullptr, &id, "", &feed, &error));
    OK(ordain_next_batch(feed, 2, 60000, &batch, &error) || ordain_principal("dev", &sender, &error));
    INVALID(ordain_transaction_bookmark(batch, 2, bookmark, &error), "index 2");
    OK(ordain_transaction_bookmark(batch, 0, bookmark, &error));
    CHECK(batch->transactions[0].sender == sender);
    FAILS(ordain_ack(feed, {batch->position.instance, 3}, &error), ORDAIN_PAST_THE_END, "delivered");
    bool is_acked;
    OK(ordain_acknowledge(feed, bookmark, &error) || ordain_is_acked(feed, 60000, &is_acked, &error));
    CHECK(is_acked);
    ordain_subscription_close(feed);
    const ordain_backlog *all;
    do OK(ordain_registry_list(registry, &all, &count, &error)) while (all[0].acked == 0);
    CHECK(count == 1 && all[0].acked == 1);
    OK(ordain_subscribe_with(&config, nullptr, &id, bookmark, &feed, &error) ||
       ordain_next_batch(feed, 9, 60000, &batch, &error));
    CHECK(batch->count == 1 && !std::memcmp(&batch->transactions[0].tx, &second.tx, sizeof second.tx));
    ordain_subscription_close(feed);
    INVALID(ordain_subscribe_with(&config, nullptr, nullptr, bookmark, &feed, &error), "participant 10");
    OK(ordain_subscribe_with(&config, nullptr, nullptr, nullptr, &feed, &error) ||
       ordain_next_batch(feed, 1, 60000, &batch, &error));
    CHECK(batch->count == 1 && batch->transactions[0].order == 1);
    ordain_subscription_close(feed);
    OK(ordain_registry_ack(registry, id, 2, &backlog, &error));
    CHECK(backlog.acked == 2 && backlog.bytes == 0);
    ordain_registry_interrupt(registry);
    FAILS(ordain_registry_remove(registry, id, &error), ORDAIN_INTERRUPTED, "interrupted");
    OK(ordain_registry_remove(registry, id, &error));
    ordain_registry_close(registry);
}

// Participant 10 has had two transactions.
static void cursors() {
    const uint32_t id = 10;
    const uint64_t start = 0, minute = 60000;
    ordain_registry *registry;
    ordain_cursor cursor;
    OK(ordain_registry_open(&config, nullptr, &registry, &error));
    INVALID(ordain_registry_add_cursor(registry, &id, "a b", nullptr, 0, nullptr, nullptr, &error), "letters");
    OK(ordain_registry_add_cursor(registry, &id, "one", &start, 65536, &minute, &cursor, &error));
    CHECK(cursor.backlog.acked == 0 && cursor.drop_after_ms == minute && !std::strcmp(cursor.name, "one"));
    OK(ordain_registry_add_cursor(registry, nullptr, "audit", &start, 0, nullptr, nullptr, &error));
    OK(ordain_registry_ack_cursor(registry, nullptr, "audit", 2, nullptr, &error));
    ordain_subscription *feed;
    const ordain_batch *batch;
    bool is_acked;
    OK(ordain_subscribe_at(&config, nullptr, &id, "one", nullptr, &feed, &error) ||
       ordain_next_batch(feed, 1, 60000, &batch, &error));
    OK(ordain_acknowledge(feed, batch->bookmark, &error) || ordain_is_acked(feed, 60000, &is_acked, &error));
    ordain_subscription_close(feed);
    const ordain_cursor *all;
    size_t count;
    OK(ordain_registry_cursors(registry, &all, &count, &error));
    CHECK(count == 2 && all[0].backlog.acked == 1 && !all[0].is_order && all[1].backlog.acked == 2 && all[1].is_order);
    OK(ordain_registry_remove_cursor(registry, &id, "one", &error) ||
       ordain_registry_remove_cursor(registry, nullptr, "audit", &error));
    ordain_registry_close(registry);
}

static void new_ids_and_a_missing_cursor(ordain_client *client) {
    const uint32_t participant = 13;
    const std::string none;
    char id[ORDAIN_ID_SIZE];
    ordain_request request = request_of(&participant, 1, none);
    INVALID(ordain_new_id(client, nullptr, &error), "id is NULL");
    OK(ordain_new_id(client, id, &error));
    INVALID(ordain_set_id(nullptr, id, &error), "request is NULL");
    INVALID(ordain_set_id(&request, std::string(id, std::strlen(id) - 1).c_str(), &error), "truncated");
    OK(ordain_set_id(&request, id, &error) || ordain_send(client, &request, nullptr, &error));
    OK(ordain_random_tx_id(&request.tx, &error));
    INVALID(ordain_send(client, &request, nullptr, &error), "another transaction");

    ordain_subscription *feed;
    const ordain_batch *batch;
    OK(ordain_subscribe(&config, participant, nullptr, &feed, &error) ||
       ordain_next_batch(feed, 1, 60000, &batch, &error) || ordain_acknowledge(feed, batch->bookmark, &error));
    bool is_acked = false;
    while (ordain_is_acked(feed, 0, &is_acked, &error) == ORDAIN_OK) CHECK(!is_acked && poll(nullptr, 0, 1) == 0);
    CHECK(error.code == ORDAIN_GONE && std::strstr(error.text, "not registered"));
    ordain_subscription_close(feed);
}

static void signal_handler_ends_a_wait_once() {
    static ordain_subscription *feed;
    const ordain_batch *batch;
    OK(ordain_subscribe(&config, 11, nullptr, &feed, &error));
    signal(SIGCHLD, [](int) { ordain_subscription_interrupt(feed); });
    if (fork() == 0) execlp("sleep", "sleep", "0.1", nullptr);
    FAILS(ordain_next_batch(feed, 1, UINT32_MAX, &batch, &error), ORDAIN_INTERRUPTED, "interrupted");
    signal(SIGCHLD, SIG_DFL);
    OK(ordain_next_batch(feed, 1, 10, &batch, &error));
    ordain_subscription_close(feed);
}

// One event loop sends and receives, by descriptors alone.
static void nothing_is_lost_when_a_server_is_killed(ordain_client *client, pid_t victim) {
    const uint32_t id = 7;
    const uint64_t total = 3000;
    std::vector<uint64_t> user_at(total + 1), received{0};
    std::set<uint64_t> orders;
    ordain_registry *registry;
    OK(ordain_registry_open(&config, nullptr, &registry, &error) ||
       ordain_registry_add(registry, id, 1 << 24, nullptr, &error));
    ordain_registry_close(registry);
    ordain_subscription *feed;
    OK(ordain_subscribe(&config, id, nullptr, &feed, &error));
    for (uint64_t submitted = 0; orders.size() < total || received.size() <= total;) {
        for (; submitted < total; submitted++) {
            const std::string data = std::to_string(submitted);
            ordain_request request = request_of(&id, 1, data);
            request.user = submitted;
            if (ordain_submit(client, &request, &error) != ORDAIN_OK) {
                CHECK(error.code == ORDAIN_FULL && error.retry && !error.may_have_place);
                break;
            }
            if (submitted == total / 2) CHECK(kill(victim, SIGKILL) == 0);
        }
        ordain_wait waits[2];
        OK(ordain_client_wait(client, &waits[0], &error));
        OK(ordain_subscription_wait(feed, &waits[1], &error));
        pollfd fds[] = {{waits[0].fd, POLLIN, 0}, {waits[1].fd, POLLIN, 0}};
        poll(fds, 2,
             static_cast<int>(std::min<unsigned>(unsigned(waits[0].timeout_ms), unsigned(waits[1].timeout_ms))));
        OK(ordain_poll(client, 0, &error));
        for (const ordain_result *result; ordain_next_result(client, &result, &error) == ORDAIN_OK && result;) {
            CHECK(!result->error && orders.insert(result->place->order).second);
            user_at.at(result->place->parts[0].seq) = result->user;
        }
        const ordain_batch *batch;
        OK(ordain_next_batch(feed, 100, 0, &batch, &error));
        OK(ordain_ack(feed, batch->position, &error));
        for (size_t at = 0; at < batch->count; at++) {
            CHECK(batch->transactions[at].seq == received.size());
            received.push_back(std::stoull(text_of(batch->transactions[at])));
        }
    }
    uint64_t silence;
    OK(ordain_subscription_silence(feed, &silence, &error));
    CHECK(received == user_at && *orders.rbegin() - *orders.begin() == total - 1);
    ordain_subscription_close(feed);
}

static void request_without_an_answer_may_have_a_place(pid_t second_victim) {
    const uint32_t id = 8;
    const std::string none;
    ordain_config impatient = config;
    impatient.timeout_ms = 2000;
    ordain_client *client;
    OK(ordain_connect(&impatient, &client, &error));
    const ordain_request request = request_of(&id, 1, none);
    OK(ordain_submit(client, &request, &error));
    CHECK(kill(second_victim, SIGKILL) == 0);
    const ordain_result *result = nullptr;
    while (!result) {
        OK(ordain_poll(client, 1000, &error));
        OK(ordain_next_result(client, &result, &error));
    }
    // The last server may also have said that it has no quorum.
    CHECK(!result->place && result->error->retry &&
          result->error->may_have_place == (result->error->code == ORDAIN_TIMEOUT));
    ordain_client_close(client);
}

int main() {
    alarm(240);
    config = {std::getenv("ORDAIN_SERVERS"), std::getenv("ORDAIN_KEY"), 60000, 256};
    int pids[2];
    CHECK(std::sscanf(std::getenv("ORDAIN_PIDS"), "%d,%d", &pids[0], &pids[1]) == 2);
    ordain_client *client;
    OK(ordain_connect(&config, &client, &error));
    bad_configurations();
    bad_requests(client);
    places_retries_and_queries(client);
    outcomes_are_given_and_awaited(client);
    child_of_a_fork_shares_no_session(client);
    children_reopen_and_requests_stay_the_parents();
    options_of_older_and_newer_programs(client);
    registry_bookmarks_and_closing();
    cursors();
    new_ids_and_a_missing_cursor(client);
    signal_handler_ends_a_wait_once();
    nothing_is_lost_when_a_server_is_killed(client, pids[0]);
    ordain_client_close(client);
    request_without_an_answer_may_have_a_place(pids[1]);
    std::puts("C tests passed");
}
