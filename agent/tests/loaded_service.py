"""A service that answers with its name. Usage: loaded_service.py PORT FOLDER NAME

It fails or hangs while FOLDER has the file `NAME-fails` or `NAME-hangs`. The keys `fails` and `hangs` always do.
"""

import asyncio
import sys
from pathlib import Path

from aiohttp import web

PORT, FOLDER, NAME = int(sys.argv[1]), Path(sys.argv[2]), sys.argv[3]


async def work(request: web.Request) -> web.Response:
    def has_fault(fault: str) -> bool:
        return request.match_info["key"] == fault or (FOLDER / f"{NAME}-{fault}").exists()

    if has_fault("hangs"):
        await asyncio.sleep(10)
    return web.Response(status=500 if has_fault("fails") else 200, text=NAME)


async def socket(request: web.Request) -> web.WebSocketResponse:
    response = web.WebSocketResponse()
    await response.prepare(request)
    async for _ in response:
        if (FOLDER / f"{NAME}-fails").exists():
            await response.close(code=1011)
            break
        await response.send_str(NAME)
    return response


app = web.Application()
app.add_routes([web.get("/work/{key}", work), web.get("/socket/{key}", socket)])
web.run_app(app, host="127.0.0.1", port=PORT, shutdown_timeout=0.1)
