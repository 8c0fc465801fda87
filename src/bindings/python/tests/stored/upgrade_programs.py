"""The clients of the bank that `upgrade_steps` upgrades. They run with the latest release's package, and with today's.

    upgrade_programs.py PROGRAM SERVERS ARGUMENT...

Each runs in the cluster's folder, and keeps its progress there, so that it can be killed at any time.
"""

import contextlib
import http.client
import json
import sqlite3
import sys
import uuid
from collections.abc import Callable
from functools import partial
from pathlib import Path

import killed_sample
import ordain
from harness import wait_for

KEY = "app.key"
GATEWAY = "127.0.0.1:7080"
SECRET = "0123456789abcdef" * 4
AUDITOR = 900
CALLERS = ["early", "ordinary", "gateway", "forgotten"]
DECLINED = "declined"


def request(number: int) -> tuple[uuid.UUID, list[int], bytes]:
    # Only a caller whose calls each name one shard may stay on 0.1.5 while the replicas are replaced.
    is_forgotten = CALLERS[(number - 1) % len(CALLERS)] == "forgotten"
    tx, shards, data = killed_sample.request("alone" if is_forgotten else "speculate", number)
    return tx, [*shards, AUDITOR] if number % 3 == 0 else shards, data


def answers(caller: str) -> dict[int, str]:
    """What a caller was told, by the number of each call."""
    lines = Path(f"{caller}.answers").read_text().splitlines()
    return {int(number): answer for number, answer in map(str.split, lines)}


class Library:
    """Reaches the cluster through the package. Its methods return None if the request must be retried."""

    def __init__(self, client: ordain.Client) -> None:
        self.client = client

    def token(self) -> str | None:
        return self.attempt(self.client.retry_token)

    def call(self, number: int, token: str) -> str | None:
        return self.attempt(lambda: self.client.call(*request(number), retry_token=token).decode())

    def attempt(self, action: Callable[[], str]) -> str | None:
        try:
            return action()
        except ordain.DeclinedError:
            return DECLINED
        except ordain.OrdainError as error:
            if not error.retry:
                raise
            return None


class Gateway:
    """The same over HTTP."""

    def token(self) -> str | None:
        return self.attempt("GET", "/v1/retry-token", {})

    def call(self, number: int, token: str) -> str | None:
        tx, participants, data = request(number)
        headers = {"Idempotency-Key": str(tx), "Ordain-Retry-Token": token}
        return self.attempt("POST", f"/v1/call?participants={','.join(map(str, participants))}", headers, data)

    def attempt(self, method: str, path: str, headers: dict[str, str], data: bytes | None = None) -> str | None:
        try:
            with contextlib.closing(http.client.HTTPConnection(GATEWAY, timeout=60)) as gateway:
                gateway.request(method, path, data, headers | {"Authorization": f"Bearer {SECRET}"})
                response = gateway.getresponse()
                body = response.read().decode().strip()
        except (ConnectionError, http.client.IncompleteRead):
            return None
        if response.status == 200:
            return body
        if response.status in (429, 503):
            return None
        assert json.loads(body)["code"] == "declined", body
        return DECLINED


def retry(what: str, attempt: Callable[[], str | None]) -> str:
    answer = None

    def is_answered() -> bool:
        nonlocal answer
        answer = attempt()
        return answer is not None

    wait_for(f"{what} has an answer", is_answered)
    assert answer is not None
    return answer


def keep_calling(caller: str, route: Library | Gateway, check: Callable[[int], None] | None = None) -> None:
    """Makes one call after another until the file `stop` exists. After a kill, it repeats the unanswered call."""
    number = 1 + CALLERS.index(caller) + len(CALLERS) * len(answers(caller))
    while not Path("stop").exists():
        # Under 0.1.5, a call that names the auditor needs its token, or a late retry would be applied again.
        saved = Path(f"{number}.token")
        if not saved.exists() or not saved.read_text():
            saved.write_text(retry("the request for a token", route.token))
        answer = retry(f"call {number}", partial(route.call, number, saved.read_text()))
        if check and answer != DECLINED:
            check(number)
        with open(f"{caller}.answers", "a") as log:
            log.write(f"{number} {answer}\n")
        saved.unlink()
        number += len(CALLERS)


def call(servers: str, caller: str) -> None:
    with ordain.Client(servers, KEY, wait=False) as client:
        keep_calling(caller, Library(client))


def call_and_read(servers: str, caller: str) -> None:
    """Also finds each successful call by a fresh read of its payee's shard."""
    with ordain.Client(servers, KEY, wait=False) as client:

        def check(number: int) -> None:
            _, _, payee, _ = json.loads(request(number)[2])
            with contextlib.closing(sqlite3.connect(f"b{payee}", timeout=60)) as db:
                client.wait_applied(payee, db, timeout=120)
                (count,) = db.execute("SELECT count(*) FROM transfers WHERE number = ?", (number,)).fetchone()
            assert count == 1, f"shard {payee} has call {number} {count} times"

        keep_calling(caller, Library(client), check)


def call_over_http(_servers: str, caller: str) -> None:
    keep_calling(caller, Gateway())


def audit(servers: str) -> None:
    """Records the number of each call that names the auditor, in the database `audit`."""
    db = sqlite3.connect("audit", timeout=60)
    last = db.execute("SELECT bookmark FROM seen ORDER BY rowid DESC LIMIT 1").fetchone()
    with ordain.Subscription(servers, KEY, AUDITOR, last[0] if last else ordain.START) as feed:
        while True:
            batch = feed.next_batch(timeout=1)
            with db:
                db.executemany("INSERT INTO seen VALUES (?, ?)", [(tx.tx.int, tx.bookmark) for tx in batch])
            feed.ack(batch.bookmark)


def send(servers: str, tx: str, token: str, *participants: str) -> None:
    """Prints the order number of a transaction, or its error."""
    with ordain.Client(servers, KEY, timeout=60) as client:
        try:
            print(client.send(uuid.UUID(tx), map(int, participants), b"probe", retry_token=token).order)
        except ordain.OrdainError as error:
            print("retryable" if error.retry else "final", error.name)


if __name__ == "__main__":
    programs: list[Callable[..., None]] = [call, call_and_read, call_over_http, audit, send]
    {program.__name__: program for program in programs}[sys.argv[1]](*sys.argv[2:])
