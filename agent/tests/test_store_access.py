"""The agent's credentials, TLS and encryption, and who else can read a key's data."""

import os
import socket
import ssl
from contextlib import closing
from pathlib import Path

import pytest
from agents import needs, request
from store_front import Front
from stores import (
    CREDENTIALS,
    RENEWED_CREDENTIALS,
    Sites,
    make_database,
    notes,
    process_of,
    run_databases,
    upload,
    wait_until_asleep,
    write,
)


@needs("seaweedfs")
def test_service_gets_no_credential(sites: Sites) -> None:
    agent = sites.start_owner("a")
    assert not [name for name in process_of(agent)["environment"] if name.startswith("AWS_")]

    files = b"".join(path.read_bytes() for path in [agent.log, *sites.disk("a").rglob("*")] if path.is_file())
    assert CREDENTIALS["AWS_SECRET_ACCESS_KEY"].encode() not in files


def save_profile(path: Path, credentials: dict[str, str]) -> None:
    lines = [f"{name.lower()} = {value}" for name, value in credentials.items()]
    path.with_suffix(".new").write_text("\r\n".join(["[default]", "[sites]", *lines]))
    path.with_suffix(".new").replace(path)


@needs("seaweedfs")
@pytest.mark.long
def test_credentials_come_from_a_profile_and_are_renewed_in_its_file(sites: Sites) -> None:
    path = sites.service.folder / "credentials"
    save_profile(path, CREDENTIALS)
    profile = [f"AWS_SHARED_CREDENTIALS_FILE={path}", "AWS_PROFILE=sites", "AWS_EC2_METADATA_DISABLED=true"]
    sites.service.prefix = ["env", "-u", "AWS_ACCESS_KEY_ID", "-u", "AWS_SECRET_ACCESS_KEY", *profile]
    agent, front = sites.start_owner("a"), sites.fronts["a"]
    write(agent, "one")

    save_profile(path, RENEWED_CREDENTIALS)
    front.expired_key = CREDENTIALS["AWS_ACCESS_KEY_ID"]
    write(agent, "two")
    write(agent, "one", key="other")
    assert RENEWED_CREDENTIALS["AWS_ACCESS_KEY_ID"] in front.seen("PUT")[-1].headers["authorization"]
    assert sites.stored_notes() == ["one", "two"]


@pytest.mark.long
def test_missing_credentials_are_named_and_a_disabled_metadata_service_is_not_asked(tmp_path: Path) -> None:
    # This one socket stands for the metadata service and for the store.
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = f"http://127.0.0.1:{listener.getsockname()[1]}"
        environment = {"HOME": str(tmp_path), "AWS_EC2_METADATA_DISABLED": "true"}
        environment |= dict.fromkeys(("AWS_METADATA_ENDPOINT", "AWS_EC2_METADATA_SERVICE_ENDPOINT"), address)
        refused = run_databases(f"s3://sites/prefix?endpoint={address}", "list", env=environment)
        assert (refused.returncode, b"no credentials" in refused.stderr) == (2, True), refused.stderr

        listener.setblocking(False)
        with pytest.raises(BlockingIOError):
            listener.accept()


@needs("seaweedfs")
@pytest.mark.long
def test_store_behind_tls_is_trusted_by_its_authority(sites: Sites) -> None:
    folder = sites.service.mesh.data_dir
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(folder / "dev-1/node-1/node.crt", folder / "dev-1/node-1/node.key")
    assert sites.s3_port
    with closing(Front(sites.s3_port, tls)) as front:
        url = sites.url_at(front.server_address[1]).replace("http:", "https:")
        sites.service.prefix.append(f"AWS_CA_BUNDLE={folder / 'ca.crt'}")
        write(sites.start_owner("a", url=url), "one")
        assert b"certificate" in run_databases(url, "list").stderr
    assert sites.stored_notes() == ["one"]


@needs("seaweedfs")
@pytest.mark.long
def test_encryption_is_asked_for_every_object(sites: Sites, tmp_path: Path) -> None:
    sites.service.prefix.append("AWS_SERVER_SIDE_ENCRYPTION=AES256")
    agent = sites.start_owner("a", "--idle", "500ms")
    upload(agent, "photo", os.urandom(2_500_000))
    wait_until_asleep(agent)

    database = make_database(tmp_path / "old.db", "imported", padding=1_500_000)
    environment = os.environ | CREDENTIALS | {"AWS_SERVER_SIDE_ENCRYPTION": "AES256"}
    put = run_databases(sites.url_with_front("operator"), "put", "k", database, "--yes", env=environment)
    assert put.returncode == 0, put.stderr
    assert notes(agent) == ["imported"]

    puts = sites.fronts["a"].seen("PUT") + sites.fronts["operator"].seen("PUT")
    for kind in ("identity/", "keys/k/pieces/", "keys/k/data/", "keys/k/given/", "keys/k/9999999999/", "orders/"):
        assert any(call.matches(f"PUT {kind}") for call in puts), kind
    assert [call for call in puts if call.headers.get("x-amz-server-side-encryption") != "AES256"] == []


@needs("seaweedfs")
@pytest.mark.long
def test_key_of_kms_is_named_to_the_store(sites: Sites) -> None:
    sites.service.prefix += ["AWS_SERVER_SIDE_ENCRYPTION=aws:kms", "AWS_SSE_KMS_KEY_ID=alias/sites"]
    url, front = sites.url_with_front("a"), sites.fronts["a"]
    # The S3 server of the tests has no KMS.
    front.faulty_calls, front.fault = "PUT", "400 KMS.DisabledException"
    refused = request(sites.start_owner("a", url=url).port, "/notes/k")
    assert (refused.status, b"KMS.DisabledException" in refused.body) == (503, True), refused.body

    names = ("x-amz-server-side-encryption", "x-amz-server-side-encryption-aws-kms-key-id")
    assert {tuple(map(call.headers.get, names)) for call in front.seen("PUT")} == {("aws:kms", "alias/sites")}


def open_to_others(folder: Path) -> list[Path]:
    """Returns the files with content that another user can read, if that user can enter `folder`."""
    found = []
    for path in folder.iterdir():
        if path.stat().st_mode & 0o077:
            found += open_to_others(path) if path.is_dir() else [path] * bool(path.stat().st_size)
    return found


@pytest.mark.parametrize("exists", [False, True], ids=["new-folder", "open-folder"])
@pytest.mark.long
def test_store_in_a_folder_and_the_local_folders_are_private(local_sites: Sites, tmp_path: Path, exists: bool) -> None:
    if exists:
        local_sites.store_folder.mkdir(0o755)
    local_sites.disk("a").mkdir(0o755)
    local_sites.service.prefix += ["sh", "-c", 'umask 022; exec "$@"', "sh"]
    agent = local_sites.start_owner("a")
    upload(agent, "photo", os.urandom(1_500_000))
    local_sites.cli("put", "new", make_database(tmp_path / "old.db", "one"), "--sqlite", "data.db", umask=0o022)

    assert local_sites.objects("keys/k/**/*")
    assert open_to_others(local_sites.store_folder) == []
    assert (local_sites.dir_on("a") / "photo").exists()
    assert [path for path in open_to_others(local_sites.disk("a")) if "folders" in path.parts] == []


def test_arguments_of_a_keys_process_do_not_show_the_key(local_sites: Sites) -> None:
    """Every user of the machine can read them, and a key may be a session's cookie."""
    agent, key = local_sites.start_owner("a"), os.urandom(12).hex()
    upload(agent, "photo", b"pixels", key)

    process = process_of(agent, key)
    assert key.encode() not in Path(f"/proc/{process['pid']}/cmdline").read_bytes()
    assert Path(process["folder"]) == local_sites.dir_on("a", key)
