"""The vectors that all SDKs share (api/vectors)."""

from itertools import pairwise
from random import Random
from typing import Any

import pytest
from devmesh import vectors
from google.protobuf.json_format import ParseDict
from grpc import StatusCode

from meshkit import MeshError, Token, key_hash, shard_of, v1
from meshkit._feed import Broken, Feed, Update
from meshkit._generated.private_pb2 import Status
from meshkit._keys import range_of
from meshkit._member.meter import Sample, octiles
from meshkit._router.shard_map import ABSENT, ShardMap
from meshkit._transport.failure import from_status
from meshkit._transport.nodes import Nodes, Role


def test_keys_map_to_the_shared_shards() -> None:
    keys = vectors("keys")
    for case in keys["cases"]:
        key = bytes.fromhex(case["hex"])
        assert shard_of(key, 1 << 64) == shard_of(case.get("text", key), 1 << 64) == int(case["hash"], 16)
        assert [shard_of(key, count) for count in keys["counts"]] == case["shards"]


@pytest.mark.parametrize("case", vectors("ranges")["lookups"], ids=lambda case: case["name"])
def test_hashes_map_to_the_shared_ranges(case: dict[str, Any]) -> None:
    records = [
        v1.Shard(shard=one["shard"], range={"first": one["first"], "last": one["last"]}) for one in case["shards"]
    ]
    shards = ShardMap().updated(Update(1, True, records), "dev", 1, "")
    for lookup in case["hashes"]:
        row, number = shards.locate(hash := int(lookup["hash"], 16))
        assert (None if shards.owners[row] == ABSENT else number) == lookup["shard"]
        assert "key" not in lookup or key_hash(lookup["key"]) == hash


def test_fixed_shards_have_the_shared_ranges() -> None:
    for case in vectors("ranges")["fixed"]:
        shard = v1.Shard(shard=case["shard"], shard_count=case["count"])
        assert str(range_of(shard)) == f"{case['first']}-{case['last']}"


def test_samples_have_the_shared_octiles() -> None:
    for case in vectors("ranges")["octiles"]:
        samples = sorted(Sample("orders", int(hash, 16), 1, 0) for hash in case["samples"])
        assert [f"{hash:016x}" for hash in octiles(samples)] == case["octiles"], case["name"]


def test_tokens_parse_print_and_ascend() -> None:
    cases = vectors("tokens")
    tokens = [Token(int(case["meshEpoch"]), int(case["shardEpoch"])) for case in cases["ascending"]]
    assert all(lower < higher for lower, higher in pairwise(tokens))
    for token, case in zip(tokens, cases["ascending"], strict=True):
        assert (Token.parse(case["text"]), f"{token}") == (token, case["text"])
    for text in cases["invalid"]:
        with pytest.raises(ValueError, match="cannot parse fencing token"):
            Token.parse(text)


def describe(shards: ShardMap, number: int) -> dict[str, Any]:
    owner, endpoints = shards.peers.get(shards.owners[number], (None, ()))
    token = Token(shards.epoch, shards.shard_epochs[number])
    return {"shard": number, "owner": owner, "endpoints": list(endpoints), "token": str(token)}


@pytest.mark.parametrize("case", vectors("resume")["cases"], ids=lambda case: case["name"])
def test_watch_resumes(case: dict[str, Any]) -> None:
    feed, shards = Feed(), ShardMap()
    for step in case["steps"]:
        if "error" in step:
            feed.fail(step["error"])
            if Broken(MeshError(step["error"], "")).is_diverged:
                shards = ShardMap()
        elif "expect" in step:
            present = [describe(shards, number) for number, owner in enumerate(shards.owners) if owner != ABSENT]
            assert {"resumeToken": feed.resume_token, "revision": shards.revision, "shards": present} == step["expect"]
        elif step.get("refused"):
            with pytest.raises(MeshError) as refusal:
                feed.take(ParseDict(step["message"], v1.WatchMessage()))
            feed.fail(refusal.value.code)
        else:
            for event in feed.take(ParseDict(step["message"], v1.WatchMessage())):
                if isinstance(event, Update):
                    shards = shards.updated(event, feed.mesh, feed.epoch, feed.resume_token)


@pytest.mark.parametrize("case", vectors("outcomes")["cases"], ids=str)
def test_failed_call_has_the_shared_outcome(case: dict[str, Any]) -> None:
    headers: dict[str, str | bytes] = {"mesh-replayed": "true"} if case.get("replayed") else {}
    if "problem" in case:
        details, problem = Status(), ParseDict(case["problem"], v1.Problem())
        details.details.add(type_url="type.googleapis.com/meshkit.v1.Problem", value=problem.SerializeToString())
        headers["grpc-status-details-bin"] = details.SerializeToString()
    status = next(status for status in StatusCode if status.value[0] == case["status"])
    assert from_status("https://v1:1", status, "", headers).outcome.name.lower() == case["outcome"]


class AlwaysZero(Random):
    def random(self) -> float:
        return 0.0


@pytest.mark.parametrize("case", vectors("nodes")["cases"], ids=lambda case: case["name"])
def test_choice_of_nodes_follows_the_shared_vectors(case: dict[str, Any]) -> None:
    step: dict[str, Any] = {}
    nodes, role = Nodes(AlwaysZero(), lambda: step["at"] / 1000), Role[case["role"].upper()]

    def is_connected(endpoint: str) -> bool:
        return endpoint not in step.get("disconnected", [])

    for step in case["steps"]:
        if "responded" in step:
            listed = v1.NodeEndpoints(voters=case["voters"], read_only=step.get("readOnly", case["readOnly"]))
            nodes.learn(step["responded"], listed)
        if "down" in step:
            nodes.mark_down(step["down"])
        if "probes" in step:
            assert nodes.begin_probes(role, step.get("watching"), is_connected) == step["probes"], step
        if "preferred" in step:
            assert nodes.preferred(role, is_connected) == step["preferred"], step
        if "better" in step:
            assert nodes.better(role, step["watching"]) == step["better"], step
