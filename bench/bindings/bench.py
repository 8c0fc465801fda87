"""The Python side of the benchmarks `bindings` and `calls`.

Arguments: `many` or `one`; seconds; and for `calls`, `send` or `call`.
"""

import itertools
import json
import os
import statistics
import sys
import time
import uuid
from collections.abc import Iterator

import ordain


def transactions(end: float, verb: str) -> Iterator[tuple[uuid.UUID, tuple[int, ...], bytes]]:
    first = uuid.uuid4().int >> 64 << 64
    for number in itertools.count():
        if time.monotonic() >= end:
            return
        tx = uuid.UUID(int=first + number)
        yield (tx, (7,), bytes(16)) if verb else (tx, (number % 500, number % 500 + 500), b"")


def main(mode: str, seconds: float, verb: str = "") -> None:
    with ordain.Client(os.environ["ORDAIN_SERVERS"], os.environ["ORDAIN_KEY"], in_flight_max=4096) as client:
        begun, times = time.monotonic(), [0.0]
        if mode == "many":
            many = client.call_many if verb == "call" else client.send_many
            # As in the other languages, the transactions are independent.
            outcomes = many(transactions(begun + seconds, verb), in_order=False)
            done = sum(outcome.error is None for outcome in outcomes)
        else:
            one = client.call if verb == "call" else client.send
            for tx, participants, data in transactions(begun + seconds, verb):
                sent = time.monotonic()
                one(tx, participants, data)
                times.append(time.monotonic() - sent)
            done = len(times) - 1
        print(json.dumps({"per_s": done / (time.monotonic() - begun), "p50_us": statistics.median(times) * 1e6}))


if __name__ == "__main__":
    main(sys.argv[1], float(sys.argv[2]), *sys.argv[3:])
