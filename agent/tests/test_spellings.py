"""Every spelling of a key reaches that key's one owner or gets 400."""

import json
import socket
from collections import defaultdict
from http.client import HTTPResponse

from agents import HOST, Agent, Service, needs
from devmesh import PATIENCE

# Responds with the key as Node's URL reads it, after it has dropped the parameters of segments as Tomcat does.
SERVICE = """
require("node:http").createServer((request, response) => {
  const url = new URL(request.url.replace(/;[^/]*/g, ""), "http://service");
  const key = decodeURIComponent(url.pathname.split("/").filter(Boolean)[1]);
  response.end(JSON.stringify({ key, pid: process.pid }));
}).listen(process.argv[1], "127.0.0.1");
"""
KEYS = ["acme", "ada+x@example.com", "a:b", "a,b", "YQ==", "a%3Bb", "caf%C3%A9", "corp%5Cada"]
COMMAND = ["node", "-e", SERVICE, "{port}"]
ORDINARY = ["/t/{}", "/t;v=1/{}", "/t/{}/items;v=1", "/t/{}/a%2Fb", "/t/{}/a\\b", "/t/{}#x", "http://shop/t/{}"]
# Each has a part of the message with which it is refused.
AMBIGUOUS = {
    "/t/{};jsessionid=2": "%3B",
    "/t/;x/{}": "%3B",
    "/t/b/..;/{}": "`..`",
    "/t/b/%2e%2e;x/{}": "`..`",
    "/t/b/..\\{}": "`..`",
    "/t/{}\\items": "%5C",
    "/t\\{}/items": "%5C",
    "//shop/t/{}": "`//`",
}


def get(agent: Agent, target: str) -> tuple[int, str]:
    with socket.create_connection((HOST, agent.port), PATIENCE) as connection:
        connection.sendall(f"GET {target} HTTP/1.1\r\nHost: shop\r\n\r\n".encode())
        with HTTPResponse(connection) as response:
            response.begin()
            return response.status, response.read().decode()


def check_spellings(*agents: Agent) -> None:
    """Sends each spelling of each key to two agents that own one shard each."""
    processes = defaultdict[str, set[int]](set)
    for key in KEYS:
        for target in ORDINARY:
            for agent in agents:
                status, text = get(agent, target.format(key))
                assert status == 200, (target, text)
                reply = json.loads(text)
                processes[reply["key"]].add(reply["pid"])

        for target, cure in AMBIGUOUS.items():
            for agent in agents:
                status, text = get(agent, target.format(key))
                assert status == 400 and cure in text, (target, text)

    assert [len(pids) for pids in processes.values()] == [1] * len(KEYS)
    assert len(set.union(*processes.values())) == 2


@needs("typescript")
def test_each_spelling_reaches_the_one_owner_or_is_refused(service: Service) -> None:
    service.create(2)
    agents = service.start("a", command=COMMAND), service.start("b", "--no-key", "local", command=COMMAND)
    service.wait_for_owners(*agents)
    check_spellings(*agents)
