"""Provisions claims, and keeps a pod's volumes in folders."""

import base64
import os
import re
import shutil
import subprocess
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

from .api import Api, Cache, Resource

# A user namespace that an ordinary user has made maps only one user. Containers then run as that one.
HAS_USERS = int(Path("/proc/self/uid_map").read_text().split()[2]) > 1
# A file's content and mode, by its path.
Files = dict[str, tuple[bytes, int]]


class MissingError(Exception):
    """A pod refers to an object or key that does not exist yet."""


@dataclass
class Sources:
    api: Api
    config_maps: Cache
    secrets: Cache
    claims: Cache
    # Has a folder for each claim, named after its UID.
    disks: Path

    def provision(self, claim: Resource) -> None:
        """Creates a volume, which the real controller then binds. Only a size in Ki is enforced."""
        metadata, spec = claim["metadata"], claim["spec"]
        (self.disks / metadata["uid"] / "lost+found").mkdir(0o700, parents=True)
        if (size := spec["resources"]["requests"]["storage"]).endswith("Ki"):
            subprocess.run(
                ["mount", "-t", "tmpfs", "-o", f"size={size[:-1]}", "tmpfs", self.disks / metadata["uid"]], check=True
            )
        volume = {
            "accessModes": spec["accessModes"],
            "capacity": spec["resources"]["requests"],
            "storageClassName": spec.get("storageClassName"),
            "claimRef": {key: metadata[key] for key in ("namespace", "name", "uid")},
            "hostPath": {"path": str(self.disks / metadata["uid"])},
        }
        self.api.call("POST", "/api/v1/persistentvolumes", {"metadata": {"name": metadata["uid"]}, "spec": volume})

    def disk(self, namespace: str, name: str) -> Path | None:
        """Returns the folder of a claim that a new pod can use."""
        claim = self.claims.get(namespace, name)
        if not claim or claim["status"]["phase"] != "Bound" or "deletionTimestamp" in claim["metadata"]:
            return None
        return self.disks / str(claim["metadata"]["uid"])

    def read(self, kind: str, namespace: str, reference: Resource) -> dict[str, bytes]:
        """Returns the data of a `secret` or `configMap`."""
        name = reference.get("name") or reference["secretName"]
        found = (self.secrets if kind == "secret" else self.config_maps).get(namespace, name)
        if not found and not reference.get("optional"):
            raise MissingError(f"{kind} {name} not found")
        decode = base64.b64decode if kind == "secret" else str.encode
        return {key: decode(value) for key, value in (found or {}).get("data", {}).items()}


def field(pod: Resource, path: str) -> str:
    """Returns a field of the downward API, such as `metadata.labels['app']`."""
    part, name, key = re.findall(r"(\w+)\.(\w+)(?:\['(.*)'\])?", path)[0]
    return str(pod[part].get(name, {}).get(key, "") if key else pod[part][name])


class Volumes:
    def __init__(self, sources: Sources, pod: Resource, folder: Path) -> None:
        self.sources, self.pod, self.folder = sources, pod, folder
        self.namespace = pod["metadata"]["namespace"]
        self.security = pod["spec"].get("securityContext", {})
        self.group = self.security.get("fsGroup") if HAS_USERS else None
        self.paths: dict[str, Path] = {}
        self.projected: dict[str, Files] = {}
        self.tokens: dict[str, tuple[bytes, float]] = {}

    def refresh(self) -> None:
        """Creates the missing volumes, and updates the projected ones."""
        for volume in self.pod["spec"].get("volumes", []):
            name = volume["name"]
            (kind,) = volume.keys() - {"name"}
            if kind not in ("emptyDir", "persistentVolumeClaim"):
                parts = volume[kind]["sources"] if kind == "projected" else [{kind: volume[kind]}]
                files: Files = {}
                for part in parts:
                    files |= self.files(part, volume[kind]["defaultMode"])
                if files != self.projected.get(name):
                    self.project(self.folder / name, files)
                    self.paths[name], self.projected[name] = self.folder / name, files
            elif name not in self.paths:
                self.paths[name] = self.writable(name, volume[kind].get("claimName"))

    def writable(self, name: str, claim: str | None) -> Path:
        path = self.sources.disk(self.namespace, claim) if claim else self.folder / name
        if not path:
            raise MissingError(f"claim {claim} is not bound")
        if not claim:
            path.mkdir(parents=True)
            path.chmod(0o777)
        is_lazy = self.security.get("fsGroupChangePolicy") == "OnRootMismatch"
        is_prepared = path.stat().st_gid == self.group and path.stat().st_mode & 0o2770 == 0o2770
        if self.group is not None and not (is_lazy and is_prepared):
            script = 'chgrp -R "$0" . && chmod -R ug+rwX . && find . -type d -exec chmod g+s {} +'
            subprocess.run(["sh", "-c", script, str(self.group)], cwd=path, check=True)
        return path

    def files(self, part: Resource, mode: int) -> Files:
        ((kind, source),) = part.items()
        if kind == "serviceAccountToken":
            return {source["path"]: (self.token(source), mode if self.group is None else 0o600)}
        if kind == "downwardAPI":
            items = source["items"]
            return {item["path"]: (field(self.pod, item["fieldRef"]["fieldPath"]).encode(), mode) for item in items}
        assert kind in ("secret", "configMap"), f"cannot mount a volume of the kind {kind}"
        data = self.sources.read(kind, self.namespace, source)
        items = source.get("items") or [{"key": key, "path": key} for key in data]
        if (missing := {item["key"] for item in items} - data.keys()) and not source.get("optional"):
            raise MissingError(f"{kind} lacks the keys {missing}")
        return {item["path"]: (data[item["key"]], item.get("mode", mode)) for item in items if item["key"] in data}

    def token(self, source: Resource) -> bytes:
        """Returns a token that is bound to the pod, and renews it after 80 % of its life."""
        token, renewal = self.tokens.get(str(source), (b"", 0))
        if time.monotonic() >= renewal:
            metadata, account = self.pod["metadata"], self.pod["spec"]["serviceAccountName"]
            request = {
                "audiences": [source["audience"]] if "audience" in source else [],
                "expirationSeconds": source["expirationSeconds"],
                "boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": metadata["name"], "uid": metadata["uid"]},
            }
            path = f"/api/v1/namespaces/{self.namespace}/serviceaccounts/{account}/token"
            token = self.sources.api.call("POST", path, {"spec": request})["status"]["token"].encode()
            self.tokens[str(source)] = token, time.monotonic() + 0.8 * source["expirationSeconds"]
        return token

    def project(self, folder: Path, files: Files) -> None:
        """Replaces all files at once, as a kubelet does: they are links through `..data`, which is renamed."""
        folder.mkdir(parents=True, exist_ok=True)
        version, current = Path(tempfile.mkdtemp(prefix="..", dir=folder)), folder / "..data"
        version.chmod(0o755)
        for name, (content, mode) in files.items():
            (version / name).parent.mkdir(parents=True, exist_ok=True)
            (version / name).write_bytes(content)
            (version / name).chmod(mode | (0o440 if "fsGroup" in self.security else 0))
            if self.group is not None:
                os.chown(version / name, -1, self.group)
        previous = current.resolve() if current.exists() else None
        (folder / "..data_tmp").symlink_to(version.name)
        (folder / "..data_tmp").rename(current)
        for entry in version.iterdir():
            if not (folder / entry.name).is_symlink():
                (folder / entry.name).symlink_to(f"..data/{entry.name}")
        for link in folder.iterdir():
            if not link.exists():
                link.unlink()
        if previous:
            shutil.rmtree(previous)
