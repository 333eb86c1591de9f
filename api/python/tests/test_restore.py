"""A member and a router that keep running while the mesh is restored from a backup."""

from contextlib import suppress
from pathlib import Path

import pytest
from devmesh import PATIENCE, DevMesh, wait_for

from meshkit import Member, NoOwner, Router, Token


@pytest.mark.long
def test_tokens_rise_if_one_backup_is_restored_twice(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    with DevMesh(tmp_path, "--service", "orders", "--shards", "1") as mesh:
        mesh.cli("config", "set", "presence.lease=3s", "presence.suspect_after=2s", "presence.drift=200ms", "--yes")
        backup, context = tmp_path / "mesh.backup", mesh.data_dir / "orders.toml"
        mesh.cli("backup", "save", str(backup))
        # The backup does not know this member, so it must join again after each restore.
        with (
            Member.join("orders", endpoint="127.0.0.1:1", context=context, timeout=PATIENCE) as member,
            Router.connect("orders", context=context, cache=tmp_path / "map") as router,
        ):
            tokens = [Token(0, 0)]

            def next_token() -> Token | None:
                with suppress(NoOwner):
                    claim = member.claim("key")
                    if claim and claim.token == router.owner("key").token and claim.token > tokens[-1]:
                        return claim.token
                return None

            tokens.append(wait_for(next_token))
            for cluster in ("first", "second"):
                mesh.kill()
                mesh.restore(backup, cluster, "--longest-lease", "3s")
                tokens.append(wait_for(next_token))
            status = mesh.cli("replication", "status")
            assert "in maintenance" in status and "start" not in status, status
    assert tokens[1].mesh_epoch < tokens[2].mesh_epoch < tokens[3].mesh_epoch
    assert "has dropped its map: the mesh does not continue its history" in caplog.text
