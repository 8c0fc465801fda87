import asyncio
import itertools
import json
import os
import pickle
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from uuid import uuid4

import ordain
import pytest


def test_place_retry_and_queries(cluster):
    first, second = uuid4(), uuid4()
    with ordain.Client(*cluster.address) as client, ordain.Reader(*cluster.address) as reader:
        token = client.retry_token()
        place = client.send(first, [5, 2**32 - 1], bytearray(1024), retry_token=token)
        assert (place.tx, place.order, place.parts) == (first, 1, ((5, 1, ()), (2**32 - 1, 1, ())))
        assert client.order(second, iter([5]), history=4).parts[0].history == ((1, first),)
        assert client.send(first, (5, 2**32 - 1), memoryview(bytes(1024)), retry_token=token) == place
        with pytest.raises(ordain.RefusedError) as raised:
            client.send(first, [5], b"other")
        copy = pickle.loads(pickle.dumps(raised.value))
        assert (copy.code, copy.name, copy.retry, copy.may_have_place) == (19, "tx_differs", False, False)
        while len(found := reader.participant(5)) < 2:
            pass
        assert [(tx.tx, tx.seq, tx.data, tx.sender is None) for tx in found] == [
            (first, 1, bytes(1024), False),
            (second, 2, b"", True),
        ]
        assert (reader.tx(second).order, reader.tx(uuid4()), reader.order(3)) == (2, None, [])
        bookmark = reader.bookmark_before(found[1].ts_ns, 5)
    with ordain.Subscription(*cluster.address, 5, position=bookmark) as feed:
        assert [tx.tx for tx in feed.next_batch(timeout=60)] == [second]
    assert json.loads(cluster.run("query", "tx", first.hex, "--json"))["order"] == 1


def test_nothing_is_lost_when_a_server_is_killed(cluster):
    def transactions():
        for number in range(5000):
            if number == 2500:
                cluster.signal([1])
            yield uuid4(), [7], b"%d" % number

    with ordain.Client(*cluster.address, timeout=60) as client, ordain.Subscription(*cluster.address, 7) as feed:
        got = ThreadPoolExecutor(1).submit(lambda: list(itertools.islice(itertools.chain.from_iterable(feed), 5000)))
        sent = sorted((outcome.result().order, outcome.user) for outcome in client.send_many(transactions()))
        assert [order for order, _ in sent] == list(range(1, 5001))
        assert [(tx.seq, int(tx.data)) for tx in got.result(60)] == sent


def test_backlog_names_its_participant_and_an_ack_frees_it(cluster):
    cluster.run("participant", "add", "9", "--quota", "16KiB")
    with ordain.Client(*cluster.address) as client, ordain.Subscription(*cluster.address, 9) as feed:
        with pytest.raises(ordain.BackloggedError) as raised:
            for _ in range(20):
                client.send(uuid4(), [8, 9], bytes(1024))
        assert (raised.value.participant, raised.value.retry) == (9, True)
        position = feed.next_batch(3, timeout=60).position
        feed.ack(position)
        while next(client.send_many([(uuid4(), [9], bytes(1024))])).error:
            feed.next_batch(timeout=0.01)
    with ordain.Subscription(*cluster.address, 9, position) as feed:
        assert feed.next_batch(1).transactions[0].seq == position.seq + 1
    other = ordain.Position(position.instance ^ 1, 0)
    with ordain.Subscription(*cluster.address, 9, other) as feed, pytest.raises(ordain.InstanceChangedError):
        feed.next_batch()


def test_outcomes_before_a_bad_transaction_are_not_lost(cluster):
    with ordain.Client(*cluster.address) as client:
        outcomes = client.send_many([(uuid4(), [1], b""), (uuid4(), [1], b""), (uuid4(), [], b"")])
        assert {next(outcomes).user, next(outcomes).user} == {0, 1}
        with pytest.raises(ordain.InvalidArgumentError):
            next(outcomes)


def test_two_lists_keep_their_own_outcomes(cluster):
    with ordain.Client(*cluster.address, in_flight_max=16) as client:
        first = client.send_many((uuid4(), [1], b"") for _ in range(500))
        next(first)
        assert [outcome.user for outcome in client.send_many([(uuid4(), [1], b"")])] == [0]
        assert [outcome.user for outcome in first] == list(range(1, 500))


def test_threads_share_a_client(cluster):
    with ordain.Client(*cluster.address) as client, ThreadPoolExecutor(4) as pool:
        assert sorted(pool.map(lambda _: client.order(uuid4(), [1]).order, range(200))) == list(range(1, 201))


def test_ctrl_c_ends_every_wait_and_the_gil_is_free_meanwhile(cluster):
    client, tx = ordain.Client(*cluster.address, timeout=3600), uuid4()
    reader, feed = ordain.Reader(*cluster.address, timeout=3600), ordain.Subscription(*cluster.address, 1)
    cluster.signal([1, 2, 3], signal.SIGSTOP)
    waits = [
        lambda: client.send(tx, [1], b"x"),
        lambda: client.poll(None),
        lambda: ordain.Client(*cluster.address, timeout=3600),
        lambda: reader.tx(tx),
        feed.next_batch,
    ]
    for wait in waits:
        # Another Python thread sends the signal, so it needs the GIL.
        with pytest.raises(KeyboardInterrupt):
            threading.Timer(0.2, os.kill, [os.getpid(), signal.SIGINT]).start()
            wait()
    cluster.signal([1, 2, 3], signal.SIGCONT)
    assert client.send(tx, [1], b"x").order == 1


@pytest.mark.parametrize("cluster", [["ledger.retain_entries=1000", "archive.size=0"]], indirect=True)
def test_a_first_attempt_that_others_push_past_retention_is_refused_and_gets_no_place(cluster):
    with ordain.Client(*cluster.address, timeout=60) as client:
        token = client.retry_token()
        for _ in range(21):
            for outcome in client.send_many((uuid4(), [2], b"x") for _ in range(100)):
                outcome.result()
        with pytest.raises(ordain.OrdainError) as refused:
            client.send(uuid4(), [1], b"x", retry_token=token)
        assert refused.value.name == "window_exceeded" and refused.value.may_have_place and not refused.value.retry
        assert client.send(uuid4(), [1], b"x").parts[0].seq == 1


def test_timeout_may_have_a_place(cluster):
    with ordain.Client(*cluster.address, timeout=2) as client:
        cluster.signal([1, 2, 3])
        with pytest.raises(TimeoutError) as raised:
            client.order(uuid4(), [1])
        assert raised.value.may_have_place and raised.value.retry
    with pytest.raises(ordain.UnavailableError) as raised:
        ordain.Client(*cluster.address, timeout=0.1)
    assert not raised.value.may_have_place


def test_a_closed_client_sends_nothing(cluster):
    with ordain.Client(*cluster.address) as client:
        client.order(uuid4(), [1])
    with pytest.raises(ordain.ClosedError):
        client.order(uuid4(), [1])


def test_each_bad_argument_is_named(cluster):
    (servers, key), tx = cluster.address, uuid4()
    client, feed, reader = (
        ordain.Client(servers, key),
        ordain.Subscription(servers, key, 1),
        ordain.Reader(servers, key),
    )
    invalid = ordain.InvalidArgumentError
    cases = [
        (TypeError, "servers must be", lambda: ordain.Client(7, key)),
        (invalid, "0 servers", lambda: ordain.Client([], key)),
        (invalid, "HOST:PORT", lambda: ordain.Client("127.0.0.1:", key)),
        (TypeError, "NoneType", lambda: ordain.Client(servers, None)),
        (ordain.KeyFileError, "no/such.key", lambda: ordain.Client(servers, "no/such.key")),
        (invalid, "timeout NaN", lambda: ordain.Client(servers, key, timeout=float("nan"))),
        (invalid, "in_flight_max", lambda: ordain.Client(servers, key, in_flight_max=0)),
        (invalid, "in_flight_max", lambda: ordain.Client(servers, key, in_flight_max=2**20)),
        (TypeError, "tx must be a uuid.UUID", lambda: client.send(str(tx), [1])),
        (invalid, "truncated", lambda: client.send(client.new_id()[:-1], [1])),
        (invalid, "leave out retry_token", lambda: client.send(client.new_id(), [1], retry_token=client.retry_token())),
        (TypeError, "not iterable", lambda: client.send_many(7)),
        (TypeError, "participants must be", lambda: client.send(tx, 1)),
        (TypeError, "participants must be", lambda: client.send(tx, b"data")),
        (TypeError, "participant must be an int", lambda: client.send(tx, [1.0])),
        (invalid, "participant -1", lambda: client.send(tx, [-1])),
        (invalid, "participant 4294967296", lambda: client.submit(tx, [2**32])),
        (invalid, "0 participants", lambda: client.send(tx, [])),
        (invalid, "more than 64", lambda: client.send(tx, itertools.count())),
        (invalid, "twice", lambda: client.submit(tx, [1, 1])),
        (TypeError, "data must be bytes", lambda: client.send(tx, [1], "text")),
        (TypeError, "data must be bytes", lambda: client.send(tx, [1], 5)),
        (invalid, "at most 64000", lambda: client.send(tx, [1], bytes(64_001))),
        (invalid, "history 17", lambda: client.order(tx, [1], history=17)),
        (invalid, "retry token", lambda: client.send(tx, [1], retry_token="soon")),
        (invalid, "timeout -1", lambda: client.poll(-1)),
        (invalid, "most is 0", lambda: feed.next_batch(0)),
        (TypeError, "position must be", lambda: feed.ack(5)),
        (invalid, "seq -1", lambda: ordain.Subscription(servers, key, 1, ordain.Position(0, -1))),
        (invalid, "limit 0", lambda: reader.order(limit=0)),
        (invalid, "first -1", lambda: reader.participant(1, -1)),
    ]
    for kind, words, call in cases:
        with pytest.raises(kind, match=words):
            call()
    assert client.send(tx, [1]).order == 1


def test_results_are_values(cluster):
    with ordain.Client(*cluster.address) as client, ordain.Subscription(*cluster.address, 1) as feed:
        outcomes = [next(client.send_many([(tx, [1], data)])) for tx in [uuid4()] for data in (b"a", b"b")]
        place, batch = client.order(uuid4(), [1], history=1), feed.next_batch(1)
        results = [*outcomes, outcomes[0].result(), place, batch, *batch, later := feed.next_batch(), *later]
    assert outcomes[1].error.name == "tx_differs"
    for result in results:
        copy = pickle.loads(pickle.dumps(result))
        assert (results.count(copy), hash(copy), repr(copy)) == (1, hash(result), repr(result))


def test_registry_whole_order_bookmarks_senders_and_instance(cluster):
    with ordain.Client(*cluster.address) as client, ordain.Registry(*cluster.address) as registry:
        assert registry.add(1, 1 << 16) == ordain.Backlog(1, 0, 0, 0, 1 << 16, None)
        places = [client.send(uuid4(), [to], b"x") for to in (1, 2)]
        assert [registry.ack(1, 1)] == registry.list() and client.instance() == places[0].instance
        registry.remove(1)
        with pytest.raises(ordain.RefusedError, match="not registered"):
            registry.remove(1)
    with ordain.Subscription(*cluster.address, None, instance=places[0].instance) as feed:
        first = feed.next_batch().transactions[0]
    assert first.sender == ordain.principal("dev")
    with ordain.Subscription(*cluster.address, None, first.bookmark) as feed:
        assert [tx.tx for tx in feed.next_batch()] == [places[1].tx]
    with pytest.raises(ordain.InvalidArgumentError):
        ordain.Subscription(*cluster.address, 1, first.bookmark)
    other = places[0].instance ^ 1
    for call in [
        lambda: ordain.Client(*cluster.address, instance=other),
        lambda: asyncio.run(ordain.AsyncClient(*cluster.address, instance=other).__aenter__()),
        lambda: asyncio.run(ordain.AsyncRegistry(*cluster.address, instance=other).list()),
        ordain.Reader(*cluster.address, instance=other).order,
        ordain.Subscription(*cluster.address, 1, instance=other).next_batch,
    ]:
        with pytest.raises(ordain.InstanceChangedError):
            call()


def test_send_many_in_order_names_the_first_failure(cluster):
    with ordain.Client(*cluster.address, timeout=60, in_flight_max=4, in_order=True) as client:
        client.send(tx := uuid4(), [7], b"a")
        with pytest.raises(ordain.OutOfTurnError) as raised:
            list(client.send_many((one, [7], b"b") for one in itertools.chain([tx], iter(uuid4, None))))
        assert raised.value.__cause__.name == "tx_differs"
