#!/usr/bin/env python3
"""Makes the files of a release that every later version has to read: tests/released/<version>/.

Run it once for each release, after scripts/released.sh, which builds that release's programs. They write everything here: a
mesh is created, every command is applied once and refused once, and the resulting files are kept. A second mesh has two
regions and a witness, a third has running peers, a fourth has had outages, and a fifth has a store of keys' folders.
Tests only read the files. This script refuses to replace an existing folder.

  scripts/fixtures.py            takes about 15 minutes; needs Python 3.10, cargo, git and openssl
"""

import contextlib
import hashlib
import json
import os
import pathlib
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import urllib.parse

sys.dont_write_bytecode = True
sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent / "fixtures"))

import databases
import fleet
import regions
import rules
import services
import serving
from driver import (CLUSTER, PROGRAMS, ROOT, TARGET, UNFLUSHED, Caller, Node, credentials, directory, mesh, packed, run, say, until)

# More than any disk has free, so the node reports a full disk.
FULL = {"MESHKIT_STORAGE__DISK_SOFT_BYTES": str(1 << 40)}
# The actions that the first mesh's trail must contain. mesh.init is in the compacted history.
ACTIONS = """
approvals.approve approvals.end approvals.reject audit.checkpoint audit.refusals backup.save clusters.apply
clusters.demote clusters.promote config.rollback config.set history.compact leader.transfer members.add members.invite
members.promote members.remove namespaces.advance_reshape namespaces.create namespaces.delete namespaces.delete_forced
namespaces.reshape namespaces.set_policy namespaces.shape node.log-level operations.advance operations.cancel operations.expire
peers.cordon peers.deregister peers.drain peers.drain_forced peers.drain_many peers.observe peers.patch peers.register
peers.uncordon peers.undrain sessions.begin sessions.end sessions.revoke shards.acknowledge shards.begin_moves shards.cancel_move shards.disable
shards.enable shards.move shards.pause shards.place_copies shards.resume upgrade.finalize
peers.join peers.leave rebalance.advance rebalance.approve rebalance.cancel rebalance.plan rebalance.reject rebalance.rollback
credentials.revoke revocations.lift serving.observe
""".split() + rules.ACTIONS


def peer(name, **more):
    return {"id": name, "cluster": CLUSTER, "role": "worker", "region": "eu", "zone": "a", "endpoints": ["10.0.0.1:8443"], **more}


def operation_ends(call, name):
    def ended():
        found = call("GET", f"operations/{name}")
        return found if found.get("finishedAt") else None
    return until(f"operation {name}", ended)


def active(call, namespace):
    until(f"namespace {namespace}", lambda: call("GET", f"namespaces/{namespace}")["phase"] == "ACTIVE")


def first_history(call):
    """Writes the oldest revisions, and compacts them."""
    call("PATCH", "config", {"settings": {"retention.idempotency_key": 60_000}, "reason": "a short memory"})
    call("POST", "peers", peer("oldest"))
    revision = call("GET", "status")["revision"]
    until("a checkpoint", lambda: call("GET", "history")["lastCheckpoint"] >= revision)
    call("POST", "history:compact", {"revision": revision}, refused="history_in_use")
    say("waiting a minute, until the oldest history can be compacted")
    time.sleep(62)
    call("POST", "history:compact", {"revision": call("GET", "history")["lastCheckpoint"] + 1, "reason": "room"})


def peers(call):
    for number, zone in enumerate("aabbc", 1):
        call("POST", "peers", peer(f"edge-{number}", zone=zone, weight=100 + number, labels={"tier": "edge", "zone": zone},
                                   metadata={"rack": f"r{number}"}))
    call("POST", "peers", peer("edge-1"), refused="already_exists")
    call("GET", "peers/absent", refused="not_found")
    call("DELETE", "peers/absent", refused="not_found")
    call("PATCH", "peers/edge-1", {"labels": {"tier": "core"}, "removeLabels": ["zone"], "metadata": {"owner": "café ☕"}})
    call("PATCH", "peers/edge-1", {"weight": 250, "zone": "b", "endpoints": ["10.0.0.9:8443", "[::1]:8443"]})
    call("PATCH", "peers/edge-1", {"labels": {"a": "b"}}, headers={"If-Match": '"stale"'}, refused="etag_mismatch")
    call("POST", "peers/edge-1:cordon", {"ifRevision": 2}, refused="revision_mismatch")
    # Idempotency: the first request is applied, the second is replayed, and a different one is refused.
    key = {"Idempotency-Key": "restart-1"}
    for _ in range(2):
        call("POST", "peers/edge-2:cordon", {"reason": "fan", "ticket": "OPS-1"}, headers=key)
    call("POST", "peers/edge-3:cordon", {"reason": "fan"}, headers=key, refused="idempotency_key_reused")
    call("POST", "peers/edge-2:uncordon", {})
    drained = call("POST", "peers/edge-3:drain", {"reason": "kernel", "ticket": "OPS-2"})
    operation_ends(call, drained["operation"])
    call("POST", "peers/edge-3:uncordon", {}, refused="peer_draining")
    call("POST", f"operations/{drained['operation']}:cancel", {}, refused="operation_finished")
    call("POST", "peers/edge-3:undrain", {"reason": "done"})
    several = call("POST", "peers:drain", {"selector": "zone=b", "atOnce": 1, "reason": "power", "deadline": "60s"})
    operation_ends(call, several["id"])
    call("POST", "peers:drain", {"selector": "zone=moon"}, refused="nothing_selected")
    for name in ("edge-3", "edge-4"):
        call("POST", f"peers/{name}:undrain", {})
    call("POST", "peers", peer("going"))
    call("DELETE", "peers/going?reason=gone")
    # A missing scope. Such refusals are audited in batches.
    call("POST", "peers/edge-1:cordon", {}, who="read", refused="scope_missing")


def clusters_and_settings(call):
    spare = {"region": "us", "priority": 7, "fencing": "LEASE", "owners": ["sre"], "replicationEndpoints": ["us.example:7500"],
             "annotations": {"tier": "1"}}
    call("PUT", "clusters/spare", {**spare, "ticket": "CHG-1"})
    call("PUT", "clusters/spare", spare, refused="if_match_required")
    call("POST", f"clusters/{CLUSTER}:promote", {"confirm": CLUSTER})
    call("POST", "clusters/spare:promote", {"confirm": "spare"}, refused="replication_not_configured")
    call("POST", "clusters/spare:demote", {"confirm": "spare"})
    call("POST", f"clusters/{CLUSTER}:demote", {"confirm": CLUSTER}, refused="last_active_cluster")
    before = call("PATCH", "config", {"settings": {"limits.peers": 50, "policy.peers_active_min": 1}})
    call("PATCH", "config", {"settings": {"limits.peers": 0}}, refused="invalid_argument")
    call("PATCH", "config", {"settings": {"limits.peers": 12}})
    call("POST", "config:rollback", {"toRevision": before["changedRevision"], "reason": "too few"})
    level = call("GET", "upgrade")["featureLevel"]
    call("POST", "upgrade:finalize", {"to": level})
    call("POST", "upgrade:finalize", {"to": 99}, refused="feature_level_unknown")


def approvals(call):
    def staged(name, who="admin"):
        waits = call("POST", f"peers/{name}:drain", {"force": True, "confirm": name, "reason": "smoke"}, who=who)
        assert waits["status"] == "PENDING_APPROVAL", waits
        return waits["id"]

    call("PATCH", "config", {"settings": {"approvals.peers.drain_forced": "operator"}})
    agreed, rejected, stale = staged("edge-5"), staged("edge-1"), staged("edge-2")
    call("POST", f"approvals/{agreed}:approve", {}, refused="approval_own")
    call("POST", f"approvals/{agreed}:approve", {"reason": "I smell it"}, who="admin2")
    call("POST", f"approvals/{rejected}:reject", {"reason": "steam"}, who="admin2")
    call("POST", f"approvals/{rejected}:approve", {}, who="admin2", refused="approval_finished")
    # Changing the peer makes its pending approval stale.
    call("PATCH", "peers/edge-2", {"labels": {"seen": "yes"}})
    until("the end of a stale request", lambda: call("GET", f"approvals/{stale}")["status"] != "PENDING_APPROVAL")
    call("POST", "peers/edge-5:undrain", {})
    staged("edge-4")


def sessions(call):
    begun = call("POST", "session", {"lifetime": "600s"})
    cookie = {"Cookie": call.cookie.split(";")[0], "Mesh-Csrf-Token": begun["csrfToken"]}
    call("DELETE", "session", who=None, headers=cookie)
    call("POST", "session", {"lifetime": "600s"})
    call("POST", "session", {"lifetime": "600s"}, who="operate")
    call("POST", "sessions:revoke", {"principal": "carol", "reason": "laptop lost"})


def nodes(call):
    call("POST", "members:invite", {"id": 7, "reason": "more room"})
    call("POST", "members:invite", {"id": 1}, refused="member_exists")
    call("POST", "members", {"id": 8, "api": "127.0.0.1:1", "raft": "127.0.0.1:2"})
    call("POST", "members/1:promote", {})
    call("DELETE", "members/8?reason=never%20came")
    call("DELETE", "members/99", refused="not_found")
    call("POST", "leader:transfer", {"to": 1})
    call("POST", "node:log-level", {"filter": "raft=info", "forMs": 60_000})


def shards(call, home, programs):
    """Runs the shard commands with three live peers that acknowledge, and one that sends no heartbeats."""
    for number in (1, 2, 3):
        call("POST", "peers", peer(f"data-{number}", labels={"of": "orders"}))
    call("POST", "peers", peer("silent", labels={"of": "silent"}))
    environment = {"PATH": os.environ["PATH"], "MESH_CONTEXT": str(home / "context.toml")}
    alive = [subprocess.Popen([str(programs / "peer"), name], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL,
                              env={**environment, "MESH_TOKEN_FILE": str(home / f"{name}.jwt")})
             for name in ("data-1", "data-2", "data-3")]
    try:
        until("the peers", lambda: call("GET", "peers/data-3")["health"] == "ALIVE")
        call("POST", "namespaces", {"id": "orders", "shards": 6, "replicas": 1, "selector": "of=orders", "strategy": "RENDEZVOUS"})
        call("POST", "namespaces", {"id": "quiet", "shards": 3, "selector": "of=silent", "strategy": "RING"})
        for namespace in ("orders", "quiet"):
            active(call, namespace)
        call("POST", "namespaces", {"id": "orders", "shards": 6}, refused="already_exists")
        call("POST", "namespaces/orders:policy", {"policy": {"step": "30s", "movesMax": 3}})
        call("PATCH", "namespaces/orders", {"shards": 7}, refused="shard_count_fixed")
        owner = call("GET", "shards/orders/0")["owner"]
        to = next(name for name in ("data-1", "data-2", "data-3") if name != owner)
        call("POST", "shards/orders/0:move", {"to": to, "reason": "hot"})
        until("the move", lambda: call("GET", "shards/orders/0")["owner"] == to)
        call("POST", "shards/orders/0:move", {"to": to}, refused="shard_there")
        for verb in ("pause", "resume", "disable", "enable", "disable"):
            call("POST", f"shards/quiet/1:{verb}", {})
        call("POST", "shards/quiet/1:pause", {}, refused="shard_transition")
        call("PATCH", "namespaces/orders", {"strategy": "RING", "replicas": 0, "movedPermilleMax": 1000, "reason": "plainer"})
        active(call, "orders")
        # The drain first moves the peer's shards to the others.
        drained = call("POST", "peers/data-1:drain", {"reason": "disk"})
        operation_ends(call, drained["operation"])
        call("POST", "peers/data-1:undrain", {})
        call("DELETE", "namespaces/quiet", refused="namespace_in_use")
        call("POST", "peers/silent:drain", {}, refused="no_eligible_peer")
        call("POST", "peers", peer("mute", labels={"of": "silent"}))
        # A paused shard stays where it is, so the drain's deadline passes.
        paused = next(shard for shard in call("GET", "shards?namespace=quiet")["items"] if shard["status"] == "ACTIVE")
        call("POST", f"shards/quiet/{paused['shard']}:pause", {})
        expired = call("POST", "peers/silent:drain", {"deadline": "1s", "reason": "in a hurry"})
        assert operation_ends(call, expired["operation"])["state"] == "FAILED"
        call("DELETE", "namespaces/quiet?force=true&confirm=quiet")
        cancelled_move(call)
        call("POST", "namespaces", {"id": "kept", "shards": 4, "selector": "of=orders", "strategy": "LOCALITY", "region": "eu"})
        active(call, "kept")
        call("POST", "namespaces", {"id": "brief", "shards": 1, "selector": "of=orders"})
        active(call, "brief")
        call("POST", "shards/brief/0:disable", {})
        call("DELETE", "namespaces/brief")
        run(programs / "sdk", home / "shards.map", home / "descriptors.bin", env={**environment, "MESH_TOKEN_FILE": str(home / "observe.jwt")})
    finally:
        for process in alive:
            process.send_signal(signal.SIGINT)
        for process in alive:
            process.wait(30)


def cancelled_move(call):
    """Cancels a move between two live peers that never acknowledge."""
    names = ("slow-1", "slow-2")
    for name in names:
        call("POST", "peers", peer(name, labels={"of": "slow"}))

    def alive():
        for name in names:
            call("POST", f"peers/{name}:heartbeat", {}, who=name)
        return all(call("GET", f"peers/{name}")["health"] == "ALIVE" for name in names)
    until("the slow peers", alive)
    call("POST", "namespaces", {"id": "slow", "shards": 1, "selector": "of=slow"})
    active(call, "slow")
    to = next(name for name in names if name != call("GET", "shards/slow/0")["owner"])
    call("POST", "shards/slow/0:move", {"to": to})
    call("POST", "shards/slow/0:cancel-move", {"reason": "on second thought"})
    call("POST", "shards/slow/0:cancel-move", {}, refused="move_over")


LISTS = ["peers", "peers?selector=tier%3Dedge&status=ACTIVE", "operations", "clusters", "approvals", "config/history", "namespaces",
         "shards?namespace=kept", "shards/orders/0/history", "audit?descending=true", "audit?action=peers.register",
         "audit/checkpoints"]
WATCHES = ["watch", "peers:watch", "peers:watch?selector=tier%3Dedge", "operations:watch", "clusters:watch", "config:watch",
           "approvals:watch", "namespaces:watch", "shards:watch?namespace=kept", "audit:watch", "audit:watch?action=peers.cordon"]


def joined(path, query):
    return path + ("&" if "?" in path else "?") + query


def positions(call):
    """Returns cursors and watch tokens with their requests, and then makes further changes."""
    cursors = []
    for path in LISTS:
        page = call("GET", joined(path, "limit=1"))
        assert page["nextCursor"], f"{path} has one page only: {page}"
        cursors.append({"path": joined(path, "limit=1"), "cursor": page["nextCursor"]})
    tokens = [{"path": path, "token": call.events(path)[-1][1]} for path in WATCHES]
    # Later changes, so that each watch has events after its token.
    call("POST", "peers/edge-1:cordon", {"reason": "later"})
    call("POST", "peers/edge-1:uncordon", {})
    drained = call("POST", "peers/edge-2:drain", {"reason": "later"})
    operation_ends(call, drained["operation"])
    call("PUT", "clusters/later", {"owners": ["sre"]})
    call("PATCH", "config", {"settings": {"limits.clusters": 60}})
    call("POST", "peers/edge-3:drain", {"force": True, "confirm": "edge-3", "reason": "later"})
    call("POST", "shards/kept/0:pause", {})
    call("POST", "namespaces/kept:policy", {"policy": {"step": "40s"}})
    return cursors, tokens


def answers(call, cursors, tokens):
    for cursor in cursors:
        cursor["items"] = call("GET", joined(cursor["path"], "cursor=" + urllib.parse.quote(cursor["cursor"])))["items"]
        assert cursor["items"], cursor
    for token in tokens:
        events = call.events(joined(token["path"], "token=" + urllib.parse.quote(token["token"])))
        # The format of tokens may change.
        token["events"] = [[name, {**data, "token": ""}] for name, _, data in events if name in ("unit", "record")]
        assert token["events"], token
    return {"cursors": cursors, "tokens": tokens}


def settled(call):
    """Waits until the mesh's revision stops advancing."""
    def rests():
        before = call("GET", "status")["revision"]
        time.sleep(4)
        return call("GET", "status")["revision"] == before
    until("rest", rests, within=180)


def contract(out, home, sources):
    """Saves the release's description of its contract."""
    packed(out, "help.txt", (sources / "cli/tests/golden/help.txt").read_bytes())
    packed(out, "error_codes.txt", (sources / "api/server/tests/golden/error_codes.txt").read_bytes())
    packed(out, "openapi.json", (sources / "api/server/tests/golden/openapi.json").read_bytes())
    packed(out, "metrics.md", "".join(line for line in open(sources / "docs/reference/metrics.md")
                                      if line.startswith("| `meshkit_")))
    for name in ("values.schema.json", "values.yaml"):
        packed(out, name, (sources / "deploy/helm/meshkit" / name).read_bytes())
    packed(out, "node.default.toml", run(PROGRAMS / "meshkit-node", "config", "print-default"))
    packed(out, "settings.json", mesh(home, "config", "list", "-o", "json"))


def build_programs(sources, commit):
    """Builds two programs against the release's SDK: a data-plane peer, and one that saves a shard map."""
    archive = subprocess.run(["git", "-C", str(ROOT), "archive", commit], capture_output=True, check=True).stdout
    subprocess.run(["tar", "-x", "-C", str(sources)], input=archive, check=True)
    # As programs of the package and with the whole workspace's features, so that the external crates are those of this tree.
    programs = sources / "api/client/src/bin"
    programs.mkdir()
    shutil.copy(ROOT / "scripts/fixtures/sdk.rs", programs)
    shutil.copy(sources / "api/client/examples/peer.rs", programs)
    with contextlib.suppress(FileNotFoundError):
        shutil.copy(ROOT / ".cargo/local.toml", sources / ".cargo")
    environment = {**os.environ, "CARGO_BUILD_BUILD_DIR": str(TARGET.resolve()), "CARGO_TARGET_DIR": str(sources / "target"),
                   "CARGO_INCREMENTAL": "0", "RUSTC_WORKSPACE_WRAPPER": ""}
    cargo = ["cargo", "build", "--locked", "--workspace", "--bin", "peer", "--bin", "sdk"]
    # With the settings of scripts/released.sh.
    for member in re.findall(r'^name = "(meshkit-.*)"', (sources / "Cargo.lock").read_text(), re.M):
        cargo += ["--config", f"profile.dev.package.{member}.opt-level=0"]
    subprocess.run(cargo, cwd=sources, env=environment, check=True)
    return sources / "target/debug"


def alarm(call, node):
    def is_up():
        return any(found["node"] == node and found.get("since") for found in call("GET", "alarms")["items"])
    until("the alarm of a full disk", is_up)


def recovered(home, one, call):
    """Adds a second node, lets it lead, loses it, and recovers the first node alone."""
    say("losing a quorum")
    one.start()
    until("the node after its end", call.is_ready)
    two = Node(home, 2)
    try:
        mesh(home, "members", "invite", "2", "--out", home / "join-2.token", "--reason", "a second one")
        two.start(FULL, ("join", "--token-file", str(home / "join-2.token"), "--config"))
        alarm(call, 2)
        call("POST", "alarms:disarm", {"node": 2, "name": "NOSPACE", "reason": "a larger disk"})
        two.end()
        two.start()
        def promoted():
            with contextlib.suppress(SystemExit):
                return call("POST", "members/2:promote", {"reason": "caught up"})
        until("the second voter", promoted)
        call("POST", "leader:transfer", {"to": 2})
        until("the second leader", lambda: call("GET", "status").get("leader", {}).get("id") == 2)
        call("POST", "peers/edge-2:uncordon", {"reason": "from afar"}, headers={"Mesh-Route": "forward"}, refused="peer_draining")
        one.end()
    finally:
        two.process.kill()
        two.process.wait()
    run(PROGRAMS / "meshkit-node", "recover", "--force-single", "--config", one.config, "--confirm", CLUSTER, "--reason",
        "machine lost", "--ticket", "OPS-30")
    one.start()
    until("the recovered node", call.is_ready)
    mesh(home, "members", "invite", "3", "--ttl", "7d", "--out", home / "join-3.token", "--reason", "after the fire")
    call("POST", "peers/edge-1:cordon", {"reason": "after the fire"})


def main():
    release = (ROOT / "scripts/released.sh").read_text()
    version, commit = (re.search(rf"^{name}=(\S+)$", release, re.M).group(1) for name in ("version", "commit"))
    out = ROOT / "tests/released" / version
    if out.exists():
        raise SystemExit(f"{out} already exists: the files of a release are made once")
    if not PROGRAMS.exists():
        raise SystemExit("run scripts/released.sh first")
    with tempfile.TemporaryDirectory(prefix="meshkit-fixtures-") as folder:
        home, sources, made = (pathlib.Path(folder) / name for name in ("home", "sources", "made"))
        for part in (home, sources, made):
            part.mkdir()
        say("building two programs against the release's SDK")
        programs = build_programs(sources, commit)
        credentials(home)
        one = Node(home, 1)
        try:
            make(home, made, sources, programs, one)
            regions.make(pathlib.Path(folder) / "regions", made)
            fleet.make(pathlib.Path(folder) / "fleet", made, sources, programs)
            serving.make(pathlib.Path(folder) / "outages", made, sources)
            databases.make(pathlib.Path(folder) / "databases", made, sources)
        finally:
            if one.process and one.process.poll() is None:
                one.process.kill()
        names = sorted(file.name for file in made.iterdir())
        sums = [f"{hashlib.sha256((made / name).read_bytes()).hexdigest()}  {name}\n" for name in names]
        (made / "SHA256SUMS").write_text("".join(sums))
        shutil.copytree(made, out)
    total = sum(file.stat().st_size for file in out.iterdir())
    say(f"made {out}: {len(names)} files, {total // 1024} KiB")


def make(home, made, sources, programs, one):
    (home / "context.toml").write_text(f"""\
endpoints = ["https://127.0.0.1:{one.api}"]
ca = "ca.crt"
token_file = "admin.jwt"
timeout = "15s"
transport = "auto"
""")
    run(PROGRAMS / "meshkit-node", "init", "--config", one.config)
    one.start(UNFLUSHED)
    call = Caller(home, one)
    until("the first node", call.is_ready)
    first_history(call)
    say("running every command")
    peers(call)
    clusters_and_settings(call)
    approvals(call)
    sessions(call)
    nodes(call)
    # Before any peer falls silent, which would hold the plans back.
    services.make(home, made, sources)
    rules.make(home, made, call)
    shards(call, home, programs)
    cursors, tokens = positions(call)
    settled(call)
    packed(made, "positions.json", json.dumps(answers(call, cursors, tokens), indent=1, ensure_ascii=False))
    packed(made, "lists.json", services.lists(home))
    packed(made, "manifest.yaml", mesh(home, "export"))
    contract(made, home, sources)
    mesh(home, "backup", "save", home / "killed.backup")
    mesh(home, "audit", "export", home / "trail.jsonl")
    trail = [json.loads(line) for line in open(home / "trail.jsonl")]
    missing = set(ACTIONS) - {line.get("record", {}).get("action") for line in trail}
    if missing:
        raise SystemExit(f"the trail lacks the actions {', '.join(sorted(missing))}")
    one.end(signal.SIGKILL)
    directory(made, "killed", home, ["node-1/data"])
    packed(made, "killed.backup", (home / "killed.backup").read_bytes())

    recovered(home, one, call)
    settled(call)
    mesh(home, "audit", "verify", "--export", home / "checkpoint.json")
    mesh(home, "audit", "export", home / "trail.jsonl", "--force")
    mesh(home, "backup", "save", home / "mesh.backup")
    one.end()
    one.start(FULL)
    until("the node with a full disk", call.is_ready)
    alarm(call, 1)
    one.end()
    directory(made, "stopped", home, ["node-1/data"])
    for name in ("mesh.backup", "trail.jsonl", "checkpoint.json", "shards.map", "descriptors.bin"):
        packed(made, name, (home / name).read_bytes())
    # These keys belong to a mesh that no longer exists.
    directory(made, "home", home, ["node-1/node.toml", "node-1/node.crt", "node-1/node.key", "ca.crt", "ca.key", "jwt.key", "jwt.pub",
                                   "context.toml", "join-3.token"])


if __name__ == "__main__":
    main()
