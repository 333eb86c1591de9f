"""The service that test_asgi.py runs under real servers: counters with a write-through cache, and files as a store."""

import asyncio
import hashlib
import json
import os
from collections import defaultdict
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from fastapi import FastAPI, Request, Response
from fastapi.responses import StreamingResponse

import meshkit.asgi
from meshkit import Shard, Source, StopReason, Token
from meshkit.asgi import Middleware

STORE = Path(os.environ["STORE"])
cache: defaultdict[int, dict[str, int]] = defaultdict(dict)


def note(event: str) -> None:
    with (STORE / "events").open("a") as events:
        events.write(f"{event}\n")


class Listener:
    async def prepare(self, shard: Shard, owner: Source | None) -> None:
        note("prepare")

    async def stop(self, shard: Shard, token: Token, why: StopReason) -> None:
        cache.pop(shard, None)
        note(f"stop {why.name}")


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[dict[str, Any]]:
    yield {"locks": defaultdict(asyncio.Lock)}


api = FastAPI(lifespan=lifespan)


@api.post("/count/{key}")
async def count(key: str, request: Request) -> dict[str, int]:
    """Loses an update if two processes serve the key at once, or if a process keeps its cache after a move."""
    size, shard, file = len(await request.body()), int(request.headers["mesh-shard"]), STORE / f"count-{key}"
    async with request.state.locks[key]:
        value = cache[shard].get(key) or int(file.read_text() if file.exists() else 0)
        await asyncio.sleep(0.005)
        file.write_text(str(value + 1))
        cache[shard][key] = value + 1
    return {"count": value + 1, "size": size, "shard": shard, "pid": os.getpid()}


@api.get("/inspect/{key}")
async def inspect(request: Request) -> dict[str, Any]:
    target = request.scope["raw_path"] + b"?" + request.scope["query_string"]
    return {"target": target, "headers": request.headers.items(), "pid": os.getpid()}


@api.api_route("/digest/{key}", methods=["GET", "POST"])
async def digest(request: Request) -> dict[str, Any]:
    found = hashlib.sha256()
    async for chunk in request.stream():
        found.update(chunk)
    return {"sha256": found.hexdigest(), "url": str(request.url), "client": request.client, "pid": os.getpid()}


@api.get("/zeros/{key}")
async def zeros() -> StreamingResponse:
    async def chunks() -> AsyncIterator[bytes]:
        while True:
            yield await asyncio.sleep(0, bytes(1 << 16))

    return StreamingResponse(chunks())


@api.options("/")
async def preflight() -> int:
    return os.getpid()


@api.put("/block/{key}")
async def block(key: str) -> None:
    note(f"block {key}")
    while not (STORE / f"release-{key}").exists():
        await asyncio.sleep(0.02)


@api.get("/report/{key}")
async def report(key: str) -> StreamingResponse:
    async def lines() -> AsyncIterator[str]:
        yield "first "
        await block(key)
        yield "last"

    return StreamingResponse(lines())


@api.get("/refuse/{key}")
async def refuse(key: str) -> Response:
    note(f"refuse {key}")
    return Response(status_code=421, headers={"Mesh-Refused": "not_owner"})


@api.get("/balance/{key}")
async def balance() -> Response:
    """Has the headers of an application that relays another server's response, and has changed its body."""
    return Response(b"balance=1000", headers={"Content-Length": "9", "Transfer-Encoding": "chunked"})


class Echo(Response):
    """Begins its response before it reads, and returns each chunk at once."""

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        await send({"type": "http.response.start", "status": 200})
        async for chunk in Request(scope, receive).stream():
            await send({"type": "http.response.body", "body": chunk, "more_body": True})
        await send({"type": "http.response.body"})


class Endless(Response):
    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        await send({"type": "http.response.start", "status": 200})
        while (await receive())["type"] != "http.disconnect":
            pass
        note("disconnect")


api.add_route("/echo/{key}", Echo(), ["POST"])  # type: ignore[arg-type]
api.add_route("/endless/{key}", Endless(), ["GET"])  # type: ignore[arg-type]

advertise = os.environ.get("ADVERTISE", "127.0.0.1")
reads = os.environ.get("READS", "").split()
options = json.loads(os.environ.get("OPTIONS", "{}"))
# The package of release 0.5.0 runs this application too, and has no such option.
if hasattr(meshkit.asgi, "KeyCache"):
    options["cache"] = "listener"
app = Middleware(
    api,
    os.environ["SERVICE"],
    key=os.environ.get("KEYS", "query:id path:2").split(),
    advertise=advertise,
    reads=reads,
    listener=Listener(),
    **options,
)
