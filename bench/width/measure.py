"""Runs processes, and times work."""

from __future__ import annotations

import contextlib
import json
import os
import resource
import signal
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

COMMAND_SECONDS_MAX = 90


@dataclass(frozen=True)
class Figure:
    """A measurement. The unit `/s` is a rate, and any other is a cost."""

    value: float
    unit: str
    note: str = ""

    def __str__(self) -> str:
        digits = 0 if self.value >= 100 else 1 if self.value >= 10 else 2 if self.value >= 0.1 else 3
        return f"{self.value:,.{digits}f} {self.unit}"

    def noting(self, note: str) -> Figure:
        return Figure(self.value, self.unit, "; ".join(filter(None, [self.note, note])))


def run(*command: object, output: Path | None = None) -> str:
    """Runs a command that must succeed. Returns what it prints, unless that goes to `output`."""
    with open(output, "wb") if output else contextlib.nullcontext(subprocess.PIPE) as stdout:
        done = subprocess.run(
            list(map(str, command)), stdout=stdout, stderr=subprocess.PIPE, timeout=COMMAND_SECONDS_MAX, check=False
        )
    if done.returncode:
        raise RuntimeError(f"{command[:3]} exits with {done.returncode}: {(done.stderr or done.stdout)[-300:]!r}")
    return (done.stdout or b"").decode()


def o(*arguments: object, output: Path | None = None) -> str:
    return run(os.environ["O"], *arguments, output=output)


@contextlib.contextmanager
def running(*command: object, stop: int = signal.SIGTERM, **options: Any) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(list(map(str, command)), **options) as process:
        try:
            yield process
        finally:
            process.send_signal(stop)


def wait_until(is_done: Callable[[], object], seconds: float = 60, pause: float = 0.01) -> None:
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError, RuntimeError):
            if is_done():
                return
        time.sleep(pause)
    raise TimeoutError(f"still waiting after {seconds} s")


def elapsed(work: Callable[[], object]) -> float:
    began = time.perf_counter()
    work()
    return time.perf_counter() - began


def duration(work: Callable[[], object]) -> Figure:
    return Figure(elapsed(work), "s")


def command_duration(work: Callable[[], object]) -> Figure:
    """Also says how much of the time the child processes of `work` have computed."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    took = duration(work)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return took.noting(f"CPU {after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime:.2f} s")


def median_ms(work: Callable[[], object], seconds: float, most: int = 10**9) -> Figure:
    times = [elapsed(work)]
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline and len(times) < most:
        times.append(elapsed(work))
    return Figure(statistics.median(times) * 1e3, "ms")


def cpu_seconds(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def rate_of(count: float, seconds: float, cpu: float) -> Figure:
    return Figure(count / seconds, "/s", f"its CPU {cpu / count * 1e6:,.1f} µs each")


def rate(work: Callable[[], int]) -> Figure:
    """`work` runs in this process, and returns how much it has done."""
    began, cpu = time.perf_counter(), time.process_time()
    count = work()
    return rate_of(count, time.perf_counter() - began, time.process_time() - cpu)


def during(seconds: float) -> Iterator[None]:
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        yield


def files_in(*places: Path) -> list[Path]:
    return [file for place in places for file in [place, *sorted(place.rglob("*"))] if file.is_file()]


def size_of(*places: Path) -> int:
    return sum(file.stat().st_size for file in files_in(*places))


def megabytes(*places: Path) -> str:
    return f"{size_of(*places) / 1e6:,.0f} MB"


def evict(*places: Path) -> None:
    """Drops files from the page cache, which would not hold a real archive."""
    for file in files_in(*places):
        with contextlib.suppress(FileNotFoundError), file.open("rb") as opened:
            os.posix_fadvise(opened.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def sha256sum(*places: Path) -> Figure:
    return duration(lambda: run("sha256sum", *files_in(*places)))


def sha256sum_of_used(journal: Path) -> Figure:
    """Most of a journal's files is allocated in advance, and need not be read."""
    used = json.loads(o("journal", "check", journal, "--json"))["bytes"]
    return duration(lambda: run("sh", "-c", f"head -c {used} /dev/zero | sha256sum")).noting(f"{used / 1e6:.0f} MB")


def cp_and_sync(*places: Path) -> Figure:
    with tempfile.TemporaryDirectory() as target:
        return duration(lambda: (run("cp", "-r", *places, target), run("sync", *files_in(Path(target)))))


def resident_mib(pid: int) -> float:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGESIZE") / 2**20
