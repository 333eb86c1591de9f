"""The recipes of docs/services/gateways.md as printed, and the Node.js sample. They need programs that the other tests do not."""

import re
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from agents import HERE, HOST, Agent, Service, free_port, request
from calls import begin_download, open_websocket
from devmesh import ROOT, wait_for

NGINX = """daemon off; master_process off; pid nginx.pid; error_log stderr; events {{}}
http {{ access_log off; {temporary} include recipe.yml; }}"""
SAMPLE = ROOT / "samples/visits/server.js"
Start = Callable[[Path, int], list[str | Path]]


def nginx(recipe: Path, _: int) -> list[str | Path]:
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    config = recipe.with_name("nginx.conf")
    config.write_text(NGINX.format(temporary=" ".join(f"{kind}_temp_path {kind};" for kind in kinds)))
    return ["nginx", "-e", "stderr", "-p", recipe.parent, "-c", config]


def haproxy(recipe: Path, _: int) -> list[str | Path]:
    return ["haproxy", "-f", recipe]


def traefik(recipe: Path, port: int) -> list[str | Path]:
    flags = [f"--entryPoints.web.address={HOST}:{port}", "--global.checkNewVersion=false"]
    return ["traefik", f"--providers.file.filename={recipe}", *flags]


RECIPES = pytest.mark.parametrize(("start", "language"), [(nginx, "nginx"), (haproxy, "haproxy"), (traefik, "yaml")])


def run_recipe(service: Service, start: Start, language: str, *words: str | Path) -> tuple[int, list[Agent]]:
    """Starts two agents whose arguments end with these words, and a gateway. Returns its port and the agents."""
    service.create(8)
    # The agents share their ports, as on two machines.
    ports = {"8000": free_port(), "8080": free_port(), "8090": free_port()}
    hosts = {f"10.0.0.{number}": f"{HOST[:-1]}{number + 1}" for number in (1, 2)}
    agents = []
    for name, host in zip("ab", hosts.values(), strict=True):
        upstream = str(free_port())
        flags = ["--listen", f"{host}:{ports['8080']}", "--upstream", f"127.0.0.1:{upstream}", "--key", "path:2"]
        command = [str(word).replace("{port}", upstream) for word in words]
        admin = f"{host}:{ports['8090']}"
        agents.append(service.spawn(name, 0, "agent", "--service", service.name, *flags, *command, admin=admin))
    service.wait_for_owners(*agents)
    proxy = service.proxy("--key", "path:2")

    found = re.search(f"```{language}\n(.*?)```", (ROOT / "docs/services/gateways.md").read_text(), re.DOTALL)
    assert found
    text = found[1].replace("127.0.0.1:8080", f"{HOST}:{proxy.port}").replace("127.0.0.1:8090", f"{HOST}:{proxy.admin}")
    text = re.sub(r" :?8000\b", f" {HOST}:8000", text)
    text = re.sub(r"\b(10\.0\.0\.\d|80[089]0)\b", lambda word: str({**ports, **hosts}[word[0]]), text)
    recipe = service.folder / "recipe.yml"
    recipe.write_text(text)
    service.serve((HOST, ports["8000"]), *start(recipe, ports["8000"]))
    return ports["8000"], agents


@RECIPES
def test_recipe_passes_streams_and_uploads_and_drops_a_clients_mesh_hop(
    service: Service, start: Start, language: str
) -> None:
    command = (sys.executable, HERE / "plain_service.py", "{port}", service.folder, "none")
    port, _ = run_recipe(service, start, language, "--cache", "none", "--", *command)
    wait_for(lambda: request(port, "/echo/k").status == 200)
    # A balancer sends these to each agent in turn.
    for _turn in range(2):
        open_websocket(service, port)
    for _turn in range(2):
        reply = request(port, "/echo/k", None, ("Mesh-Hop", "1"), ("Mesh-Peer", "another"))
        assert reply.json()["headers"]["host"] == f"{HOST}:{port}"
        # The addresses are those of the client and the gateway.
        assert len(reply.json()["headers"]["x-forwarded-for"].split(",")) == 2
    assert request(port, "/echo/k", bytes(2 << 20)).status == 200
    assert begin_download(service, port, "/events/k").readline() == b"loaded\n"


@RECIPES
def test_recipe_reaches_each_owner_also_after_an_agent_has_stopped(
    service: Service, start: Start, language: str
) -> None:
    arguments = ("--cache", "restart", "--linger", "3s", "--", "node", SAMPLE, "{port}")
    port, agents = run_recipe(service, start, language, *arguments)

    def visit_all() -> list[list[bytes]]:
        replies = [request(port, f"/pages/p{number}") for number in range(40)]
        assert {reply.status for reply in replies} == {200}
        return [reply.body.split() for reply in replies]

    wait_for(lambda: request(port, "/pages/probe").status == 200)
    visit_all()
    words = visit_all()
    assert {reply[1] for reply in words} == {b"2"}
    assert len({reply[-1] for reply in words}) == 2
    assert request(port, "/pages").status == 400
    agents[0].process.terminate()
    while agents[0].process.poll() is None:
        visit_all()
    assert len({reply[-1] for reply in visit_all()}) == 1
