"""Fixtures of all tests."""

import os
from collections.abc import Iterator

import pytest
from devmesh import DevMesh
from fake_node import FakeNode


@pytest.fixture(scope="session", autouse=True)
def _isolated_environment(tmp_path_factory: pytest.TempPathFactory) -> None:
    """Keeps tests away from the developer's own mesh, and gives calls time on a slow machine."""
    for name in [name for name in os.environ if name.startswith("MESH_")]:
        del os.environ[name]
    os.environ.update(MESH_CONTEXT=os.devnull, MESH_TIMEOUT="50s", MESH_RUN_DIR=str(tmp_path_factory.mktemp("run")))


@pytest.fixture(scope="session")
def mesh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevMesh]:
    """A one-node mesh that all tests share, each with its own names."""
    with DevMesh(tmp_path_factory.mktemp("shared")) as running:
        yield running


@pytest.fixture
def node() -> Iterator[FakeNode]:
    fake = FakeNode()
    yield fake
    fake.stop()


@pytest.fixture
def other() -> Iterator[FakeNode]:
    fake = FakeNode()
    yield fake
    fake.stop()
