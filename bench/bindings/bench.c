/* The C side of `cargo bench --bench bindings`. Arguments: `many` or `one`, and seconds. */
#define _POSIX_C_SOURCE 200809L
#include <ordain.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#define TIMES_MAX 1000000

static ordain_error error;
static double times[TIMES_MAX];

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return (double)time.tv_sec + (double)time.tv_nsec / 1e9;
}

static void check(int code) {
    if (code != ORDAIN_OK) {
        fprintf(stderr, "%s\n", error.text);
        exit(1);
    }
}

static int compare(const void *one, const void *other) {
    return (*(const double *)one > *(const double *)other) - (*(const double *)one < *(const double *)other);
}

int main(int argc, char **argv) {
    if (argc != 3) return 2;
    ordain_config config = {getenv("ORDAIN_SERVERS"), getenv("ORDAIN_KEY"), 0, 4096};
    uint32_t participants[2] = {0, 0};
    ordain_request request = {.participants = participants, .participant_count = 2};
    ordain_client *client;
    const ordain_result *result;
    check(ordain_connect(&config, &client, &error));
    check(ordain_random_tx_id(&request.tx, &error));
    const bool is_many = strcmp(argv[1], "many") == 0;
    const double begun = now(), end = begun + atof(argv[2]);
    size_t done = 0;
    uint64_t number = 0;
    for (double at = begun; at < end && (is_many || done < TIMES_MAX); at = now()) {
        for (int code = ORDAIN_OK; code == ORDAIN_OK;) {
            memcpy(request.tx.bytes, &number, sizeof number);
            participants[0] = (uint32_t)(number % 500), participants[1] = participants[0] + 500;
            code = is_many ? ordain_submit(client, &request, &error) : ordain_send(client, &request, NULL, &error);
            if (code != ORDAIN_FULL) check(code), number++;
            if (!is_many) break;
        }
        if (!is_many) {
            times[done++] = now() - at;
            continue;
        }
        check(ordain_poll(client, 100, &error));
        while (ordain_next_result(client, &result, &error) == ORDAIN_OK && result) done += result->place != NULL;
    }
    const double per_s = (double)done / (now() - begun);
    qsort(times, is_many ? 0 : done, sizeof *times, compare);
    printf("{\"per_s\":%f,\"p50_us\":%f}\n", per_s, is_many ? 0 : times[done / 2] * 1e6);
    ordain_client_close(client);
}
