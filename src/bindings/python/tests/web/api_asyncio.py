"""The API of docs/start/web-service.md, written with aiohttp. Save it beside that page's `orders.py`."""

import hashlib

import ordain
import orders
from aiohttp import web
from psycopg import AsyncConnection
from psycopg.rows import dict_row

client = ordain.AsyncClient(*orders.CLUSTER)


async def place_order(request):
    customer = request.match_info["customer"]
    key = request.headers.get("Idempotency-Key")
    if not key:
        return web.json_response({"error": "send an Idempotency-Key"}, status=400)
    body = await request.read()
    digest = hashlib.sha256(body).hexdigest()
    async with await AsyncConnection.connect("dbname=documents") as db:
        await db.execute(orders.STORE_DOCUMENT, [digest, body])
        stored = await db.execute(orders.STORE_ID, [customer, key, await client.new_id()])
        (tx,) = await stored.fetchone()
    result = await client.call(tx, [7], orders.command(customer, digest))
    return web.json_response(body=result)


async def list_orders(request):
    async with await AsyncConnection.connect(orders.READ_FROM, row_factory=dict_row) as db:
        await client.wait_applied(7, db)
        rows = await db.execute(orders.LIST_ORDERS, [request.match_info["customer"]])
        return web.json_response(await rows.fetchall())


@web.middleware
async def explain(request, handler):
    try:
        return await handler(request)
    except ordain.OrdainError as error:
        return web.json_response({"error": str(error)}, status=orders.status_of(error))


app = web.Application(middlewares=[explain])
app.add_routes([web.post("/orders/{customer}", place_order), web.get("/orders/{customer}", list_orders)])
web.run_app(app, host="127.0.0.1", port=8001)
