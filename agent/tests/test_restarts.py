"""Services that save only at SIGTERM, and the restarts of `--cache restart`."""

import signal
import sys
from itertools import count as numbers

import pytest
from agents import HERE, Service, count, request
from devmesh import wait_for
from meshkit import shard_of, v1


@pytest.mark.parametrize("cache", ["restart", "token"])
@pytest.mark.long
def test_stopped_service_saves_before_its_successor_loads(service: Service, cache: str) -> None:
    owner, other = service.pair("--cache", cache, "--no-key", "local", "--linger", "1h", cache="exit")
    assert [count(other) for _ in range(5)] == [1, 2, 3, 4, 5]
    owner.process.terminate()
    service.wait_for_owners(other)
    assert count(owner) == 6
    assert request(owner.port, "/health").json() == request(other.port, "/health").json()


def test_service_saves_before_each_move_and_restarts_only_for_a_shard_with_requests(service: Service) -> None:
    first, second = service.pair("--cache", "restart", cache="exit")
    for owner in (second, first):
        service.move(owner)
        service.wait_for_owners(owner)
    assert service.lines("saves") == []
    seen = [count(first)]
    for owner in (second, first):
        service.move(owner)
        service.wait_for_owners(owner)
        seen.append(count(first))
    assert (seen, len(service.lines("saves"))) == ([1, 2, 3], 2)


@pytest.mark.parametrize("then", ["stop", "stay"])
@pytest.mark.long
def test_process_that_lost_a_shard_with_its_lease_is_never_asked_to_save(service: Service, then: str) -> None:
    owner, other = service.pair("--cache", "restart", "--lease", "3s", cache="exit")
    count(owner)
    owner.process.send_signal(signal.SIGSTOP)
    service.wait_for_owners(other)
    if then == "stop":
        owner.process.terminate()
    owner.process.send_signal(signal.SIGCONT)
    wait_for(lambda: "killing the service without SIGTERM" in owner.log.read_text())
    owner.stop()
    assert service.lines("count-k") == []


@pytest.mark.long
def test_agents_restart_in_turn_and_hold_requests_beyond_the_hold_time(service: Service) -> None:
    program = f'"{sys.executable}" "{HERE}/plain_service.py" {{port}} "{service.folder}" exit'
    boot = f'cd "{service.folder}"; [ -e saves ] && echo down >>boots && sleep 3 && echo up >>boots; exec {program}'
    service.create(4)
    agents = [service.start(name, "--cache", "restart", "--hold", "2s", command=["sh", "-c", boot]) for name in "ab"]
    wait_for(lambda: [shard.owner for shard in service.shards()].count(agents[0].name) == 2)
    service.wait_for_owners(*agents)
    keys = [next(key for key in map(str, numbers()) if shard_of(key, 4) == shard) for shard in range(4)]
    rounds = numbers(1)

    def count_all() -> bool:
        is_over = len(service.lines("boots")) == 4
        assert {count(agents[0], key) for key in keys} == {next(rounds)}
        return is_over

    count_all()
    leaving = {shard.owner: shard.shard for shard in service.shards()}
    for source, target in (agents, agents[::-1]):
        service.admin.move_shard(
            v1.MoveShardRequest(namespace=service.name, shard=leaving[source.name], to=target.name)
        )
    wait_for(count_all)
    assert service.lines("boots") == ["down", "up", "down", "up"]


@pytest.mark.long
def test_agent_whose_service_has_ended_does_not_wait_for_a_stuck_move(service: Service) -> None:
    service.create(1)
    owner = service.start("a", "--cache", "restart", "--stop-timeout", "1h", cache="exit")
    count(owner)
    (service.folder / "hang-prepare").touch()
    other = service.start("b", "--hooks", "http://127.0.0.1:{port}/hooks", "--hook-timeout", "1h")
    wait_for(lambda: service.admin.get_peer(v1.GetPeerRequest(id=other.name)).health == v1.Peer.ALIVE)
    assert owner.stop() == 0
    (service.folder / "hang-prepare").unlink()
    assert count(other) == 2
