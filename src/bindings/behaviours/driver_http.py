"""The driver of the HTTP gateway: see harness.py.

It runs one gateway for its sends and calls, and one for its reads, which both log to its standard error. Like any
program, it keeps its own token and bookmark. Only `respond` uses a library, since a gateway cannot give results.
"""

import base64
import contextlib
import http.client
import json
import os
import secrets
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit
from uuid import UUID, uuid4

SERVERS, KEY = sys.argv[1:]
DATA = bytes(200)
WAIT_MS_MAX = 25_000
USAGE_ERROR = 2


class ProblemError(Exception):
    def __init__(self, status: int, code: str, detail: str) -> None:
        super().__init__(detail)
        self.status = status
        self.code = code


class Gateway:
    def __init__(self, timeout_ms: int) -> None:
        self._secret = secrets.token_urlsafe()
        with tempfile.NamedTemporaryFile("w") as file:
            print(self._secret, file=file, flush=True)
            command = [os.environ["ORDAIN"], "gateway", "--servers", SERVERS, "--key", KEY, "--secret-file", file.name]
            command += ["--listen", "127.0.0.1:0", "--timeout", f"{timeout_ms}ms"]
            self._process = subprocess.Popen(["setpriv", "--pdeathsig", "KILL", *command], stdout=subprocess.PIPE)
            assert self._process.stdout
            words = self._process.stdout.readline().decode().split()
        if not words:
            assert self._process.wait() == USAGE_ERROR
            raise ProblemError(400, "invalid_argument", "the gateway does not start")
        self._address = urlsplit(words[2]).netloc

    def request(self, method: str, path: str, body: bytes = b"", headers: dict[str, str] | None = None) -> bytes:
        with contextlib.closing(http.client.HTTPConnection(self._address)) as connection:
            connection.request(method, path, body, {"Authorization": f"Bearer {self._secret}", **(headers or {})})
            response = connection.getresponse()
            answer = response.read()
        if response.status != 200:
            problem = json.loads(answer)
            raise ProblemError(response.status, problem["code"], problem["detail"])
        return answer

    def token(self) -> str:
        return self.request("GET", "/v1/retry-token").decode()

    def order(self, route: str, to: str, key: UUID, token: str, data: bytes = DATA) -> bytes:
        headers = {"Idempotency-Key": str(key), "Ordain-Retry-Token": token}
        return self.request("POST", f"/v1/{route}?participants={to}", data, headers)

    def read(self, **fields: object) -> Any:
        given = {name: value for name, value in fields.items() if value is not None}
        return json.loads(self.request("POST", "/v1/read", json.dumps(given).encode()))

    def read_all(self, participant: int) -> list[Any]:
        batch = self.read(participant=participant, wait_ms=0, after="")
        transactions = []
        while batch["transactions"]:
            transactions += batch["transactions"]
            batch = self.read(participant=participant, wait_ms=0, after=batch["bookmark"])
        return transactions


class Feed:
    def __init__(self, gateway: Gateway, participant: int, bookmark: str | None, cursor: str, silence_ms: int) -> None:
        self._gateway = gateway
        self._participant = participant
        self._cursor = cursor
        self._silence_ms = silence_ms
        self._ack: str | None = None
        self.behind: str | None = None
        # After the transactions that were received, of which `_unread` have yet to be taken.
        self.bookmark = bookmark
        self._unread: list[Any] = []

    def _read(self, wait_ms: int, ack: str | None) -> None:
        wait_ms = min(wait_ms, self._silence_ms or WAIT_MS_MAX)
        try:
            batch = self._gateway.read(
                participant=self._participant,
                cursor=self._cursor,
                after=self.bookmark,
                ack=ack,
                wait_ms=wait_ms,
                behind=self.behind,
            )
        except ProblemError as problem:
            if problem.status != 503 or self._silence_ms:
                raise
            print(problem, file=sys.stderr, flush=True)
            return
        self._unread += batch["transactions"]
        self.bookmark = batch["bookmark"]

    def acknowledge(self, bookmark: str) -> None:
        self._read(0, bookmark)
        self._ack = bookmark

    def take(self, wait_ms: int) -> list[Any]:
        deadline = time.monotonic() + wait_ms / 1000
        while not self._unread and (left := deadline - time.monotonic()) > 0:
            self._read(int(1000 * left), self._ack)
        taken = self._unread
        self._unread = []
        return taken

    def follow(self, duration_ms: int) -> None:
        """The manual's loop."""
        deadline = time.monotonic() + duration_ms / 1000
        while time.monotonic() < deadline:
            self._read(1000, self.bookmark)


def save(transactions: list[Any], participant: int, folder: str, first: int = 1) -> int:
    count = 0
    for transaction in transactions:
        (seq,) = [part["seq"] for part in transaction["parts"] if part["id"] == participant]
        if seq >= first:
            Path(folder, str(seq)).write_bytes(base64.b64decode(transaction["data"]))
            count += 1
    return count


def respond(participant: int, order: int, result: bytes) -> None:
    import ordain

    with ordain.Reader(SERVERS, KEY, timeout=60) as reader:
        (ticket,) = [it.ticket for it in reader.participant(participant) if it.order == order]
    with ordain.Outcomes(SERVERS, KEY, participant) as outcomes:
        for _ in outcomes.questions():
            outcomes.give(ticket, result)


class Driver:
    reads: Gateway | None = None

    def reading_gateway(self) -> Gateway:
        self.reads = self.reads or Gateway(5000)
        return self.reads

    def send(self, to: str, key: UUID, token: str, data: bytes = DATA) -> int:
        """Returns the order number, which stands in for the ticket."""
        place = json.loads(self.sends.order("send", to, key, token, data))
        # A library remembers its last place, and so notices if that is lost. Over HTTP, a token from after it does that.
        self.token = self.sends.token()
        return int(place["order"])

    def subscribe(self, to: str, bookmark: str | None, cursor: str, silence_ms: int) -> None:
        self.participant = int(to)
        self.feed = Feed(self.reading_gateway(), self.participant, bookmark, cursor, silence_ms)

    def run(self, words: list[str]) -> object:
        match words:
            case "connect", ms:
                self.sends = Gateway(int(ms))
                self.token = self.sends.token()
            case "send", to:
                self.send(to, uuid4(), self.token)
            case "send-file", to, path:
                self.send(to, uuid4(), self.token, Path(path).read_bytes())
            case ["new-id"]:
                return self.sends.request("GET", "/v1/new-id").decode()
            case "send-id", to, stored:
                place = self.sends.request("POST", f"/v1/send?participants={to}", DATA, {"Idempotency-Key": stored})
                return json.loads(place)["order"]
            case ["token"]:
                return self.sends.token()
            case "retry", to, token, number:
                return self.send(to, UUID(int=int(number)), token)
            case "call", to, token, number:
                return self.sends.order("call", to, UUID(int=int(number)), token).decode()
            case "share", to, count, total:
                left = iter(range(int(total)))
                with ThreadPoolExecutor(int(count)) as pool:
                    return min(pool.map(lambda _: len([self.run(["send", to]) for _ in left]), range(int(count))))
            case "subscribe", to, bookmark, ms:
                self.subscribe(to, "" if bookmark == "-" else bookmark, "", int(ms))
            case "cursor", to, name:
                self.subscribe(to, "", name, 0)
            case "go-on", to, name:
                self.subscribe(to, None, "" if name == "-" else name, 0)
            case "behind", to, name:
                self.subscribe(to, "", "", 5000)
                self.feed.behind = name
            case "next", ms:
                return f"{len(self.feed.take(int(ms)))} {self.feed.bookmark or '-'}"
            case "save-next", folder:
                return save(self.feed.take(50_000), self.participant, folder)
            case "ack", bookmark:
                self.feed.acknowledge(bookmark)
            case "loop", ms:
                self.feed.follow(int(ms))
            case ["close-feed"]:
                del self.feed
            case "query", to:
                return len(self.reading_gateway().read_all(int(to)))
            case "save-query", to, first, folder:
                return save(self.sends.read_all(int(to)), int(to), folder, int(first))
            case "respond", to, order, word:
                respond(int(to), int(order), word.encode())
            case _:
                raise ValueError(words)
        return ""


driver = Driver()
for line in sys.stdin:
    try:
        print("ok", driver.run(line.split()), flush=True)
    except ProblemError as error:
        print("error", error.code, flush=True)
