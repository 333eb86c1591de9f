"""Agents whose mesh loses its history."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest
from agents import Service, count, request
from devmesh import DevMesh, wait_for


@pytest.mark.long
def test_long_lease_outlasts_a_restore_and_its_new_token_restarts_no_service(tmp_path: Path) -> None:
    with DevMesh(tmp_path) as mesh, ExitStack() as stack:
        mesh.cli("config", "set", "join.lease=3s", "presence.lease=25s", "--yes")
        kept, stopped = (Service(mesh, tmp_path / name, stack) for name in ("kept", "stopped"))
        for service in (kept, stopped):
            service.folder.mkdir()
        owner, entry = kept.pair("--lease", "60s", "--cache", "restart")
        short, _ = stopped.pair("--hold", "50ms")
        wait_for(lambda: "grants less than --lease" in owner.log.read_text())
        before, counts = request(entry.port, "/echo/k").json(), [count(entry)]
        mesh.cli("backup", "save", str(tmp_path / "backup"))
        mesh.kill()
        wait_for(lambda: request(short.port, "/echo/k").status == 503)
        mesh.restore(tmp_path / "backup", "restored", "--longest-lease", "25s")
        wait_for(lambda: [one.shards()[0].serving.cause for one in (kept, stopped)] == ["", "leases_paused"])
        assert request(short.port, "/echo/k").status == 503

        def has_new_token() -> bool:
            counts.append(count(entry))
            after = request(entry.port, "/echo/k").json()
            assert after["pid"] == before["pid"]
            return bool(after["headers"]["mesh-fence"] > before["headers"]["mesh-fence"])

        wait_for(has_new_token)
        assert counts == list(range(1, len(counts) + 1))
        assert "lease lost" not in owner.log.read_text()
        wait_for(lambda: request(short.port, "/echo/k").status == 200)


@pytest.mark.parametrize("drain", ["1s", "20s"], ids=["stop-fails", "stop-hangs"])
@pytest.mark.long
def test_request_of_a_lost_history_ends_before_the_next_owner_serves(tmp_path: Path, drain: str) -> None:
    with DevMesh(tmp_path) as mesh, ThreadPoolExecutor() as threads, ExitStack() as stack:
        service = Service(mesh, tmp_path, stack)
        restored, lost = service.pair("--drain", drain)
        mesh.cli("backup", "save", str(tmp_path / "backup"))
        service.move(lost)
        service.wait_for_owners(lost)
        hung = threads.submit(request, lost.port, "/gated/k", b"")
        wait_for(lambda: service.lines("gated"))
        before = request(lost.port, "/echo/k").json()["pid"]
        mesh.kill()
        mesh.restore(tmp_path / "backup", "restored", "--longest-lease", "10s")
        wait_for(lambda: (reply := request(restored.port, "/echo/k")).status == 200 and reply.json()["pid"] != before)
        (tmp_path / "gate").touch()
        assert hung.result().status == 502
