#include <ordain.h>
#include <stdio.h>
#include <stdlib.h>

int main(void) {
    ordain_config config = {.servers = getenv("ORDAIN_SERVERS"), .key_file = getenv("ORDAIN_KEY")};
    ordain_request request = {.participants = (uint32_t[]){12}, .participant_count = 1, .data = "hello", .data_len = 5};
    ordain_client *client = NULL;
    ordain_subscription *feed = NULL;
    const ordain_batch *batch = NULL;
    char id[ORDAIN_ID_SIZE];
    ordain_error error;
    int failed = ordain_connect(&config, &client, &error) || ordain_new_id(client, id, &error) ||
                 ordain_set_id(&request, id, &error) || ordain_send(client, &request, NULL, &error) ||
                 ordain_subscribe(&config, 12, &(ordain_position){0}, &feed, &error) || /* from the start */
                 ordain_next_batch(feed, 1000, 5000, &batch, &error);
    for (size_t i = 0; !failed && i < batch->count; i++) {
        const ordain_transaction *tx = &batch->transactions[i];
        printf("%llu: %.*s\n", (unsigned long long)tx->seq, (int)tx->data_len, (const char *)tx->data);
    }
    if (failed) fprintf(stderr, "%s\n", error.text);
    ordain_subscription_close(feed);
    ordain_client_close(client);
    return failed;
}
