"""The recipes of docs/services/gateways.md as printed, and the Node.js sample. They need programs that the other tests do not."""

import re
import subprocess
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest
from agents import HOST, Service, free_port, request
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


@pytest.mark.parametrize(("start", "language"), [(nginx, "nginx"), (haproxy, "haproxy"), (traefik, "yaml")])
def test_recipe_reaches_each_owner_also_after_an_agent_has_stopped(
    service: Service, start: Start, language: str
) -> None:
    service.create(8)
    # The agents share their ports, as on two machines.
    ports = {"8000": free_port(), "8080": free_port(), "8090": free_port()}
    hosts = {f"10.0.0.{number}": f"{HOST[:-1]}{number + 1}" for number in (1, 2)}
    agents = []
    for name, host in zip("ab", hosts.values(), strict=True):
        upstream = str(free_port())
        flags = ["--listen", f"{host}:{ports['8080']}", "--upstream", f"127.0.0.1:{upstream}", "--key", "path:2"]
        command = ["--cache", "restart", "--linger", "3s", "--", "node", str(SAMPLE), upstream]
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
    gateway = service.stack.enter_context(subprocess.Popen(start(recipe, ports["8000"])))
    service.stack.callback(gateway.kill)

    def is_up() -> bool:
        assert gateway.poll() is None
        with suppress(ConnectionError):
            return request(ports["8000"], "/pages/probe").status == 200
        return False

    def visit_all() -> list[list[bytes]]:
        replies = [request(ports["8000"], f"/pages/p{number}") for number in range(40)]
        assert {reply.status for reply in replies} == {200}
        return [reply.body.split() for reply in replies]

    wait_for(is_up)
    visit_all()
    words = visit_all()
    assert {reply[1] for reply in words} == {b"2"}
    assert len({reply[-1] for reply in words}) == 2
    assert request(ports["8000"], "/pages").status == 400
    agents[0].process.terminate()
    while agents[0].process.poll() is None:
        visit_all()
    assert len({reply[-1] for reply in visit_all()}) == 1
