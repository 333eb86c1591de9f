"""A service without a listener, which saves late: after its headers, or at its shutdown."""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from asgi_app import STORE, block, digest, inspect, note, preflight
from fastapi import FastAPI, Request
from fastapi.responses import StreamingResponse

from meshkit.asgi import Middleware

unsaved: dict[str, int] = {}


def load(key: str) -> int:
    return int((STORE / key).read_text()) if (STORE / key).exists() else 0


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    yield
    await asyncio.sleep(0.5)
    if "UNSAVED" in os.environ:
        raise OSError("the store is away")
    for key, value in unsaved.items():
        (STORE / key).write_text(str(value))


api = FastAPI(lifespan=lifespan)
api.get("/inspect/{key}")(inspect)
api.put("/block/{key}")(block)
api.post("/digest/{key}")(digest)
api.options("/")(preflight)


@api.post("/count/{key}")
async def count(key: str) -> int:
    unsaved[key] = (unsaved.get(key) or load(key)) + 1
    return unsaved[key]


@api.api_route("/early/{key}", methods=["GET", "POST"])
async def early(key: str) -> StreamingResponse:
    async def lines() -> AsyncIterator[str]:
        yield "first "
        await block(key)
        yield str(await count(key))

    return StreamingResponse(lines(), media_type="text/event-stream")


@api.get("/poll/{key}")
async def poll(key: str, request: Request) -> None:
    note(f"poll {key}")
    while not await request.is_disconnected():
        await asyncio.sleep(0.02)
    note(f"disconnect {key}")


# No shard ever returns to this application, so it need not forget a key.
app = Middleware(
    api,
    os.environ["SERVICE"],
    key="path:2",
    cache="none",
    advertise="127.0.0.1",
    streams="GET:/poll",
    drain=1,
    linger=1,
)
