"""The driver of the blocking Python client: see harness.py."""

import contextlib
import sys
import threading
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from uuid import UUID, uuid4

import ordain

ADDRESS = (sys.argv[1], sys.argv[2])
DATA = bytes(200)


def save(transactions: Iterable[ordain.Transaction], folder: str) -> int:
    count = 0
    for transaction in transactions:
        Path(folder, str(transaction.seq)).write_bytes(transaction.data)
        count += 1
    return count


class Driver:
    is_undecided = False
    reader: ordain.Reader | None = None

    def run(self, words: list[str]) -> object:
        match words:
            case "connect", ms:
                self.client = ordain.Client(*ADDRESS, timeout=int(ms) / 1000)
            case "in-order", ms:
                self.client = ordain.Client(*ADDRESS, timeout=int(ms) / 1000, in_order=True)
            case ["resume"]:
                self.client.resume()
            case "send", to:
                self.client.send(uuid4(), [int(to)], DATA)
            case "send-file", to, path:
                self.client.send(uuid4(), [int(to)], Path(path).read_bytes())
            case "save-query", to, first, folder:
                with ordain.Reader(*ADDRESS, timeout=50) as reader:
                    return save(reader.participant(int(to), int(first)), folder)
            case ["new-id"]:
                return self.client.new_id()
            case "send-id", to, stored:
                return self.client.send(stored, [int(to)], DATA).order
            case ["token"]:
                return self.client.retry_token()
            case "retry", to, token, number:
                return self.client.send(UUID(int=int(number)), [int(to)], DATA, retry_token=token).ticket
            case "call", to, token, number:
                return self.client.call(UUID(int=int(number)), [int(to)], DATA, retry_token=token).decode()
            case ["undecided"]:
                return int(self.is_undecided)
            case "submit", to, count:
                for _ in range(int(count)):
                    while not self.client.submit(uuid4(), [int(to)], DATA):
                        self.client.poll(None)
            case "share", to, count, total:
                left = iter(range(int(total)))
                with ThreadPoolExecutor(int(count)) as pool:
                    return min(pool.map(lambda _: len([self.run(["send", to]) for _ in left]), range(int(count))))
            case ["close-client"]:
                return sum(outcome.error is not None for outcome in self.client.close())
            case "subscribe", to, bookmark, ms:
                position = ordain.START if bookmark == "-" else bookmark
                self.feed = ordain.Subscription(*ADDRESS, int(to), position, silence_limit=int(ms) / 1000 or None)
            case "cursor", to, name:
                self.feed = ordain.Subscription(*ADDRESS, int(to), ordain.START, cursor=name)
            case "go-on", to, "-":
                self.feed = ordain.Subscription(*ADDRESS, int(to))
            case "go-on", to, name:
                self.feed = ordain.Subscription(*ADDRESS, int(to), cursor=name)
            case "behind", to, name:
                self.feed = ordain.Subscription(*ADDRESS, int(to), ordain.START, behind=name, silence_limit=5)
            case "next", ms:
                batch = self.feed.next_batch(timeout=int(ms) / 1000)
                return f"{len(batch)} {batch.bookmark}"
            case "save-next", folder:
                return save(self.feed.next_batch(timeout=50), folder)
            case "ack", bookmark:
                self.feed.ack(bookmark)
            case "loop", ms:
                threading.Timer(int(ms) / 1000, self.feed.close).start()
                with contextlib.suppress(ordain.ClosedError):
                    for batch in self.feed:
                        self.feed.ack(batch.position)
            case ["close-feed"]:
                self.feed.close()
            case "query", to:
                self.reader = self.reader or ordain.Reader(*ADDRESS, timeout=1)
                return len(self.reader.participant(int(to)))
            case "ticket", to:
                return self.client.send(uuid4(), [int(to)], DATA).ticket
            case "respond", to, ticket, word:
                with ordain.Outcomes(*ADDRESS, int(to)) as outcomes:
                    for _ in outcomes.questions():
                        outcomes.give(ticket, word.encode())
            case "outcome", to, ticket:
                with ordain.Outcomes(*ADDRESS) as outcomes:
                    return outcomes.wait(ticket, int(to), timeout=3600).decode()
            case ["stop-next"]:
                threading.Timer(0.1, self.feed.close).start()
                self.feed.next_batch()
            case "stop-send", to:
                threading.Timer(0.1, self.client.close).start()
                self.run(["send", to])
            case _:
                raise ValueError(words)
        return ""


driver = Driver()
for line in sys.stdin:
    try:
        print("ok", driver.run(line.split()), flush=True)
    except ordain.OrdainError as error:
        driver.is_undecided = error.may_have_place
        print("error", error.name, flush=True)
