"""service.py replica NAME [PEER], or service.py call COMMAND..."""

import asyncio
import os
import sys
import uuid
from pathlib import Path

import ordain
from logic import execute
from store import Store

CLUSTER, ID = (os.environ["ORDAIN_SERVERS"], os.environ["ORDAIN_KEY"]), 7


async def answer(outcomes: ordain.AsyncOutcomes, store: Store) -> None:
    async for question in outcomes.questions():
        for ticket, outcome in store.find(question.order):
            outcomes.give(ticket, outcome)


async def apply(feed: ordain.AsyncSubscription, outcomes: ordain.AsyncOutcomes, store: Store) -> None:
    async for batch in feed:
        results = [(tx, execute(store.stock, tx.data)) for tx in batch]
        store.commit(batch.bookmark, results)
        feed.ack(batch.bookmark)
        for tx, outcome in results:
            outcomes.give(tx.ticket, outcome)


async def replica(name: str, peer: str | None = None) -> None:
    if peer and not os.access(f"{peer}.db", os.R_OK):
        sys.exit(f"cannot read {peer}.db: name a replica that has run in this folder")
    async with ordain.AsyncRegistry(*CLUSTER, timeout=60) as registry:
        await registry.add_cursor(ID, name)  # First, so that the servers keep all that the copy lacks.
    store = Store(Path(f"{name}.db"), Path(f"{peer}.db") if peer else None)
    feed = ordain.AsyncSubscription(*CLUSTER, ID, store.bookmark, cursor=name)
    async with feed, ordain.AsyncOutcomes(*CLUSTER, ID) as outcomes:
        await asyncio.gather(apply(feed, outcomes, store), answer(outcomes, store))


async def call(*commands: str) -> None:
    async with ordain.AsyncClient(*CLUSTER, timeout=60, in_order=True) as client:
        places = await asyncio.gather(*(client.send(uuid.uuid4(), [ID], command.encode()) for command in commands))
    async with ordain.AsyncOutcomes(*CLUSTER) as outcomes:
        results = await asyncio.gather(*(outcomes.wait(place.ticket, ID) for place in places))
    for place, result in zip(places, results, strict=True):
        print(place.order, result.decode())


if not (sys.argv[1:2] == ["call"] or (sys.argv[1:2] == ["replica"] and len(sys.argv) in (3, 4))):
    sys.exit(f"usage: {__doc__}")
asyncio.run(replica(*sys.argv[2:]) if sys.argv[1] == "replica" else call(*sys.argv[2:]))
