"""The pods' network: one bridge, a network namespace for each pod, and the cluster's DNS."""

import ipaddress
import os
import socket
import struct
import subprocess
from pathlib import Path
from threading import Thread

from .api import ADDRESS, Cache

GATEWAY = "10.244.0.1"
# Each pod also has its IPv4 address behind this prefix.
IPV6_PREFIX = "fd00::"
DNS = "10.96.0.10"
DOMAIN = "cluster.local"
# No address is used twice, so a replaced pod always gets another one.
addresses = map(str, ipaddress.ip_network("10.244.128.0/17").hosts())


def ip(*commands: str, namespace: str | None = None) -> None:
    options = ["-netns", namespace] if namespace else []
    subprocess.run(["ip", *options, "-batch", "-"], input="\n".join(commands), text=True, check=True)


def create(folder: Path) -> None:
    """Creates the bridge, and points this mount namespace at the cluster's DNS."""
    if "MESHKIT_ISOLATED" not in os.environ:
        raise RuntimeError("cannot change the network outside a namespace: use tests/kubernetes/run.sh")
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", "/run"], check=True)
    # A bridge without its own MAC address would take another whenever a pod comes or goes.
    ip(
        "link add pods address 02:00:00:00:00:01 type bridge",
        f"address add {GATEWAY}/16 dev pods",
        f"address add {IPV6_PREFIX}{GATEWAY}/64 dev pods nodad",
        "link set pods up",
        *(f"address add {address}/32 dev lo" for address in (ADDRESS, DNS)),
    )
    (folder / "resolv.conf").write_text(resolver_configuration("default"))
    # The file may be a link into /run, which is now empty.
    target = Path("/etc/resolv.conf").resolve()
    if target.is_relative_to("/run"):
        target.parent.mkdir(parents=True, exist_ok=True)
        target.touch()
    subprocess.run(["mount", "--bind", folder / "resolv.conf", target], check=True)


def resolver_configuration(namespace: str) -> str:
    return f"nameserver {DNS}\nsearch {namespace}.svc.{DOMAIN} svc.{DOMAIN} {DOMAIN}\noptions ndots:5\n"


def add_pod() -> str:
    """Returns a new address, which is also the name of its network namespace."""
    address = next(addresses)
    ip(
        f"netns add {address}",
        f"link add {address} type veth peer name eth0 netns {address}",
        f"link set dev {address} master pods up",
    )
    ip(
        "link set lo up",
        f"address add {address}/16 dev eth0",
        f"address add {IPV6_PREFIX}{address}/64 dev eth0 nodad",
        "link set eth0 up",
        f"route add default via {GATEWAY}",
        namespace=address,
    )
    return address


def remove_pod(address: str) -> None:
    ip(f"link delete dev {address}", f"netns delete {address}")


class Dns:
    """Serves the addresses of Services and their pods. Without kube-proxy, every Service behaves as a headless one."""

    def __init__(self, slices: Cache) -> None:
        self.slices = slices
        # If true, names have only IPv6 addresses.
        self.is_ipv6 = False
        self.socket = socket.socket(type=socket.SOCK_DGRAM)
        self.socket.bind((DNS, 53))
        Thread(target=self.serve, daemon=True).start()

    def resolve(self, name: str) -> list[str]:
        found = [ADDRESS] if name == f"kubernetes.default.svc.{DOMAIN}" else []
        for endpoints in self.slices.all():
            metadata = endpoints["metadata"]
            service = f"{metadata['labels']['kubernetes.io/service-name']}.{metadata['namespace']}.svc.{DOMAIN}"
            for endpoint in endpoints["endpoints"] or []:
                if endpoint["conditions"]["ready"] and name in (service, f"{endpoint.get('hostname')}.{service}"):
                    found += endpoint["addresses"]
        return found

    def serve(self) -> None:
        while True:
            query, client = self.socket.recvfrom(512)
            labels, end = [], 12
            while length := query[end]:
                labels.append(query[end + 1 : end + 1 + length].decode().lower())
                end += 1 + length
            found = self.resolve(".".join(labels))
            kind, prefix = (28, IPV6_PREFIX) if self.is_ipv6 else (1, "")
            packed = [ipaddress.ip_address(prefix + each).packed for each in found if query[end + 2] == kind]
            # Each record points at the question's name (RFC 1035, section 4.1.4), and lives for 5 s.
            records = [struct.pack("!HHHIH", 0xC00C, kind, 1, 5, len(each)) + each for each in packed]
            header = struct.pack("!HHHHH", 0x8580 if found else 0x8583, 1, len(records), 0, 0)
            self.socket.sendto(query[:2] + header + query[12 : end + 5] + b"".join(records), client)
