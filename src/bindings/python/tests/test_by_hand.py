"""Unit tests of a service's function, which need no cluster."""

import contextlib
import re
import runpy
import sqlite3
import uuid
from pathlib import Path

import ordain
import pytest

PAGE = Path(__file__).parents[4] / "docs/develop/services.md"


def test_the_unit_tests_of_the_manual_pass(tmp_path):
    blocks = re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL)
    code = "".join(block for block in blocks if re.search(r"def hold|Call\.of", block))
    (tmp_path / "page.py").write_text("import ordain, sqlite3\nSEATS = 1\nWALLETS = 2\n" + code)
    names = runpy.run_path(tmp_path / "page.py")
    names["db"].connection.close()
    # The page's own assertions have passed.
    assert names["call"].participant == names["WALLETS"]


def test_the_function_of_the_manual_declines_when_it_is_sold_out(tmp_path):
    (code,) = [it for it in re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL) if "def take" in it]
    (tmp_path / "page.py").write_text("import ordain\n" + code)
    take = runpy.run_path(tmp_path / "page.py")["take"]
    with contextlib.closing(sqlite3.connect(":memory:")) as db:
        db.execute("CREATE TABLE stock AS SELECT ? AS item, 1 AS count", (b"apple",))
        take(db.cursor(), ordain.Call.of(b"apple"))
        with pytest.raises(ordain.Declined, match="sold_out"):
            take(db.cursor(), ordain.Call.of(b"apple"))


def test_a_call_has_the_fields_that_it_was_given():
    tx = uuid.uuid4()
    call = ordain.Call.of(bytearray(b"x"), tx=tx, order=5, ts_ns=6, sender=7, participants=[8, 9])
    assert (call.participant, ordain.Call.of(participants=[8, 9], participant=9).participant) == (8, 9)
    assert (call.data, call.tx, call.order, call.ts_ns, call.sender) == (b"x", tx, 5, 6, 7)
    assert [part.id for part in call.parts] == [8, 9]


def test_verdicts_follow_the_rules_of_a_replica():
    call = ordain.Call.of(participants=[1, 2, 3, 4, 5], participant=4, verdicts={1: b"120", 2: None, 5: b""})
    assert call.verdict_of(1) == b"120"
    with pytest.raises(ordain.FailedError, match="participant 2 gives no verdict"):
        call.verdict_of(2)
    with pytest.raises(ordain.InvalidArgumentError, match="add it to `verdicts`"):
        call.verdict_of(3)
    with pytest.raises(ordain.InvalidArgumentError, match="name participant 5 before 4"):
        call.verdict_of(5)
    with pytest.raises(ordain.InvalidArgumentError, match="at most 8192"):
        call.give_verdict(bytes(8193))
    assert call.given_verdict is None
    call.give_verdict(bytes(8192))
    assert call.given_verdict == bytes(8192)


@pytest.mark.parametrize("wrong", [{"participants": []}, {"participant": 2}, {"verdicts": {2: b""}}])
def test_an_impossible_call_is_refused(wrong):
    with pytest.raises(ordain.InvalidArgumentError, match="participant"):
        ordain.Call.of(**wrong)
