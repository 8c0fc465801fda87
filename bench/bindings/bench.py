"""The Python side of `cargo bench --bench bindings`. Arguments: `many` or `one`, and seconds."""

import itertools
import json
import os
import statistics
import sys
import time
import uuid
from collections.abc import Iterator

import ordain


def transactions(end: float) -> Iterator[tuple[uuid.UUID, tuple[int, int], bytes]]:
    first = uuid.uuid4().int >> 64 << 64
    for number in itertools.count():
        if time.monotonic() >= end:
            return
        yield uuid.UUID(int=first + number), (number % 500, number % 500 + 500), b""


def main(mode: str, seconds: float) -> None:
    with ordain.Client(os.environ["ORDAIN_SERVERS"], os.environ["ORDAIN_KEY"], in_flight_max=4096) as client:
        begun, times = time.monotonic(), [0.0]
        if mode == "many":
            done = sum(outcome.error is None for outcome in client.send_many(transactions(begun + seconds)))
        else:
            for tx, participants, data in transactions(begun + seconds):
                sent = time.monotonic()
                client.send(tx, participants, data)
                times.append(time.monotonic() - sent)
            done = len(times) - 1
        print(json.dumps({"per_s": done / (time.monotonic() - begun), "p50_us": statistics.median(times) * 1e6}))


if __name__ == "__main__":
    main(sys.argv[1], float(sys.argv[2]))
