"""Tiled loses its database connection while it creates an array. A table lock holds the request until then."""

import asyncio
import sys
from pathlib import Path

import asyncpg

sys.path.insert(0, str(Path(__file__).resolve().parents[5]))
from properties.real.tiled.real_catalog import ARRAY, catalog


def create(key):
    return call("POST", "/metadata/", {"id": key, **ARRAY}).status_code


async def create_and_disconnect(key):
    connection = await asyncpg.connect(database)
    async with asyncio.timeout(120), connection.transaction():
        await connection.execute("LOCK assets IN SHARE MODE")
        request = asyncio.create_task(asyncio.to_thread(create, key))
        while not await connection.fetch("SELECT pg_terminate_backend(pid) FROM pg_locks WHERE NOT granted"):
            await asyncio.sleep(0.1)
        status = await request
    await connection.close()
    return status


with catalog() as (call, database):
    first = asyncio.run(create_and_disconnect("b"))
    control = create("other")
    deletion = call("DELETE", "/metadata/b?external_only=false").status_code
    retries = [create("b") for _ in range(3)]
print(f"another key: {control}")
print(f"the interrupted key: {first}, then {deletion} to DELETE and {retries} to retries")
sys.exit(0 if (control, deletion, retries) == (200, 404, [500] * 3) else 1)
