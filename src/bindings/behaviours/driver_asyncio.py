"""The driver of the Python client for asyncio: see harness.py."""

import asyncio
import contextlib
import sys
import threading
from collections.abc import Iterable, Iterator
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
    reader: ordain.AsyncReader | None = None

    async def run(self, words: list[str]) -> object:
        match words:
            case "connect", ms:
                self.client = await ordain.AsyncClient(*ADDRESS, timeout=int(ms) / 1000).__aenter__()
            case "in-order", ms:
                self.client = await ordain.AsyncClient(*ADDRESS, timeout=int(ms) / 1000, in_order=True).__aenter__()
            case ["resume"]:
                self.client.resume()
            case "send", to:
                await self.client.send(uuid4(), [int(to)], DATA)
            case "send-file", to, path:
                await self.client.send(uuid4(), [int(to)], await asyncio.to_thread(Path(path).read_bytes))
            case "save-query", to, first, folder:
                async with ordain.AsyncReader(*ADDRESS, timeout=50) as reader:
                    return save(await reader.participant(int(to), int(first)), folder)
            case ["new-id"]:
                return await self.client.new_id()
            case "send-id", to, stored:
                return (await self.client.send(stored, [int(to)], DATA)).order
            case ["token"]:
                return await self.client.retry_token()
            case "retry", to, token, number:
                return (await self.client.send(UUID(int=int(number)), [int(to)], DATA, retry_token=token)).ticket
            case "call", to, token, number:
                return (await self.client.call(UUID(int=int(number)), [int(to)], DATA, retry_token=token)).decode()
            case ["undecided"]:
                return int(self.is_undecided)
            case "submit", to, count:
                self.sent = asyncio.gather(*(self.run(["send", to]) for _ in range(int(count))), return_exceptions=True)
            case "share", to, count, total:
                left = iter(range(int(total)))
                return min(await asyncio.gather(*(self.send_all(to, left) for _ in range(int(count)))))
            case ["close-client"]:
                await self.client.aclose()
                return sum(isinstance(result, ordain.OrdainError) for result in await self.sent)
            case "subscribe", to, bookmark, ms:
                position = ordain.START if bookmark == "-" else bookmark
                self.feed = ordain.AsyncSubscription(*ADDRESS, int(to), position, silence_limit=int(ms) / 1000 or None)
            case "cursor", to, name:
                self.feed = ordain.AsyncSubscription(*ADDRESS, int(to), ordain.START, cursor=name)
            case "go-on", to, "-":
                self.feed = ordain.AsyncSubscription(*ADDRESS, int(to))
            case "go-on", to, name:
                self.feed = ordain.AsyncSubscription(*ADDRESS, int(to), cursor=name)
            case "behind", to, name:
                self.feed = ordain.AsyncSubscription(*ADDRESS, int(to), ordain.START, behind=name, silence_limit=5)
            case "next", ms:
                with contextlib.suppress(asyncio.TimeoutError):
                    batch = await asyncio.wait_for(self.feed.next_batch(), int(ms) / 1000)
                    return f"{len(batch)} {batch.bookmark}"
                return "0 -"
            case "save-next", folder:
                return save(await self.feed.next_batch(), folder)
            case "ack", bookmark:
                self.feed.ack(bookmark)
            case "loop", ms:
                asyncio.get_running_loop().call_later(int(ms) / 1000, self.feed.close)
                with contextlib.suppress(ordain.ClosedError):
                    async for batch in self.feed:
                        self.feed.ack(batch.position)
            case ["close-feed"]:
                await self.feed.aclose()
            case "query", to:
                self.reader = self.reader or ordain.AsyncReader(*ADDRESS, timeout=1)
                return len(await self.reader.participant(int(to)))
            case "ticket", to:
                return (await self.client.send(uuid4(), [int(to)], DATA)).ticket
            case "respond", to, ticket, word:
                async with ordain.AsyncOutcomes(*ADDRESS, int(to)) as outcomes:
                    async for _ in outcomes.questions():
                        outcomes.give(ticket, word.encode())
            case "outcome", to, ticket:
                async with ordain.AsyncOutcomes(*ADDRESS) as outcomes:
                    return (await outcomes.wait(ticket, int(to))).decode()
            case ["stop-next"]:
                threading.Timer(0.1, self.feed.close).start()
                await self.feed.next_batch()
            case "stop-send", to:
                threading.Timer(0.1, self.client.close).start()
                await self.run(["send", to])
            case _:
                raise ValueError(words)
        return ""

    async def send_all(self, to: str, left: Iterator[int]) -> int:
        return len([await self.run(["send", to]) for _ in left])


async def main() -> None:
    driver = Driver()
    # This blocks the loop between commands, as a busy program would.
    for line in sys.stdin:
        try:
            print("ok", await driver.run(line.split()), flush=True)
        except ordain.OrdainError as error:
            driver.is_undecided = error.may_have_place
            print("error", error.name, flush=True)


asyncio.run(main())
