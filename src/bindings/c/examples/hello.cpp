#include <ordain.h>
#include <cstdlib>
#include <iostream>
#include <string>

int main() {
    ordain_error error;
    auto check = [&](int code) { if (code != ORDAIN_OK) { std::cerr << error.text << '\n'; std::exit(1); } };
    const ordain_config config{std::getenv("ORDAIN_SERVERS"), std::getenv("ORDAIN_KEY"), 0, 0};
    const uint32_t participant = 12;
    ordain_request request{{}, &participant, 1, "hello", 5, 0, nullptr, 0};
    ordain_client *client;
    ordain_subscription *feed;
    const ordain_batch *batch;
    char id[ORDAIN_ID_SIZE];
    check(ordain_connect(&config, &client, &error));
    check(ordain_new_id(client, id, &error) || ordain_set_id(&request, id, &error));
    check(ordain_send(client, &request, nullptr, &error));
    check(ordain_subscribe_with(&config, nullptr, &participant, "", &feed, &error)); // "": from the start
    check(ordain_next_batch(feed, 1000, 5000, &batch, &error));
    for (auto tx = batch->transactions; tx != batch->transactions + batch->count; tx++)
        std::cout << tx->seq << ": " << std::string(tx->data, tx->data + tx->data_len) << '\n';
    ordain_subscription_close(feed);
    ordain_client_close(client);
}
