"""Times each feature of Ordain through each interface, beside a baseline that shows what the job should cost.

A ROW is the start of a row's name, and each part of it may be a glob: `gateway`, `tools/verify`, `java/*/many/16`.
The gap is the row's cost as a multiple of its baseline's, so higher is worse. Each row is one short run, so repeat a
row before you trust a gap below 2. The exit status is 1 if a row could not be measured.
"""

from __future__ import annotations

import argparse
import sys
import time
import traceback
from pathlib import Path

from archives import large_archives
from clients import clients
from commands import tools
from databases import services
from growth import growth
from starts import starts
from table import Table


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="run", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("rows", nargs="*", metavar="ROW")
    parser.add_argument("--tiny", action="store_true", help="a hundredth of the sizes, to test this script")
    parser.add_argument("--perf", type=Path, metavar="DIR", help="write a profile of the machine for each row")
    arguments = parser.parse_args()
    table, began = Table(arguments.rows, arguments.tiny, arguments.perf), time.monotonic()
    print("| row | measured | baseline | gap | the baseline is | notes |\n|---|---|---|---|---|---|", flush=True)
    for names, section in (
        (("start", "idle"), starts),
        (("python", "asyncio", "java", "gateway"), clients),
        (("sqlite", "postgres"), services),
        (("tools",), tools),
        (("archive", "week"), large_archives),
        (("growth",), growth),
    ):
        if not table.wants(*names):
            continue
        try:
            section(table)
        except Exception:  # noqa: BLE001 - The other sections still run.
            table.failures += 1
            traceback.print_exc()
        print(f"{section.__name__}: done after {time.monotonic() - began:.0f} s", file=sys.stderr)
    return 1 if table.failures else 0


if __name__ == "__main__":
    sys.exit(main())
