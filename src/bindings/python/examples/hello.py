import os
import uuid

import ordain

servers, key = os.environ["ORDAIN_SERVERS"], os.environ["ORDAIN_KEY"]

with ordain.Client(servers, key) as client:
    place = client.send(uuid.uuid4(), [12], b"hello")
    print("it is number", place.order)

with ordain.Subscription(servers, key, 12) as feed:  # from the start, or from position=
    batch = feed.next_batch(timeout=5)
    for tx in batch:
        print(f"{tx.seq}: {tx.data.decode()}")
    feed.ack(batch.position)
