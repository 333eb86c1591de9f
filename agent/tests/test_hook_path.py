"""Only the agent can call its service's hooks."""

import json

from agents import Service, request

SPELLINGS = [
    "/hooks",
    "/hooks/stop",
    "/HOOKS/stop",
    "/%68ooks/stop",
    "/%2568ooks/stop",
    "/%u0068ooks/stop",
    "/hooks%2Fstop",
    "/hooks\\stop",
    "/hooks;v=1/stop",
    "/;a%2Fb/hooks/stop",
    "/./hooks/stop",
    "/a/../hooks/stop",
    "/a/%2e%2e;x/hooks/stop",
    "//hooks/stop",
    "//shop/hooks/stop",
    "/index.php/hooks/stop",
    "http://shop/hooks/stop",
]
KEY = ("Tenant", "acme")


def test_no_spelling_of_the_path_reaches_the_hooks_from_a_client_or_through_a_proxy(service: Service) -> None:
    service.create(1)
    agent = service.start("a", "--key", "header:Tenant", "--cache", "hooks", "--hooks", "/hooks", cache="hooks")
    service.wait_for_owners(agent)

    for entrance in (agent, service.proxy("--key", "header:Tenant")):
        assert request(entrance.port, "/echo/hooks/stop", None, KEY).status == 200
        for target in SPELLINGS:
            assert request(entrance.port, target, b'{"shard": 0}', KEY).status == 403, target
        for target in ("/shop/hooks/stop", "/shophooks/stop"):
            assert request(entrance.port, target, b'{"shard": 0}', KEY, ("SCRIPT_NAME", "/shop")).status == 403

    called = [json.loads(line)["hook"] for line in service.lines("hooks")]
    assert "start" in called and "stop" not in called
