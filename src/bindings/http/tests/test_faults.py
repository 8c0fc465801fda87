"""The manual's programs lose nothing and repeat nothing, through crashes and restores.

Each language has a sender and a caller, and a reader of what both senders send. They reach two gateways through the
proxy. The order as `ordain query` prints it is the reference, so the verdict does not depend on a gateway.
"""

import base64
import contextlib
import json
import random
import shutil
import sqlite3
import threading
import time
from collections.abc import Callable, Iterator

import page
import pytest
from harness import wait_for
from site_under_test import ADDRESSES, EFFORT, GATEWAYS, SEED, SERVERS, Site

PROGRAMS = {"go": ["./shop"], "node": ["node", "shop.mjs"]}
READERS = [f"{language}-reader" for language in PROGRAMS]
SENDERS = [f"{language}-sender" for language in PROGRAMS]
CALLERS = [f"{language}-caller" for language in PROGRAMS]
# How many lines a program is given beyond those that it has finished.
BACKLOG = 20


class Shop:
    def __init__(self, site: Site, writers: list[str]) -> None:
        self.site = site
        # The lines that each sender or caller was given.
        self.given: dict[str, list[str]] = {name: [] for name in writers}
        page.save_programs(site.folder)
        site.run("go", "build", "shop.go")
        for language, program in PROGRAMS.items():
            site.ordain(f"participant add 12 --cursor {language} --timeout 60s")
            site.start(f"{language}-reader", *program, "follow", "12", language, f"{language}-reader.json")
        for name in writers:
            arguments = ["send", "12"] if name in SENDERS else ["call", "7"]
            site.start(name, *PROGRAMS[name.split("-")[0]], *arguments)

    def answers(self, name: str) -> list[str]:
        return self.site.output(name).split("\n")[:-1]

    def items(self, reader: str) -> list[str]:
        file = self.site.folder / f"{reader}.json"
        return (json.loads(file.read_text())["items"] or []) if file.exists() else []

    def ordered(self) -> dict[int, str]:
        """The data of participant 12's transactions, by their order numbers."""
        records = map(json.loads, self.site.ordain("query participant 12 --json --timeout 60s").splitlines())
        return {record["order"]: base64.b64decode(record["data"]).decode() for record in records}

    @contextlib.contextmanager
    def busy(self) -> Iterator[None]:
        """Keeps the senders and callers supplied with lines, and then waits until they have finished all."""
        is_done = threading.Event()

        def supply() -> None:
            while not is_done.wait(0.02):
                for name, given in self.given.items():
                    lines = [f"{name} {number}" for number in range(len(given), len(self.answers(name)) + BACKLOG)]
                    self.site.tell(name, lines)
                    given += lines

        supplier = threading.Thread(target=supply)
        supplier.start()
        try:
            self.wait_progress()
            yield
        finally:
            is_done.set()
            supplier.join()
        self.wait(
            "all lines are finished", lambda: all(len(self.answers(it)) >= len(self.given[it]) for it in self.given)
        )

    def wait(self, what: str, holds: Callable[[], bool]) -> None:
        def holds_while_all_run() -> bool:
            self.site.assert_all_run()
            return holds()

        wait_for(what, holds_while_all_run)

    def wait_progress(self) -> None:
        def counts() -> list[int]:
            return [len(self.answers(name)) for name in self.given] + [len(self.items(name)) for name in READERS]

        before = counts()
        self.wait("every program goes on", lambda: all(now > then for now, then in zip(counts(), before, strict=True)))

    def check_readers(self, ordered: list[str]) -> None:
        self.wait("the readers have all", lambda: all(len(self.items(name)) >= len(ordered) for name in READERS))
        for name in READERS:
            assert self.items(name) == ordered, name

        def acknowledged() -> list[int]:
            cursors = map(json.loads, self.site.ordain("participant list --json --timeout 60s").splitlines())
            return [cursor["acked"] for cursor in cursors if cursor["participant"] == 12]

        self.wait("the cursors are at the end", lambda: acknowledged() == [len(ordered)] * len(READERS))

    def check(self) -> None:
        """Each line is ordered once, in its sender's order, with the number that its sender was told."""
        ordered = self.ordered()
        assert len(ordered) == sum(len(self.given[name]) for name in SENDERS)
        for name in SENDERS:
            own = [(f"ordered as {number}", data) for number, data in ordered.items() if data.startswith(name)]
            assert own == list(zip(self.answers(name), self.given[name], strict=True)), name
        self.check_readers(list(ordered.values()))

    def restore(self, instance: str, sources: str) -> None:
        self.site.ordain(f"restore {sources} --yes {instance}")
        for name in SERVERS:
            self.site.start(name)


@pytest.fixture
def instance(site: Site) -> str:
    return str(json.loads(site.ordain("order --participants 4200000001 --json --timeout 60s"))["instance"])


def test_gateways_servers_and_readers_are_killed_at_random(site: Site) -> None:
    dice = random.Random(SEED)
    site.start_replica(ADDRESSES, "shop.key")
    shop = Shop(site, SENDERS + CALLERS)
    gateways = list(GATEWAYS)
    with shop.busy():
        for _ in range(EFFORT):
            faults = [[name] for name in gateways + SERVERS]
            faults += [gateways, SERVERS, READERS, [dice.choice(gateways), *dice.sample(SERVERS, 2)]]
            faults += [gateways + SERVERS + READERS]
            dice.shuffle(faults)
            for victims in faults:
                # These pauses only vary the moment of the crash, and its length.
                time.sleep(dice.uniform(0, 0.1))
                site.kill(*victims)
                time.sleep(dice.uniform(0, 0.3))
                for name in victims:
                    site.start(name)
                shop.wait_progress()
    shop.check()

    with contextlib.closing(sqlite3.connect(site.folder / "a.db")) as db:
        visits = [(f"visit {number}", name.decode()) for number, name in db.execute("SELECT rowid, * FROM visits")]
    for name in CALLERS:
        own = [(result, data) for result, data in visits if data.startswith(name)]
        assert own == list(zip(shop.answers(name), shop.given[name], strict=True)), name
    for language in PROGRAMS:
        logs = site.log(f"{language}-sender") + site.log(f"{language}-caller")
        assert "repeating" in logs, f"the faults have not reached the {language} programs"


def test_a_restore_without_a_loss_goes_unnoticed(site: Site, instance: str) -> None:
    shop = Shop(site, SENDERS)
    with shop.busy():
        site.ordain("stop --all")
        for name in SERVERS:
            assert site.wait(name) == 0
        shop.restore(instance, "state-1 state-2 state-3 --lossless")
        site.wait_healthy()
        shop.wait_progress()
    shop.check()


def test_a_restore_with_a_loss_stops_those_who_saw_it_until_they_go_back(site: Site, instance: str) -> None:
    shop = Shop(site, SENDERS)
    with shop.busy():
        for name in READERS:
            shutil.copy(site.folder / f"{name}.json", site.folder / f"{name}.backup")
        site.ordain("backup ordain.backup")
    with shop.busy():
        lost_headers = site.first_attempt()
        lost_place = site.settled("POST", "/v1/send?participants=30", b"lost", lost_headers).json()
    shop.check()
    before = shop.ordered()

    site.kill(*SERVERS)
    shop.restore(instance, "ordain.backup")
    for name in READERS:
        assert site.wait(name) != 0 and '"code":"beyond_cut"' in site.log(name), name
        assert shop.items(name) == list(before.values()), name
    site.wait_healthy()
    # A repeat from before the restore must not be ordered as if it were new.
    refusal = site.settled("POST", "/v1/send?participants=30", b"lost", lost_headers)
    assert (refusal.status, refusal.json()["code"]) == (410, "beyond_cut")
    cut = refusal.json()["cut"]
    assert cut < lost_place["order"]

    # As the page says: take the readers back, and send the lost transactions again.
    for name in READERS:
        shutil.copy(site.folder / f"{name}.backup", site.folder / f"{name}.json")
        site.start(name)
    for name in SENDERS:
        lost = [data for number, data in before.items() if number > cut and data.startswith(name)]
        assert 0 < len(lost) < len(shop.given[name])
        site.tell(name, lost)
    for name in SENDERS:
        assert site.wait(name) == 0, site.log(name)
    after = list(shop.ordered().values())
    assert len(after) == len(before)
    for name in SENDERS:
        assert [data for data in after if data.startswith(name)] == shop.given[name], name
    shop.check_readers(after)
