"""Calls the follower at $MESH through a client from openapi-python-client, with that client's default headers."""

import os
import ssl

from meshkit import AuthenticatedClient, models
from meshkit.api.config import patch_config
from meshkit.api.peer import cordon_peer, get_peer, list_peers, register_peer

client = AuthenticatedClient(
    base_url=os.environ["MESH"],
    token=os.environ["TOKEN"],
    verify_ssl=ssl.create_default_context(cafile=os.environ["CA"]),
    headers={"Mesh-Timeout": "30s"},
)

peer = register_peer.sync(client=client, body=models.RegisterPeerBody(id="edge-1", endpoints=["127.0.0.1:8443"]))
assert not isinstance(peer, models.Problem), peer
print("registered", peer.id, peer.status)

peer = cordon_peer.sync(peer.id, client=client, if_match=peer.etag, body=models.CordonPeerBody(reason="Lüfter"))
assert not isinstance(peer, models.Problem), peer
print("cordoned", peer.id, peer.status)

page = list_peers.sync(client=client, status=models.ListPeersStatus.CORDONED, limit=10)
assert not isinstance(page, models.Problem), page
print("listed", *(item.id for item in page.items))

settings = models.PatchConfigBodySettings()
settings["limits.peers"] = 5000
settings["retention.history"] = "30d"
settings["presence.silent_percent"] = None
config = patch_config.sync(client=client, body=models.PatchConfigBody(settings=settings))
assert not isinstance(config, models.Problem), config
print("set", *sorted(f"{item.name}={item.value}" for item in config.items if item.source == models.SettingSource.SET))

problem = get_peer.sync("edge-2", client=client)
print("refused", problem.status, problem.code)
