"""A key's process reaches neither the agent's secrets nor its neighbours, and all else works as without the agent."""

import os
import re
import shlex
import shutil
import ssl
import sys
import tomllib
from contextlib import closing
from http.client import HTTPSConnection
from pathlib import Path

import pytest
from agents import HERE, HOST, Agent, Service, child, free_port, needs, parent
from devmesh import PATIENCE, ROOT, wait_for
from plugins import SERVER, Tenant, launch, start
from users import UNPRIVILEGED

SECRET = "secret-of-the-store"
# Runs its arguments as on a kernel without Landlock: a seccomp filter fails the system calls 444 to 446 with ENOSYS.
WITHOUT_LANDLOCK = """
import ctypes, os, struct, sys
steps = [(0x20, 0, 0, 0), (0x35, 0, 2, 444), (0x25, 1, 0, 446), (6, 0, 0, 0x50000 | 38), (6, 0, 0, 0x7FFF0000)]
code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
program = struct.pack("HP", len(steps), ctypes.addressof(code))
prctl, zero = ctypes.CDLL(None).prctl, ctypes.c_ulong(0)
assert prctl(38, ctypes.c_ulong(1), zero, zero, zero) == prctl(22, ctypes.c_ulong(2), program, zero, zero) == 0
os.execvp(sys.argv[1], sys.argv[1:])
"""


def write(path: Path, text: str) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    return path


def start_with_store(service: Service, *flags: str | Path) -> Agent:
    return start(service, "--store", f"file://{service.folder}/the%20store", *flags, command=[*SERVER, "{dir}"])


def token_file_of(service: Service) -> Path:
    context = service.mesh.context
    return context.parent / str(tomllib.loads(context.read_text())["token_file"])


@pytest.mark.parametrize("user", [[], UNPRIVILEGED], ids=["own-user", "ordinary-user"])
def test_plugin_reaches_no_secret_and_no_neighbour(service: Service, user: list[str]) -> None:
    home, state = service.folder / "home", service.folder / "state"
    profile = write(home / ".aws/credentials", SECRET)
    identity = write(service.folder / "identity/token", SECRET)
    # It overrides the token that the context names.
    token = write(service.folder / "token", token_file_of(service).read_text())
    variables = {"HOME": home, "STATE_DIRECTORY": state, "MESH_TOKEN_FILE": token}
    variables |= {"AWS_WEB_IDENTITY_TOKEN_FILE": identity}
    service.prefix = [*user, "env", f"AWS_SECRET_ACCESS_KEY={SECRET}"]
    service.prefix += [f"{name}={value}" for name, value in variables.items()]

    agent = start_with_store(service)
    acme, globex = Tenant(agent, "acme"), Tenant(agent, "globex")
    neighbour, folder = globex.run('echo private >"$1/data"; echo $PPID "$1"').split()
    keeper = parent(int(acme.run("echo $PPID")))

    proofs = [*state.rglob("*.proof"), *service.run_folder.glob("*.proof")]
    stored = [path for path in (service.folder / "the store").rglob("*") if path.is_file()]
    data = Path(folder, "data")
    for path in [service.mesh.context, token_file_of(service), token, profile, identity, proofs[0], stored[0], data]:
        for script in ("cat @", ": >>@", "rm -f @", "mv @ @.old", 'ln @ "$1/link"', 'ln -sf @ "$1/to"; cat "$1/to"'):
            assert acme.is_denied(script.replace("@", shlex.quote(str(path)))), (script, path)
    assert acme.is_denied(f"""{sys.executable} -S -c 'import os; os.truncate("{data}", 0)'""")
    assert acme.is_denied(f"ls {folder}")
    assert acme.is_denied(f": >{folder}/planted")

    for pid in (agent.process.pid, child(agent.process.pid, "spawner"), keeper, neighbour):
        for script in ("cat /proc/@/environ", ": </proc/@/mem", "ls /proc/@/root/", "kill -0 @"):
            assert acme.is_denied(script.replace("@", str(pid))), (script, pid)

    assert SECRET not in acme.run("env")
    assert globex.run('cat "$1/data"') == "private"


def test_unchanged_server_works_beside_the_secrets_in_its_home_folder(service: Service) -> None:
    home, work = service.folder / "home", service.folder / "work"
    write(home / ".config/meshkit/context.toml", "")
    write(home / ".profile", "as before")
    (home / "data").mkdir()
    work.mkdir()
    # The state folder is the default one, in the home folder.
    service.prefix = ["env", "-C", str(work), "-u", "MESH_RUN_DIR", "-u", "STATE_DIRECTORY", f"HOME={home}"]
    agent = start_with_store(service, "--idle", "300ms")
    acme = Tenant(agent, "acme")

    assert acme.run("cat ~/.profile") == "as before"
    acme.run("mkdir -p ~/.jupyter ~/.local/share/jupyter ~/.config/git; echo kept >~/.jupyter/x; echo real >~/data/x")
    assert (home / "data/x").read_text() == "real\n"
    assert acme.is_denied(f"cat {home}/.config/meshkit/context.toml")

    acme.run('mkdir -p data/acme "$1/a" "$1/b"; echo x >"$1/a/x"; ln "$1/a/x" "$1/b/y"; mkfifo "$1/p"; rm "$1/p"')
    for source, target in (('"$1/a/x"', "data/acme/x"), ("data/acme/x", '"$1/b/x"')):
        # Unlike `mv`, this does not fall back to a copy.
        acme.run(f"{sys.executable} -S -c 'import os, sys; os.rename(*sys.argv[1:])' {source} {target}")
    acme.run('file=$(mktemp); echo x >"$file"; rm "$file"; rm "$(mktemp -p /dev/shm)"; echo x >/dev/stderr')
    acme.run("sleep 600 & cat /proc/$!/environ >/dev/null; kill $!")

    wait_for(lambda: agent.metric("awake_keys") == 0)
    assert acme.run('cat ~/.jupyter/x "$1/saves"').split()[:2] == ["kept", "saved"]


def test_secret_in_the_working_folder_stays_hidden_and_its_neighbours_stay_usable(service: Service) -> None:
    work = service.folder / "work"
    write(work / "module.py", "print('imported')")
    (work / "data").mkdir()
    keys = service.mesh.data_dir / "dev-1/node-1"
    certificate, key = (Path(shutil.copy(keys / name, work)) for name in ("node.crt", "node.key"))
    os.link(key, work / "other-name")
    service.prefix = ["env", "-C", str(work), f"TMPDIR={work}"]
    script = f"""exec 2>&1 >>data/log; cat node.key other-name; head -c 5 node.crt; echo
        {sys.executable} -S -c 'import module'; mkdir data/{{key}} && rm "$(mktemp)" && echo created; exit 66 # {{port}}"""
    authority = ["--tls-ca", str(service.mesh.data_dir / "ca.crt")]
    agent = start(service, "--tls-cert", certificate, "--tls-key", key, *authority, command=["sh", "-c", script])

    tls = ssl.create_default_context(cafile=service.mesh.data_dir / "ca.crt")
    tls.check_hostname = False
    with closing(HTTPSConnection(HOST, agent.port, timeout=PATIENCE, context=tls)) as connection:
        connection.request("GET", "/acme")
        assert connection.getresponse().status == 404
    assert (work / "data/log").read_text().split() == ["-----", "imported", "created"]
    assert "the command cannot create or remove anything directly in its working folder" in agent.log.read_text()


def test_secret_that_is_renewed_or_created_later_stays_hidden(service: Service) -> None:
    # This is the layout of a secret in Kubernetes.
    volume, later = service.folder / "volume", service.folder / "later/credentials"
    write(volume / "..1/token", SECRET)
    (volume / "..data").symlink_to("..1")
    (volume / "token").symlink_to("..data/token")
    later.parent.mkdir()
    service.prefix = ["env", f"AWS_WEB_IDENTITY_TOKEN_FILE={volume}/token", f"AWS_SHARED_CREDENTIALS_FILE={later}"]
    agent = start_with_store(service)
    acme = Tenant(agent, "acme")
    assert acme.is_denied(f"cat {volume}/token")
    assert acme.is_denied(f"rm {volume}/..data")

    write(volume / "..2/token", SECRET)
    (volume / "..new").symlink_to("..2")
    (volume / "..new").replace(volume / "..data")
    write(later, SECRET)
    for tenant in (acme, Tenant(agent, "globex")):
        assert tenant.is_denied(f"cat {volume}/token")
        assert tenant.is_denied(f"cat {later}")


@pytest.mark.parametrize(
    ("has_store", "flags", "is_refused"),
    [(True, [], True), (True, ["--allow", "unconfined"], False), (False, [], False)],
)
def test_kernel_without_landlock_refuses_only_a_store(
    service: Service, has_store: bool, flags: list[str], is_refused: bool
) -> None:
    service.prefix = [sys.executable, "-S", "-c", WITHOUT_LANDLOCK]
    store = ["--store", f"file://{service.folder}/store"] if has_store else []
    command = [*SERVER, "{dir}" if has_store else "{key}"]
    if is_refused:
        agent = launch(service, *store, *flags, command=command)
        assert agent.process.wait(PATIENCE) == 2
        assert all(text in agent.log.read_text() for text in ("no Landlock", "--allow unconfined"))
    else:
        assert Tenant(start(service, *store, *flags, command=command), "acme").run("echo served") == "served"


@needs("bubblewrap")
@pytest.mark.parametrize("has_wrapper", [False, True], ids=["as-printed", "below-a-shell"])
def test_server_in_the_sandbox_of_the_manual_sees_nothing_else_and_saves(service: Service, has_wrapper: bool) -> None:
    assert shutil.which("bwrap"), "cannot find bwrap: put the folder that `scripts/tool.sh bubblewrap` prints on PATH"
    app, python = service.folder / "app", Path(sys.executable).resolve()
    write(app / "server", f"#!{python} -S\n{(HERE / 'plugin_service.py').read_text()}").chmod(0o755)

    (recipe,) = re.findall(r"```sh\n([^`]*bwrap [^`]*)```", (ROOT / "docs/services/isolation.md").read_text())
    port = free_port()
    changes = {
        "\\\n": "",
        "--service plugins": f"--service {service.name} --key path:1 --idle 1s --linger 200ms",
        ":8080": f"{HOST}:{port}",
        "s3://bucket": f"file://{service.folder}",
        "$PATH": os.environ["PATH"],
        "--ro-bind /opt/app": f"--ro-bind {sys.base_prefix} {sys.base_prefix} --ro-bind {app}",
    }
    if has_wrapper:
        # The sandbox would end with that shell.
        changes["/app/server '{port}' /data"] = "--die-with-parent sh -c '/app/server {port} /data; exit $?'"
    for printed, text in changes.items():
        assert printed in recipe
        recipe = recipe.replace(printed, text)

    service.create(1)
    service.prefix = ["env", f"OTHER_SECRET={SECRET}"]
    agent = service.spawn("a", port, *shlex.split(recipe)[1:])
    wait_for(agent.is_ready)
    service.wait_for_owners(agent)
    acme, globex = Tenant(agent, "acme"), Tenant(agent, "globex")

    globex.run("echo private >/data/note; echo private >/tmp/note")
    for path in (service.mesh.context, service.run_folder, service.folder, "/data/note", "/tmp/note"):
        acme.run(f"[ ! -e {path} ]")
    processes = acme.attempt("cat /proc/[0-9]*/cmdline /proc/[0-9]*/environ")[1]
    assert ("/app/server" in processes, "--per-key" in processes, SECRET in processes) == (True, False, False)
    assert "Read-only" in acme.attempt(": >>/app/server")[1]

    wait_for(lambda: agent.metric("awake_keys") == 0)
    assert globex.run("cat /data/note /data/saves").split() == ["private", "saved"]
    assert (agent.metric("key_failures_total"), agent.stop()) == (0, 0)
