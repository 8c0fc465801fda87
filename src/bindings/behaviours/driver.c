/* The driver of the C client: see harness.py. */
#define _POSIX_C_SOURCE 200809L
#include <ordain.h>
#include <poll.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

static ordain_config config;
static ordain_options options = {.size = sizeof options, .flags = ORDAIN_FOLLOW_NAMES | ORDAIN_LONG_DATA};
static ordain_client *client;
static ordain_subscription *feed;
static ordain_reader *reader;
static const char data[200];
static char values[1 + ORDAIN_TICKET_SIZE];

static int send_to(uint32_t participant, bool waits) {
    ordain_request request = {
        .participants = &participant, .participant_count = 1, .data = data, .data_len = sizeof data};
    int code = ordain_random_tx_id(&request.tx, NULL);
    if (code || waits) return code ? code : ordain_send(client, &request, NULL, NULL);
    while ((code = ordain_submit(client, &request, NULL)) == ORDAIN_FULL && !ordain_poll(client, 10, NULL)) continue;
    return code;
}

static int send_file(uint32_t participant, const char *path) {
    static char bytes[ORDAIN_LONG_DATA_MAX + 1];
    FILE *file = fopen(path, "rb");
    if (!file) abort();
    ordain_request request = {.participants = &participant, .participant_count = 1, .data = bytes};
    request.data_len = fread(bytes, 1, sizeof bytes, file);
    fclose(file);
    const int code = ordain_random_tx_id(&request.tx, NULL);
    return code ? code : ordain_send(client, &request, NULL, NULL);
}

static void save(const ordain_batch *batch, const char *folder) {
    for (size_t index = 0; index < batch->count; index++) {
        const ordain_transaction *transaction = &batch->transactions[index];
        char path[256];
        snprintf(path, sizeof path, "%s/%llu", folder, (unsigned long long)transaction->seq);
        FILE *file = fopen(path, "wb");
        if (!file || fwrite(transaction->data, 1, transaction->data_len, file) != transaction->data_len) abort();
        fclose(file);
    }
    sprintf(values, " %zu", batch->count);
}

static void *interrupt_soon(void *object) {
    poll(NULL, 0, 100);
    if (object == feed)
        ordain_subscription_interrupt(feed);
    else
        ordain_client_interrupt(client);
    return NULL;
}

static int run_outcomes(const char *line) {
    uint32_t id;
    char ticket[ORDAIN_TICKET_SIZE], word[32];
    ordain_outcomes *outcomes = NULL;
    int code;
    if (sscanf(line, "ticket %u", &id) == 1) {
        ordain_request request = {.participants = &id, .participant_count = 1, .data = data, .data_len = sizeof data};
        const ordain_place *place;
        if ((code = ordain_random_tx_id(&request.tx, NULL))) return code;
        if ((code = ordain_send(client, &request, &place, NULL))) return code;
        if (!(code = ordain_place_ticket(&request.tx, place, ticket, NULL))) sprintf(values, " %s", ticket);
    } else if (sscanf(line, "respond %u %767s %31s", &id, ticket, word) == 3) {
        const ordain_question *question;
        code = ordain_outcomes_open(&config, &options, &id, &outcomes, NULL);
        while (!code && !(code = ordain_outcomes_poll(outcomes, 3600000, NULL)))
            if (!(code = ordain_next_question(outcomes, &question, NULL)) && question)
                code = ordain_give_outcome(outcomes, ticket, 0, word, strlen(word), NULL);
    } else if (sscanf(line, "outcome %u %767s", &id, ticket) == 2) {
        const ordain_outcome *outcome;
        if ((code = ordain_outcomes_open(&config, &options, NULL, &outcomes, NULL))) return code;
        code = ordain_await_outcome(outcomes, ticket, id, 0, 3600000, &outcome, NULL);
        if (!code) sprintf(values, " %.*s", (int)outcome->data_len, (const char *)outcome->data);
    } else {
        abort();
    }
    ordain_outcomes_close(outcomes);
    return code;
}

static ordain_error last_error;

static int run(const char *line) {
    uint32_t id = 0, number;
    char bookmark[ORDAIN_BOOKMARK_SIZE], stored[ORDAIN_ID_SIZE], name[33], path[200];
    const ordain_batch *batch;
    int code = ORDAIN_OK;
    if (sscanf(line, "connect %u", &config.timeout_ms) == 1)
        return ordain_connect_with(&config, &options, &client, NULL);
    if (sscanf(line, "in-order %u", &config.timeout_ms) == 1) {
        options.flags |= ORDAIN_IN_ORDER;
        return ordain_connect_with(&config, &options, &client, NULL);
    }
    if (!strcmp(line, "resume\n")) return ordain_resume(client, NULL);
    if (!strcmp(line, "short-data\n")) {
        options.flags &= ~(size_t)ORDAIN_LONG_DATA;
        return ORDAIN_OK;
    }
    if (sscanf(line, "send-file %u %199s", &id, path) == 2) return send_file(id, path);
    if (sscanf(line, "send %u", &id) == 1) return send_to(id, true);
    if (sscanf(line, "ack %127s", bookmark) == 1) return ordain_acknowledge(feed, bookmark, NULL);
    if (sscanf(line, "submit %u %u", &id, &number) == 2) {
        while (!code && number--) code = send_to(id, false);
    } else if (!strcmp(line, "new-id\n")) {
        if (!(code = ordain_new_id(client, stored, NULL))) sprintf(values, " %s", stored);
    } else if (sscanf(line, "send-id %u %127s", &id, stored) == 2) {
        ordain_request request = {.participants = &id, .participant_count = 1, .data = data, .data_len = sizeof data};
        const ordain_place *place;
        if ((code = ordain_set_id(&request, stored, NULL))) return code;
        if (!(code = ordain_send(client, &request, &place, NULL)))
            sprintf(values, " %llu", (unsigned long long)place->order);
    } else if (!strcmp(line, "token\n")) {
        const char *token;
        if (!(code = ordain_retry_token(client, &token, NULL))) sprintf(values, " %s", token);
    } else if (!strcmp(line, "undecided\n")) {
        sprintf(values, " %d", last_error.may_have_place);
    } else if (sscanf(line, "call %u %127s %u", &id, bookmark, &number) == 3) {
        ordain_request request = {.participants = &id, .participant_count = 1, .data = data, .data_len = sizeof data};
        const ordain_result *result;
        request.retry_token = bookmark, request.tx.bytes[15] = (uint8_t)number;
        if (!(code = ordain_call(client, &request, &result, NULL)))
            sprintf(values, " %.31s", (const char *)result->outcome);
    } else if (sscanf(line, "retry %u %127s %u", &id, bookmark, &number) == 3) {
        const ordain_place *place;
        char ticket[ORDAIN_TICKET_SIZE];
        ordain_request request = {.participants = &id, .participant_count = 1, .data = data, .data_len = sizeof data};
        request.retry_token = bookmark, request.tx.bytes[15] = (uint8_t)number;
        if ((code = ordain_send(client, &request, &place, &last_error))) return code;
        if (!(code = ordain_place_ticket(&request.tx, place, ticket, NULL))) sprintf(values, " %s", ticket);
    } else if (!strcmp(line, "close-client\n")) {
        size_t failed;
        if (!(code = ordain_drain(client, 5000, &failed, NULL))) sprintf(values, " %zu", failed);
        ordain_client_close(client);
    } else if (sscanf(line, "subscribe %u %127s %u", &id, bookmark, &number) == 3) {
        options.silence_limit_ms = number;
        code = ordain_subscribe_with(&config, &options, &id, strcmp(bookmark, "-") ? bookmark : "", &feed, NULL);
    } else if (sscanf(line, "cursor %u %32s", &id, name) == 2) {
        code = ordain_subscribe_at(&config, &options, &id, name, "", &feed, NULL);
    } else if (sscanf(line, "go-on %u %32s", &id, name) == 2) {
        code = strcmp(name, "-") ? ordain_subscribe_at(&config, &options, &id, name, NULL, &feed, NULL)
                                 : ordain_subscribe(&config, id, NULL, &feed, NULL);
    } else if (sscanf(line, "behind %u %32s", &id, name) == 2) {
        ordain_options behind = options;
        behind.behind = name;
        behind.silence_limit_ms = 5000;
        code = ordain_subscribe_with(&config, &behind, &id, "", &feed, NULL);
    } else if (sscanf(line, "save-next %199s", path) == 1) {
        if (!(code = ordain_next_batch(feed, 1000, 50000, &batch, NULL))) save(batch, path);
    } else if (sscanf(line, "save-query %u %u %199s", &id, &number, path) == 3) {
        config.timeout_ms = 50000;
        if (!reader && (code = ordain_reader_open_with(&config, &options, &reader, NULL))) return code;
        if (!(code = ordain_query_participant(reader, id, number, 1000, &batch, NULL))) save(batch, path);
    } else if (sscanf(line, "next %u", &number) == 1) {
        code = ordain_next_batch(feed, 1000, number, &batch, NULL);
        if (!code) sprintf(values, " %zu %s", batch->count, batch->bookmark);
    } else if (sscanf(line, "loop %u", &number) == 1) {
        for (time_t end = time(NULL) + number / 1000; !code && time(NULL) <= end;)
            if (!(code = ordain_next_batch(feed, 1000, 5000, &batch, NULL)))
                code = ordain_ack(feed, batch->position, NULL);
    } else if (!strcmp(line, "close-feed\n")) {
        ordain_subscription_close(feed);
    } else if (sscanf(line, "query %u", &id) == 1) {
        config.timeout_ms = 1000;
        if (!reader && (code = ordain_reader_open_with(&config, &options, &reader, NULL))) return code;
        if (!(code = ordain_query_participant(reader, id, 0, 1000, &batch, NULL)))
            sprintf(values, " %zu", batch->count);
    } else if (!strcmp(line, "stop-next\n") || sscanf(line, "stop-send %u", &id) == 1) {
        pthread_t thread;
        if (pthread_create(&thread, NULL, interrupt_soon, id ? (void *)client : (void *)feed)) abort();
        code = id ? send_to(id, true) : ordain_next_batch(feed, 1000, 3600000, &batch, NULL);
        pthread_join(thread, NULL);
    } else {
        code = run_outcomes(line);
    }
    return code;
}

int main(int count, char **words) {
    if (count != 3) return 2;
    config.servers = words[1], config.key_file = words[2];
    for (char line[300]; fgets(line, sizeof line, stdin); values[0] = 0) {
        const int code = run(line);
        printf("%s%s%s\n", code ? "error " : "", ordain_code_name(code), values);
        fflush(stdout);
    }
}
