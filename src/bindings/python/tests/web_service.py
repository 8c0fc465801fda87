"""Customers of the tutorial's web service, and the faults that they must not notice. `test_manual.py` starts it."""

import contextlib
import ctypes
import hashlib
import http.client
import json
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import psycopg

PORTS = (8000, 8001)
TIMEOUT = 120
# A customer who gets this far ahead of the faults waits for them, so that all orders fit in one list.
ORDERS_PER_FAULT = 12


def request(port, customer, key=None, body=None):
    """Returns the status and the body. The status is None if the connection fails."""
    headers = {"Idempotency-Key": key} if key else {}
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT)) as connection:
        try:
            connection.request("GET" if body is None else "POST", f"/orders/{customer}", body, headers)
            response = connection.getresponse()
            answer = response.read()
        except (ConnectionError, http.client.HTTPException) as error:
            return None, error
        return response.status, answer


def insist(*arguments):
    """Repeats a request as the page tells clients to."""
    deadline = time.monotonic() + TIMEOUT
    while True:
        status, answer = request(*arguments)
        if status == 200:
            return json.loads(answer)
        assert status in (None, 503) and time.monotonic() < deadline, (status, answer)
        time.sleep(0.05)


class Customers(ThreadPoolExecutor):
    """Threads in the network namespace of the process `pid`."""

    def __init__(self, pid):
        super().__init__(4, initializer=self.enter_network_of, initargs=[pid])
        # The number that each document was given, beginning with those of the page.
        self.numbers = {b"5 apples": 1, b"3 pears": 2}

    @staticmethod
    def enter_network_of(pid):
        with open(f"/proc/{pid}/ns/net") as namespace:
            assert ctypes.CDLL(None).setns(namespace.fileno(), 0) == 0

    def order(self, port, document):
        number = insist(port, "shop", document[:16].hex(), document)["number"]
        first = self.numbers.setdefault(document, number)
        assert number == first, "a repeat has got another number"

    def read(self, port):
        answered = self.numbers.copy()
        listed = {row["number"]: row["digest"] for row in insist(port, "shop")}
        for document, number in answered.items():
            assert listed.get(number) == hashlib.sha256(document).hexdigest(), "a stale read"

    def order_read_and_repeat(self, port):
        (other,) = set(PORTS) - {port}
        document = os.urandom(50_000)
        self.order(port, document)
        self.read(other)
        self.order(other, document)

    @contextlib.contextmanager
    def ordering(self):
        """Both APIs are used during the block, and once after it."""

        def keep_ordering(port):
            for _ in range(ORDERS_PER_FAULT):
                if not has_ended.is_set():
                    self.order_read_and_repeat(port)

        has_ended = threading.Event()
        running = self.map(keep_ordering, PORTS)
        try:
            yield
        finally:
            has_ended.set()
        list(running)
        list(self.map(self.order_read_and_repeat, PORTS))

    def statuses(self, *arguments):
        return [status for status, _ in self.map(lambda port: request(port, "shop", *arguments), PORTS)]


class Site:
    def __init__(self, shell, postgres, customers):
        self.shell = shell
        self.postgres = postgres
        self.customers = customers

    def sql(self, database, query):
        with psycopg.connect(self.postgres.url(database)) as db:
            return db.execute(query).fetchall()

    def children_of(self, job):
        return self.shell.run(f"cat /proc/$(jobs -p %?'{job}')/task/*/children").split()

    def kill_workers(self):
        self.shell.run(f"kill -KILL {' '.join(self.children_of('gunicorn'))}")
        self.shell.run("kill -9 %?api_asyncio\npython api_asyncio.py &")

    def kill_workers_before_their_results(self, until):
        """The repeats come from other processes, after the first attempts were ordered."""

        def count_calls():
            return len(self.shell.run("ordain query participant 7 --json --timeout 60s").splitlines())

        self.shell.run("kill -9 %?'replica.py a' %?'replica.py b'")
        # The first migration, and the orders so far.
        before = 1 + len(self.customers.numbers)
        orders = self.customers.map(self.customers.order_read_and_repeat, PORTS)
        until(lambda: count_calls() == before + len(PORTS))
        self.kill_workers()
        self.shell.run("python replica.py a &\npython replica.py b &")
        list(orders)

    def read_from_a_dead_replica(self):
        self.shell.run("kill -9 %?'replica.py b'")
        self.customers.submit(self.customers.order, PORTS[0], os.urandom(50_000)).result()
        assert self.customers.statuses() == [503, 503], "a stale read"
        self.shell.run("python replica.py b &")

    def break_off_a_copy(self, copy):
        """A position without its orders would pass for fresh, and its replica would lack them for good."""
        self.shell.enter(f'(pg_dump() {{ command pg_dump "$@" | head --bytes=-20; }}; {copy})')
        assert self.sql("orders_c", "SELECT tablename FROM pg_tables WHERE schemaname = 'public'") == []
        self.shell.run("dropdb --force orders_c")

    def check_that_each_order_is_stored_once_and_whole(self, until):
        numbers = self.customers.numbers
        assert sorted(numbers.values()) == list(range(1, len(numbers) + 1))
        documents = dict(self.sql("documents", "SELECT digest, body FROM documents"))
        query = "SELECT number, digest, placed_ns FROM orders ORDER BY number"
        rows = self.sql("orders_b", query)
        assert len(rows) == len(numbers)
        assert {documents[digest]: number for number, digest, _ in rows} == numbers
        has_time = [placed_ns is not None for *_, placed_ns in rows]
        assert has_time == sorted(has_time) and has_time[-1] and not has_time[0]
        until(lambda: self.sql("orders_a", query) == self.sql("orders_c", query) == rows)
