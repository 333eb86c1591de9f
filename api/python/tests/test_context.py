"""Context loading. The first test takes its expected results from `mesh`."""

import subprocess
import traceback
from pathlib import Path

import pytest
from devmesh import PATIENCE, PROGRAMS, DevMesh

from meshkit import Client, Context, MeshError
from meshkit._context.duration import parse_duration

SECRET = "eyJhbGciOiJFUzI1NiJ9-very-secret"
ENDPOINTS = 'endpoints = ["http://127.0.0.1:1"]\n'
VALUES = {
    "MESH_TIMEOUT": "20|0|0s|-1s|2.5s|1m30s|90 min|2 days|PT1H|P1M|5M|5S|1y|366d|0.5ms|1h, 2m|00:01:30|1w| 3s |s",
    "MESH_ENDPOINTS": "a:1|HTTPS://a:1/|a|a:0|a:65536|a:1/x|http://a:1|http://localhost:1|http://[::1]:1|ftp://a:1"
    "|u:p@a:1|::1:7401|::1:17401|a:1,\n b:2,|a b:1",
}
VARIABLES = (
    "MESH_ENDPOINT MESHKIT_ENDPOINTS mesh_token MESH_TOKNE MESH_TOKENFILE MESH_TOKEN_FILX MESH_CA_FILE MESH_CONTENT"
    " MESH_CAT MESH_KEYS MESH_CART MESH_PEER_NAME MESH_MESH_CA MESH_TIMEOUTT MESH_CERT"
)


@pytest.mark.long
def test_accepts_the_same_variables_as_mesh() -> None:
    cases = [{name: value} for name, values in VALUES.items() for value in values.split("|")]
    differences = []
    for case in cases + [{name: "x"} for name in VARIABLES.split()]:
        env = {"MESH_ENDPOINTS": "127.0.0.1:1"} | case
        show = [str(PROGRAMS / "mesh"), "context", "show"]
        expected = subprocess.run(show, env=env, capture_output=True, timeout=PATIENCE, check=False).returncode == 0
        try:
            is_accepted = bool(Context.load(env=env))
        except MeshError:
            is_accepted = False
        if is_accepted != expected:
            differences.append((case, expected))
    assert differences == []


def test_durations_have_their_values() -> None:
    expected = {"500ms": 0.5, "2.5s": 2.5, "1m30s": 90, "90 min": 5400, "P1DT1M": 86_460, "01:02:03": 3723}
    assert {text: parse_duration(text) for text in expected} == expected


def test_variables_override_the_default_file_and_replace_its_credential(tmp_path: Path) -> None:
    file = tmp_path / ".config/meshkit/context.toml"
    file.parent.mkdir(parents=True)
    file.write_text('endpoints = "a:1, b:2, a:1"\nca = " ca.crt "\ncert = "~/c"\nkey = "/k"\ntimeout = "3s"')
    env = {"HOME": str(tmp_path), "MESH_CA": ""}
    ca, endpoints = file.parent / "ca.crt", ("https://a:1", "https://b:2")
    assert Context.load(env=env) == Context(endpoints, ca, cert=tmp_path / "c", key=Path("/k"), timeout=3, file=file)
    context = Context.load(env=env | {"MESH_TOKEN": SECRET, "MESH_ENDPOINTS": "c:3"})
    assert context == Context(("https://c:3",), ca, token=SECRET, timeout=3, file=file)
    assert SECRET not in repr(context)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-le", "utf-16-be"])
def test_files_saved_on_windows_work(mesh: DevMesh, tmp_path: Path, encoding: str) -> None:
    files = {
        "context.toml": f'endpoints = "{mesh.nodes[0]["api"]}"\nca = "ca.crt"\ntoken_file = "token"\n',
        "ca.crt": (mesh.data_dir / "ca.crt").read_text(),
        "token": f'"Bearer {(mesh.data_dir / "tokens/read.jwt").read_text().strip()}"\n\n',
    }
    for name, text in files.items():
        (tmp_path / name).write_bytes(text.replace("\n", " \r\n").encode(encoding))
    with Client(tmp_path / "context.toml") as client:
        assert client.get_status().cluster == "dev-1"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("", "no endpoint is known"),
        (f"{ENDPOINTS}token = {SECRET}", ":2: not valid TOML"),
        (f'{ENDPOINTS}{SECRET} = ""', ":2: unknown key"),
        (f'{ENDPOINTS}token = "{SECRET}é"', "line 2 is not UTF-8"),
        (f'{ENDPOINTS}token = "{SECRET}\\nx"', "line break"),
        (f'{ENDPOINTS}token_file = "{SECRET}"', "expected a path"),
        (f'{ENDPOINTS}token_file = "absent"', "No such file"),
        (f'{ENDPOINTS}token = "{SECRET}"\ntoken_file = "a"', "two kinds of credential"),
        (f'{ENDPOINTS}ca = "context.toml"', "holds no certificate"),
        (f"{ENDPOINTS}timeout = 5", "has no unit"),
        (f'{ENDPOINTS}transport = "h3"', "only HTTP/2"),
        (f'endpoints = "https://me:{SECRET}@127.0.0.1:1"', "cannot contain a user name"),
        ('endpoints = "127.0.0.1:1"', "names no `ca`"),
    ],
)
def test_bad_context_names_the_cause_and_hides_the_secret(tmp_path: Path, text: str, expected: str) -> None:
    (tmp_path / "context.toml").write_bytes(text.encode("latin-1"))
    with pytest.raises(MeshError, match=f"^invalid_argument: .*{expected}") as raised:
        Client(tmp_path / "context.toml")
    assert SECRET not in "".join(traceback.format_exception(raised.value)) + repr(raised.value)
