"""Generates traces from seeds. A generator reads the calls that wait for a result, and mostly ends one of them."""

import copy
from collections.abc import Callable, Iterator
from itertools import count, pairwise
from random import Random

from differential.core import Json
from meshkit._keys import HASHES, shard_of

SHARDS = 3
STEPS = 100
KEYS = [next(key for key in map(str, range(100)) if shard_of(key, SHARDS) == shard) for shard in range(SHARDS)]
"""One key of each shard."""
CELLS = 4
"""An elastic shard is a run of these equal parts of all hashes."""
CELL_KEYS = [next(key for key in map(str, range(100)) if shard_of(key, CELLS) == cell) for cell in range(CELLS)]

# The SDKs' own intervals are multiples of this, except the urgent retry. So are the leases and pauses of a trace.
_GRID_MS = 250
_RETRY_URGENT_MS = 100


class Mesh:
    """A control plane as the peer `a` sees it. Each seed draws how often each rare event happens."""

    def __init__(self, random: Random) -> None:
        self._random = random
        self._rates: dict[str, float] = {}
        self._name, self._epoch, self._revision = "m", 1, 5
        self._affinity = random.random() < 0.3
        self._shards = self._first_shards()
        self._shown: dict[int, Json] = {}
        self._queue = [self._begun(), self._snapshot()]

    def rarely(self, event: str, rate: float) -> bool:
        if event not in self._rates:
            self._rates[event] = rate * self._random.choice([0, 1, 1, 3])
        return self._random.random() < self._rates[event]

    def pause(self) -> int:
        steps = self._random.randint(4, 48) if self.rarely("stall", 0.03) else self._random.choice([0, 0, 0, 1, 1, 2])
        return steps * _GRID_MS

    def grant(self) -> Json:
        """Returns the figures of a heartbeat response."""
        return {
            "lease": 0 if self.rarely("no lease", 0.05) else self._random.choice([2_000, 5_000, 10_000, 10_000]),
            "viewRevision": self._revision + (self._random.randint(1, 9) if self.rarely("watch lags", 0.1) else 0),
            "epoch": max(self._epoch - self.rarely("deposed leader", 0.05), 1),
            "next": self._random.choice([250, 1_000, 1_000, 3_000]),
        }

    def restart_watch(self) -> None:
        self._queue = [self._begun(), self._snapshot()]

    def watch_event(self) -> Json:
        if self._queue:
            return self._queue.pop(0)
        if self.rarely("other history", 0.03):
            # A restore, or another mesh at the same address. Both lose revisions.
            self._revision = self._random.randint(1, self._revision)
            self._name, self._epoch = self._random.choice([(self._name, self._epoch + 1), (self._name + "m", 1)])
            for record in self._shards:
                record["token"]["meshEpoch"] = min(record["token"]["meshEpoch"], self._epoch)
            self.restart_watch()
            return {"type": "diverged"} if self._random.random() < 0.5 else self._queue.pop(0)
        if self.rarely("failover", 0.04):
            # The peer learns of the epoch from the watch, from a heartbeat, or from a changed shard.
            self._epoch += 1
            return self._random.choice([self._begun(), {"type": "tick"}])
        if self._random.random() < 0.15:
            return {"type": "progress", "revision": self._revision}
        self._revision += 1
        for record in self._random.sample(self._shards, min(self._random.choice([1, 1, 2]), len(self._shards))):
            if record in self._shards:
                self._change(record)
        if self.rarely("watch breaks", 0.1):
            self.restart_watch()
            return {"type": "tick"}
        before, self._shown = self._shown, self._visible()
        changed = [record for number, record in self._shown.items() if record != before.get(number)]
        gone = sorted(before.keys() - self._shown.keys())
        return {"type": "changes", "revision": self._revision, "shards": changed, "gone": gone}

    def _first_shards(self) -> list[Json]:
        return [self._record(number, self._random.choice("aab"), 1) for number in range(SHARDS)]

    def _record(self, number: int, owner: str, shard_epoch: int) -> Json:
        record = {"namespace": "orders", "shard": number, "shardCount": SHARDS, "owner": owner, "status": "ACTIVE"}
        ownership = {"ownership": "OWNERSHIP_AFFINITY"} if self._affinity else {}
        return {**record, **ownership, "token": {"meshEpoch": self._epoch, "shardEpoch": shard_epoch}}

    def _change(self, record: Json) -> None:
        random, token, move = self._random, record["token"], record.pop("moving", None)
        token["meshEpoch"] = self._epoch
        if self.rarely("created again", 0.03):
            self._affinity = random.random() < 0.5
            record.pop("ownership", None)
            record.update(self._record(record["shard"], random.choice("ab"), token["shardEpoch"] + 1))
        elif self.rarely("name taken over", 0.08):
            token["shardEpoch"] += 1
            record.update({"moving": move} if move else {})
        elif move and move["step"] == "PREPARING" and random.random() < 0.6:
            record["moving"] = {**move, "step": "STOPPING"}
        elif move and random.random() < 0.7:
            token["shardEpoch"] += 1
            record.update(owner=move["to"], status="ACTIVE")
        elif record["status"] != "ACTIVE":
            record["status"] = "ACTIVE"
        elif random.random() < 0.2:
            record["status"] = random.choice(["PAUSED", "DISABLED"])
        else:
            move = {"begun": self._revision, "to": "b" if record["owner"] == "a" else "a", "step": "PREPARING"}
            record.update(status="MOVING", moving={**move, "cause": "DIED"} if random.random() < 0.2 else move)

    def _visible(self) -> dict[int, Json]:
        def peers(shard: Json) -> list[str]:
            return [
                shard["owner"],
                shard.get("moving", {}).get("to"),
                *shard.get("readers", []),
                *shard.get("replicas", []),
            ]

        return {shard["shard"]: copy.deepcopy(shard) for shard in self._shards if "a" in peers(shard)}

    def _begun(self) -> Json:
        return {"type": "begun", "mesh": self._name, "epoch": self._epoch}

    def _snapshot(self) -> Json:
        self._shown = self._visible()
        return {"type": "snapshot", "revision": self._revision, "shards": list(self._shown.values())}


class ElasticMesh(Mesh):
    """Also splits and merges shards, reuses their numbers, and makes `a` a reader or a replica."""

    def _first_shards(self) -> list[Json]:
        halves = ((0, HASHES // 2), (HASHES // 2, HASHES))
        return [
            {**self._record(number, self._random.choice("aab"), 1), "range": _range(*bounds)}
            for number, bounds in enumerate(halves)
        ]

    def _record(self, number: int, owner: str, shard_epoch: int) -> Json:
        return {**super()._record(number, owner, shard_epoch), "shardCount": 0}

    def _change(self, record: Json) -> None:
        random, at = self._random, self._shards.index(record)
        (first, end), pair = _bounds(record), self._shards[at : at + 2]
        cuts = range(first + HASHES // CELLS, end, HASHES // CELLS)
        is_mergeable = len(pair) == 2 and all(
            (one["owner"], one["status"]) == (record["owner"], "ACTIVE") for one in pair
        )
        if record["status"] == "ACTIVE" and cuts and random.random() < 0.35:
            self._replace(at, 1, [first, *sorted(random.sample(cuts, random.randint(1, len(cuts)))), end])
        elif is_mergeable and random.random() < 0.5:
            self._replace(at, 2, [first, _bounds(pair[1])[1]])
        elif record["owner"] != "a" and random.random() < 0.4:
            role = random.choice(["readers", "readers", "replicas"])
            record[role] = [] if record.get(role) else ["a"]
        else:
            super()._change(record)
            if record["owner"] == "a":
                record.update(readers=[], replicas=[])

    def _replace(self, at: int, parents: int, bounds: list[int]) -> None:
        used = {shard["shard"] for shard in self._shards}
        free = (number for number in count() if number not in used)
        epoch = max(shard["token"]["shardEpoch"] for shard in self._shards) + 1
        changes = ({"shard": next(free), "range": _range(*child)} for child in pairwise(bounds))
        parent = {**self._shards[at], "token": {"meshEpoch": self._epoch, "shardEpoch": epoch}}
        self._shards[at : at + parents] = [copy.deepcopy(parent) | change for change in changes]


def _range(first: int, end: int) -> Json:
    return {"first": f"{first:016x}", "last": f"{end - 1:016x}"}


def _bounds(record: Json) -> tuple[int, int]:
    return int(record["range"]["first"], 16), int(record["range"]["last"], 16) + 1


def core_settings(random: Random, is_elastic: bool) -> Json:
    return {"resizes": random.random() < 0.7} if is_elastic else {}


def core_steps(random: Random, settings: Json, decisions: list[Json]) -> Iterator[Json]:
    """Yields steps in the format of api/vectors/lease.json. The caller adds each step's decision to `decisions`.

    For a core, a suspend is a pause without a tick, and a held claim is a late end of a stop.
    """
    mesh, now = ElasticMesh(random) if "resizes" in settings else Mesh(random), 0
    waiting: list[Json] = []
    for _ in range(STEPS):
        now += mesh.pause()
        beat = next((call for call in waiting if call["type"] == "beat"), None)
        if mesh.rarely("stop", 0.01):
            event: Json = {"type": random.choice(["handOver", "handOver", "leave"])}
        elif beat and mesh.rarely("unchanged", 0.1):
            grant, seen = mesh.grant(), beat["seenRevision"]
            until = random.choice([seen, grant["viewRevision"]])
            event = {"type": "unchanged", "sent": beat["sent"], "epoch": grant["epoch"]}
            event |= {"seenRevision": seen, "unchangedUntil": until}
        elif beat and mesh.rarely("keeping lease", 0.1):
            event = {"type": "kept", "sent": beat["sent"], **mesh.grant()}
        elif waiting and random.random() < 0.55:
            event = _result(random, mesh, waiting.pop(random.randrange(len(waiting))))
        else:
            event = mesh.watch_event() if random.random() < 0.8 else {"type": "tick"}
        yield {"at": now, "event": event}
        for action in decisions[-1]["actions"]:
            if action["type"] == "follow":
                mesh.restart_watch()
            elif action["type"] not in ("start", "abandon", "resize", "standby"):
                waiting.append({**action, "sent": now})


def _result(random: Random, mesh: Mesh, action: Json) -> Json:
    fails = mesh.rarely(action["type"] + " fails", 0.15)
    move: Json = {name: action[name] for name in ("shard", "begun", "step") if name in action}
    match action["type"]:
        case "beat" if fails:
            return {"type": random.choice(["unanswered", "unanswered", "refused"])}
        case "beat":
            return {"type": "answered", "sent": action["sent"], **mesh.grant()}
        case "prepare":
            return {"type": "prepared", **move, "ready": not fails}
        case "stop":
            return {"type": "stopFailed" if fails else "stopped", **move}
        case _:
            return {"type": "told", **move, "done": not fails}


def member_settings(random: Random, is_elastic: bool) -> Json:
    # Nine tenths of `stopWithin` are on the grid too.
    return {
        **({"resizing": random.choice(["restart", "call", "call", "swap"])} if is_elastic else {}),
        "keys": CELL_KEYS if is_elastic else KEYS,
        "listenerTimeout": random.choice([8_000, 60_000]),
        "stopWithin": random.choice([5_000, 25_000]),
    }


def member_steps(random: Random, settings: Json, waiting: Callable[[], list[str]]) -> Iterator[Json]:
    """Yields steps for a whole member. `waiting` returns the names of its calls that wait for a result.

    Each step is 2 ms further off the grid than the one before. So it never ties with a timer that an earlier step set.
    """
    is_elastic = "resizing" in settings
    mesh, now = ElasticMesh(random) if is_elastic else Mesh(random), 0
    held: list[str] = []
    is_stopping = False
    retry_offsets: set[int] = set()
    for _ in range(STEPS):
        now += mesh.pause() + 2
        while now % _GRID_MS in retry_offsets:
            now += 2
        if mesh.rarely("stop", 0.01):
            event: Json = {"type": "stop"}
            is_stopping = True
        elif not is_stopping and mesh.rarely("suspend", 0.02):
            # A suspend counts against `stopWithin` only in Python.
            event = {"type": "suspend", "length": random.randint(1, 48) * _GRID_MS}
        elif mesh.rarely("hold", 0.06):
            held.append(random.choice(settings["keys"]))
            event = {"type": "holdRead" if is_elastic and random.random() < 0.5 else "hold", "key": held[-1]}
        elif held and random.random() < 0.15:
            event = {"type": "release", "key": held.pop(random.randrange(len(held)))}
        elif (calls := waiting()) and random.random() < 0.65:
            event = _return(random, mesh, random.choice(calls))
            if event["call"] == "heartbeat" and "error" in event:
                # An urgent retry leaves the grid, and so do the heartbeats after it.
                retry_offsets.add((now + _RETRY_URGENT_MS) % _GRID_MS)
        else:
            event = mesh.watch_event()
        yield {"at": now, "event": event}


def _return(random: Random, mesh: Mesh, call: str) -> Json:
    event: Json = {"type": "return", "call": call}
    method = call.split()[0]
    if mesh.rarely(method + " is refused", 0.02):
        event["error"] = random.choice(["not_found", "invalid_argument"])
    elif method not in ("start", "resize") and mesh.rarely(method + " fails", 0.12):
        event["error"] = "deadline_exceeded"
    elif method == "heartbeat":
        grant = mesh.grant()
        durations = {name: f"{grant[name] / 1000}s" for name in ("lease", "next")}
        if not grant["lease"] and random.random() < 0.7:
            durations["keepingLease"] = "10s"
        event["response"] = {**grant, **durations, "handOverEnded": random.random() < 0.1}
    return event
