"""Rows that show how costs grow. Each has ten times the job of its baseline, so a gap above 10 is a fault."""

# `Table.row` calls its functions at once, so they may use a loop's variables.
# ruff: noqa: B023

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable
from uuid import uuid4

import ordain
from archives import fill_in_small_files
from clients import Clients
from cluster import SERVERS, SINK, new_cluster
from measure import Figure, duration, files_in, median_ms, o, resident_mib
from table import Table

AS_TENTH = "a tenth of the job"


def search_rows(table: Table, transactions: int) -> dict[str, Figure]:
    with new_cluster("laptop", "2MiB") as cluster:
        with cluster.client() as client:
            token = client.retry_token()
        fill_in_small_files(table, cluster, transactions, "--participants", "1..1")
        cluster.await_health()
        about = f"{len(files_in(cluster.archive()))} files"
        with cluster.client() as client, ordain.Reader(SERVERS, cluster.key, timeout=30) as reader:

            def retry(count: int) -> Figure:
                def work() -> None:
                    pending = 0
                    for _ in range(table.scaled(count)):
                        while not client.submit(uuid4(), [SINK], b"late", retry_token=token):
                            pending -= sum(bool(it.result()) for it in client.poll(0.05))
                        pending += 1
                    while pending:
                        pending -= sum(bool(it.result()) for it in client.poll(0.05))

                return duration(work).noting(about)

            # The servers make their filters in the background after a start.
            median_ms(lambda: reader.tx(uuid4()), 5 * table.seconds)
            return {
                "time": median_ms(lambda: reader.tx(uuid4()), table.seconds).noting(about),
                "memory": Figure(resident_mib(cluster.servers[1].pid), "MiB", about),
                "few ids": retry(1_000),
                "many ids": retry(10_000),
            }


def participant_rows(table: Table, count: int) -> dict[str, Figure]:
    ids = range(1, table.scaled(count) + 1)
    with new_cluster(archive_size="256MiB") as cluster, cluster.client() as client:

        def register_and_send() -> None:
            for participant in ids:
                o("participant", "add", participant)
            for outcome in client.send_many((uuid4(), [it], b"data") for _ in range(20) for it in ids):
                outcome.result()

        return {"time": duration(register_and_send), "memory": Figure(resident_mib(cluster.servers[1].pid), "MiB")}


def connection_rows(table: Table, count: int) -> dict[str, Figure]:
    with new_cluster(archive_size="256MiB") as cluster, contextlib.ExitStack() as stack:
        all_clients = Clients(table, cluster, stack)
        per_second = all_clients.gateway("send", "many", 16, count).value
        return {
            "time": Figure(1e3 * count / per_second, "ms", "for one send on each connection"),
            "memory": Figure(resident_mib(all_clients.gateway_pid), "MiB", "of the gateway"),
        }


def compare(table: Table, name: str, figures_at: Callable[[int], dict[str, Figure]], large: int) -> None:
    for cost in "time", "memory":
        table.row(
            f"growth/{name}/{cost}", lambda: figures_at(large)[cost], AS_TENTH, lambda: figures_at(large // 10)[cost]
        )


def growth(table: Table) -> None:
    searches = functools.cache(functools.partial(search_rows, table))
    large = 3_000_000
    compare(table, "files", searches, large)
    table.row("growth/ids/time", lambda: searches(large)["many ids"], AS_TENTH, lambda: searches(large)["few ids"])
    compare(table, "participants", functools.cache(functools.partial(participant_rows, table)), 1000)
    compare(table, "connections", functools.cache(functools.partial(connection_rows, table)), 500)
