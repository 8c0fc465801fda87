"""Does what the manual's page says, and compares the output with the page's."""

import base64
import contextlib
import os
import re
import sqlite3
from itertools import pairwise
from pathlib import Path
from typing import Any

import page
from harness import wait_for
from site_under_test import ADDRESSES, GATEWAYS, ORDAIN, Processes, Site


def comparable(output: str) -> str:
    """Without the page's extra line breaks, and without the values that differ from run to run."""
    output = re.sub(r",\n +", ",", output)
    output = re.sub(r'"(ts|tx|instance|sender|bookmark|detail)":"[^"]+"', r'"\1":_', output)
    return output


def test_the_commands_print_what_the_page_shows(tmp_path: Path) -> None:
    examples = [(block.text, shown.text) for block, shown in pairwise(page.blocks()) if is_example(block, shown)]
    untested = [block.text for block in page.blocks() if block.language == "sh" and block.text not in dict(examples)]
    # tests/systemd/run.sh runs that one.
    assert len(untested) == 1 and "systemctl enable" in untested[0], untested

    page.save_programs(tmp_path)
    with Processes(tmp_path) as shell:
        (tmp_path / "bin").mkdir()
        (tmp_path / "bin/ordain").symlink_to(ORDAIN)
        shell.environment |= {"PATH": f"{tmp_path}/bin:{os.environ['PATH']}", "TMPDIR": str(tmp_path)}
        # With an empty cache, this takes longer than any wait.
        shell.run("go", "build", "-o", os.devnull, "shop.go")
        shell.start("dev", "ordain", "dev")
        wait_for("the cluster is up", lambda: "ordain status" in shell.output("dev"))
        (export,) = re.finditer(r"^export ORDAIN_SERVERS=(\S+) ORDAIN_KEY='(.*)'$", shell.output("dev"), re.MULTILINE)
        (tmp_path / "variables").write_text(f"{export[0]}\n")

        for number, (commands, shown) in enumerate(examples):
            if " call 7" in commands:
                shell.start_replica(export[1], export[2])
            run_example(shell, f"example-{number}", commands, shown)


def is_example(block: page.Block, following: page.Block) -> bool:
    return block.language == "sh" and following.language in ("json", "text")


def run_example(shell: Processes, name: str, commands: str, shown: str) -> None:
    # Each example has the variables of those before it, as in one shell.
    shell.start(name, "bash", "-ec", f"source variables\n{commands}declare -p auth id ${{!GATEWAY_@}} >>variables")
    if " follow " in commands:
        lines = shown.count("\n")
        wait_for(name, lambda: shell.output(name).count("\n") >= lines or shell.running[name].poll() is not None)
        shell.assert_all_run()
        shell.kill(name)
    else:
        assert shell.wait(name) == 0, commands
    assert comparable(shell.output(name)) == comparable(shown), commands


def test_the_proxy_passes_the_routes_and_hides_the_rest(site: Site) -> None:
    data = os.urandom(1000)
    assert site.settled("POST", "/v1/send?participants=12", data, site.first_attempt()).status == 200
    (transaction,) = site.post("/v1/read", participant=12)["transactions"]
    assert base64.b64decode(transaction["data"]) == data

    too_long = site.request("POST", "/v1/send?participants=12", bytes(64_001), site.first_attempt())
    assert (too_long.status, too_long.json()["code"]) == (413, "data_too_long")
    assert site.request("GET", "/v1/new-id", headers={"Authorization": "Bearer wrong"}).status == 401
    for path in ("/metrics", "/live", "/ready", "/"):
        assert site.request("GET", path).status == 404, path

    # The proxy by itself takes each request to a gateway that runs, even if that one has only just restarted.
    for name in [*GATEWAYS, *GATEWAYS]:
        headers = site.first_attempt()
        site.kill(name)
        for _ in range(4):
            answer = site.request("POST", "/v1/send?participants=12", data, headers)
            assert answer.status in (200, 503), answer
            assert answer.status == 200 or answer.json()["status"] == 503, answer
        site.start(name)
        site.wait_healthy()
        wait_for("the proxy uses it again", lambda name=name: is_used(site, name))  # type: ignore[misc]


def is_used(site: Site, gateway: str) -> bool:
    site.request("GET", "/v1/new-id")
    return b'route="new_id"' in site.request("GET", "/metrics", port=GATEWAYS[gateway]).body


def test_a_fresh_read_waits_for_a_replica_that_is_behind(site: Site) -> None:
    def call(data: bytes) -> bytes:
        return site.settled("POST", "/v1/call?participants=7", data, site.first_attempt()).body

    def ask(**target: str) -> Any:
        with contextlib.closing(sqlite3.connect(site.folder / "b.db", isolation_level=None)) as db:
            bookmark, votes = [db.execute(query).fetchone() or [""] for query in page.only("sql").splitlines()]
        return site.post("/v1/fresh", participant=7, bookmark=bookmark[0], votes=votes[0], **target)

    def visits() -> int:
        with contextlib.closing(sqlite3.connect(site.folder / "b.db")) as db:
            return len(db.execute("SELECT * FROM visits").fetchall())

    site.start_replica(ADDRESSES, "shop.key", "b")
    assert call(b"first") == b"visit 1"
    site.start_replica(ADDRESSES, "shop.key", "a")
    wait_for("replica a has joined", lambda: '"cursor":"a"' in site.ordain("participant list --json"))
    site.kill("replica-b")
    assert call(b"second") == b"visit 2"

    behind = ask()
    assert not behind["fresh"] and ask(target=behind["target"]) == behind and visits() == 1
    site.start("replica-b")
    wait_for("it is fresh", lambda: ask(target=behind["target"]) == {"fresh": True})
    assert visits() == 2
