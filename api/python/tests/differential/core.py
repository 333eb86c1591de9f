"""Plays steps in the format of api/vectors/lease.json against the member's core."""

from typing import Any

from google.protobuf.json_format import ParseDict

from meshkit import v1
from meshkit._member.actions import (
    Abandon,
    Acknowledge,
    Action,
    Heartbeat,
    Prepare,
    Renew,
    Resize,
    RestartWatch,
    Standby,
    Start,
    Stop,
)
from meshkit._member.core import Core, Phase
from meshkit._member.view import Position

Json = dict[str, Any]


def apply(core: Core, now: int, event: Json) -> None:
    shard = ("orders", event.get("shard", 0))
    shards = [ParseDict(record, v1.Shard()) for record in event.get("shards", [])]
    match event["type"]:
        case "answered":
            position = Position(event["epoch"], event["viewRevision"])
            core.on_heartbeat_response(now, event["sent"], event["lease"], event["next"], position)
        case "kept":
            core.on_keeping_lease(event["sent"], event["lease"], Position(event["epoch"], event["viewRevision"]))
        case "unchanged":
            core.on_unchanged(
                now, event["sent"], Position(event["epoch"], event["seenRevision"]), event["unchangedUntil"]
            )
        case "unanswered":
            core.on_heartbeat_failed(now)
        case "refused":
            core.on_heartbeat_refused(now)
        case "diverged":
            core.forget_history(now)
        case "begun":
            core.on_watch_opened(now, event["mesh"], event["epoch"])
        case "snapshot":
            core.on_snapshot(now, event["revision"], shards)
        case "changes" | "progress":
            core.on_changes(now, event["revision"], shards, [("orders", gone) for gone in event.get("gone", [])])
        case "prepared":
            core.shards.on_prepared(shard, event["begun"], event["ready"])
        case "stopped" | "stopFailed":
            core.shards.on_stopped(shard, event["type"] == "stopped")
        case "told":
            core.shards.on_ack_result(now, shard, event["begun"], getattr(v1.Shard.Move, event["step"]), event["done"])
        case "handOver":
            core.hand_over(now)
        case "leave":
            core.leave(now)
        case other:
            assert other == "tick"


def describe(core: Core, action: Action) -> Json:
    match action:
        case Heartbeat(revision):
            return {"type": "beat", "seenRevision": revision, "leaving": core.phase is Phase.LEAVING}
        case RestartWatch(mesh, epoch):
            return {"type": "follow", "mesh": mesh, "epoch": epoch}
        case Prepare(shard, move):
            return {"type": "prepare", "shard": shard.key[1], "begun": move}
        case Abandon(shard):
            return {"type": "abandon", "shard": shard.key[1]}
        case Start(shard, token):
            return {"type": "start", "shard": shard.key[1], "token": str(token)}
        case Stop(shard, token, reason):
            return {"type": "stop", "shard": shard.key[1], "token": str(token), "why": reason}
        case Renew():
            raise AssertionError("only a core with a drainer renews tokens")
        case Resize(old, new):
            sides = ([{"shard": one.shard.key[1], "token": str(one.token)} for one in side] for side in (old, new))
            return {"type": "resize", "old": next(sides), "new": next(sides)}
        case Standby(shard, owner, is_reader):
            return {"type": "standby", "shard": shard.key[1], "owner": owner and owner.peer, "reader": is_reader}
        case Acknowledge(shard, move, step, token, failed):
            fields = {"begun": move, "step": v1.Shard.Move.Step.Name(step), "token": str(token), "failed": failed}
            return {"type": "acknowledge", "shard": shard.key[1], **fields}


def state(core: Core) -> Json:
    serving, condition = sorted(number for _, number in core.shards.serving), core.condition()
    return {
        "serving": serving,
        "believed": [] if core.shards.gate.is_confirmed else serving,
        "leaseUntil": core.lease_until(),
        "leaseEpoch": core.lease_epoch(),
        "wake": core.wake_at(),
        "condition": condition and v1.Presence.Condition.Name(condition),
    }


def play(core: Core, step: Json) -> Json:
    """Returns the actions that a step causes, and the state after it."""
    apply(core, step["at"], step["event"])
    return {"actions": [describe(core, action) for action in core.settle(step["at"])], "state": state(core)}
