"""Rows for the commands that process large files."""

# `Table.row` calls its functions at once, so they may use a loop's variables.
# ruff: noqa: B023

from __future__ import annotations

import base64
import json
import os
import re
import shutil
import tempfile
import time
import zlib
from collections.abc import Callable
from pathlib import Path

from cluster import SINK, new_cluster
from measure import (
    Figure,
    command_duration,
    cp_and_sync,
    duration,
    elapsed,
    megabytes,
    o,
    run,
    sha256sum,
    sha256sum_of_used,
    size_of,
)
from table import Table


def stretch_log(short: Path, long: Path, rows: int) -> None:
    """Repeats the seconds of a histogram log, as if the load had gone on."""
    lines = short.read_text().splitlines()
    seconds = [line.split(",", 2)[2] for line in lines if line[0].isdigit()]
    head = [line for line in lines if line.startswith(("#[Histogram", "#[Start", "#[Base", "#[Max", '"'))]
    long.write_text("\n".join([*head, *(f"{at}.000,1.000,{seconds[at % len(seconds)]}" for at in range(rows)), ""]))


def inflate(log: Path) -> Figure:
    def work() -> None:
        for encoded in re.findall(r"HISTF\S*", log.read_text()):
            zlib.decompress(base64.b64decode(encoded)[8:])

    return duration(work)


def jq(lines: Path) -> Figure:
    """jq is slow, so it reads a twentieth, and its time is scaled."""
    with lines.open("rb") as whole, tempfile.NamedTemporaryFile() as part:
        part.writelines(whole.readlines(size_of(lines) // 20))
        part.flush()
        return Figure(elapsed(lambda: run("jq", "empty", part.name)) * size_of(lines) / part.tell(), "s")


def tools(table: Table) -> None:
    with new_cluster() as cluster:
        names = "empty.backup", "full.backup", "trace", "short.hlog", "long.hlog", "copy", "out"
        empty, backup, trace, short_log, long_log, copy, out = (cluster.dir / name for name in names)
        archive, journal = cluster.archive(), cluster.journal()

        def row(name: str, arguments: list[object], beside: str, baseline: Callable[[], Figure], *sized: Path) -> None:
            def measure() -> Figure:
                return command_duration(lambda: o(*arguments, output=out)).noting(megabytes(*sized))

            table.row(f"tools/{name}", measure, beside, baseline)

        o("order", "--participants", SINK)
        o("backup", empty)
        cluster.fill(table, 1_000_000, 125_000, "--workload", "sends", "--trace", trace, "--hist", short_log)
        time.sleep(1.5)  # The archive syncs once a second.
        os.sync()
        row("backup", ["backup", backup], "cp and sync of the backup", lambda: cp_and_sync(backup), backup)
        if not backup.exists():
            o("backup", backup)
        hash_output = "sha256sum of the output", lambda: sha256sum(out)
        row("query/stream-json", ["query", "stream", "--from", 1, "--json"], *hash_output, out)
        row(
            "query/participant-text",
            ["query", "participant", 4200000001, "--from", 1, "--limit", 250_000],
            *hash_output,
            out,
        )
        instance = json.loads(o("status", "--json").splitlines()[0])["instance"]
        cluster.stop()

        row("journal-copy", ["journal", "copy", archive, copy], "cp and sync", lambda: cp_and_sync(archive), archive)
        shutil.rmtree(copy, ignore_errors=True)
        for name, source in ("archive", archive), ("backup", backup):
            row(f"journal-check/{name}", ["journal", "check", source], "sha256sum", lambda: sha256sum(source), source)
        hash_journal = "sha256sum of the bytes in use", lambda: sha256sum_of_used(journal)
        row("journal-check/journal", ["journal", "check", journal], *hash_journal, journal)
        row(
            "journal-export/backup",
            ["journal", "export", backup, "--json"],
            "sha256sum",
            lambda: sha256sum(backup),
            out,
        )
        row("journal-export/archive", ["journal", "export", archive, "--json"], *hash_output, out)
        row("verify", ["verify", "--shared", trace], "jq empty", lambda: jq(trace), trace)
        stretch_log(short_log, long_log, table.scaled(6 * 3600))
        for name, log in ("run", short_log), ("6h", long_log):

            def decode() -> Figure:
                return Figure(inflate(log).value + elapsed(lambda: o("--version")), "s")

            row(f"hist-show/{name}", ["hist", "show", log], "a start, and inflating each row in Python", decode, log)
            row(f"hist-plot/{name}", ["hist", "plot", log], "a start, and inflating each row in Python", decode, log)
        for lost in trace, out, *cluster.dir.glob("state-*/journal/segments/*"):
            lost.unlink(missing_ok=True)
        replay = ["restore", empty, archive, "--yes", instance, "--out", cluster.dir / "successor"]
        row("restore/replay", replay, "sha256sum of the archive", lambda: sha256sum(archive), archive)
        three_copies = "3 times cp and sync", lambda: Figure(3 * cp_and_sync(backup).value, "s")
        row("restore/backup", ["restore", backup, "--yes", instance], *three_copies, backup)
