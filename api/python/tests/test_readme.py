"""The first program of the package's README runs as printed."""

import os
import re
import sys
from pathlib import Path

from devmesh import ROOT, DevMesh, run


def test_first_program_finds_an_owner_on_a_fresh_mesh(tmp_path: Path) -> None:
    program = re.findall(r"(?s)```python\n(.*?)```", (ROOT / "api/python/README.md").read_text())[0]
    with DevMesh(tmp_path, "--service", "orders") as mesh:
        context = str(mesh.data_dir / "orders.toml")
        output = run(sys.executable, "-c", program, env=os.environ | {"MESH_CONTEXT": context})
    assert "10.0.0.7:8443" in output
