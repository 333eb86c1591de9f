"""Installs the package into clean environments. Dependencies come from the wheels that scripts/clients.sh keeps."""

import os
import re
import shutil
import sys
import zipfile
from pathlib import Path

import pytest
from devmesh import ROOT, DevMesh, run

USE = (
    "import sys, meshkit; assert meshkit.__file__.startswith(sys.prefix); print(meshkit.Client().get_status().cluster)"
)


@pytest.fixture
def checkout(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A git repository of the current sources, without generated code."""
    for name in [name for name in os.environ if name.startswith(("PYTHONPATH", "GIT_"))]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", os.devnull)
    monkeypatch.setenv("PIP_COMPILE", "0")
    root = tmp_path / "checkout"
    for folder in ("api/python", "proto"):
        shutil.copytree(ROOT / folder, root / folder, ignore=shutil.ignore_patterns("__pycache__"))
    for name in ("LICENSE", "NOTICE"):
        shutil.copy(ROOT / name, root)
    for command in ("init", "add .", "-c user.name=test -c user.email=test@example.com commit -m test", "clean -fdx"):
        run("git", *command.split(), cwd=root)
    assert not (root / "api/python/src/meshkit/v1").exists()
    return root


def install(folder: Path, *requirements: str | Path) -> Path:
    """Returns the interpreter of a new environment that has only `requirements`."""
    run(sys.executable, "-m", "venv", "--without-pip", folder)
    python = folder / "bin/python"
    source = ("--no-index", "--no-cache-dir", "--find-links", f"{sys.prefix}/wheels")
    run(sys.executable, "-m", "pip", "--python", python, "install", *source, *requirements)
    return python


@pytest.mark.long
def test_wheel_built_from_the_sdist_works_beside_googleapis(mesh: DevMesh, checkout: Path, tmp_path: Path) -> None:
    run(sys.executable, "-m", "build", "--no-isolation", checkout / "api/python", "-o", tmp_path)
    version = re.findall(r'(?m)^version = "(.*)"', (ROOT / "Cargo.toml").read_text())[0]
    wheel = tmp_path / f"meshkit-{version}-py3-none-any.whl"
    with zipfile.ZipFile(wheel) as archive:
        assert {"meshkit/py.typed", "meshkit/v1/shards_pb2.pyi"} <= set(archive.namelist())
        assert all(name.startswith("meshkit") for name in archive.namelist())
    python = install(tmp_path / "env", wheel, "googleapis-common-protos")
    program = f"import google.api.annotations_pb2, google.rpc.status_pb2; {USE}"
    assert run(python, "-c", program, env=os.environ | {"MESH_CONTEXT": str(mesh.context)}) == "dev-1\n"


@pytest.mark.long
def test_installs_from_a_git_url(mesh: DevMesh, checkout: Path, tmp_path: Path) -> None:
    python = install(tmp_path / "env", f"git+{checkout.as_uri()}#subdirectory=api/python")
    assert run(python, "-c", USE, env=os.environ | {"MESH_CONTEXT": str(mesh.context)}) == "dev-1\n"
