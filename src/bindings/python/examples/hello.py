import os

import ordain

servers, key = os.environ["ORDAIN_SERVERS"], os.environ["ORDAIN_KEY"]

with ordain.Client(servers, key) as client:
    place = client.send(client.new_id(), [12], b"hello")
    print("it is number", place.order)

with ordain.Subscription(servers, key, 12, ordain.START) as feed:
    for tx in feed.next_batch(timeout=5):
        print(f"{tx.seq}: {tx.data.decode()}")
